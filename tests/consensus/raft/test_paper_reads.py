"""Tests of read barriers, after section 6.4 of Ongaro's thesis. Before a leader answers a read, it exchanges a round of messages
to confirm that it still leads. A *lazy* read, for which no client waits, starts no round of its own."""

from raft_solo import FIVE, Solo, entries

from consensus.core import Out, Refusal, RefusalCode
from consensus.raft import Timing
from consensus.raft.messages import AppendEntries, AppendEntriesReply, ReadReply, ReadRequest
from consensus.raft.reads import FREQUENT, READ_INDEX_TIMEOUTS, FollowerReads, ReadRounds
from consensus.raft.timing import Timeouts

ELECTION = Timing().election


def test_a_leader_answers_a_read_once_a_majority_has_replied_to_messages_sent_after_it() -> None:
    solo = Solo(FIVE)
    solo.lead()
    solo.read(7)
    rounds = {message.round for _, message in solo.said(AppendEntries, "now")}
    assert rounds == {1}
    solo.ack("n2", 1, read_round=1)
    solo.ack("n3", 1, read_round=0)  # a reply to an earlier message
    assert solo.reads == []
    solo.ack("n3", 1, read_round=1)
    assert solo.reads == [(7, 1)]


def asked_in_round(solo: Solo, number: int) -> list[str]:
    """Returns the peers that were sent the number of a read round."""
    return sorted({peer for peer, message in solo.said(AppendEntries, "now") if message.round == number})


def frequently_read() -> Solo:
    """Returns a leader of five servers whose frequent read rounds were all answered first by n3 and n5."""
    solo = Solo(FIVE)
    solo.lead()
    for number in range(1, FREQUENT + 1):
        solo.read(number)
        assert asked_in_round(solo, number) == ["n2", "n3", "n4", "n5"]
        for peer in ("n3", "n5", "n2", "n4"):
            solo.ack(peer, 1, read_round=number)
    return solo


def test_frequent_read_rounds_go_only_to_the_majority_that_answered_first() -> None:
    solo = frequently_read()
    for number in (FREQUENT + 1, FREQUENT + 2):
        solo.read(number)
        assert asked_in_round(solo, number) == ["n3", "n5"]
        solo.ack("n3", 1, read_round=number)
        assert (number, 1) not in solo.reads
        solo.ack("n5", 1, read_round=number)
        assert (number, 1) in solo.reads


def test_if_a_peer_of_the_quickest_majority_fails_the_next_heartbeat_completes_the_round() -> None:
    solo, number = frequently_read(), FREQUENT + 1
    solo.read(number)
    solo.ack("n3", 1, read_round=number)
    solo.later(Timing().heartbeat)
    assert asked_in_round(solo, number) == ["n2", "n3", "n4", "n5"]
    solo.ack("n2", 1, read_round=number)
    assert (number, 1) in solo.reads
    solo.read(number + 1)
    assert asked_in_round(solo, number + 1) == ["n2", "n3", "n4", "n5"]


def test_repeated_replies_of_one_peer_count_once() -> None:
    solo = Solo(FIVE)
    solo.lead()
    solo.read(7)
    for _ in range(3):
        solo.ack("n2", 1, read_round=1)
    assert solo.reads == []


def test_a_leader_serves_no_read_before_it_has_committed_an_entry_of_its_term() -> None:
    solo = Solo()
    solo.follow(3, entries(1, 2), commit=1)
    solo.lead(commit=False)
    solo.read(7)
    solo.ack("n2", 2)
    solo.ack("n3", 2)
    assert solo.said(ReadReply) == []
    assert solo.reads == []
    solo.ack("n2", 3)
    solo.ack("n2", 3, read_round=1)
    assert solo.reads == [(7, 3)]


def test_reads_that_arrive_during_a_round_share_the_next_round() -> None:
    solo = Solo()
    solo.lead()
    solo.read(1)
    solo.read(2)
    solo.read(3)
    solo.ack("n2", 1, read_round=1)
    assert [token for token, _ in solo.reads] == [1]
    solo.ack("n2", 1, read_round=1)
    assert [token for token, _ in solo.reads] == [1]
    solo.ack("n2", 1, read_round=2)
    assert [token for token, _ in solo.reads] == [1, 2, 3]


def test_a_read_gets_the_commit_index_from_the_start_of_its_round() -> None:
    solo = Solo()
    solo.lead()
    solo.read(1)
    solo.propose(b"x")
    solo.sync()
    solo.ack("n2", 2)
    solo.read(2)
    solo.ack("n2", 2, read_round=1)
    solo.ack("n2", 2, read_round=2)
    assert solo.reads == [(1, 1), (2, 2)]


def test_the_next_heartbeat_continues_a_round_whose_messages_were_lost() -> None:
    solo = Solo()
    solo.lead()
    solo.read(7)
    solo.quiet()
    solo.expire()
    beat = solo.said(AppendEntries, "now")[0][1]
    assert beat.round == 1


def test_a_lazy_read_sends_nothing_and_starts_its_round_with_the_next_heartbeat() -> None:
    solo = Solo()
    solo.lead()
    solo.read(7, lazy=True)
    solo.give("n3", ReadRequest(1, 50, lazy=True))
    assert solo.said(AppendEntries, "now") == []
    solo.expire()
    assert {(dest, m.round) for dest, m in solo.said(AppendEntries, "now")} == {("n2", 1), ("n3", 1)}
    assert solo.reads == []
    solo.ack("n2", 1, read_round=1)
    assert solo.reads == [(7, 1)]
    assert solo.said(ReadReply, "now") == [("n3", ReadReply(1, 50, True, 1))]


def test_a_lazy_read_may_start_its_round_with_new_entries_instead_of_a_heartbeat() -> None:
    solo = Solo()
    solo.lead()
    solo.read(7, lazy=True)
    solo.ack("n2", 1, read_round=0)
    solo.propose(b"x")
    assert {m.round for _, m in solo.said(AppendEntries, "now")} == {1}
    solo.ack("n2", 1, read_round=0)
    assert solo.reads == []
    solo.ack("n2", 2, read_round=1)
    assert solo.reads == [(7, 1)], "the commit index at the start of the round"


def test_lazy_reads_join_the_round_of_an_urgent_one() -> None:
    solo = Solo()
    solo.lead()
    solo.read(7, lazy=True)
    solo.read(8)
    assert {m.round for _, m in solo.said(AppendEntries, "now")} == {1}
    solo.ack("n2", 1, read_round=1)
    assert solo.reads == [(7, 1), (8, 1)]


def test_in_a_cluster_of_one_a_lazy_read_is_answered_at_the_next_heartbeat() -> None:
    solo = Solo(("n1",))
    solo.expire()
    solo.sync()
    solo.sync()
    solo.read(7, lazy=True)
    assert solo.reads == []
    solo.expire()
    assert solo.reads == [(7, 1)]


def test_a_lazy_read_waits_for_the_terms_first_commit_and_is_refused_if_the_leader_steps_down() -> None:
    solo = Solo()
    solo.lead(commit=False)
    solo.read(7, lazy=True)
    solo.expire()
    assert {m.round for _, m in solo.said(AppendEntries, "now")} == {0}
    solo.append("n2", 2, 0, 0)
    assert [token for token, _ in solo.refused] == [7]


def test_a_follower_marks_a_lazy_read_and_waits_one_heartbeat_longer_for_the_reply() -> None:
    solo = Solo()
    solo.follow(3)
    solo.read(7, lazy=True)
    assert solo.said(ReadRequest, "now") == [("n2", ReadRequest(3, 7, True))]
    for _ in range(16):  # the leader is not silent
        solo.later(ELECTION // 4)
        solo.append("n2", 3, 0, 0)
    assert solo.refused == []
    solo.later(Timing().heartbeat)
    assert [token for token, _ in solo.refused] == [7]


def test_a_reply_of_a_peer_whose_log_does_not_match_yet_counts_for_a_round() -> None:
    solo = Solo()
    solo.lead(commit=False)
    solo.ack("n2", 1)
    solo.quiet()
    solo.read(7)
    assert {(dest, m.round) for dest, m in solo.said(AppendEntries, "now")} == {("n2", 1), ("n3", 1)}
    solo.give("n3", AppendEntriesReply(1, False, 0, 0, 0, 1))
    assert solo.reads == [(7, 1)]


def test_replies_to_rounds_of_an_earlier_term_as_leader_do_not_count() -> None:
    solo = Solo()
    solo.lead()
    for token in range(3):
        solo.read(token)
        solo.ack("n2", 1, read_round=token + 1)
    assert len(solo.reads) == 3
    solo.append("n2", 2, 1, 1)
    solo.sync()
    solo.lead()
    solo.reads.clear()
    solo.read(9)
    solo.give("n2", AppendEntriesReply(2, True, 1, 0, 0, 3))
    assert solo.reads == []
    solo.ack("n2", 2, read_round=1)
    assert solo.reads == [(9, 2)]


def test_a_leader_that_steps_down_refuses_the_waiting_reads() -> None:
    solo = Solo()
    solo.lead()
    solo.read(1)
    solo.give("n3", ReadRequest(1, 50))
    solo.append("n2", 2, 1, 1)
    assert [(token, refusal.code, refusal.leader) for token, refusal in solo.refused] == [(1, RefusalCode.NOT_LEADER, "n2")]
    assert solo.said(ReadReply) == [("n3", ReadReply(2, 50, False, 0))]


def test_a_leader_without_a_majority_refuses_reads_after_some_time() -> None:
    solo = Solo()
    solo.lead()
    solo.read(1)
    solo.later(4 * ELECTION)
    assert solo.reads == []
    assert [refusal.code for _, refusal in solo.refused] == [RefusalCode.NO_QUORUM]


def test_a_follower_asks_its_leader_and_accepts_one_reply_per_request() -> None:
    solo = Solo()
    solo.follow(3)
    solo.read(7)
    assert solo.said(ReadRequest, "now") == [("n2", ReadRequest(3, 7))]
    solo.give("n2", ReadReply(3, 6, True, 90))
    solo.give("n2", ReadReply(3, 7, True, 99))
    solo.give("n2", ReadReply(3, 7, True, 100))
    assert solo.reads == [(7, 99)]


def test_a_follower_refuses_reads_if_the_leader_is_silent_or_changes() -> None:
    solo = Solo()
    solo.follow(3)
    solo.read(7)
    solo.later(2 * ELECTION)
    assert [token for token, _ in solo.refused] == [7]
    solo.append("n2", 3, 0, 0)
    solo.read(8)
    solo.append("n3", 4, 0, 0)
    assert [token for token, _ in solo.refused] == [7, 8]
    solo.give("n2", ReadReply(3, 8, True, 1))
    assert solo.reads == []


def test_a_server_without_a_leader_refuses_reads_at_once() -> None:
    solo = Solo()
    solo.read(7)
    assert [refusal.code for _, refusal in solo.refused] == [RefusalCode.NO_QUORUM]


def test_a_leader_answers_followers_but_refuses_one_that_is_in_a_later_term() -> None:
    solo = Solo()
    solo.lead()
    solo.give("n2", ReadRequest(1, 50))
    solo.ack("n2", 1, read_round=1)
    assert solo.said(ReadReply, "now") == [("n2", ReadReply(1, 50, True, 1))]
    solo.give("n2", ReadRequest(2, 51))
    assert solo.said(ReadReply, "now") == [("n2", ReadReply(1, 51, False, 0))]


def test_a_leader_sends_a_follower_the_needed_commit_index_before_the_read_reply() -> None:
    solo = Solo()
    solo.lead()
    solo.propose(b"x")
    solo.sync()
    solo.quiet()
    solo.ack("n3", 2)  # committed; n2 has not been told
    solo.give("n2", ReadRequest(1, 50))
    solo.quiet()
    assert solo.core.leading is not None
    solo.core.leading.progress["n2"].commit_sent = 1
    solo.ack("n3", 2, read_round=1)
    kinds = [type(m).__name__ for dest, m in solo.now if dest == "n2"]
    assert kinds == ["AppendEntries", "ReadReply"]
    assert solo.now[-2][1].commit == 2


def test_read_rounds_do_not_overlap_and_each_barrier_is_returned_once() -> None:
    rounds = ReadRounds()
    assert not rounds.begin(5)
    rounds.ask("n2", 1)
    assert rounds.begin(5)
    assert rounds.running
    rounds.ask(None, 2)
    assert not rounds.begin(6)
    assert rounds.finish(0) == []
    assert rounds.finish(1) == [("n2", 1, 5)]
    assert rounds.finish(1) == []
    assert rounds.begin(6)
    assert rounds.finish(1) == []  # the number of the round before
    rounds.ask("n3", 3)
    assert rounds.drain() == [(None, 2), ("n3", 3)]
    assert not rounds.running
    assert rounds.finish(2) == []


def test_a_request_for_a_read_index_is_answered_once_or_given_up_once() -> None:
    asked, out = FollowerReads(Timeouts(Timing())), Out()
    wait = READ_INDEX_TIMEOUTS * ELECTION
    for token, now in ((1, 100), (2, 200), (3, 50)):
        asked.ask("n2", ReadRequest(1, token), now, out)
    assert asked.deadline == 50 + wait

    assert asked.answered(3)
    assert not asked.answered(3)

    asked.refuse_late("n2", 99 + wait, out)
    assert out.refused_reads == []
    asked.refuse_late("n2", 100 + wait, out)
    assert [token for token, _ in out.refused_reads] == [1]

    asked.refuse_all(Refusal(RefusalCode.NO_QUORUM, "no leader"), out)
    assert [token for token, _ in out.refused_reads] == [1, 2]
    assert not asked.answered(2)
