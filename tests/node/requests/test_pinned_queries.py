"""Tests of `TargetEntry` and `Lead`: the log index from which nodes answer a query again after their answers differed.
test_queries.py tests the queries that a node pins."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from node.requests.pinned_queries import MAX_AHEAD, Lead, TargetEntry


@pytest.mark.medium
@given(
    st.integers(1, 3),
    st.lists(st.tuples(st.sampled_from("abcdefg"), st.integers(1, 500)), min_size=1, max_size=30),
    st.lists(st.integers(0, 1 << 62), max_size=10),
)
def test_fewer_than_the_needed_nodes_cannot_move_the_target(need: int, answers: list[tuple[str, int]], lies: list[int]) -> None:
    """Byzantine nodes, one fewer than `need`, can move the target neither behind all honest nodes nor too far ahead of them."""
    target = TargetEntry(need, Lead())
    for place, (node, index) in enumerate(answers):
        target.heard(node, index, 0)
        for liar, lie in enumerate(lies[place : place + need - 1]):
            target.heard(f"liar {liar}", lie, 0)
    honest = sorted(dict(answers).values())
    heard = len(honest) + len({liar for place in range(len(answers)) for liar, _ in enumerate(lies[place : place + need - 1])})
    entry = target.entry()
    if heard < need:
        assert entry == 0
    else:
        assert entry <= honest[-1] + 1
        if len(honest) >= need:
            assert entry > honest[-need]


@pytest.mark.medium
@given(st.lists(st.integers(0, 1 << 62).filter(lambda lie: lie != 11), min_size=1, max_size=50))
def test_one_liar_of_four_cannot_change_the_lead(lies: list[int]) -> None:
    """The target is entry 11, so a node that reports this entry does not lie."""
    lead = Lead()
    for lie in lies:
        target = TargetEntry(2, lead)
        target.heard("n1", 10, 0)
        target.heard("n2", 11, 0)
        entry = target.entry()
        target.heard("liar", lie, entry)
        target.heard("liar", lie, entry)
        target.heard("n1", entry, entry)
    assert lead.entries == 1


@given(st.integers(0, 40), st.integers(0, 3))
def test_the_lead_becomes_as_long_as_the_log_grows_while_a_query_travels(growth: int, spread: int) -> None:
    """The nodes apply `growth` entries until a query arrives. They must soon answer from the target itself."""
    lead, index, exact = Lead(), 100, 0
    for _ in range(40):
        target = TargetEntry(2, lead)
        target.heard("n1", index, 0)
        target.heard("n2", index + spread, 0)
        entry = target.entry()
        index += growth
        for node, reached in (("n1", index), ("n2", index + spread)):
            target.heard(node, max(entry, reached), entry)
        if entry >= index + spread:
            exact += 1
        else:
            target.entry()  # the client needs another round
        index += 50
    assert exact >= 30
    assert lead.entries <= growth + spread + 1


def test_the_lead_has_a_limit_and_vanishes_when_the_log_stands_still() -> None:
    lead = Lead()
    lead.too_short(10**9)
    assert lead.entries == MAX_AHEAD
    for _ in range(7):
        target = TargetEntry(2, lead)
        target.heard("n1", 5, 0)
        target.heard("n2", 5, 0)
        entry = target.entry()
        target.heard("n1", 5, entry)
        target.heard("n2", 5, entry)
    assert lead.entries == 0


def test_answers_differ_only_if_enough_nodes_have_answered_and_not_all_from_the_same_entry() -> None:
    target = TargetEntry(3, Lead())
    target.heard("n1", 10, 0)
    target.heard("n2", 11, 0)
    assert not target.differ()
    target.heard("n3", 11, 0)
    assert target.differ()
    target.heard("n1", 11, 0)
    assert not target.differ()


class NotedLead(Lead):
    """A lead that stays the same, and lists the corrections that it is asked for."""

    def __init__(self) -> None:
        super().__init__()
        self.noted: list[str] = []

    def too_short(self, entries: int) -> None:
        self.noted.append(f"short by {entries}")

    def too_long(self) -> None:
        self.noted.append("long")

    def right(self) -> None:
        self.noted.append("right")


def aimed() -> tuple[TargetEntry, NotedLead, int]:
    """Returns a choice that needs two equal answers, its lead, and its first target."""
    lead = NotedLead()
    choice = TargetEntry(2, lead)
    choice.heard("a", 10, 0)
    choice.heard("b", 11, 0)
    return choice, lead, choice.entry()


@pytest.mark.parametrize(
    ("distances", "noted"),
    [
        ([3, 5, 0], ["short by 3"]),
        ([3, 5, -1], ["short by 3"]),
        ([0, 3, 5], ["short by 3"]),
        ([-1, -2, 0], ["long"]),
        ([-1, -2, 1], ["long"]),
        ([0, 0], ["right"]),
        ([0, 0, 1, -1], ["right"]),
        ([0, -1, 1], []),
    ],
)
def test_the_lead_is_corrected_once_when_enough_nodes_are_on_the_same_side_of_the_target(
    distances: list[int], noted: list[str]
) -> None:
    choice, lead, target = aimed()
    for node, distance in zip("abcd", distances, strict=False):
        choice.heard(node, target + distance, target)
    assert lead.noted == noted


def test_answers_for_another_target_do_not_correct_the_lead() -> None:
    choice, lead, target = aimed()
    for node in "ab":
        choice.heard(node, target + 3, target - 1)
    assert lead.noted == []


def test_a_node_that_repeats_its_answer_does_not_correct_the_lead_again() -> None:
    choice, lead, target = aimed()
    for node in "abb":
        choice.heard(node, target + 3, target)
    assert lead.noted == ["short by 3"]


@pytest.mark.parametrize(("past", "noted"), [("", []), ("a", ["short by 1"]), ("ab", ["short by 3"])])
def test_the_next_target_adds_one_entry_only_if_some_but_too_few_nodes_were_past_the_last(past: str, noted: list[str]) -> None:
    choice, lead, target = aimed()
    for node in past:
        choice.heard(node, target + 3, target)
    choice.entry()
    assert lead.noted == noted
