"""A server that runs on an older copy of its disk counts for no quorum until it has rejoined."""

import pytest
from raft_solo import Solo, entries

from consensus.core import EntryKind, Role, entry_kind
from consensus.raft.extensions.disk_rollback import Confirmed, Readmitted
from consensus.raft.messages import AppendEntries, AppendEntriesReply, PreVote, PreVoteReply, RequestVote, RequestVoteReply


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


def test_a_peer_that_knows_of_damage_is_reminded_too() -> None:
    solo = leader_of_three_entries()

    solo.give("n2", AppendEntriesReply(1, False, 3, 0, 0, 0, lost=True))

    assert solo.said(Confirmed) == [("n2", Confirmed(1, 3, 1, True))]


def reminded() -> Solo:
    """Returns a follower with one entry, which has been reminded of the third."""
    solo = Solo()
    solo.follow(1, entries(1))
    solo.give("n2", Confirmed(1, 3, 1, True))
    solo.sync()
    return solo


@pytest.mark.parametrize("journal", ["as written", "rotated"])
def test_a_server_that_has_forgotten_neither_campaigns_nor_votes_after_a_restart(journal: str) -> None:
    before = reminded()
    solo = before.restart() if journal == "as written" else Solo(journal=before.core.state_records())

    solo.later(1_000_000)
    solo.give("n3", PreVote(2, 9, 1))  # this log has all that the server was reminded of, but it may have had more
    solo.give("n3", RequestVote(2, 9, 1))

    assert solo.core.role == Role.FOLLOWER
    assert [reply.granted for _, reply in solo.said(PreVoteReply)] == [False]
    assert [reply.granted for _, reply in solo.said(RequestVoteReply)] == [False]
    assert solo.core.observe().rejoining == ("n1",)
    assert solo.core.observe().rolled_back_from == 3


def test_to_have_the_entries_again_is_not_enough_to_rejoin() -> None:
    solo = reminded()

    reply = solo.append("n2", 1, 1, 1, entries(1, 1, 1, first=2), commit=4)
    solo.sync()

    assert reply.nonce
    assert solo.core.observe().rejoining == ("n1",)


def test_a_server_rejoins_when_it_has_the_entry_for_its_own_nonce() -> None:
    solo = reminded()
    nonce = solo.append("n2", 1, 1, 1, entries(1, 1, 1, first=2), commit=4).nonce

    solo.give("n2", Readmitted(nonce, 4))  # the entry is not durable yet
    solo.sync()
    solo.give("n2", Readmitted(nonce + 1, 4))
    assert solo.core.observe().rejoining == ("n1",)

    solo.give("n2", Readmitted(nonce, 4))
    solo.sync()
    assert solo.append("n2", 1, 4, 1).nonce == 0
    assert solo.restart().core.observe().rejoining == ()


def leader_with_a_rejoining_follower() -> Solo:
    """Returns a leader whose follower n2 has acknowledged the new entry 4, with the nonce 7."""
    solo = leader_of_three_entries()
    solo.give("n2", AppendEntriesReply(1, False, 3, 1, 1, 0, lost=True, nonce=7))
    solo.sync()
    solo.give("n2", AppendEntriesReply(1, True, 4, 0, 0, 0, nonce=7))
    return solo


def test_a_leader_answers_a_nonce_with_one_empty_entry_that_the_follower_cannot_commit() -> None:
    solo = leader_with_a_rejoining_follower()

    log = solo.core.state.log
    assert [entry_kind(entry) for entry in log.slice(4, log.last_index)] == [EntryKind.NOOP]
    assert solo.core.state.commit_index == 3
    assert solo.said(Readmitted) == []
    assert solo.core.observe().rejoining == ("n2",)


def test_a_late_reply_from_before_the_rollback_does_not_make_the_follower_count() -> None:
    solo = leader_with_a_rejoining_follower()

    solo.ack("n2", 3)
    solo.propose(b"c")
    solo.sync()

    assert solo.core.state.commit_index == 3


def test_a_follower_counts_again_once_the_others_have_committed_its_entry() -> None:
    solo = leader_with_a_rejoining_follower()

    solo.ack("n3", 4)
    solo.give("n2", AppendEntriesReply(1, True, 4, 0, 0, 0, nonce=7))
    solo.propose(b"c")
    solo.sync()
    solo.ack("n2", 5)

    assert solo.said(Readmitted) == [("n2", Readmitted(7, 4))]
    assert solo.core.state.commit_index == 5


def test_a_rejoining_follower_confirms_no_read() -> None:
    solo = leader_with_a_rejoining_follower()

    solo.read(1)
    solo.give("n2", AppendEntriesReply(1, True, 4, 0, 0, solo.core.leading.reads.round, nonce=7))

    assert solo.reads == []


def test_a_leader_that_hears_only_a_rejoining_follower_steps_down() -> None:
    solo = leader_with_a_rejoining_follower()

    for _ in range(8):
        solo.later(solo.core.timing.heartbeat)
        solo.give("n2", AppendEntriesReply(1, True, 4, 0, 0, 0, nonce=7))

    assert solo.core.role != Role.LEADER
