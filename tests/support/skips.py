"""Makes a skipped test an error where the machine is supposed to have everything, as in CI. Otherwise a missing program would
turn a whole group of tests off without anybody noticing."""

import os
import re

import pytest

VARIABLE = "FAIL_SKIPPED_TESTS"
"""`.ci/run` sets this environment variable."""
ENFORCED = bool(os.environ.get(VARIABLE))

ALLOWED = {
    r"nats-server \S+ cannot sync before it acknowledges": "Debian 12 has NATS 2.9, conda-forge has none, and 2.10 is needed"
}
"""An expression that is searched in the message of a skip -> why CI cannot run that test."""


def fail_if_skipped(report: pytest.TestReport | pytest.CollectReport) -> None:
    """Turn the report of a test or a file into a failure if it was skipped without being allowed to."""
    if not ENFORCED or not report.skipped or hasattr(report, "wasxfail"):
        return
    _, _, message = report.longrepr
    if any(re.search(rule, message) for rule in ALLOWED):
        return
    report.outcome = "failed"
    report.longrepr = f"{message}\nWith {VARIABLE}, a skip is an error. Install what is missing, or see tests/support/skips.py."
