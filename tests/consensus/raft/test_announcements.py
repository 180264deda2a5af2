"""A server helps to elect no log that lacks an entry which a peer has announced as committed."""

import pytest
from raft_solo import Solo, entries

from consensus.core import Role
from consensus.raft.extensions.announcements import ANNOUNCEMENT_TIMEOUTS
from consensus.raft.extensions.log_lending import LentEntries
from consensus.raft.messages import PreVote, PreVoteReply, RequestVote, RequestVoteReply


def leader_of_three_entries() -> Solo:
    solo = Solo()
    solo.lead()
    solo.propose(b"a", b"b")
    solo.sync()
    solo.ack("n2", 3)
    solo.quiet()
    return solo


def test_an_idle_leader_writes_its_commit_index_down() -> None:
    solo = leader_of_three_entries()
    solo.later(3 * solo.core.timing.heartbeat)
    assert solo.restart().core.state.commit_index == 3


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
