"""Runs the unit tests of protocols and nodes with a mutant (a copy of the source with one change) instead of the original code.
These tests check some rules that no simulated run checks, such as how many messages an update may cost.

`python -m sim.selfcheck.mutants.tests NAME [ARGUMENTS...]` runs pytest with these arguments and the mutant NAME. An empty NAME
stands for the unchanged source.
"""

from __future__ import annotations

import os
import resource
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from typing import Final

from sim import installation
from sim.installation import ROOT
from sim.selfcheck.mutants.catalogue import MutantError
from sim.selfcheck.mutants.import_hook import activate
from sim.selfcheck.mutants.worker import MEMORY

TESTS: Final = (
    "tests/node", "--ignore=tests/node/io", "--ignore=tests/node/ranking", "--ignore=tests/node/admin", "tests/consensus",
    "tests/sim/virtual/test_cost_of_an_update.py",
)  # fmt: skip
"""The tests of protocols and nodes that need no sockets, threads and real disks."""


def tests_of(protocol: str) -> tuple[str, ...]:
    """Returns the arguments of pytest for the tests that may notice a change of a protocol or of a node."""
    return (*TESTS, f"--ignore=tests/consensus/{'bft' if protocol == 'raft' else 'raft'}")


def failing_test(mutant: str, seconds: float, tests: Sequence[str] = TESTS) -> str | None:
    """Returns the first test that fails because of a mutant, or an empty string if all pass. Returns None if the tests did not
    end in time. Raises MutantError if the test fails with the unchanged source, too."""
    if not installation.IS_CHECKOUT:
        raise MutantError(f"{mutant}: no run has caught it, and {installation.needs_checkout('going on')}")
    try:
        failed = _run(mutant, tests, seconds)
    except subprocess.TimeoutExpired:
        return None
    if failed and _run("", [failed], None):
        raise MutantError(f"{failed} fails although nothing is changed")
    return failed


def _run(mutant: str, tests: Sequence[str], seconds: float | None) -> str:
    """Run tests until one fails, and return its name. Returns an empty string if all pass."""
    command = [sys.executable, "-m", "sim.selfcheck.mutants.tests", mutant, "-x", "-q", "-p", "no:cacheprovider", *tests]
    with tempfile.TemporaryDirectory() as folder:  # otherwise Hypothesis would replay a mutant's failures in later test runs
        settings = {**os.environ, "HYPOTHESIS_STORAGE_DIRECTORY": folder}
        done = subprocess.run(command, cwd=ROOT, env=settings, capture_output=True, text=True, timeout=seconds, check=False)
    if done.returncode == 0:
        return ""
    for line in done.stdout.splitlines():
        word, _, rest = line.partition(" ")
        if word in ("FAILED", "ERROR") and rest:
            return rest.split(" - ")[0]
    raise MutantError(f"{mutant or 'the control'}: the tests did not run:\n{(done.stdout + done.stderr)[-2000:]}")


def main() -> None:
    import pytest

    resource.setrlimit(resource.RLIMIT_AS, (MEMORY, MEMORY))
    activate(*filter(None, sys.argv[1:2]))
    # This project brings a plugin, so pytest would load its modules by itself to rewrite their asserts, without the mutant.
    sys.exit(pytest.main(["--assert=plain", *sys.argv[2:]]))


if __name__ == "__main__":
    main()
