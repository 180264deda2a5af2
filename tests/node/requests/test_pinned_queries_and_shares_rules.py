"""Tests of when pinned queries are released, which answers change a client's lead, and who gives way in a full queue."""

from __future__ import annotations

import pytest
from query_desk import ANY, query

from node.requests.pinned_queries import HOLD, Lead, TargetEntry
from node.requests.queries import PinnedQueries, Waiting
from node.shares import FairQueue, Shares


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


def test_a_query_stays_pinned_when_one_for_an_earlier_entry_is_released() -> None:
    pinned = PinnedQueries()
    first, second = (Waiting("a", query(entry, ANY, entry=entry), 10 * HOLD, "", 0) for entry in (5, 6))
    assert pinned.pin(first, 4, 0)
    assert pinned.pin(second, 4, 0)
    assert pinned.release(5, 1) == [first]
    assert pinned.release(6, 2) == [second]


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


def test_nobody_gives_way_to_an_owner_with_the_average_share() -> None:
    shares = Shares()
    for owner, amount in {"below": 1, "average": 3, "above": 5}.items():
        shares.take(owner, amount)
    assert shares.gives_way("average") is None
    assert shares.gives_way("below") == "above"


def test_an_owner_whose_only_item_is_removed_has_no_turn() -> None:
    queue: FairQueue[int] = FairQueue()
    queue.put("ann", 1)
    queue.put("bob", 2)
    queue.remove("ann", 1)
    assert queue.take() == 2
