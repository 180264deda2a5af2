"""Tests of a Raft server's persistent state: what it recovers, what it writes, and what it counts as durable."""

from collections.abc import Sequence

import pytest
from raft_solo import FIVE, THREE, entries, snapshot

from consensus.core import EntryKind, Out, Record, encode_entry, entry_position
from consensus.raft import Timing, records
from consensus.raft.extensions.disk_space import DiskSpace
from consensus.raft.extensions.disk_speed import DiskSpeed
from consensus.raft.follower import store_entries
from consensus.raft.membership import of_names, read_texts
from consensus.raft.persistent import PersistentState
from consensus.raft.recovery import recover
from consensus.raft.timing import Timeouts


def empty() -> PersistentState:
    return PersistentState("n1", of_names(THREE))


def written(log: Sequence[bytes]) -> list[Record]:
    return [(records.ENTRY, entry) for entry in log]


def members_entry(index: int, term: int, members: Sequence[str]) -> bytes:
    return encode_entry(index, term, EntryKind.MEMBERS, read_texts(members).encode())


def accept(state: PersistentState, log: Sequence[bytes], out: Out, now: int = 0) -> None:
    """Give the server these entries of a leader."""
    store_entries(state, entry_position(log[0])[0] - 1, log, [entry_position(entry)[1] for entry in log], now, out)


def records_at_start(state: PersistentState) -> list[Record]:
    out = Out()
    state.start(0, out)
    return out.records


# -- recovery

AFTER_FOUR = [records.hard_state(1, None), records.base(4, 1), *written(entries(1, 1, first=5))]
"""A journal that needs a snapshot of four entries."""


def test_a_damaged_journal_keeps_its_intact_entries_after_an_intact_snapshot() -> None:
    state = empty()
    recover(state, AFTER_FOUR, snapshot(4, 1), [records.promise(1, None, (1, 7))])
    assert (state.log.base_index, state.log.last_index, state.lost) == (4, 6, (1, 7))


def test_the_log_begins_again_after_the_older_snapshot_if_the_newest_one_is_damaged() -> None:
    state = empty()
    recover(state, AFTER_FOUR, snapshot(2, 1), [*AFTER_FOUR, records.promise(1, None, (1, 6))])
    assert (state.log.base_index, state.log.last_index, state.lost) == (2, 2, (1, 6))
    assert records_at_start(state) == [records.dropped(2, 1), records.hard_state(1, None)]


@pytest.mark.parametrize(("index", "missing"), [(4, []), (5, [records.base(5, 1)])])
def test_recovery_records_the_snapshot_only_if_the_journal_does_not_know_it(index: int, missing: list[Record]) -> None:
    state = empty()
    recover(state, AFTER_FOUR, snapshot(index, 1))
    assert records_at_start(state) == missing


@pytest.mark.parametrize(("named", "members"), [(FIVE, FIVE), ((), THREE)])
def test_recovery_takes_the_members_of_the_snapshot_if_it_names_any(named: tuple[str, ...], members: tuple[str, ...]) -> None:
    state = empty()
    recover(state, AFTER_FOUR, snapshot(4, 1, named))
    assert state.log.membership.names == members


@pytest.mark.parametrize(("confirmed", "lost"), [(5, (0, 0)), (6, (0, 0)), (7, (1, 7))])
def test_after_a_restart_entries_are_lost_only_if_more_were_confirmed_than_the_log_has(
    confirmed: int, lost: records.Position
) -> None:
    state = empty()
    recover(state, [*AFTER_FOUR, records.promise(1, None, (1, confirmed))], snapshot(4, 1))
    assert state.lost == lost
    assert state.may_lead() == (lost == (0, 0))


def test_only_a_membership_after_the_snapshot_shows_that_others_have_the_lost_entries() -> None:
    two, alone = ["n1", "n2"], snapshot(2, 2, ["n1"])
    # Entry 2 of the journal was never committed: the snapshot ends with one of a later term.
    journal = [records.hard_state(2, None), *written([*entries(1), members_entry(2, 1, two)])]
    promise = records.promise(2, None, (2, 3))
    with pytest.raises(ValueError, match="no other member has them"):
        recover(empty(), journal, alone, [promise])
    state = empty()
    recover(state, journal, alone, [*written([members_entry(3, 2, two)]), promise])
    assert state.lost == (2, 3)


# -- members


@pytest.mark.parametrize(("before", "may"), [("n1 leaving", True), ("n1 learner", False)])
def test_a_server_whose_removal_is_not_committed_may_lead_only_if_it_voted_before(before: str, may: bool) -> None:
    state = PersistentState("n1", read_texts([before, "n2"]))
    accept(state, [members_entry(1, 1, ["n2"])], Out())
    assert state.may_lead() == may


@pytest.mark.parametrize("kind", [EntryKind.BLOCK, EntryKind.MEMBERS])
def test_new_entries_are_reported_as_a_change_only_if_they_contain_a_membership(kind: EntryKind) -> None:
    payload, leader, follower = of_names(FIVE).encode(), Out(), Out()
    empty().append([(kind, payload)], 0, leader)
    accept(empty(), [encode_entry(1, 1, kind, payload)], follower)
    assert leader.changed == follower.changed == (kind == EntryKind.MEMBERS)


# -- disk


def test_a_disk_counts_as_full_since_the_first_of_several_reports_that_it_has_no_room() -> None:
    space, found = DiskSpace(empty(), Timeouts(Timing())), []
    for now, room in enumerate([1, 0, 0, 1, 1, 0], 10):
        space.set_room(room, now)
        found.append((space.full, space.full_since))
    assert found == [(False, 0), (True, 11), (True, 11), (False, 11), (False, 11), (True, 15)]


def test_cutting_off_a_tail_does_not_make_the_entries_before_it_durable() -> None:
    state, out = empty(), Out()
    accept(state, entries(1), out)
    first = out.ticket
    accept(state, entries(1, 1, first=2), out)
    accept(state, entries(2, first=3), out)
    assert state.durable_index == 0
    state.persisted(first, out)
    assert state.durable_index == 1


def test_a_ticket_is_news_only_once_and_a_late_one_takes_nothing_back() -> None:
    state, out = empty(), Out()
    state.enter_term(1, None, 0, out)
    state.vote("n2", 0, out)
    assert [state.persisted(ticket, out) for ticket in (2, 2, 1)] == [True, False, False]
    assert state.vote_durable


def test_a_write_has_stalled_only_when_it_takes_longer_than_the_limit() -> None:
    state = empty()
    accept(state, entries(1), Out(), now=100)
    disk = DiskSpeed(state, Timeouts(Timing(stall=50)))
    assert not disk.is_stalled(150)
    assert disk.is_stalled(151)


def test_a_commit_index_is_recorded_once_and_gets_one_ticket() -> None:
    state, out = empty(), Out()
    accept(state, entries(1), out)
    state.commit_to(1, out)
    out.clear()
    for _ in range(2):
        state.record_commit(0, out)
        assert (out.records, out.ticket) == ([records.commit(1)], 2)


# -- fetched snapshots


@pytest.mark.parametrize(("index", "installed"), [(1, False), (2, False), (3, True)])
def test_a_snapshot_is_installed_only_if_it_covers_an_entry_that_was_not_handed_out(index: int, installed: bool) -> None:
    state, out = empty(), Out()
    accept(state, entries(1, 1, 1), out)
    state.persisted(out.ticket, out)
    state.commit_to(2, out)
    out.clear()
    assert state.snapshot_installed(snapshot(index, 1), 0, out) == installed
    assert out.records == ([records.base(index, 1)] if installed else [])


@pytest.mark.parametrize("changed_before", [False, True])
@pytest.mark.parametrize(("named", "members"), [(FIVE, FIVE), (THREE, THREE), ((), THREE)])
def test_an_installed_snapshot_brings_its_members_and_reports_if_they_are_others(
    named: tuple[str, ...], members: tuple[str, ...], changed_before: bool
) -> None:
    state, out = empty(), Out()
    out.changed = changed_before  # as after a step into the snapshot's term
    state.snapshot_installed(snapshot(4, 1, named), 0, out)
    assert state.log.membership.names == members
    assert out.changed == (changed_before or members != THREE)
