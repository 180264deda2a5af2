"""Tests of which entries and snapshots a Raft server takes, of a log that has dropped entries, and of the range of its limits."""

from __future__ import annotations

import pytest
from raft_solo import FIVE, THREE, Solo, entries, snapshot

from consensus.core import UNLIMITED_SPACE, EntryKind, encode_entry
from consensus.raft import records
from consensus.raft.log import Log
from consensus.raft.membership import of_names
from consensus.raft.messages import AppendEntries, InstallSnapshot, LentEntries
from consensus.raft.timing import Timing


def test_a_message_with_a_malformed_membership_is_ignored_as_a_whole() -> None:
    solo = Solo()
    assert solo.append("n2", 1, 0, 0, [*entries(1), encode_entry(2, 1, EntryKind.MEMBERS, b"\xc1")]) is None
    assert solo.terms() == []


@pytest.mark.parametrize(("index", "fetched"), [(2, False), (3, True)])
def test_an_offered_snapshot_is_fetched_only_if_it_ends_after_the_delivered_entries(index: int, fetched: bool) -> None:
    solo = Solo()
    solo.follow(1, entries(1, 1), commit=2)
    solo.give("n2", InstallSnapshot(1, 0, index, 1, bytes(32), list(THREE), bytes(32), 0))
    assert (solo.install is not None) == fetched


def test_entries_that_follow_another_entry_than_the_last_one_of_the_snapshot_are_refused() -> None:
    # The snapshot's last entry is of term 2, but was committed only in term 4. The leader of term 3 has another entry there.
    solo = Solo(journal=[records.hard_state(3, None)], snap=snapshot(2, 2))
    assert solo.append("n2", 3, 2, 1, entries(1, 3, first=3)) is None
    assert (solo.core.state.log.last_index, solo.core.state.conflict_index) == (2, 0)


@pytest.mark.parametrize(("term", "last_index"), [(1, 2), (2, 4)])
def test_entries_that_overlap_the_snapshot_are_accepted_only_if_they_contain_its_last_entry(term: int, last_index: int) -> None:
    solo = Solo(journal=[records.hard_state(3, None)], snap=snapshot(2, 2))
    solo.give("n2", AppendEntries(3, 1, 1, 0, 0, entries(term, term, 3, first=2)))
    assert solo.core.state.log.last_index == last_index


@pytest.mark.parametrize("count", [1, 2])
def test_a_message_of_a_deposed_leader_that_ends_at_a_delivered_entry_changes_nothing(count: int) -> None:
    solo = Solo()
    solo.follow(3, entries(1, 2, 2), commit=3)
    solo.give("n2", AppendEntries(3, 1, 1, 0, 0, entries(*[3] * count, first=2)))
    assert solo.terms() == [1, 2, 2]


def test_borrowed_entries_are_not_replaced_by_a_longer_log_of_an_earlier_term() -> None:
    solo = Solo()
    solo.give("n2", LentEntries(3, 0, 0, entries(1, 3)))
    solo.give("n3", LentEntries(3, 0, 0, entries(1, 2, 2)))
    assert solo.terms() == [1, 3]


@pytest.mark.parametrize(
    ("previous", "lent", "terms"),
    [(1, (2,), [1, 2]), (1, (2, 2), [1, 2, 2]), (1, (3,), [1]), (1, (4,), [1, 4]), (0, (2, 2), [1]), (0, (4,), [4])],
)
def test_a_server_that_has_lost_entries_borrows_no_log_that_could_take_their_place_for_a_leader_that_counts_on_them(
    previous: int, lent: tuple[int, ...], terms: list[int]
) -> None:
    solo = Solo(journal=[records.hard_state(4, None), (records.ENTRY, entries(1)[0]), records.promise(4, None, (2, 3))])
    solo.give("n2", LentEntries(4, previous, previous, entries(*lent, first=previous + 1)))
    assert solo.terms() == terms


@pytest.mark.parametrize(("room", "terms"), [(UNLIMITED_SPACE, [1]), (1000, []), (0, [])])
def test_a_server_borrows_entries_only_if_its_disk_has_plenty_of_space(room: int, terms: list[int]) -> None:
    solo = Solo()
    solo.core.disk_space(room, solo.clock, solo.out)
    solo.give("n2", LentEntries(1, 0, 0, entries(1)))
    assert solo.terms() == terms


def compacted(*terms: int, up_to: int) -> Log:
    log = Log(of_names(THREE))
    for entry, term in zip(entries(*terms), terms, strict=True):
        log.append(entry, term)
    log.compact(up_to)
    return log


def test_dropped_entries_do_not_count_towards_the_size_of_those_in_memory() -> None:
    assert compacted(1, 1, 2, 2, up_to=2).bytes_between(2, 4) == sum(map(len, entries(2, 2, first=3)))


def test_dropping_entries_that_are_gone_already_changes_nothing() -> None:
    log = compacted(1, 1, 2, 2, up_to=2)
    log.compact(1)
    assert (log.base_index, log.base_term, log.slice(3, 4)) == (2, 1, entries(2, 2, first=3))


@pytest.mark.parametrize(("up_to", "membership_index"), [(1, 2), (2, 2), (3, 3)])
def test_the_latest_membership_stays_at_its_entry_until_that_is_dropped(up_to: int, membership_index: int) -> None:
    log = Log(of_names(THREE))
    for entry in [*entries(1), encode_entry(2, 1, EntryKind.MEMBERS, of_names(FIVE).encode()), *entries(1, first=3)]:
        log.append(entry, 1)
    log.compact(up_to)
    assert (log.membership_index, log.membership_at(3).names) == (membership_index, FIVE)


@pytest.mark.parametrize("name", ["retain_bytes", "settle"])
def test_the_retained_bytes_and_the_time_to_settle_may_be_zero_but_not_negative(name: str) -> None:
    assert getattr(Timing(**{name: 0}), name) == 0
    with pytest.raises(ValueError, match="must not be negative"):
        Timing(**{name: -1})
