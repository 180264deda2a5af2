"""Tests of how a Raft server handles inputs that come early, late or in an unusual role, and of the view that it gives."""

import dataclasses

import pytest
from raft_solo import THREE, Solo, entries, snapshot

from consensus.core import EntryKind, Role, encode_entry
from consensus.raft import Timing
from consensus.raft.extensions.leadership_transfer import TimeoutNow
from consensus.raft.extensions.log_lending import LentEntries
from consensus.raft.extensions.survey import Ping
from consensus.raft.membership import read_texts
from consensus.raft.messages import AppendEntriesReply, ReadReply, RequestVote, RequestVoteReply

TIMING = Timing()


def follower() -> Solo:
    """Returns a follower of n2 in term 1, with one entry."""
    solo = Solo()
    solo.follow(1, entries(1))
    return solo


def members(index: int, *texts: str) -> bytes:
    return encode_entry(index, 1, EntryKind.MEMBERS, read_texts(texts).encode())


def install(solo: Solo, index: int, term: int) -> None:
    solo.core.snapshot_installed(snapshot(index, term), solo.clock, solo.out)
    solo.take()


# ---------------------------------------------------------------------------------------------------- inputs


def test_a_message_of_another_protocol_is_ignored() -> None:
    solo = follower()
    before = solo.core.observe()
    solo.give("n2", object())
    assert (solo.core.observe(), solo.now, solo.wait) == (before, [], [])


def test_a_follower_does_nothing_at_an_early_timeout() -> None:
    solo = follower()
    solo.core.timeout(solo.core.deadline - 1, solo.out)
    assert (solo.core.role, solo.out.now) == (Role.FOLLOWER, [])


def test_a_leader_does_nothing_at_an_early_timeout() -> None:
    solo = Solo()
    solo.lead()
    solo.core.set_priority(0)  # so it hands over at its next deadline
    solo.core.timeout(solo.core.deadline - 1, solo.out)
    assert solo.out.now == []
    solo.expire()
    assert solo.said(Ping)


@pytest.mark.parametrize(("lazy", "patience"), [(False, 4 * TIMING.election), (True, 4 * TIMING.election + TIMING.heartbeat)])
def test_a_follower_waits_four_election_timeouts_for_a_barrier_and_a_heartbeat_more_for_a_lazy_one(
    lazy: bool, patience: int
) -> None:
    solo = follower()
    solo.read(7, lazy)
    for _ in range(9):  # the leader is not silent
        solo.later(patience // 10)
        solo.append("n2", 1, 1, 1)
    solo.later(patience // 10 - 1)
    assert solo.refused == []
    solo.later(1)
    assert [token for token, _ in solo.refused] == [7]


@pytest.mark.parametrize("event", ["resigns", "declines to take over", "gets a reply meant for a leader"])
def test_a_follower_keeps_its_leader_and_its_barriers_while_the_term_goes_on(event: str) -> None:
    solo = follower()
    solo.read(7)
    if event == "resigns":
        solo.core.resign(solo.clock, solo.out)
    elif event == "declines to take over":
        solo.core.set_priority(0)
        solo.give("n2", TimeoutNow(1, 1))
    else:
        solo.ack("n3", 1)
    solo.give("n2", ReadReply(1, 7, True, 1))
    assert (solo.core.observe().leader, solo.reads, solo.refused) == ("n2", [(7, 1)], [])


def test_a_candidate_refuses_a_rival_of_its_term_and_stays_a_candidate() -> None:
    solo = Solo()
    solo.campaign()
    solo.give("n2", RequestVote(1, 0, 0))
    assert solo.said(RequestVoteReply) == [("n2", RequestVoteReply(1, False))]
    assert solo.core.role == Role.CANDIDATE


# ---------------------------------------------------------------------------------------------- lent entries


def test_a_candidate_ignores_lent_entries() -> None:
    solo = Solo()
    solo.campaign()
    solo.give("n2", LentEntries(1, 0, 0, entries(1)))
    assert solo.terms() == []


def test_a_server_goes_on_asking_for_pre_votes_when_it_borrows_entries_of_its_term() -> None:
    solo = follower()
    solo.expire()
    solo.give("n3", LentEntries(1, 1, 1, entries(1, first=2)))
    assert (solo.terms(), solo.core.role) == ([1, 1], Role.PRECANDIDATE)


def test_a_refused_append_does_not_keep_a_server_from_borrowing_entries_of_an_earlier_term() -> None:
    """It has confirmed nothing to the leader of term 5, so that leader counts on none of its entries."""
    solo = follower()
    reply = solo.append("n2", 5, 9, 5)
    assert reply is not None
    assert not reply.success
    solo.sync()
    solo.expire()
    solo.give("n3", LentEntries(5, 0, 0, entries(3, 3)))
    assert solo.terms() == [3, 3]


# ------------------------------------------------------------------------------------------------- snapshots


def test_a_snapshot_replaces_one_of_the_same_index_but_not_a_later_one() -> None:
    solo = Solo()
    solo.follow(1, entries(1, 1), commit=2)
    again = dataclasses.replace(snapshot(2, 1), root=b"r" * 32)
    for meta in (snapshot(2, 1), again, snapshot(1, 1)):
        solo.core.snapshot_taken(meta, solo.clock, solo.out)
    assert solo.core.state.snapshot == again


def test_a_snapshot_of_a_later_term_takes_a_server_into_that_term_where_it_has_no_leader_to_tell() -> None:
    solo = follower()
    install(solo, 5, 3)
    view = solo.core.observe()
    assert (view.term, view.leader, view.commit_index) == (3, None, 5)
    assert solo.said(AppendEntriesReply) == []


def test_a_leader_does_not_report_an_installed_snapshot_to_itself() -> None:
    solo = follower()
    solo.lead(commit=False)
    install(solo, 1, 1)
    assert (solo.core.role, solo.core.state.commit_index) == (Role.LEADER, 1)
    assert solo.said(AppendEntriesReply) == []


# -------------------------------------------------------------------------------------------------- the view


def test_a_server_remembers_that_it_was_a_member_after_its_removal() -> None:
    solo = follower()
    solo.core.observe()
    solo.append("n2", 1, 1, 1, [members(2, "n2", "n3")], commit=2)
    assert solo.core.observe().members == ("n2", "n3")
    assert solo.core.is_removed


def test_the_view_shows_when_a_follower_heard_its_leader_and_a_leader_its_followers() -> None:
    solo = Solo()
    assert solo.core.observe().heard == {}
    solo.follow(1)
    assert solo.core.observe().heard == {"n2": solo.clock}
    solo.lead()
    solo.later(10)
    solo.ack("n3", 1)
    assert solo.core.observe().heard == {"n2": solo.clock - 10, "n3": solo.clock}


@pytest.mark.parametrize(
    ("fourth", "commit", "settled"), [("n4 learner", 0, False), ("n4 learner", 1, True), ("n4 new", 1, False)]
)
def test_the_members_are_settled_once_they_are_committed_and_not_changing(fourth: str, commit: int, settled: bool) -> None:
    solo = Solo()
    solo.follow(1, [members(1, *THREE, fourth)], commit=commit)
    assert solo.core.observe().members_settled is settled


def test_the_view_of_a_follower_shows_whether_its_own_disk_is_full() -> None:
    solo = follower()
    assert solo.core.observe().full == ()
    solo.core.disk_space(0, solo.clock, solo.out)
    assert solo.core.observe().full == ("n1",)


def test_the_view_of_a_leader_shows_all_full_disks_and_lacks_space_only_without_a_majority() -> None:
    solo = Solo()
    solo.lead()
    for full, lacks_space in ((("n2",), False), (("n2", "n3"), True)):
        solo.give(full[-1], AppendEntriesReply(1, True, 1, 0, 0, 0, full=True))
        view = solo.core.observe()
        assert (view.full, view.lacks_space) == (full, lacks_space)
