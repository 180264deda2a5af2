"""Tests the list of the slowest files and tests that each tier prints."""

from unittest.mock import Mock

from slowest import COMMAND_TIMES, Slowest


def slowest_of(*reports):
    slowest, terminal = Slowest(1), Mock()
    for report in reports:
        slowest.pytest_runtest_logreport(report)
    slowest.pytest_terminal_summary(terminal)
    return [call.args[0].strip() for call in terminal.line.call_args_list]


def phase(test, seconds, *properties):
    return Mock(nodeid=test, duration=seconds, user_properties=properties)


def test_the_phases_of_a_test_and_the_tests_of_a_file_are_added_up():
    printed = slowest_of(phase("one.py::a", 2), phase("one.py::a", 2), phase("many.py::b", 3), phase("many.py::c[x::y]", 3))

    assert printed == ["6.0 s  many.py", "4.0 s  one.py::a"]


def test_the_runs_of_a_command_are_added_up():
    times = [("make\n  drill", 2), ("ls", 3), ("make drill", 2)]

    printed = slowest_of(phase("one.py::a", 7, (COMMAND_TIMES, times)))

    assert printed[-1] == "4.0 s  make drill"
