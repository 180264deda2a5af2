"""Tests of fair shares: a single owner may have everything, and when nothing is left, the owner with the most gives way."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from node.shares import FairQueue, Shares


def test_a_single_owner_may_have_everything_and_gives_way_to_others_until_shares_are_equal() -> None:
    shares = Shares()
    shares.take("greedy", 6)
    assert shares.gives_way("greedy") is None
    for left in (5, 4, 3):
        assert shares.gives_way("modest") == "greedy"
        shares.give("greedy")
        shares.take("modest")
        assert shares.held["greedy"] == left
    assert shares.gives_way("modest") is None
    assert shares.gives_way("greedy") is None
    assert shares.gives_way("late") == "greedy"


def test_no_owner_gives_way_if_all_have_only_one() -> None:
    shares = Shares()
    for owner in "abc":
        shares.take(owner)
    assert shares.gives_way("d") is None


def test_owners_take_turns_in_a_fair_queue_and_the_items_of_each_keep_their_order() -> None:
    queue: FairQueue[str] = FairQueue()
    for item in ("a1", "a2", "a3", "b1", "c1", "c2"):
        queue.put(item[0], item)
    assert queue.drop_last("a") == "a3"
    assert [queue.take() for _ in range(len(queue))] == ["a1", "b1", "c1", "a2", "c2"]
    with pytest.raises(StopIteration):
        queue.take()


@pytest.mark.medium
@given(st.lists(st.tuples(st.sampled_from("abcd"), st.booleans()), max_size=40))
def test_a_fair_queue_returns_every_item_exactly_once(steps: list[tuple[str, bool]]) -> None:
    queue: FairQueue[int] = FairQueue()
    inside: dict[int, str] = {}
    for number, (owner, puts) in enumerate(steps):
        if puts:
            queue.put(owner, number)
            inside[number] = owner
        elif queue:
            item = queue.take()
            mine = inside.pop(item)
            assert all(other > item for other, who in inside.items() if who == mine)
        assert len(queue) == len(inside)
        assert {who: list(inside.values()).count(who) for who in inside.values()} == queue.shares.held
    odd = queue.clear(lambda item: item % 2 == 1)
    assert sorted(odd) == [item for item in inside if item % 2]
    assert sorted(queue.clear()) == [item for item in inside if item % 2 == 0]
    assert not queue


def test_an_owner_whose_only_item_was_dropped_gets_no_turn() -> None:
    queue: FairQueue[str] = FairQueue()
    queue.put("a", "a1")
    queue.put("b", "b1")
    assert queue.drop_last("a") == "a1"
    assert queue.take() == "b1"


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
