"""Tests of the rules of Raft's elections: when a server campaigns, which votes it grants, and which votes it counts."""

import pytest
from raft_solo import FIVE, THREE, Solo, entries, snapshot

from consensus.core import Role
from consensus.raft import Timing
from consensus.raft.extensions.leadership_transfer import TimeoutNow
from consensus.raft.extensions.log_lending import LentEntries
from consensus.raft.messages import PreVote, PreVoteReply, RequestVote, RequestVoteReply

ELECTION = Timing().election
WITH_A_LEARNER = ("n1 learner", "n2", "n3")

# ------------------------------------------------------------------------------------------------- campaigns


@pytest.mark.parametrize(("led", "full", "timeouts"), [(True, True, 3), (True, False, 1), (False, True, 1), (False, False, 1)])
def test_a_new_follower_restarts_its_timeout_and_only_a_former_leader_with_a_full_disk_lets_others_go_first(
    led: bool, full: bool, timeouts: int
) -> None:
    solo = Solo()
    if led:
        solo.lead()
    if full:
        solo.core.disk_space(0, solo.clock, solo.out)

    if led:
        solo.give("n2", RequestVoteReply(2, False))  # tells of a later term, but of no leader
    else:
        solo.append("n2", 2, 0, 0)

    assert timeouts * ELECTION <= solo.core.deadline - solo.clock < (timeouts + 1) * ELECTION


@pytest.mark.parametrize("changed_before", [False, True])
@pytest.mark.parametrize("had_leader", [False, True])
def test_a_learner_that_times_out_reports_the_loss_of_its_leader_and_hides_no_earlier_change(
    had_leader: bool, changed_before: bool
) -> None:
    solo = Solo(WITH_A_LEARNER)
    if had_leader:
        solo.follow(1)
    solo.out.changed = changed_before
    solo.core.timeout(solo.core.deadline, solo.out)
    assert solo.core.observe().leader is None
    assert solo.out.changed is (had_leader or changed_before)


@pytest.mark.parametrize("obstacle", [None, "resigned", "full disk", "stalled disk", "term not durable", "learner"])
def test_a_server_takes_over_only_if_it_can_lead_now(obstacle: str | None) -> None:
    solo = Solo(WITH_A_LEARNER if obstacle == "learner" else THREE, timing=Timing(stall=10))
    solo.append("n2", 1, 0, 0)
    if obstacle != "term not durable":
        solo.sync()
    solo.append("n2", 1, 0, 0, entries(1))
    solo.later(11 if obstacle == "stalled disk" else 10)
    if obstacle == "resigned":
        solo.core.resign(solo.clock, solo.out)
    if obstacle == "full disk":
        solo.core.disk_space(0, solo.clock, solo.out)
    solo.give("n2", TimeoutNow(1, 1))
    assert solo.core.role == (Role.FOLLOWER if obstacle else Role.CANDIDATE)


# -------------------------------------------------------------------------------------------- counting votes


def test_an_earlier_write_does_not_make_the_own_vote_of_a_candidate_count() -> None:
    solo = Solo()
    solo.follow(1)
    solo.append("n2", 1, 0, 0, entries(1))
    earlier = solo.out.ticket
    solo.give("n2", TimeoutNow(1, 1))
    solo.core.persisted(earlier, solo.clock, solo.out)
    solo.give("n3", RequestVoteReply(2, True))
    assert solo.core.observe().role == "candidate"
    solo.sync()
    assert solo.core.role == Role.LEADER


def test_a_later_write_does_not_prolong_a_candidacy() -> None:
    solo = Solo()
    solo.campaign()
    deadline = solo.core.deadline
    solo.core.snapshot_installed(snapshot(5, 1), solo.clock, solo.out)
    solo.later(ELECTION - 1)
    solo.sync()
    assert (solo.core.role, solo.core.deadline) == (Role.CANDIDATE, deadline)


def test_a_refused_vote_does_not_count_towards_the_majority() -> None:
    solo = Solo(FIVE)
    solo.campaign()
    solo.give("n2", RequestVoteReply(1, False))
    solo.give("n3", RequestVoteReply(1, True))
    assert solo.core.observe().role == "candidate"
    solo.give("n4", RequestVoteReply(1, True))
    assert solo.core.role == Role.LEADER


def test_the_first_refused_vote_shortens_the_timeout_of_a_candidate_and_later_ones_leave_it() -> None:
    solo = Solo(FIVE, timing=Timing(heartbeat=1))
    solo.campaign()
    solo.give("n2", RequestVoteReply(1, False))
    deadline = solo.core.deadline
    assert deadline <= solo.clock + ELECTION
    solo.give("n3", RequestVoteReply(1, False))
    assert solo.core.deadline == deadline


def test_pre_votes_do_not_count_once_the_leader_is_heard_again() -> None:
    solo = Solo()
    solo.follow(1)
    solo.expire()
    solo.follow(1)
    for peer in ("n2", "n3"):
        solo.give(peer, PreVoteReply(2, True))
    assert (solo.core.role, solo.core.term) == (Role.FOLLOWER, 1)


def test_votes_do_not_count_once_a_candidate_has_resigned() -> None:
    solo = Solo()
    solo.campaign()
    solo.core.resign(solo.clock, solo.out)
    for peer in ("n2", "n3"):
        solo.give(peer, RequestVoteReply(1, True))
    assert solo.core.role == Role.FOLLOWER


# -------------------------------------------------------------------------------------------- granting votes


def test_a_pre_vote_is_refused_with_the_own_term_only_while_the_heard_leader_is_that_of_this_term() -> None:
    solo = Solo()
    solo.follow(1)
    solo.give("n3", PreVote(9, 0, 0))
    assert solo.said(PreVoteReply) == [("n3", PreVoteReply(1, False))]
    solo.give("n3", PreVoteReply(2, False))  # tells of a later term
    solo.give("n3", PreVote(9, 0, 0))
    assert solo.said(PreVoteReply) == [("n3", PreVoteReply(9, True))]


def test_a_vote_for_an_earlier_term_is_refused_although_the_server_has_not_voted() -> None:
    solo = Solo()
    solo.give("n2", PreVoteReply(2, False))  # tells of a later term
    solo.give("n3", RequestVote(1, 0, 0))
    assert solo.said(RequestVoteReply) == [("n3", RequestVoteReply(2, False))]


def test_a_vote_is_refused_in_a_term_that_has_a_leader_although_the_server_has_not_voted() -> None:
    solo = Solo()
    solo.follow(1)
    solo.give("n3", RequestVote(1, 0, 0))
    assert solo.said(RequestVoteReply) == [("n3", RequestVoteReply(1, False))]


@pytest.mark.parametrize(
    ("resigned", "silence", "lends"), [(False, 3 * ELECTION, False), (False, 3 * ELECTION + 1, True), (True, ELECTION, True)]
)
def test_a_server_lends_after_more_than_three_election_timeouts_without_a_leader_or_sooner_if_it_has_resigned(
    resigned: bool, silence: int, lends: bool
) -> None:
    solo = Solo()
    solo.follow(1, entries(1))
    if resigned:
        solo.core.resign(solo.clock, solo.out)
    solo.later(silence)
    solo.give("n3", PreVote(2, 0, 0))
    assert bool(solo.said(LentEntries)) is lends
