"""Tests of the drawing of a history: each bar belongs to the right operation."""

import re

from sim.check.general import Op, check_history
from sim.report.linearizability import drawing


def test_every_bar_is_in_a_lane_of_the_process_that_did_the_operation() -> None:
    ops = [
        Op("write", None, "a", 0, 1, 1),
        Op("read", None, "b", 2, 3, 1),  # no other operation is in progress
        Op("write", None, "a", 4, None, 2),  # never answered, but its process continued
        Op("read", None, "a", 5, 6, 1),
        Op("read", None, "b", 7, 8, 1),
    ]
    verdict = check_history(ops, 10)
    svg = drawing(ops, verdict.cells[0])
    lanes = {int(y) - 14: name for y, name in re.findall(r'x="6" y="(\d+)" class="name">process (\w)<', svg)}
    bars = re.findall(r'<title>process (\w).*?<rect [^>]* y="(\d+)"', svg)
    assert [process for process, _ in bars] == ["a", "b", "a", "a", "b"]
    assert [lanes[int(y)] for _, y in bars] == ["a", "b", "a", "a", "b"]
    assert len(lanes) == 3
