"""Tests of the search for the first difference between two simulated runs."""

import copy

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from trace_maker import make

from sim.report.divergence import SCHEDULE_KINDS, divergence, lines
from sim.virtual.records.trace import Moment, Trace

MADE = make(seconds=2).trace
COMPARED = [moment for moment in MADE.moments if moment.kind not in SCHEDULE_KINDS]


def test_a_run_does_not_differ_from_itself() -> None:
    assert divergence(MADE, copy.deepcopy(MADE)) is None
    assert list(lines(None)) == ["the two runs do not differ"]


@pytest.mark.medium
@settings(max_examples=30, derandomize=True)
@given(place=st.integers(0, len(COMPARED) - 1), how=st.sampled_from(["data", "later", "missing"]))
def test_the_first_moment_changed_is_the_one_found(place: int, how: str) -> None:
    other = [Moment(m.at, m.kind, m.node, m.peer, m.data) for m in COMPARED]
    if how == "data":
        other[place].data = {**other[place].data, "changed": True}
    elif how == "later":
        other[place].at += 1
    else:
        del other[place:]
    found = divergence(Trace(COMPARED), Trace(other))
    assert found is not None
    assert (found.common, found.left, found.at) == (place, COMPARED[place], COMPARED[place].at)
    assert found.before == COMPARED[max(place - 8, 0) : place]
    assert found.differs == {"data": ("changed",), "later": ("at",), "missing": ()}[how]
    assert (found.right is None) == (how == "missing")


def test_other_message_numbers_and_another_schedule_are_no_difference() -> None:
    other = [
        Moment(m.at, m.kind, m.node, m.peer, {**m.data, "id": m.data["id"] + 7} if "id" in m.data else m.data) for m in COMPARED
    ]
    assert divergence(MADE, Trace(other)) is None
    found = divergence(MADE, Trace(other), ignore=())
    assert found is not None
    assert found.left is not None
    assert found.left.kind in SCHEDULE_KINDS


def test_the_runs_stand_side_by_side_with_what_they_share_before() -> None:
    a, b = Trace(), Trace()
    for trace in (a, b):
        trace.tell(10, "send", "n1", "n2", id=1, message="AppendEntries", note="n=1")
    a.tell(30, "deliver", "n1", "n2", id=1)
    b.tell(20, "drop", "n1", "n2", id=1, why="cut")
    a.tell(31, "write", "n2", bytes=4)
    text = list(lines(divergence(a, b), names=("seed 5", "seed 5 without #2"), width=140))
    assert text[0] == "The two runs begin to differ at 0.000020 s. That is event 2, marked with !:"
    assert text[1].split("|")[1:] == [" seed 5" + " " * 55, " seed 5 without #2"]
    assert text[2].count("n1->n2 AppendEntries n=1") == 2
    assert text[2].startswith("    0.000010 =|")
    assert "!| n1->n2 AppendEntries arrives n=1" in text[3]
    assert "[0.000020] n1->n2 AppendEntries DROPPED: cut n=1" in text[3]
    assert text[4].startswith("    0.000031  | n2 write bytes=4")
    assert all(len(line) <= 140 for line in text)
