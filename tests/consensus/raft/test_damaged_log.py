"""Tests of a server that has lost a part of its log to a damaged disk. It keeps its promises, and gets the entries again."""

import random
from collections.abc import Sequence

import pytest
from raft_solo import THREE, Solo, entries, snapshot

from consensus.core import EntryKind, Out, Record, SnapshotMeta, encode_entry
from consensus.raft import RaftCore, records
from consensus.raft.membership import of_names
from consensus.raft.messages import AppendEntries, AppendEntriesReply, PreVote, PreVoteReply, RequestVote, RequestVoteReply
from consensus.raft.records import ENTRY, promise


class Damaged(Solo):
    """A server whose journal has these records, then damage, and then these `promises`."""

    def __init__(
        self,
        journal: Sequence[Record],
        promises: Sequence[Record],
        snap: SnapshotMeta | None = None,
        members: Sequence[str] = THREE,
    ) -> None:
        super().__init__(members)
        self.core = RaftCore("n1", members, random.Random(1))
        self.core.recover_damaged(journal, snap, promises)
        self.core.start(self.clock, self.out)
        self.take()
        self.sync()


def one_entry_left() -> Damaged:
    """Returns a server in term 3 that has voted for n2. It had confirmed three entries, the last one of term 3; one is left."""
    journal = [records.hard_state(1, None), *((ENTRY, entry) for entry in entries(1))]
    return Damaged(journal, [promise(3, "n2", (3, 3))])


def granted(solo: Solo) -> list[bool]:
    return [reply.granted for _, reply in solo.said(RequestVoteReply)]


def test_it_remembers_its_term_and_its_vote() -> None:
    solo = one_entry_left()
    solo.give("n3", RequestVote(3, 9, 3))
    assert granted(solo) == [False]
    solo.give("n2", RequestVote(3, 9, 3))
    assert granted(solo) == [True]
    assert records.hard_state(3, "n2") in solo.journal, "the vote is in the undamaged part of the journal again"


def test_it_votes_only_for_candidates_that_have_everything_it_had_confirmed() -> None:
    solo = one_entry_left()
    solo.give("n3", PreVote(4, 2, 3))
    solo.give("n2", PreVote(4, 3, 3))
    assert [(peer, reply.granted) for peer, reply in solo.said(PreVoteReply)] == [("n3", False), ("n2", True)]
    solo.give("n3", RequestVote(4, 9, 2))
    assert granted(solo) == [False]


def test_it_asks_for_no_votes_until_it_has_all_entries_again() -> None:
    solo = one_entry_left()
    solo.later(3_000_000)
    assert solo.said(PreVote) == []
    assert solo.core.observe().lost_up_to == 3
    solo.append("n2", 3, 1, 1, entries(1, first=2))
    solo.sync()
    assert solo.core.observe().lost_up_to == 3
    solo.append("n2", 3, 2, 1, entries(3, first=3))
    solo.sync()
    assert solo.core.observe().lost_up_to == 0
    solo.expire()
    assert solo.said(PreVote)


def test_a_shorter_log_of_a_later_leader_is_enough() -> None:
    solo = one_entry_left()
    solo.append("n2", 5, 1, 1, entries(5, first=2))
    assert solo.core.observe().lost_up_to == 0


def test_a_snapshot_is_enough() -> None:
    solo = one_entry_left()
    solo.core.snapshot_installed(snapshot(7, 3), solo.clock, solo.out)
    assert solo.core.observe().lost_up_to == 0


def test_the_leader_sends_lost_entries_again_although_they_had_been_acknowledged() -> None:
    solo = Solo()
    solo.lead()
    solo.propose(b"a", b"b")
    solo.sync()
    solo.ack("n2", 3)
    solo.quiet()
    solo.give("n2", AppendEntriesReply(1, False, 3, 1, 1, 0))
    assert solo.said(AppendEntries) == [], "this may be an outdated message"
    solo.give("n2", AppendEntriesReply(1, False, 3, 1, 1, 0, lost=True))
    assert [(message.prev_index, len(message.entries)) for _, message in solo.said(AppendEntries)] == [(1, 2)]


def test_a_follower_tells_its_leader_that_it_has_lost_entries() -> None:
    reply = one_entry_left().append("n2", 3, 3, 3)
    assert reply is not None
    assert (reply.success, reply.hint_index, reply.lost) == (False, 1, True)


def test_entries_after_a_damaged_snapshot_are_dropped() -> None:
    journal = [records.hard_state(3, None), records.base(5, 2), *((ENTRY, entry) for entry in entries(3, first=6))]
    with pytest.raises(ValueError, match="no snapshot covers"):
        Solo(journal=journal)
    solo = Damaged(journal, [*journal, promise(3, None, (3, 6))])
    assert (solo.core.observe().last_index, solo.core.observe().lost_up_to) == (0, 6)
    solo = Damaged(journal, [*journal, promise(3, None, (3, 6))], snapshot(4, 2))
    assert (solo.core.observe().last_index, solo.core.observe().lost_up_to) == (4, 6)


def test_damage_that_took_nothing_changes_nothing() -> None:
    journal = [records.hard_state(1, "n3"), *((ENTRY, entry) for entry in entries(1, 1))]
    view = Damaged(journal, [promise(1, "n3", (1, 2))]).core.observe()
    assert (view.term, view.voted_for, view.last_index, view.lost_up_to) == (1, "n3", 2, 0)


def test_a_server_does_not_start_if_nothing_says_what_it_had_promised_or_nobody_has_its_entries() -> None:
    journal = [records.hard_state(1, None)]
    with pytest.raises(ValueError, match="no intact record says what this server has promised"):
        Damaged(journal, journal)
    with pytest.raises(ValueError, match="no other member has them"):
        Damaged(journal, [promise(1, "n1", (1, 4))], members=["n1"])
    with pytest.raises(ValueError, match="the journal has term 2, but the records after its damage say 1"):
        Damaged([records.hard_state(2, None)], [promise(1, None, (0, 0))])


def test_a_founder_whose_log_lacks_the_entry_that_added_the_others_gets_its_entries_from_them() -> None:
    joined = encode_entry(2, 1, EntryKind.MEMBERS, of_names(THREE).encode())
    journal = [records.hard_state(1, None), records.base(1, 1), (ENTRY, joined)]
    for before, after in ((journal, []), ([records.hard_state(1, None)], [(ENTRY, joined)])):
        solo = Damaged(before, [*after, promise(1, "n1", (1, 4))], members=["n1"])
        assert (solo.core.observe().last_index, solo.core.observe().lost_up_to) == (0, 4)
        solo.later(10_000_000)
        assert solo.core.observe().role != "leader"
    alone = encode_entry(2, 1, EntryKind.MEMBERS, of_names(["n1"]).encode())
    older = [records.hard_state(1, None), records.base(1, 1), (ENTRY, alone)]
    solo = Damaged(older, [promise(1, "n1", (1, 9))], snapshot(4, 1), members=["n1"])
    assert solo.core.observe().lost_up_to == 9, "the snapshot has newer members than the entries that it covers"


def test_each_promise_names_term_vote_and_last_entry() -> None:
    solo = Solo()
    solo.follow(2, entries(1, 2))
    solo.give("n3", RequestVote(3, 2, 2))
    solo.later(200_000)
    solo.give("n3", RequestVote(3, 2, 2))
    assert records.last_promise([solo.core.promise()]) == (solo.core.term, solo.core.state.voted_for, (2, 2))
    assert records.replay([promise(9, "n2", (9, 9))]) == records.JournalState(confirmed=(9, 9)), (
        "the term and vote have own records"
    )
    solo.core.timeout(solo.clock, Out())


def test_a_server_can_restart_again_while_it_gets_the_entries_of_a_damaged_snapshot() -> None:
    journal = [records.hard_state(3, None), records.base(5, 2), *((ENTRY, entry) for entry in entries(3, first=6))]
    journal.append(promise(3, None, (3, 6)))
    solo = Damaged(journal, journal)
    solo.append("n2", 3, 0, 0, entries(2, 2))
    solo.sync()
    journal += solo.journal
    again = Damaged(journal, journal).core.observe()
    assert (again.last_index, again.lost_up_to) == (2, 6)
    journal.append(records.base(9, 3))  # the leader has sent a snapshot, and the damaged one is gone
    assert Solo(journal=journal, snap=snapshot(9, 3)).core.observe().last_index == 9


def test_a_server_knows_what_is_missing_even_after_the_damaged_snapshot_was_replaced() -> None:
    journal = [records.hard_state(3, None), records.base(5, 2), promise(3, None, (3, 6))]
    solo = Damaged(journal, journal)
    solo.append("n2", 3, 0, 0, entries(2, 2))
    solo.sync()
    for kept in ([*journal, *solo.journal], solo.core.state_records()):
        again = Solo(journal=kept)
        assert again.core.observe().lost_up_to == 6
        again.give("n2", RequestVote(4, 5, 3))
        assert granted(again) == [False], "this candidate lacks an entry that the server had confirmed"


@pytest.mark.parametrize(("snapshot_term", "expected"), [(3, (3, "n2")), (5, (5, None))])
def test_its_promised_term_and_vote_count_unless_its_snapshot_is_of_a_later_term(
    snapshot_term: int, expected: tuple[int, str | None]
) -> None:
    solo = Damaged([records.hard_state(1, None)], [promise(3, "n2", (3, 3))], snapshot(9, snapshot_term))
    assert (solo.core.term, solo.core.state.voted_for) == expected
