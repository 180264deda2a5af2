"""Tests of snapshots and log compaction (section 7 of the Raft paper), including power cuts during a snapshot."""

import pytest
from raft_solo import Solo, entries, snapshot

from consensus.core import Role
from consensus.raft import SafetyViolation, Timing, records
from consensus.raft.extensions.announcements import NO_TERM
from consensus.raft.messages import AppendEntries, AppendEntriesReply, InstallSnapshot

SMALL = Timing(retain_bytes=0)


def offer(term: int, index: int, index_term: int, read_round: int = 0) -> InstallSnapshot:
    return InstallSnapshot(term, read_round, index, index_term, bytes(32), ["n1", "n2", "n3"], bytes(32), 0)


def install(solo: Solo, index: int, term: int) -> None:
    solo.core.snapshot_installed(snapshot(index, term), solo.clock, solo.out)
    solo.take()


def taken(solo: Solo, index: int) -> None:
    meta = snapshot(index, solo.core.state.log.term_at(index))
    solo.core.snapshot_taken(meta, solo.clock, solo.out)
    solo.take()


def leader_with_a_compacted_log(size: int = 5) -> Solo:
    solo = Solo(timing=SMALL)
    solo.lead()
    for number in range(size):
        solo.propose(b"%d" % number)
    solo.sync()
    solo.ack("n2", size + 1)
    solo.expire()  # the leader does not know yet that n3 lacks entries
    taken(solo, size + 1)
    solo.quiet()
    return solo


def test_a_peer_that_needs_deleted_entries_is_offered_a_snapshot() -> None:
    solo = leader_with_a_compacted_log()
    solo.give("n3", AppendEntriesReply(1, False, 6, 1, 1, 0))
    assert [(dest, m.index) for dest, m in solo.said(InstallSnapshot, "now")] == [("n3", 6)]
    solo.propose(b"more")
    assert [dest for dest, _ in solo.said(AppendEntries)] == ["n2"]
    solo.expire()
    assert [dest for dest, _ in solo.said(InstallSnapshot, "now")] == ["n3"]  # replaces the heartbeat to n3


def test_a_peer_that_has_the_snapshot_gets_the_entries_after_it() -> None:
    solo = leader_with_a_compacted_log()
    solo.give("n3", AppendEntriesReply(1, False, 6, 1, 1, 0))
    solo.propose(b"more")
    solo.quiet()
    solo.ack("n3", 2)
    assert solo.said(AppendEntries) == []
    solo.ack("n3", 6)
    assert [(m.prev_index, len(m.entries)) for _, m in solo.said(AppendEntries)] == [(6, 1)]


def test_entries_after_a_snapshot_that_a_peer_is_fetching_are_kept() -> None:
    solo = Solo(timing=Timing(retain_bytes=30))
    solo.lead()
    solo.propose(*[b"0123456789"] * 5)
    solo.sync()
    solo.ack("n2", 6)
    taken(solo, 6)
    base = solo.core.state.log.base_index
    assert base == 5
    solo.give("n3", AppendEntriesReply(1, False, 6, 1, 1, 0))
    assert solo.said(InstallSnapshot)[0][1].index == 6
    solo.propose(*[b"0123456789"] * 4)
    solo.sync()
    solo.ack("n2", 10)
    taken(solo, 10)
    assert solo.core.state.log.base_index == 6
    solo.expire()
    assert solo.said(InstallSnapshot)[0][1].index == 6  # n3 can continue to fetch this snapshot


def test_a_peer_is_not_told_to_fetch_a_snapshot_that_was_deleted() -> None:
    solo = Solo(timing=Timing(retain_bytes=1000))
    solo.lead()
    for _ in range(3):
        solo.propose(bytes(600))
        solo.propose(bytes(600))
        solo.sync()
        solo.ack("n2", solo.core.state.log.last_index)
        taken(solo, solo.core.state.log.last_index)
        if solo.core.leading is not None and solo.core.leading.progress["n3"].snapshot is None:
            solo.give("n3", AppendEntriesReply(1, False, 3, 0, 0, 0))
    solo.quiet()
    solo.expire()
    held = [m.index for dest, m in solo.said(InstallSnapshot) if dest == "n3"]
    assert held == [7]  # snapshots 3, 5 and 7 were taken; 3 was deleted when 7 was taken


def test_some_entries_that_a_snapshot_covers_stay_for_peers_that_lag_a_little() -> None:
    solo = Solo(timing=Timing(retain_bytes=60))
    solo.follow(1, entries(*[1] * 10), commit=10)
    taken(solo, 10)
    assert solo.core.state.log.base_index == 8
    taken(solo, 9)  # an older one changes nothing
    assert solo.core.state.snapshot == snapshot(10, 1)


def test_a_follower_fetches_an_offered_snapshot_and_acknowledges_only_entries_that_it_has() -> None:
    solo = Solo()
    solo.follow(1, entries(1, 1), commit=2)
    solo.give("n2", offer(1, 9, 1, read_round=4))
    assert solo.install == ("n2", snapshot(9, 1))
    assert solo.said(AppendEntriesReply) == [("n2", AppendEntriesReply(1, True, 2, 0, 0, 4))]
    install(solo, 9, 1)
    assert solo.said(AppendEntriesReply, "now") == []
    assert solo.said(AppendEntriesReply, "wait") == [("n2", AppendEntriesReply(1, True, 9, 0, 0, 0))]
    assert solo.core.state.log.last_index == 9


def test_a_snapshot_is_not_fetched_if_its_entries_are_applied_already() -> None:
    solo = Solo()
    solo.follow(1, entries(1, 1, 1), commit=3)
    solo.give("n2", offer(1, 2, 1))
    assert solo.install is None
    install(solo, 2, 1)
    assert solo.core.state.log.base_index == 0


def test_an_offer_of_an_earlier_term_is_refused() -> None:
    solo = Solo()
    solo.follow(3)
    solo.give("n3", offer(2, 9, 2))
    assert solo.install is None
    assert solo.said(AppendEntriesReply, "wait") == [("n3", AppendEntriesReply(3, False, 0, 0, 0, 0))]


def test_entries_that_follow_an_installed_snapshot_stay() -> None:
    solo = Solo()
    solo.follow(1, entries(1, 1, 1, 1))
    install(solo, 2, 1)
    assert (solo.core.state.log.base_index, solo.core.state.log.last_index) == (2, 4)
    solo.sync()
    assert solo.restart().core.state.log.last_index == 4


def test_conflicting_entries_are_deleted_when_a_snapshot_is_installed() -> None:
    solo = Solo()
    solo.follow(2, entries(1, 1, 2, 2))
    install(solo, 3, 3)
    assert (solo.core.state.log.last_index, solo.core.state.log.last_term) == (3, 3)
    assert solo.core.state.durable_index == 3
    assert solo.append("n3", 3, 3, 3, entries(3, first=4)) == AppendEntriesReply(3, True, 4, 0, 0, 0)


def test_a_finished_write_does_not_count_for_entries_that_a_snapshot_has_replaced() -> None:
    solo = Solo()
    solo.append("n2", 2, 0, 0, entries(1, 1, 2, 2, 2))
    install(solo, 3, 3)
    old = solo.out.ticket
    solo.append("n3", 3, 3, 3, entries(3, 3, first=4), commit=5)
    solo.core.persisted(old, solo.clock, solo.out)
    solo.take()
    assert solo.core.state.durable_index == 3
    assert solo.committed == []


def test_a_leader_steps_down_for_a_lent_snapshot_that_shows_a_commit_of_which_it_has_not_heard() -> None:
    solo = Solo()
    solo.lead()
    install(solo, 9, 1)
    assert (solo.core.role, solo.core.state.commit_index) == (Role.FOLLOWER, 9)


def test_a_server_recovers_if_the_journal_lacks_the_record_of_its_snapshot() -> None:
    solo = Solo()
    solo.follow(2, entries(1, 1, 2, 2))
    for index, term, last in ((3, 2, 4), (3, 3, 3), (9, 3, 9)):
        again = Solo(journal=solo.journal, snap=snapshot(index, term))
        assert again.core.state.log.base_index == index
        assert again.core.state.log.last_index == last
        assert records.base(index, term) in again.records
        again.sync()
        assert again.restart().core.state.log.last_index == last


def test_a_snapshot_may_be_durable_before_the_term_that_it_was_fetched_in() -> None:
    """Journal and snapshots are written in parallel. A log whose last term is above the current term would be an invalid state of
    Raft."""
    solo = Solo(journal=[records.hard_state(2, "n3")], snap=snapshot(9, 5))
    assert (solo.core.term, solo.core.state.voted_for) == (5, None)
    assert records.hard_state(5, None) in solo.records
    solo.sync()  # a server campaigns only when its term is durable
    solo.expire()
    assert {message.term for _, message in solo.now} == {NO_TERM, 6}  # the announcements of its start, and its pre-votes


def test_a_journal_is_refused_if_no_snapshot_covers_the_entries_before_its_start() -> None:
    journal = [records.hard_state(1, None), records.base(5, 1)]
    with pytest.raises(ValueError, match="no snapshot covers"):
        Solo(journal=journal)
    with pytest.raises(ValueError, match="the newest snapshot ends at 4"):
        Solo(journal=journal, snap=snapshot(4, 1))


def test_the_state_records_rebuild_the_same_server() -> None:
    solo = Solo(journal=[records.hard_state(3, "n2")], timing=SMALL)
    solo.follow(3, entries(1, 1, 3, 3, 3), commit=3)
    taken(solo, 2)
    # This entry is in memory and not yet durable. The new segment must contain it as well.
    solo.append("n2", 3, 5, 3, entries(3, first=6))
    again = Solo(journal=solo.core.state_records(), snap=solo.core.state.snapshot)
    assert again.core.state.voted_for == "n2"
    for name in ("term", "voted_for", "commit_index"):
        assert getattr(again.core.state, name) == getattr(solo.core.state, name)
    assert (again.core.state.log.base_index, again.core.state.log.last_index) == (2, 6)
    assert again.core.state.log.last_term == 3


def test_a_peer_is_offered_a_newer_snapshot_if_too_many_entries_follow_the_one_that_it_fetches() -> None:
    solo = leader_with_a_compacted_log()
    solo.give("n3", AppendEntriesReply(1, False, 6, 1, 1, 0))
    solo.propose(b"more")
    solo.sync()
    solo.ack("n2", 7)
    taken(solo, 7)
    assert solo.core.state.log.base_index == 7
    solo.quiet()
    solo.expire()
    assert [(dest, m.index) for dest, m in solo.said(InstallSnapshot)] == [("n3", 7)]


def test_a_leader_that_has_dropped_entries_without_a_snapshot_raises_a_safety_violation() -> None:
    solo = leader_with_a_compacted_log()
    solo.core.state.snapshot = None
    with pytest.raises(SafetyViolation, match="entries up to 6 were dropped, but there is no snapshot"):
        solo.give("n3", AppendEntriesReply(1, False, 6, 1, 1, 0))


def test_a_follower_skips_the_entries_of_a_message_that_its_snapshot_covers_and_takes_the_rest() -> None:
    solo = Solo(timing=SMALL)
    solo.follow(2, entries(1, 1, 1), commit=3)
    taken(solo, 3)
    assert solo.append("n2", 2, 1, 1, entries(1, 1, 2, 2, first=2)) == AppendEntriesReply(2, True, 5, 0, 0, 0)
    log = solo.core.state.log
    assert (log.slice(4, log.last_index), log.term_at(4)) == (entries(2, 2, first=4), 2)


def test_an_offer_with_malformed_members_is_neither_fetched_nor_answered() -> None:
    solo = Solo()
    solo.follow(1)
    solo.give("n2", InstallSnapshot(1, 0, 9, 1, bytes(32), ["n1 boss"], bytes(32), 0))
    assert (solo.install, solo.now, solo.wait) == (None, [], [])
