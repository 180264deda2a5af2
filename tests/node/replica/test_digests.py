"""Tests of how replicas compare digests to find out which of them has diverged.

At each *mark*, an entry of the log, every replica reports two hashes: one of its state (the digest) and one of its log (the chain
value).
"""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from consensus import marks
from node.protocol import DigestReport
from node.replica.digests import (
    BULK_WAITS,
    KEPT,
    MAX_BUSY_INTERVALS,
    MAX_WAIT_INTERVALS,
    PART_WAIT_US,
    ByzantineDigestWatch,
    DigestSchedule,
    DigestWatch,
    Finding,
)

GOOD, BAD, WORSE = b"g" * 32, b"b" * 32, b"w" * 32
CHAIN = b"c" * 32
MEMBERS = ("a", "b", "c")


def report(index: int, digest: bytes = GOOD, chain: bytes = CHAIN) -> DigestReport:
    return DigestReport(index, digest, chain)


def watch(size: int = 3) -> DigestWatch:
    return DigestWatch("n1", [f"n{i}" for i in range(1, size + 1)])


def test_a_diverged_replica_is_named_once_for_each_mark_as_soon_as_a_majority_agrees() -> None:
    one = watch()
    assert one.add("n3", report(5, BAD)) == []
    (split,) = one.add("n2", report(5))
    assert split.node is None
    (found,) = one.add("n1", report(5))
    assert (found.node, found.index, found.forked) == ("n3", 5, False)
    assert "n3" in str(found)
    assert "state digest" in str(found)
    assert one.add("n3", report(5, BAD)) == []
    (again,) = [*one.add("n1", report(9)), *one.add("n2", report(9)), *one.add("n3", report(9, BAD))]
    assert again.index == 9


def test_a_replica_with_several_votes_counts_once_when_digests_are_compared() -> None:
    one = watch()
    one.set_members(["n1", "n2", "n3"], [("n1", "n1", "n1", "n2", "n3")])
    one.add("n2", report(5))
    (split,) = one.add("n1", report(5, BAD))
    assert split.node is None
    (found,) = one.add("n3", report(5))
    assert found.node == "n1"


def test_a_node_finds_that_it_has_diverged_itself() -> None:
    one = watch()
    one.add("n1", report(5, BAD))
    one.add("n2", report(5))
    (found,) = one.add("n3", report(5))
    assert found.node == "n1"
    assert one.agreed_index == 0


def test_another_chain_value_with_the_same_digest_is_a_fork() -> None:
    one = watch()
    one.add("n1", report(5))
    one.add("n2", report(5))
    (found,) = one.add("n3", report(5, GOOD, b"d" * 32))
    assert found.forked
    assert "history" in str(found)


def test_without_a_majority_a_difference_is_reported_once_and_names_no_replica() -> None:
    one = watch(5)
    one.add("n1", report(5))
    (split,) = one.add("n2", report(5, BAD))
    assert split.node is None
    assert "no majority" in str(split)
    assert one.add("n3", report(5, WORSE)) == []
    assert one.add("n4", report(5, WORSE)) == []
    assert [finding.node for finding in one.add("n5", report(5, WORSE))] == ["n1", "n2"]


def test_an_index_is_agreed_only_when_a_majority_of_all_members_has_the_same_digest() -> None:
    one = watch(5)
    one.add("n1", report(5))
    one.add("n2", report(5))
    assert one.agreed_index == 0
    one.add("n3", report(5))
    assert one.agreed_index == 5


def test_reports_of_nodes_that_are_not_members_are_ignored() -> None:
    one = watch()
    for stranger in ("n8", "n9"):
        assert one.add(stranger, report(5, BAD)) == []
    assert one.add("n1", report(5)) == []
    assert one.add("n2", report(5)) == []
    assert one.agreed_index == 5


def test_repeated_reports_of_a_member_count_once() -> None:
    one = watch()
    for _ in range(5):
        one.add("n2", report(5, BAD))
    one.add("n1", report(5))
    assert [finding.node for finding in one.add("n3", report(5))] == ["n2"]


def test_a_new_report_for_the_same_mark_replaces_the_old_one() -> None:
    one = watch()
    one.add("n1", report(5))
    one.add("n2", report(5))
    assert len(one.add("n3", report(5, BAD))) == 1
    assert one.add("n3", report(5)) == []
    assert one.add("n1", report(5)) == []


def test_reports_for_marks_older_than_the_kept_ones_are_ignored() -> None:
    one = watch()
    for index in range(100, 100 + KEPT):
        one.add("n1", report(index))
        one.add("n2", report(index))
    assert one.add("n3", report(7, BAD)) == []
    assert one.add("n3", report(100)) == [], "the oldest mark is still kept"
    one.add("n3", report(500, BAD))
    assert one.add("n3", report(100, BAD)) == [], "it is not kept any more"
    assert one.agreed_index == 99 + KEPT


def test_late_reports_for_an_older_mark_do_not_lower_the_agreed_index() -> None:
    one = watch()
    for member in ("n1", "n2"):
        one.add(member, report(9))
    for member in ("n1", "n2"):
        one.add(member, report(5))
    assert one.agreed_index == 9


_report = st.tuples(
    st.integers(1, 5), st.integers(1, 40), st.sampled_from([GOOD, GOOD, BAD, WORSE]), st.sampled_from([CHAIN, b"d" * 32])
)


@pytest.mark.medium
@settings(max_examples=100, deadline=None)
@given(st.lists(_report, max_size=120))
def test_no_replica_is_named_whose_report_equals_the_majoritys_and_memory_is_limited(reports: list) -> None:
    one = watch(5)
    said: dict[int, dict[str, tuple[bytes, bytes]]] = {}
    named = set()
    for member, index, digest, chain in reports:
        said.setdefault(index, {})[f"n{member}"] = (digest, chain)
        for found in one.add(f"n{member}", report(index, digest, chain)):
            assert (found.node, found.index) not in named or len(named) > KEPT
            named.add((found.node, found.index))
            if found.node is not None:
                values = list(said[index].values())
                best = max(values, key=values.count)
                assert values.count(best) >= 3
                assert said[index][found.node] != best
    assert len(one._by_index) <= KEPT


def test_only_the_newest_findings_are_remembered() -> None:
    one = watch()
    for index in range(1, 5 * KEPT + 1):
        one.add("n1", report(index))
        one.add("n2", report(index, BAD))
    assert [index for _, index in one._found] == list(range(KEPT + 1, 5 * KEPT + 1))


def test_a_byzantine_watch_knows_a_mark_once_any_member_has_reported_it() -> None:
    one = ByzantineDigestWatch("n1", ["n1", "n2", "n3", "n4"])
    one.add("n3", report(5))
    assert one.knows(5)
    assert not one.knows(6)


@pytest.mark.parametrize("kind", [DigestWatch, ByzantineDigestWatch])
def test_only_a_report_of_the_node_itself_becomes_its_own(kind: type[DigestWatch]) -> None:
    watch = kind("a", MEMBERS)
    watch.add("a", report(1))
    watch.add("b", report(2))
    assert watch.own == report(1)


def test_a_report_older_than_all_kept_marks_displaces_none_of_them() -> None:
    watch = DigestWatch("a", MEMBERS)
    for index in range(2, 2 + KEPT):
        watch.add("a", report(index))
    assert watch.add("b", report(1)) == []
    assert (watch.knows(1), watch.knows(2)) == (False, True)


def test_coverage_counts_a_differing_digest_only_if_one_differs() -> None:
    name = "a digest differs from the majority's"
    watch, before = DigestWatch("a", MEMBERS), marks.reached().get(name, 0)
    watch.add("a", report(1))
    watch.add("b", report(1))
    assert marks.reached().get(name, 0) == before
    watch.add("c", report(1, BAD))
    assert marks.reached()[name] == before + 1


@pytest.mark.parametrize(("digest", "chain"), [(31, 32), (33, 32), (32, 31), (32, 33)])
def test_a_byzantine_report_is_not_stored_unless_both_hashes_have_32_bytes(digest: int, chain: int) -> None:
    watch = ByzantineDigestWatch("a", MEMBERS)
    assert watch.add("b", DigestReport(1, bytes(digest), bytes(chain))) == []
    assert not watch.knows(1)


def test_byzantine_reports_are_compared_only_when_the_node_has_its_own_digest_for_the_mark() -> None:
    watch = ByzantineDigestWatch("a", MEMBERS)
    assert watch.add("b", report(1)) == watch.add("c", report(1, BAD)) == []
    assert watch.add("a", report(1)) == [Finding("c", 1, False)]


SECOND = 1_000_000


def time_of_next_mark(hashed_for: int, entries_until: int, hastened: bool = False, is_loading: bool = False) -> int:
    """Returns the second of the next mark, after a digest that asks for a wait of `hashed_for` seconds."""
    marks = DigestSchedule(SECOND)
    marks.postpone(0, parts=hashed_for * SECOND // PART_WAIT_US, is_loading=is_loading)
    if hastened:
        marks.hasten(0)
    for now in range(0, entries_until * SECOND + 1, SECOND // 2):
        if now < marks.deadline:
            marks.note_entry(now)
    return round(marks.deadline / SECOND)


@pytest.mark.parametrize(
    ("hashed_for", "entries_until", "mark"),
    [(0, 99, 1), (3, 99, 3), (20, 0, MAX_WAIT_INTERVALS), (20, 9, 10), (20, 99, 20), (90, 99, MAX_BUSY_INTERVALS)],
)
def test_after_a_long_digest_the_next_mark_waits_for_a_pause_but_not_for_ever(hashed_for, entries_until, mark):
    assert time_of_next_mark(hashed_for, entries_until) == mark


@pytest.mark.parametrize(
    ("hashed_for", "entries_until", "mark"), [(0, 99, 1), (3, 0, 3), (3, 99, 3 * BULK_WAITS), (20, 99, MAX_BUSY_INTERVALS)]
)
def test_during_a_bulk_load_the_next_mark_waits_longer_within_the_same_limit(hashed_for, entries_until, mark):
    assert time_of_next_mark(hashed_for, entries_until, is_loading=True) == mark


def test_entries_do_not_delay_a_mark_for_which_a_member_waits():
    assert time_of_next_mark(hashed_for=20, entries_until=99, hastened=True) == 1
