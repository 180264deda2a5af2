"""Prints where a run of the tests has spent its time. pytest's `--durations` lists only single phases of single tests, and so
misses a file with many tests that each repeat the same set-up."""

from __future__ import annotations

from collections import Counter

import pytest


class Slowest:
    """A plugin that lists the `count` slowest files and tests. A fixture counts for the test that has set it up."""

    def __init__(self, count: int) -> None:
        self._count = count
        self._seconds_of_tests: Counter[str] = Counter()
        self._seconds_of_files: Counter[str] = Counter()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        file, _, _ = report.nodeid.partition("::")
        self._seconds_of_tests[report.nodeid] += report.duration
        self._seconds_of_files[file] += report.duration

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        total = self._seconds_of_tests.total()
        for what, times in (("files", self._seconds_of_files), ("tests", self._seconds_of_tests)):
            terminalreporter.section(f"slowest {what}, of {total:.0f} s in all workers", sep="-")
            for name, seconds in times.most_common(self._count):
                terminalreporter.line(f"{seconds:7.1f} s  {name}")
