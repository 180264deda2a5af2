"""Tests of quorums: any two share a member, and no member counts twice."""

from itertools import combinations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from consensus import quorum


@pytest.mark.parametrize("size", range(1, 8))
def test_any_two_majorities_share_a_member_and_a_smaller_group_is_no_majority(size: int) -> None:
    members = [f"n{number}" for number in range(size)]
    need = quorum.majority(members)
    for one in combinations(members, need):
        assert quorum.has_majority(members, one)
        for other in combinations(members, need):
            assert set(one) & set(other)
    assert not quorum.has_majority(members, members[: need - 1])


def test_a_member_counts_only_once_and_other_names_do_not_count() -> None:
    assert not quorum.has_majority(["a", "b", "c"], ["a", "a", "x", "y"])


@given(st.lists(st.integers(0, 9), min_size=1, max_size=7))
@settings(max_examples=100)
def test_reached_by_majority_returns_the_highest_value_that_a_majority_has_reached(values: list[int]) -> None:
    members = list("abcdefg")[: len(values)]
    index = quorum.reached_by_majority(values)
    assert sum(value >= index for value in values) >= quorum.majority(members)
    assert sum(value > index for value in values) < quorum.majority(members)


NODES = list("abcdefg")
seven_numbers = st.lists(st.integers(0, 5), min_size=7, max_size=7)
seven_domains = st.lists(st.sampled_from("ABC"), min_size=7, max_size=7)
memberships = st.lists(st.sampled_from(NODES), min_size=1, max_size=7, unique=True).map(tuple)


def quorums(groups: list[tuple[str, ...]]) -> list[set[str]]:
    """Returns all quorums among the nodes."""
    sets = [set(chosen) for size in range(len(NODES) + 1) for chosen in combinations(NODES, size)]
    return [chosen for chosen in sets if quorum.is_quorum(groups, chosen)]


weighted = st.lists(st.sampled_from(NODES), min_size=1, max_size=9).map(tuple)
"""A member that stands several times has several votes."""


@given(weighted)
@settings(max_examples=60, deadline=None)
def test_any_two_quorums_of_votes_share_a_member_and_spare_says_how_many_may_fail(group: tuple[str, ...]) -> None:
    electing = quorums([group])
    assert all(one & other for one in electing for other in electing)
    may_fail = quorum.spare([group], ())
    members = set(group)
    for count in (may_fail, may_fail + 1):
        survives = [quorum.is_quorum([group], members - set(lost)) for lost in combinations(sorted(members), count)]
        assert all(survives) == (count == may_fail)


@given(weighted, seven_numbers)
@settings(max_examples=100)
def test_reached_by_quorum_counts_votes(group: tuple[str, ...], values: list[int]) -> None:
    reached = dict(zip(NODES, values, strict=True))
    found = quorum.reached_by_quorum([group], reached)
    assert quorum.has_majority(group, [node for node in NODES if reached[node] >= found])
    assert not quorum.has_majority(group, [node for node in NODES if reached[node] > found])


@given(memberships, memberships)
@settings(max_examples=40, deadline=None)
def test_a_joint_quorum_meets_all_old_and_all_new_quorums(old: tuple[str, ...], new: tuple[str, ...]) -> None:
    joint = quorums([old, new])
    for other in (quorums([old]), quorums([new]), joint):
        assert all(one & two for one in joint for two in other)


@given(seven_numbers, seven_domains, st.integers(1, 3))
@settings(max_examples=200)
def test_reached_in_domains_returns_the_highest_value_in_so_many_domains(
    values: list[int], places: list[str], count: int
) -> None:
    count = min(count, len(set(places)))
    reached = dict(zip(NODES, values, strict=True))
    domains = dict(zip(NODES, places, strict=True))

    def spread(value: int) -> int:
        return len({domains[node] for node in NODES if reached[node] >= value})

    found = quorum.reached_in_domains(reached, domains, count)
    assert spread(found) >= count > spread(found + 1)


@given(seven_numbers, seven_domains, st.integers(1, 3))
@settings(max_examples=100, deadline=None)
def test_every_election_quorum_meets_every_commit_that_spans_domains(values: list[int], places: list[str], count: int) -> None:
    """A commit needs a majority besides the domains, so no election can miss it."""
    count = min(count, len(set(places)))
    reached, domains = dict(zip(NODES, values, strict=True)), dict(zip(NODES, places, strict=True))
    groups = [tuple(NODES)]
    index = min(quorum.reached_by_quorum(groups, reached), quorum.reached_in_domains(reached, domains, count))
    having = {node for node in NODES if reached[node] >= index}
    assert all(having & electing for electing in quorums(groups))


@pytest.mark.parametrize("size", range(1, 8))
def test_the_most_witnesses_are_one_fewer_than_a_majority(size: int) -> None:
    assert quorum.max_witnesses(size) == quorum.majority(NODES[:size]) - 1


@pytest.mark.parametrize(("failed", "expected"), [("", 1), ("a", 0), ("ab", -1), ("abc", -2)])
def test_each_failed_member_leaves_one_spare_member_fewer_until_all_have_failed(failed: str, expected: int) -> None:
    assert quorum.spare([("a", "b", "c")], failed) == expected
