"""Tests of which entries and snapshots a Raft server takes from its leader."""

import pytest
from raft_solo import THREE, Solo, entries, snapshot

from consensus.core import EntryKind, encode_entry
from consensus.raft import records
from consensus.raft.messages import AppendEntries, InstallSnapshot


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
