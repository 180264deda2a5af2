"""A server that runs on an older copy of its disk is noticed by those that remember its acknowledgements."""

from __future__ import annotations

import random

import pytest
from raft_solo import Solo, entries, snapshot

from consensus.core import Out, Role
from consensus.raft import RaftCore
from consensus.raft.extensions.disk_rollback import ANNOUNCEMENT_TIMEOUTS, Confirmed
from consensus.raft.extensions.log_lending import LentEntries
from consensus.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    InstallSnapshot,
    PreVote,
    PreVoteReply,
    RequestVote,
    RequestVoteReply,
)


def leader_of_three_entries() -> Solo:
    solo = Solo()
    solo.lead()
    solo.propose(b"a", b"b")
    solo.sync()
    solo.ack("n2", 3)
    solo.quiet()
    return solo


def test_a_leader_reminds_a_peer_that_denies_an_acknowledged_entry_and_sends_it_again_once_the_peer_agrees() -> None:
    solo = leader_of_three_entries()
    solo.give("n2", AppendEntriesReply(1, False, 3, 1, 1, 0))
    assert solo.said(Confirmed) == [("n2", Confirmed(1, 3, 1, True))]
    assert solo.core.observe().match_index["n2"] == 3  # the reply may only have been late
    solo.give("n2", AppendEntriesReply(1, False, 3, 1, 1, 0, lost=True))
    assert [(message.prev_index, len(message.entries)) for _, message in solo.said(AppendEntries)] == [(1, 2)]


def test_a_leader_reminds_a_peer_of_an_entry_that_is_only_in_its_snapshot_by_now() -> None:
    solo = leader_of_three_entries()
    solo.propose(b"c")
    solo.sync()
    solo.ack("n3", 4)
    solo.core.snapshot_taken(snapshot(4, 1), 0, Out())
    solo.core.state.log.compact(4)
    solo.quiet()
    solo.ack("n2", 3)
    assert solo.said(Confirmed) == []
    solo.ack("n2", 1)
    assert solo.said(Confirmed) == [("n2", Confirmed(1, 3, 1, True))]


def test_a_peer_that_knows_of_damage_is_reminded_too_and_again_until_it_has_caught_up() -> None:
    solo = leader_of_three_entries()
    for index in (3, 1):
        solo.give("n2", AppendEntriesReply(1, False, index, 0, 0, 0, lost=True))
        assert ("n2", Confirmed(1, 3, 1, True)) in solo.said(Confirmed)


def test_a_former_leader_reminds_a_candidate_that_is_behind_and_everybody_when_it_campaigns() -> None:
    solo = leader_of_three_entries()
    solo.later(300_000)
    assert solo.core.role != Role.LEADER
    solo.quiet()
    solo.give("n2", PreVote(2, 3, 1))
    assert solo.said(Confirmed) == []
    solo.give("n2", PreVote(2, 2, 1))
    assert solo.said(Confirmed) == [("n2", Confirmed(1, 3, 1, True))]
    solo.expire()
    assert ("n2", Confirmed(1, 3, 1, True)) in solo.said(Confirmed)


def test_a_reminded_server_keeps_its_promises_also_after_a_restart_until_it_has_the_entries_again() -> None:
    solo = Solo()
    solo.follow(1, entries(1))
    solo.give("n2", Confirmed(1, 3, 1, True))
    assert (solo.core.observe().rolled_back_from, solo.core.observe().lost_up_to) == (3, 3)
    assert solo.append("n2", 1, 3, 1).lost
    solo.sync()
    solo = solo.restart()
    solo.later(1_000_000)
    assert solo.said(PreVote) == []
    for request in (RequestVote(1, 3, 1), RequestVote(2, 2, 1)):  # it may have voted in term 1; it had entry 3
        solo.give("n3", request)
        assert [reply.granted for _, reply in solo.said(RequestVoteReply)] == [False]
    solo.append("n2", 3, 1, 1, entries(1, 1, first=2))
    assert solo.core.observe().lost_up_to == 0


def test_a_reminded_candidate_gives_up() -> None:
    solo = Solo()
    solo.follow(1, entries(1))
    solo.campaign()
    solo.give("n2", Confirmed(1, 3, 1, True))
    solo.give("n3", RequestVoteReply(2, True))
    assert solo.core.role == Role.FOLLOWER


@pytest.mark.parametrize("reminder", [Confirmed(2, 2, 2, False), Confirmed(1, 2, 1, False)], ids=["is there", "was replaced"])
def test_a_late_reminder_raises_no_alarm(reminder: Confirmed) -> None:
    solo = Solo()
    solo.follow(2, entries(1, 2))
    solo.give("n3", reminder)
    assert (solo.core.observe().rolled_back_from, solo.core.observe().lost_up_to) == (0, 0)


def test_an_idle_leader_writes_its_commit_index_down() -> None:
    solo = leader_of_three_entries()
    solo.later(3 * solo.core.timing.heartbeat)
    assert solo.restart().core.state.commit_index == 3


@pytest.mark.parametrize("kept_from", [0, 3], ids=["in memory", "in a snapshot"])
def test_a_server_keeps_its_log_and_stands_aside_if_a_leader_commits_other_entries(kept_from: int) -> None:
    solo = Solo()
    solo.follow(1, entries(1, 1, 1), commit=3)
    solo.core.state.snapshot_taken(snapshot(3, 1), kept_from)
    assert solo.append("n3", 2, 1, 1, entries(2, first=2), commit=1) is None
    assert solo.core.observe().conflict_index == 0  # that leader may be out of date, and never commit its entry
    assert solo.append("n3", 2, 2, 2, commit=2) is None
    assert (solo.core.observe().conflict_index, solo.core.observe().leader) == (2, None)
    solo.quiet()
    solo.give("n3", InstallSnapshot(2, 0, 9, 2, bytes(32), ["n1", "n2", "n3"], bytes(32), 1))
    solo.give("n2", PreVoteReply(3, True))
    solo.later(1_000_000)
    solo.read(7)
    assert (solo.install, solo.now, solo.wait, [token for token, _ in solo.refused]) == (None, [], [], [7])
    assert (solo.core.state.log.last_term, solo.core.state.log.last_index) == (1, 3)


def in_conflict() -> Solo:
    solo = Solo()
    solo.follow(1, entries(1, 1, 1), commit=3)
    solo.append("n3", 2, 2, 2, commit=2)
    solo.sync()
    return solo


@pytest.mark.parametrize("journal", ["as written", "rotated"])
def test_a_conflict_outlasts_a_restart_so_that_no_snapshot_replaces_the_log(journal: str) -> None:
    before = in_conflict()
    solo = before.restart() if journal == "as written" else Solo(journal=before.core.state_records())
    solo.give("n3", InstallSnapshot(2, 0, 9, 2, bytes(32), ["n1", "n2", "n3"], bytes(32), 1))
    solo.give("n3", LentEntries(2, 3, 1, entries(2, first=4)))
    solo.later(1_000_000)
    assert (solo.core.observe().conflict_index, solo.core.observe().commit_index) == (2, 3)
    assert (solo.install, solo.now, solo.wait, solo.terms()) == (None, [], [], [1, 1, 1])


def test_a_conflict_outlasts_damage_to_the_journal_before_it() -> None:
    solo = in_conflict()
    core = RaftCore("n1", solo.members, random.Random(1))
    core.recover_damaged(solo.journal[:2], None, [solo.journal[-1], solo.core.promise()])
    assert core.observe().conflict_index == 2


@pytest.mark.parametrize(("index", "term", "conflict"), [(2, 3, 2), (3, 2, 0), (9, 1, 3), (9, 2, 0), (9, 3, 0)])
def test_an_offered_snapshot_is_compared_with_the_committed_entries(index: int, term: int, conflict: int) -> None:
    solo = Solo()
    solo.follow(2, entries(1, 2, 2), commit=3)
    solo.give("n3", InstallSnapshot(3, 0, index, term, bytes(32), ["n1", "n2", "n3"], bytes(32), 1))
    solo.sync()
    assert solo.restart().core.observe().conflict_index == conflict
    assert bool(solo.install or solo.wait) is not bool(conflict)


def announcements(solo: Solo) -> list[tuple[str, int]]:
    return [(peer, message.commit) for peer, message in solo.said(PreVote)]


def test_a_server_announces_its_commit_index_at_its_start_and_to_a_candidate_that_ends_below_it() -> None:
    solo = leader_of_three_entries()
    solo.later(3 * solo.core.timing.heartbeat)
    solo = solo.restart()
    assert announcements(solo) == [("n2", 3), ("n3", 3)]
    solo.give("n2", PreVoteReply(2, True))
    assert solo.core.role == Role.FOLLOWER
    solo.give("n2", PreVote(2, 3, 1))
    assert announcements(solo) == []
    for _ in range(2):
        solo.give("n3", PreVote(2, 2, 1))
    assert announcements(solo) == [("n3", 3)]


def told_of_entry_three(last_index: int = 4) -> Solo:
    """Returns a server with one entry and no leader, to which n2 has announced commit index 3."""
    solo = Solo()
    solo.follow(2, entries(1))
    solo = solo.restart()
    solo.give("n2", PreVote(3, last_index, 2, 3))
    solo.quiet()
    return solo


@pytest.mark.parametrize(
    ("announcer_ends", "end", "granted"),
    [(4, (2, 2), False), (4, (2, 3), True), (3, (1, 9), False), (4, (3, 2), True)],
    ids=["too short", "has the entry", "a tail of an earlier term", "a later leader's log"],
)
def test_a_server_votes_for_no_log_that_lacks_an_announced_entry(
    announcer_ends: int, end: tuple[int, int], granted: bool
) -> None:
    solo = told_of_entry_three(announcer_ends)
    solo.give("n3", PreVote(4, end[1], end[0]))
    solo.give("n3", RequestVote(4, end[1], end[0]))
    assert [reply.granted for _, reply in [*solo.said(PreVoteReply), *solo.said(RequestVoteReply)]] == [granted, granted]
    assert (solo.core.observe().rolled_back_from, solo.core.observe().lost_up_to) == (0, 0)


def test_a_candidate_that_hears_of_an_entry_which_it_lacks_does_not_win() -> None:
    solo = Solo()
    solo.follow(1, entries(1))
    solo.campaign()
    solo.give("n2", PreVote(2, 3, 1, 3))
    solo.give("n3", RequestVoteReply(2, True))
    assert solo.core.role == Role.CANDIDATE


def test_a_server_that_lacks_an_announced_entry_borrows_it_and_is_elected() -> None:
    solo = told_of_entry_three()
    solo.expire()
    assert [peer for peer, _ in solo.said(PreVote)] == ["n2", "n3"]
    solo.give("n3", PreVoteReply(3, True))
    assert solo.core.role == Role.PRECANDIDATE
    solo.give("n2", LentEntries(2, 1, 1, entries(2, 2, 2, first=2)))
    solo.sync()
    solo.expire()
    solo.lead()


def test_a_server_also_asks_an_announcer_that_is_no_voter_for_the_entries() -> None:
    solo = Solo()
    solo.give("n4", PreVote(2, 3, 1, 3))
    solo.quiet()
    solo.expire()
    assert [peer for peer, _ in solo.said(PreVote)] == ["n2", "n3", "n4"]


def test_no_election_waits_for_an_announcer_that_has_gone() -> None:
    solo = told_of_entry_three()
    solo.later(ANNOUNCEMENT_TIMEOUTS * solo.core.timing.election)
    solo.lead()
