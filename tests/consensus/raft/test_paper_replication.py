"""Tests of replication and commits. Each checks a statement of the Raft paper (sections 5.3, 5.4.2, figure 8) or a rule of
`consensus.core`."""

import pytest
from raft_solo import FIVE, Solo, entries

from consensus.core import EntryKind, RefusalCode, Role, entry_payload, entry_position
from consensus.raft import SafetyViolation, Timing, progress, records
from consensus.raft.follower import store_entries
from consensus.raft.messages import AppendEntries, AppendEntriesReply, RequestVoteReply

HEARTBEAT = Timing().heartbeat


def ok(term: int, index: int, read_round: int = 0) -> AppendEntriesReply:
    return AppendEntriesReply(term, True, index, 0, 0, read_round)


# -- the follower


def test_a_follower_appends_entries_and_replies_when_they_are_durable() -> None:
    solo = Solo()
    assert solo.append("n2", 1, 0, 0, entries(1, 1)) == ok(1, 2)
    solo.give("n2", AppendEntries(1, 2, 1, 0, 0, entries(1, first=3)))
    assert solo.said(AppendEntriesReply, "now") == []
    assert [record[0] for record in solo.records] == [records.HARD_STATE, *[records.ENTRY] * 3]


def test_the_reply_to_a_duplicate_waits_for_the_disk_as_well() -> None:
    solo = Solo()
    solo.append("n2", 1, 0, 0, entries(1))
    solo.give("n2", AppendEntries(1, 0, 0, 0, 0, entries(1)))
    solo.give("n2", AppendEntries(1, 1, 1, 0, 0, []))
    assert solo.said(AppendEntriesReply, "now") == []
    assert len(solo.said(AppendEntriesReply, "wait")) == 2


def test_a_follower_refuses_entries_if_its_log_has_no_entry_of_that_term_before_them() -> None:
    solo = Solo()
    solo.follow(3, entries(1, 1))
    answer = solo.append("n2", 3, 5, 3, entries(3, first=6))
    assert answer == AppendEntriesReply(3, False, 5, 2, 1, 0)
    assert solo.terms() == [1, 1]


def test_the_hint_in_a_refusal_skips_entries_of_later_terms_than_the_leaders() -> None:
    solo = Solo()
    solo.follow(5, entries(1, 1, 4, 4, 4, 4))
    assert solo.append("n3", 6, 6, 2, []) == AppendEntriesReply(6, False, 6, 2, 1, 0)


def test_a_conflicting_entry_is_deleted_with_all_that_follow_it() -> None:
    solo = Solo()
    solo.follow(2, entries(1, 2, 2, 2))
    solo.append("n3", 3, 1, 1, entries(3, first=2))
    assert solo.terms() == [1, 3]
    solo.sync()
    assert solo.restart().terms() == [1, 3]


def test_a_late_message_that_ends_before_the_log_does_truncates_nothing() -> None:
    solo = Solo()
    solo.follow(1, entries(1, 1, 1))
    assert solo.append("n2", 1, 0, 0, entries(1)) == ok(1, 1)
    assert solo.terms() == [1, 1, 1]
    assert solo.records == []


def test_the_commit_index_is_bounded_by_the_last_new_entry_not_by_the_end_of_the_log() -> None:
    solo = Solo()
    solo.follow(1, entries(1, 1, 1))
    solo.append("n3", 2, 1, 1, [], commit=3)  # entries 2 and 3 did not come from this leader
    assert solo.core.state.commit_index == 1


def test_the_commit_index_never_goes_back() -> None:
    solo = Solo()
    solo.follow(1, entries(1, 1, 1), commit=3)
    solo.append("n2", 1, 3, 1, [], commit=1)
    assert solo.core.state.commit_index == 3


def test_a_committed_entry_is_never_overwritten() -> None:
    solo = Solo()
    solo.append("n2", 1, 0, 0, entries(1, 1), commit=2)  # committed, not yet durable here
    assert solo.append("n3", 2, 0, 0, entries(2)) is None
    assert solo.terms() == [1, 1]
    with pytest.raises(SafetyViolation, match="committed up to 2"):
        store_entries(solo.core.state, 0, entries(2), [2], solo.clock, solo.out)


def test_committed_entries_are_delivered_only_when_they_are_durable_on_this_server() -> None:
    solo = Solo()
    log = entries(1, 1)
    solo.append("n2", 1, 0, 0, log, commit=2)
    assert solo.core.state.commit_index == 2
    assert solo.committed == []
    solo.sync()
    assert solo.committed == log


def test_a_finished_write_does_not_make_entries_durable_that_replaced_the_written_ones() -> None:
    solo = Solo()
    solo.append("n2", 1, 0, 0, entries(1, 1, 1))
    first = solo.out.ticket
    solo.append("n3", 2, 1, 1, entries(2, 2, first=2), commit=3)
    solo.core.persisted(first, solo.clock, solo.out)
    solo.take()
    assert solo.core.state.durable_index == 1
    assert len(solo.committed) == 1


def test_a_message_with_malformed_or_contradictory_entries_gets_no_reply() -> None:
    solo = Solo()
    for wrong in (entries(1, first=3), entries(2), entries(1, 0), [b"short"]):
        assert solo.append("n2", 1, 0, 0, wrong) is None
    assert solo.core.state.log.last_index == 0


def test_the_term_is_written_before_the_entries_of_that_term() -> None:
    solo = Solo()
    solo.append("n2", 4, 0, 0, entries(4))
    assert solo.records[0] == records.hard_state(4, None)


# -- the leader


def test_a_leader_begins_with_an_entry_of_its_own_term() -> None:
    solo = Solo()
    solo.lead(commit=False)
    assert entry_position(solo.core.state.log.slice(1, 1)[0]) == (1, 1, EntryKind.NOOP)


def test_an_entry_is_committed_when_it_is_durable_on_a_majority() -> None:
    solo = Solo(FIVE)
    solo.lead()
    solo.propose(b"x")
    solo.sync()
    solo.ack("n2", 2)
    assert solo.core.state.commit_index == 1
    solo.ack("n3", 2)
    assert solo.core.state.commit_index == 2
    assert entry_payload(solo.committed[-1]) == b"x"


def test_a_leader_does_not_count_itself_before_its_own_disk_is_done() -> None:
    solo = Solo(FIVE)
    solo.lead()
    solo.propose(b"x")
    solo.ack("n2", 2)
    solo.ack("n3", 2)
    assert solo.core.state.commit_index == 1
    solo.sync()
    assert solo.core.state.commit_index == 2


def test_a_leader_delivers_a_committed_entry_only_when_its_own_disk_has_it() -> None:
    solo = Solo()
    solo.lead()
    solo.propose(b"x")
    solo.ack("n2", 2)
    solo.ack("n3", 2)
    assert solo.core.state.commit_index == 2
    assert len(solo.committed) == 1
    solo.sync()
    assert len(solo.committed) == 2


def test_repeated_replies_of_one_member_count_once() -> None:
    solo = Solo(FIVE)
    solo.lead()
    solo.propose(b"x")
    solo.sync()
    for _ in range(4):
        solo.ack("n2", 2)
    assert solo.core.state.commit_index == 1


def test_entries_of_earlier_terms_are_not_committed_by_counting_replicas() -> None:
    """Figure 8 of the paper: entry 2 of term 2 is on a majority of servers and can still be overwritten. Once an entry of term 4
    is committed after it, entry 2 cannot be overwritten any more."""
    solo = Solo(FIVE)
    solo.follow(3, entries(1, 2))
    solo.lead(commit=False)
    assert solo.core.term == 4
    solo.ack("n2", 2)
    solo.ack("n3", 2)
    assert solo.core.state.commit_index == 0
    solo.ack("n2", 3)
    solo.ack("n3", 3)
    assert solo.core.state.commit_index == 3


def test_a_new_leader_finds_where_a_followers_log_agrees_and_replaces_the_rest() -> None:
    """Figure 7 of the paper: followers with missing entries, additional entries, or both."""
    for theirs in ([1, 1, 1, 4, 4], [1], [1, 1, 1, 2, 2, 2, 3, 3, 3, 3, 3], [1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 6], []):
        leader, follower = Solo(("n1", "n2")), Solo(("n1", "n2"))
        leader.follow(6, entries(1, 1, 1, 4, 4, 5, 5, 6, 6))
        follower.follow(6, entries(*theirs))
        leader.campaign()
        leader.give("n2", RequestVoteReply(7, True))
        exchanges = 0
        while sent := leader.said(AppendEntries):
            exchanges += 1
            for _, message in sent:
                follower.give("n2", message)
                follower.sync()
                for _, answer in follower.said(AppendEntriesReply):
                    leader.give("n2", answer)
        assert follower.terms() == leader.terms()
        assert exchanges <= 4, theirs  # one for each term that differs, not one for each entry


def test_once_the_logs_agree_a_leader_sends_entries_without_waiting_for_replies() -> None:
    solo = Solo()
    solo.lead()
    for number in range(5):
        solo.propose(b"%d" % number)
    assert [m.prev_index for dest, m in solo.said(AppendEntries, "now") if dest == "n3"] == [1, 2, 3, 4, 5]


def test_after_the_first_probe_a_peer_gets_no_entries_until_it_replies() -> None:
    solo = Solo()
    solo.lead(commit=False)
    solo.ack("n2", 1)
    solo.quiet()
    solo.propose(b"a")
    solo.propose(b"b")
    assert [dest for dest, _ in solo.said(AppendEntries)] == ["n2", "n2"]
    solo.expire()
    beats = [m for dest, m in solo.said(AppendEntries) if dest == "n3"]
    assert [(m.prev_index, len(m.entries)) for m in beats] == [(0, 0)]
    solo.ack("n3", 0)
    assert [(m.prev_index, len(m.entries)) for _, m in solo.said(AppendEntries)] == [(0, 3)]


def test_entries_that_are_sent_to_every_peer_count_as_a_heartbeat() -> None:
    solo = Solo()
    solo.lead()
    solo.later(HEARTBEAT - 1_000)
    solo.quiet()
    solo.propose(b"x")
    solo.quiet()
    solo.later(HEARTBEAT - 1_000)
    assert solo.said(AppendEntries, "now") == []
    solo.later(1_000)
    assert {dest for dest, _ in solo.said(AppendEntries, "now")} == {"n2", "n3"}


def test_entries_that_are_not_sent_to_every_peer_do_not_count_as_a_heartbeat() -> None:
    solo = Solo()
    solo.lead(commit=False)
    solo.ack("n2", 1)  # n3 is still probed: it hears nothing between heartbeats
    solo.later(HEARTBEAT - 1_000)
    solo.quiet()
    solo.propose(b"x")
    assert {dest for dest, _ in solo.said(AppendEntries, "now")} == {"n2"}
    solo.later(1_000)
    assert "n3" in {dest for dest, _ in solo.said(AppendEntries, "now")}


def test_a_leader_that_always_sends_entries_still_steps_down_without_a_majority() -> None:
    solo = Solo()
    solo.lead()
    for _ in range(20):  # nobody answers
        solo.later(HEARTBEAT // 2)
        if solo.core.role == Role.LEADER:
            solo.propose(b"x")
            solo.sync()
    assert solo.core.role != Role.LEADER


def test_lost_entries_are_sent_again_after_the_next_heartbeat() -> None:
    solo = Solo()
    solo.lead()
    solo.propose(b"lost")
    solo.quiet()
    solo.expire()
    beat = next(m for dest, m in solo.said(AppendEntries) if dest == "n2")
    assert (beat.prev_index, beat.entries) == (2, [])
    solo.give("n2", AppendEntriesReply(1, False, 2, 1, 1, 0))
    again = next(m for dest, m in solo.said(AppendEntries) if dest == "n2")
    assert (again.prev_index, len(again.entries)) == (1, 1)


def test_an_outdated_refusal_is_ignored() -> None:
    solo = Solo()
    solo.lead()
    solo.propose(b"x")
    solo.ack("n2", 2)
    solo.quiet()
    solo.give("n2", AppendEntriesReply(1, False, 2, 0, 0, 0))
    assert solo.said(AppendEntries) == []
    assert solo.core.leading is not None
    assert solo.core.leading.progress["n2"].mode == progress.REPLICATE


def test_replies_of_an_earlier_term_are_ignored() -> None:
    solo = Solo()
    solo.follow(3, entries(1))
    solo.lead(commit=False)
    for peer in ("n2", "n3"):
        solo.give(peer, ok(3, 2))
    assert solo.core.state.commit_index == 0
    assert set(solo.core.observe().match_index.values()) == {0}


def test_an_acknowledgement_beyond_the_log_raises_a_safety_violation() -> None:
    solo = Solo()
    solo.lead()
    with pytest.raises(SafetyViolation, match="n2 acknowledges entry 9"):
        solo.ack("n2", 9)


def test_peers_that_need_the_same_entries_get_the_same_message_object_one_after_the_other() -> None:
    solo = Solo(FIVE)
    solo.lead()
    solo.propose(b"x")
    sent = solo.said(AppendEntries, "now")
    assert [dest for dest, _ in sent] == ["n2", "n3", "n4", "n5"]
    assert len({id(message) for _, message in sent}) == 1
    assert solo.core.leading is not None
    solo.core.leading.progress["n3"].next_index = 1  # n3 needs a message of its own; the others still share one
    solo.propose(b"y")
    sent = solo.said(AppendEntries, "now")
    assert [dest for dest, _ in sent] == ["n3", "n2", "n4", "n5"]
    assert len({id(message) for _, message in sent[1:]}) == 1


def test_appends_and_heartbeats_do_not_wait_for_the_leaders_disk() -> None:
    solo = Solo()
    solo.lead()
    solo.propose(b"x")
    solo.expire()
    assert solo.records
    assert solo.said(AppendEntries, "wait") == []
    assert len(solo.said(AppendEntries, "now")) == 4


def test_the_size_of_unacknowledged_entries_per_peer_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(progress, "MAX_INFLIGHT_BYTES", 300)
    monkeypatch.setattr(progress, "MAX_APPEND_BYTES", 100)
    solo = Solo()
    solo.lead()
    for _ in range(20):
        solo.propose(bytes(40))
    to_n2 = [m for dest, m in solo.said(AppendEntries) if dest == "n2"]
    assert 300 <= sum(len(entry) for m in to_n2 for entry in m.entries) < 400
    solo.ack("n2", 21)
    solo.sync()
    solo.ack("n2", solo.core.state.log.last_index)
    assert solo.core.state.commit_index == 21


def test_a_message_has_a_limited_number_of_bytes_but_at_least_one_entry(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(progress, "MAX_APPEND_BYTES", 150)
    solo = Solo()
    solo.lead()
    solo.propose(*[bytes(40)] * 4, bytes(1000), b"")
    sizes = [len(m.entries) for dest, m in solo.said(AppendEntries) if dest == "n2"]
    assert sizes == [2, 2, 1, 1]


def test_proposals_are_refused_while_too_much_is_not_committed() -> None:
    solo = Solo(timing=Timing(uncommitted_bytes=100))
    solo.lead()
    assert solo.propose(bytes(200)) is None
    refusal = solo.propose(b"x")
    assert refusal is not None
    assert refusal.code == RefusalCode.BUSY
    assert solo.core.state.log.last_index == 2


def test_a_server_that_does_not_lead_refuses_proposals_and_names_the_leader() -> None:
    solo = Solo()
    refusal = solo.propose(b"x")
    assert refusal is not None
    assert refusal.code == RefusalCode.NO_QUORUM
    solo.follow(1)
    refusal = solo.propose(b"x")
    assert refusal is not None
    assert (refusal.code, refusal.leader) == (RefusalCode.NOT_LEADER, "n2")


def test_a_server_that_leads_again_starts_with_new_leader_state() -> None:
    solo = Solo()
    solo.lead()
    solo.propose(b"x")
    solo.ack("n2", 2)
    first = solo.core.leading
    solo.append("n2", 2, 2, 1)
    assert solo.core.leading is None
    assert solo.core.observe().match_index == {}
    solo.sync()
    solo.lead(commit=False)
    assert solo.core.role == Role.LEADER
    assert solo.core.leading is not first
    assert set(solo.core.observe().match_index.values()) == {0}
