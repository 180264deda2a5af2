"""Tests of what a BFT node commits and resumes after a restart, and of the records with which a new journal file starts."""

from __future__ import annotations

import dataclasses

import pytest
from bft_chain import checkpoint_at, checkpoint_vote
from bft_solo import BLOCK, FOUR, NO_MARKS, Solo

from consensus.bft import records
from consensus.bft.block import Block, batch_digest, genesis
from consensus.bft.certificates import CheckpointCertificate
from consensus.bft.committee import Committee
from consensus.bft.messages import Certificates, CheckpointVote
from consensus.bft.rules import Safety
from consensus.core import Record, SnapshotMeta

MARKS = dataclasses.replace(NO_MARKS, mark_heights=1, snapshot_bytes=200)
LONG = bytes(300)
"""With `MARKS`, a block that contains this batch ends with a checkpoint."""


def blocks(*chain: Block) -> list[Record]:
    return [(records.BLOCK, block.encoded) for block in chain]


def batch(payload: bytes) -> Record:
    return records.batch("n2", BLOCK, payload)


def highest(solo: Solo, block: Block) -> Record:
    """Returns a record in which the certificate of `block` is the highest one."""
    return records.LastSigned(1, Safety(), high_qc=solo.qc(block).encode()).record()


def own_vote(solo: Solo, block: Block) -> CheckpointVote:
    return checkpoint_vote(solo.committee, "n1", checkpoint_at(block))


def certificate(solo: Solo, block: Block) -> bytes:
    checkpoint = checkpoint_at(block)
    signatures = tuple((name, checkpoint_vote(solo.committee, name, checkpoint).signature) for name in FOUR[1:])
    return CheckpointCertificate(checkpoint, block.encoded, signatures).encode()


def snapshot_at(block: Block) -> SnapshotMeta:
    return checkpoint_at(block).meta(FOUR)


def state_records(solo: Solo, kind: int) -> list[Record]:
    return [record for record in solo.core.state_records() if record[0] == kind]


def committed_after_restart(*journal: Record) -> Block:
    return Solo(journal=journal).core.tree.committed.block


# ------------------------------------------------------------------------------------------------- committing again


@pytest.mark.parametrize(("round", "commits"), [(2, True), (3, False)])
@pytest.mark.parametrize("place", ["in a block", "with the last signed messages"])
def test_a_recorded_certificate_commits_the_parent_only_if_the_rounds_are_consecutive(
    place: str, round: int, commits: bool
) -> None:
    solo = Solo()
    parent = solo.block(solo.genesis, 1)
    child = solo.block(parent, round)
    if place == "in a block":
        # The highest certificate is for a block that is not in the journal, so it commits nothing.
        grandchild = solo.block(child, 5)
        rest = [*blocks(grandchild), highest(solo, solo.block(grandchild, 7))]
    else:
        rest = [highest(solo, child)]
    assert committed_after_restart(*blocks(parent, child), *rest) == (parent if commits else solo.genesis)


def test_a_block_that_was_recorded_as_committed_is_committed_again_without_certificates() -> None:
    solo = Solo()
    one = solo.block(solo.genesis, 1)
    assert committed_after_restart(*blocks(one)) == solo.genesis
    assert committed_after_restart(*blocks(one), (records.COMMIT, one.digest)) == one


def test_a_journal_that_commits_blocks_on_two_branches_is_refused() -> None:
    solo = Solo()
    one, rival = solo.block(solo.genesis, 1), solo.block(solo.genesis, 2)
    child = solo.block(rival, 3)
    with pytest.raises(ValueError, match="the block of round 1 contradicts what is committed"):
        Solo(journal=[*blocks(one, rival, child), (records.COMMIT, one.digest), highest(solo, child)])


# ------------------------------------------------------------------------------------- base, snapshot and checkpoints


def test_a_journal_whose_base_is_of_another_epoch_is_refused() -> None:
    with pytest.raises(ValueError, match="this journal is of epoch 2; the committee's is 1"):
        Solo(journal=[(records.BASE, genesis(Committee.usual("solo", 2, FOUR)).encoded)])


def test_a_snapshot_that_ends_before_the_base_is_refused_with_the_reason() -> None:
    solo = Solo()
    one = solo.block(solo.genesis, 1, [b"a"])
    two = solo.block(one, 2, [b"b"])
    journal = [(records.BASE, two.encoded)]
    assert Solo(journal=journal, snapshot=snapshot_at(two)).core.tree.committed.block == two
    with pytest.raises(ValueError, match="the journal starts after entry 2, but the newest snapshot ends at 1"):
        Solo(journal=journal, snapshot=snapshot_at(one))


def test_a_vote_for_an_uncertified_checkpoint_is_sent_again_after_a_restart() -> None:
    solo = Solo(timing=MARKS)
    one = solo.block(solo.genesis, 1, [LONG])
    vote = own_vote(solo, one)
    solo.journal = [batch(LONG), *blocks(one), highest(solo, one), records.own_checkpoint(vote)]
    back = solo.again(snapshot_at(one))
    back.pass_time(2_000_000)
    assert vote in back.said(CheckpointVote)


def test_a_vote_for_a_checkpoint_below_the_base_is_dropped_at_a_restart() -> None:
    solo = Solo(timing=MARKS)
    one = solo.block(solo.genesis, 1, [LONG])
    two = solo.block(one, 2, [LONG])
    solo.journal = [batch(LONG), *blocks(one), records.own_checkpoint(own_vote(solo, one)), (records.BASE, two.encoded)]
    assert state_records(solo.again(snapshot_at(two)), records.OWN_CHECKPOINT) == []


# ------------------------------------------------------------------------------------------------ a new journal file


def test_a_new_journal_file_has_the_certificate_of_the_state_that_is_being_fetched_once() -> None:
    solo = Solo(timing=MARKS)
    one = solo.block(solo.genesis, 1, [LONG])
    offered = certificate(solo, one)
    solo.give("n2", Certificates(1, solo.qc(solo.block(one, 2)).encode(), b"", b""))
    solo.give("n2", Certificates(1, b"", b"", offered))
    solo.sync()
    assert solo.installs
    assert state_records(solo, records.CHECKPOINT) == [(records.CHECKPOINT, offered)]


def test_a_new_journal_file_has_each_batch_once_whether_it_is_in_two_blocks_or_in_none() -> None:
    solo = Solo()
    one, rival = (solo.block(solo.genesis, round, [b"twice"]) for round in (1, 2))
    batches = [batch(b"twice"), batch(b"waiting")]
    assert state_records(Solo(journal=[*batches, *blocks(one, rival)]), records.BATCH) == batches


def test_a_new_journal_file_leaves_out_the_batches_that_were_ordered_up_to_its_base() -> None:
    """After a restart, they would be proposed again."""
    solo = Solo(timing=MARKS)
    one = solo.block(solo.genesis, 1, [LONG])
    solo.journal = [batch(LONG), batch(b"waiting"), *blocks(one), highest(solo, one)]
    back = solo.again(snapshot_at(one))
    back.give("n2", Certificates(1, b"", b"", certificate(solo, one)))
    assert state_records(back, records.BASE) == [(records.BASE, one.encoded)]
    assert back.core.payloads.get(batch_digest(BLOCK, LONG)) is not None, "peers may still fetch it"
    assert state_records(back, records.BATCH) == [batch(b"waiting")]
