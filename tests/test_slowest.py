"""Tests the list of the slowest files and tests that each tier prints."""

from unittest.mock import Mock

from slowest import Slowest


def test_the_phases_of_a_test_and_the_tests_of_a_file_are_added_up():
    slowest, terminal = Slowest(1), Mock()
    phases = [("one.py::a", 2.0), ("one.py::a", 2.0), ("many.py::b", 3.0), ("many.py::c[x::y]", 3.0)]

    for name, seconds in phases:
        slowest.pytest_runtest_logreport(Mock(nodeid=name, duration=seconds))
    slowest.pytest_terminal_summary(terminal)

    printed = [call.args[0].split() for call in terminal.line.call_args_list]
    assert printed == [["6.0", "s", "many.py"], ["4.0", "s", "one.py::a"]]
