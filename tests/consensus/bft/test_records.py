"""Tests of the BFT journal: what is recorded and how it is read, which certificates a node keeps, which writes are durable, and
how much disk space is left."""

import pytest
from bft_solo import BLOCK, Solo

from consensus import wire
from consensus.bft.block import Block, genesis
from consensus.bft.certificates import QuorumCertificate, TimeoutCertificate
from consensus.bft.committee import Committee
from consensus.bft.messages import Vote
from consensus.bft.rules import Safety
from consensus.bft.storage import records
from consensus.bft.storage.records import JournalContents, JournalWriter, LastSigned, PersistentState
from consensus.bft.storage.tree import Tree
from consensus.core import UNLIMITED_SPACE, Out, Record

SOLO = Solo()
ONE = SOLO.block(SOLO.genesis, 1)
TWO = SOLO.block(ONE, 2)
THREE = SOLO.block(TWO, 3)
RIVAL = SOLO.block(SOLO.genesis, 1, [b"rival"])
BATCH = ("n2", BLOCK, b"a")


def replay(*journal: Record) -> JournalContents:
    return records.replay(journal, SOLO.genesis)


def blocks(*chain: Block) -> list[Record]:
    return [(records.BLOCK, block.encoded) for block in chain]


def base(block: Block) -> Record:
    return records.BASE, block.encoded


def voted(vote: Vote | None) -> Record:
    return LastSigned(1, Safety(voted_round=vote.round if vote else 1), vote).record()


@pytest.mark.parametrize(("round", "recorded"), [(4, False), (5, True), (6, True)])
def test_a_timeout_or_proposal_is_left_out_only_if_it_is_of_an_earlier_round_than_the_vote(round: int, recorded: bool) -> None:
    timeout, proposal = SOLO.timeout("n1", round, SOLO.genesis_qc), (round, bytes(32), b"", bytes(64))
    read = replay(LastSigned(1, Safety(voted_round=5), timeout=timeout, proposal=proposal).record()).last_signed
    assert read is not None
    assert (read.timeout, read.proposal) == ((timeout, proposal) if recorded else (None, None))


def test_a_journal_with_two_different_votes_for_one_round_is_refused() -> None:
    with pytest.raises(ValueError, match="journal record 1: the vote of round 1 changes"):
        replay(voted(SOLO.vote("n1", ONE)), voted(SOLO.vote("n1", RIVAL)))


@pytest.mark.parametrize("block", [ONE, TWO, None], ids=["the same vote", "a later vote", "no vote"])
def test_a_record_that_does_not_contradict_the_last_vote_replaces_it(block: Block | None) -> None:
    vote = SOLO.vote("n1", block) if block else None
    read = replay(voted(SOLO.vote("n1", ONE)), voted(vote)).last_signed
    assert read is not None
    assert read.vote == vote


def test_a_record_with_a_message_of_the_wrong_type_is_refused() -> None:
    with pytest.raises(ValueError, match="expected a CheckpointVote, found a Vote"):
        replay((records.OWN_CHECKPOINT, wire.encode(SOLO.vote("n1", ONE))))


def test_a_base_keeps_only_the_blocks_that_descend_from_it() -> None:
    replayed = replay(*blocks(ONE, RIVAL, TWO, SOLO.block(RIVAL, 2), THREE), base(ONE))
    assert replayed.base == ONE
    assert list(replayed.blocks.values()) == [TWO, THREE]


def test_a_base_below_the_present_one_is_ignored() -> None:
    journal = [base(TWO), records.batch(*BATCH), *blocks(THREE)]
    assert replay(*journal, base(ONE)) == replay(*journal)


@pytest.mark.parametrize(
    ("before", "block"),
    [([], SOLO.genesis), (blocks(ONE), ONE), ([base(ONE)], ONE)],
    ids=["the genesis block", "a recorded block", "the present base"],
)
def test_batches_may_still_be_proposed_after_a_base_that_the_journal_knows(before: list[Record], block: Block) -> None:
    replayed = replay(*before, records.batch(*BATCH), base(block))
    assert (replayed.batches, replayed.fetched) == ([BATCH], [])


def test_batches_from_before_an_installed_state_are_kept_but_may_not_be_proposed() -> None:
    """The installed state may include them already."""
    later = ("n2", BLOCK, b"b")
    replayed = replay(records.batch(*BATCH), base(TWO), records.batch(*later))
    assert (replayed.batches, replayed.fetched) == ([later], [BATCH])


# ----------------------------------------------------------------------------------------- the highest certificates

COMMITTEE = Committee.usual("state", 1, ["a", "b", "c", "d"])


def see_qc(state: PersistentState, round: int) -> bool:
    qc = QuorumCertificate(round, bytes(32), (("a", bytes(64)),))
    return state.see_qc(qc, qc.encode())


def see_tc(state: PersistentState, round: int, signer: str = "a") -> TimeoutCertificate:
    tc = TimeoutCertificate(round, ((signer, state.high_qc.round, bytes(64)),), state.high_qc.encode())
    state.see_tc(tc, tc.encode())
    return tc


def assert_keeps(state: PersistentState, tc: TimeoutCertificate | None) -> None:
    assert state.high_tc == tc
    assert state.last_signed.high_tc == (tc.encode() if tc else b"")


def test_only_a_quorum_certificate_of_a_later_round_is_reported_as_higher() -> None:
    state = PersistentState(COMMITTEE)
    assert [see_qc(state, round) for round in (3, 3, 2, 4)] == [True, False, False, True]
    assert state.high_qc.round == 4


@pytest.mark.parametrize(("round", "kept"), [(2, False), (3, False), (4, True)])
def test_a_timeout_certificate_is_kept_only_if_it_is_later_than_the_quorum_certificate(round: int, kept: bool) -> None:
    state = PersistentState(COMMITTEE)
    see_qc(state, 3)
    tc = see_tc(state, round)
    assert_keeps(state, tc if kept else None)


@pytest.mark.parametrize(("round", "replaces"), [(2, False), (3, False), (4, True)])
def test_a_timeout_certificate_replaces_only_one_of_an_earlier_round(round: int, replaces: bool) -> None:
    state = PersistentState(COMMITTEE)
    first, second = see_tc(state, 3), see_tc(state, round, "b")
    assert_keeps(state, second if replaces else first)


@pytest.mark.parametrize(("round", "kept"), [(2, True), (3, False), (4, False)])
def test_a_quorum_certificate_of_the_same_round_or_a_later_one_deletes_the_timeout_certificate(round: int, kept: bool) -> None:
    state = PersistentState(COMMITTEE)
    tc = see_tc(state, 3)
    see_qc(state, round)
    assert_keeps(state, tc if kept else None)


# ---------------------------------------------------------------------------------------------------------- writing

RECORD = records.batch("n1", 1, b"x")


def new_writer() -> JournalWriter:
    return JournalWriter(Tree(genesis(Committee.usual("solo", 1, ("n1", "n2", "n3", "n4")))))


def test_each_commit_is_recorded_once_and_nothing_is_written_without_a_new_one() -> None:
    solo = Solo()
    tree, out = Tree(solo.genesis), Out()
    writer = JournalWriter(tree)
    writer.record(out, 0, RECORD)
    writer.record(out, 0, RECORD)
    writer.record_commit(out, 0)
    assert (out.records, out.ticket) == ([RECORD, (records.COMMIT, solo.genesis.digest), RECORD], 2)
    out.records.clear()
    block = solo.block(solo.genesis, 1)
    tree.commit(tree.add(block, tree.root, (), 0))
    writer.record_commit(out, 0)
    assert (out.records, out.ticket) == ([(records.COMMIT, block.digest)], 3)


def test_only_a_higher_ticket_is_news_and_durable_records_stay_durable() -> None:
    writer, out = new_writer(), Out()
    for _ in range(3):
        writer.record(out, 0, RECORD)
    assert [writer.persisted(ticket, 0) for ticket in (2, 2, 1)] == [True, False, False]
    assert writer.durable == 2


def test_the_disk_is_stalled_while_the_oldest_unfinished_write_is_older_than_the_limit() -> None:
    writer, out = new_writer(), Out()
    for now in (10, 20, 30):
        writer.record(out, now, RECORD)
    assert (writer.stalled(110, 100), writer.stalled(111, 100)) == (False, True)
    writer.persisted(2, 0)
    assert (writer.stalled(130, 100), writer.stalled(131, 100)) == (False, True)
    writer.persisted(3, 0)
    assert not writer.stalled(10_000, 100)


def test_the_space_can_be_used_up_to_the_last_byte() -> None:
    writer = new_writer()
    writer.set_room(10)
    assert writer.take_room(9)
    assert not writer.full
    assert writer.take_room(1)
    assert writer.full


def test_after_a_batch_that_does_not_fit_smaller_ones_are_refused_until_space_is_reported() -> None:
    writer = new_writer()
    writer.set_room(10)
    assert not writer.take_room(11)
    assert not writer.take_room(1)
    writer.set_room(10)
    assert writer.take_room(1)


def test_unlimited_space_is_never_used_up() -> None:
    writer = new_writer()
    assert all(writer.take_room(UNLIMITED_SPACE // 2) for _ in range(3))
