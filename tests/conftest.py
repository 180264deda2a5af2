"""Command-line options and signals for all tests."""

from __future__ import annotations

import signal

import pytest
from hypothesis import HealthCheck, settings

# Tests share the cores with other tests, so the time that an example takes says nothing about the code.
# Where the variable CI is set, `settings()` is Hypothesis's own profile for CI: a commit then always gets the same examples.
settings.register_profile("untimed", settings(), deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("untimed")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--rewrite", action="store_true", help="test_transcripts.py: update the transcripts instead of comparing them"
    )


def pytest_configure() -> None:
    """Let the tests of Ctrl-C work even if a shell has started them in the background, and so with this signal ignored."""
    signal.signal(signal.SIGINT, signal.default_int_handler)
