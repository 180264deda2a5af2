"""Prints where a run of the tests has spent its time. pytest's `--durations` lists only single phases of single tests, and so
misses a file with many tests that each repeat the same set-up."""

from collections import Counter

import pytest

COMMAND_TIMES = "command times"
"""A test that runs many commands may add (command, seconds) pairs to its `user_properties` under this name, in its teardown."""
COMMAND_CHARACTERS = 120


class Slowest:
    """A plugin that lists the `count` slowest files, tests and commands. A fixture counts for the test that has set it up."""

    def __init__(self, count: int) -> None:
        self._count = count
        self._seconds: dict[str, Counter[str]] = {"files": Counter(), "tests": Counter(), "commands": Counter()}

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        file, _, _ = report.nodeid.partition("::")
        self._seconds["files"][file] += report.duration
        self._seconds["tests"][report.nodeid] += report.duration
        for command, seconds in dict(report.user_properties).get(COMMAND_TIMES, ()):
            one_line = " ".join(command.split())
            self._seconds["commands"][one_line[:COMMAND_CHARACTERS]] += seconds

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        for what, times in self._seconds.items():
            if times:
                terminalreporter.section(f"slowest {what}, of {times.total():.0f} s in all workers", sep="-")
            for name, seconds in times.most_common(self._count):
                terminalreporter.line(f"{seconds:7.1f} s  {name}")
