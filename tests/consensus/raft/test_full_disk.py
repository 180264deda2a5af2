"""Tests of a Raft server while its disk or the disks of others have no space for entries (`Core.disk_space`)."""

import pytest
from raft_solo import Solo, entries

from consensus.core import UNLIMITED_SPACE, EntryKind, RefusalCode, Role, encode_entry
from consensus.raft import Timing
from consensus.raft.messages import AppendEntries, AppendEntriesReply, PreVote, RequestVote, RequestVoteReply

TIMING = Timing()


def set_room(solo: Solo, room: int = 0) -> None:
    """Tell the server that its disk has space for `room` bytes of entries."""
    solo.core.disk_space(room, solo.clock, solo.out)
    solo.take()


def answer(solo: Solo, peer: str, index: int, full: bool) -> None:
    solo.give(peer, AppendEntriesReply(solo.core.term, True, index, 0, 0, 0, full))


def test_a_follower_without_space_acknowledges_only_entries_that_it_already_has_and_reports_a_full_disk() -> None:
    solo = Solo()
    solo.follow(1, entries(1, 1))
    set_room(solo)
    assert solo.append("n2", 1, 1, 1, entries(1, 1, first=2)) == AppendEntriesReply(1, True, 2, 0, 0, 0, True)
    assert solo.core.state.log.last_index == 2
    noop = encode_entry(3, 1, EntryKind.NOOP, b"")  # an entry without a payload needs no space
    assert solo.append("n2", 1, 2, 1, [noop]) == AppendEntriesReply(1, True, 3, 0, 0, 0, True)
    set_room(solo, UNLIMITED_SPACE)
    assert solo.append("n2", 1, 3, 1, entries(1, first=4)) == AppendEntriesReply(1, True, 4, 0, 0, 0)


def test_a_follower_accepts_as_many_entries_as_it_has_space_for() -> None:
    solo = Solo()
    solo.follow(1, entries(1))
    log = entries(1, 1, 1, first=2)
    set_room(solo, len(log[0]) + len(log[1]))
    assert solo.append("n2", 1, 1, 1, log) == AppendEntriesReply(1, True, 3, 0, 0, 0, True)


def test_a_server_without_space_still_votes_as_soon_as_its_vote_is_durable() -> None:
    solo = Solo()
    solo.follow(1, entries(1))
    set_room(solo)
    solo.later(3 * TIMING.election // 2)
    solo.quiet()
    solo.give("n3", RequestVote(5, 1, 1))
    assert solo.said(RequestVoteReply, "now") == []
    assert solo.said(RequestVoteReply, "wait") == [("n3", RequestVoteReply(5, True))]
    assert solo.records


def test_a_leader_refuses_proposals_while_no_majority_has_space_and_goes_on_leading() -> None:
    solo = Solo()
    solo.lead()
    last = solo.core.state.log.last_index
    answer(solo, "n2", last, full=True)
    assert solo.propose(b"x") is None, "n1 and n3 are a majority"
    solo.sync()
    answer(solo, "n3", last, full=True)
    refusal = solo.propose(b"x")
    assert refusal is not None
    assert refusal.code == RefusalCode.NO_SPACE
    assert "full: n2, n3" in refusal.reason
    for _ in range(60):
        solo.later(TIMING.heartbeat)
        for peer in ("n2", "n3"):
            answer(solo, peer, last, full=True)
    assert solo.core.role == Role.LEADER, "it goes on leading, so that it can answer reads"
    answer(solo, "n3", last, full=False)
    assert solo.propose(b"x") is None


def test_a_peer_without_space_gets_only_heartbeats_until_it_has_space_again() -> None:
    solo = Solo()
    solo.lead()
    last = solo.core.state.log.last_index
    answer(solo, "n2", last, full=True)
    solo.quiet()
    assert solo.propose(b"x") is None
    solo.later(2 * TIMING.heartbeat)
    sent = [message for dest, message in solo.said(AppendEntries) if dest == "n2"]
    assert sent
    assert not any(message.entries for message in sent)
    answer(solo, "n2", last, full=False)
    assert [len(message.entries) for dest, message in solo.said(AppendEntries) if dest == "n2"] == [1]


def test_a_leader_without_space_steps_down_if_a_majority_has_space() -> None:
    solo = Solo()
    solo.lead()
    set_room(solo)
    last = solo.core.state.log.last_index
    for _ in range(10):
        for peer in ("n2", "n3"):
            if solo.core.role == Role.LEADER:
                answer(solo, peer, last, full=False)
        solo.later(TIMING.heartbeat)
    assert solo.core.role != Role.LEADER


def test_a_proposal_that_is_refused_as_busy_uses_up_no_disk_space() -> None:
    solo = Solo(timing=Timing(uncommitted_bytes=100))
    solo.lead()
    set_room(solo, 250)
    assert solo.propose(bytes(150)) is None
    for _ in range(3):
        refusal = solo.propose(bytes(50))
        assert refusal is not None
        assert refusal.code == RefusalCode.BUSY
    assert not solo.core.space.full
    assert solo.core.space.room == 100


def test_a_leader_refuses_a_proposal_that_does_not_fit_on_its_own_disk() -> None:
    solo = Solo()
    solo.lead()
    set_room(solo, 100)
    refusal = solo.propose(bytes(101))
    assert refusal is not None
    assert (refusal.code, refusal.reason) == (RefusalCode.NO_SPACE, "the disk of n1 is full; another node will lead")
    assert solo.core.state.log.last_index == 1


@pytest.mark.parametrize(("committed", "full", "stays"), [(True, True, True), (True, False, False), (False, True, False)])
def test_a_leader_that_commits_nothing_stays_only_if_disks_are_full_and_it_has_committed_an_entry_of_its_term(
    committed: bool, full: bool, stays: bool
) -> None:
    solo = Solo()
    solo.lead(commit=committed)
    assert solo.propose(b"x") is None
    solo.sync()
    for _ in range(3 * TIMING.stall // TIMING.heartbeat + 2):
        for peer in ("n2", "n3"):
            answer(solo, peer, solo.core.state.commit_index, full)
        solo.later(TIMING.heartbeat)
    assert solo.core.role == (Role.LEADER if stays else Role.FOLLOWER)


def test_a_follower_without_space_that_loses_its_leader_lets_the_others_ask_for_votes_first() -> None:
    solo = Solo()
    solo.follow(1, entries(1))
    set_room(solo)
    solo.clock = solo.core.deadline
    solo.core.timeout(solo.clock, solo.out)
    assert solo.out.changed
    solo.take()
    assert (solo.core.observe().leader, solo.said(PreVote)) == (None, [])
    assert solo.core.deadline >= solo.clock + 3 * TIMING.election
    solo.expire()
    assert [peer for peer, _ in solo.said(PreVote)] == ["n2", "n3"]
