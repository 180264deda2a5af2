"""Command-line options and signals for all tests, and the time limit of `make test` (see `long.toml`)."""

from __future__ import annotations

import signal
import time
import tomllib
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

LONG = {
    f"{file}::{name}": seconds
    for file, names in tomllib.loads(Path(__file__).with_name("long.toml").read_text(encoding="utf-8")).items()
    for name, seconds in names.items()
}
"""Beginning of the names of long tests -> seconds that they take together."""
_begun: set[str] = set()

# Tests may run with the lowest priority, so the time that an example takes says nothing about the code.
settings.register_profile("untimed", settings(), deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("untimed")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--rewrite", action="store_true", help="test_transcripts.py: update the transcripts instead of comparing them"
    )
    parser.addoption("--end-by", type=int, metavar="UNIX_TIME", help="skip tests that would end later")


def pytest_configure() -> None:
    """Let the tests of Ctrl-C work even if a shell has started them in the background, and so with this signal ignored."""
    signal.signal(signal.SIGINT, signal.default_int_handler)


def _entry(item: pytest.Item) -> str | None:
    """Returns the key in `LONG` that stands for a test, or None."""
    return next((beginning for beginning in LONG if item.nodeid.startswith(beginning)), None)


def pytest_itemcollected(item: pytest.Item) -> None:
    if _entry(item) is not None:
        item.add_marker(pytest.mark.long)


@pytest.hookimpl(tryfirst=True)  # before the fixtures, which take most of the time of some tests
def pytest_runtest_setup(item: pytest.Item) -> None:
    end_by, entry = item.config.getoption("--end-by"), _entry(item)
    if end_by is None or entry in _begun:
        return
    if time.time_ns() / 1e9 + LONG.get(entry or "", 0) > end_by:
        what = entry.removesuffix("::") if entry else item.nodeid.partition("::")[0]
        pytest.skip(f"no time left for {what}; `make test-all` runs it")
    if entry is not None:
        _begun.add(entry)
