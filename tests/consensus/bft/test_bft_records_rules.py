"""Tests of the BFT journal: what is recorded of the last signed messages, and what a BASE record does to earlier records."""

from __future__ import annotations

import pytest
from bft_solo import BLOCK, Solo

from consensus import wire
from consensus.bft import records
from consensus.bft.block import Block
from consensus.bft.messages import Vote
from consensus.bft.records import LastSigned, Replayed
from consensus.bft.rules import Safety
from consensus.core import Record

SOLO = Solo()
ONE = SOLO.block(SOLO.genesis, 1)
TWO = SOLO.block(ONE, 2)
THREE = SOLO.block(TWO, 3)
RIVAL = SOLO.block(SOLO.genesis, 1, [b"rival"])
BATCH = ("n2", BLOCK, b"a")


def replay(*journal: Record) -> Replayed:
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
