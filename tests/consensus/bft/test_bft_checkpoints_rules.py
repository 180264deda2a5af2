"""Rules of `Checkpoints`: what a certificate ends, and what a member's second vote for a checkpoint does."""

from __future__ import annotations

from dataclasses import replace

import pytest
from bft_chain import checkpoint_at
from bft_checkpoints import FOUR, ONE, STATE, THREE, TWO, certificate_of, meta_of, vote_of

from consensus.bft.checkpoints import Checkpoints
from sim.faults.byzantine.keys import Notary

OTHER_STATE = b"x" * 32


@pytest.fixture
def held() -> Checkpoints:
    """The checkpoints of member a."""
    return Checkpoints(FOUR, Notary(FOUR.members).keyring("a"), "a")


def test_a_checkpoint_that_was_certified_before_it_is_applied_is_not_signed(held: Checkpoints) -> None:
    held.offer(certificate_of(ONE))
    held.applied(ONE.index, STATE, ONE)
    assert held.taken(meta_of(ONE)) is None
    assert held.own_votes() == []


def test_of_the_applied_checkpoints_only_those_after_the_certified_one_are_signed(held: Checkpoints) -> None:
    for block in (ONE, TWO, THREE):
        held.applied(block.index, STATE, block)
    held.offer(certificate_of(TWO))
    assert [held.taken(meta_of(block)) for block in (ONE, TWO, THREE)] == [None, None, vote_of("a", THREE)]
    assert held.own_votes() == [vote_of("a", THREE)]


def test_only_votes_after_the_certified_checkpoint_are_restored_from_the_journal(held: Checkpoints) -> None:
    held.offer(certificate_of(TWO))
    for block in (ONE, TWO, THREE):
        held.resume(vote_of("a", block), block)
    assert held.own_votes() == [vote_of("a", THREE)]


def test_another_certificate_of_the_same_checkpoint_does_not_replace_the_first(held: Checkpoints) -> None:
    assert held.offer(certificate_of(ONE, "bcd")) is not None
    assert held.offer(certificate_of(ONE, "abc")) is None
    assert held.encoded() == certificate_of(ONE, "bcd")


def test_votes_are_kept_and_compared_only_for_checkpoints_after_the_certified_one(held: Checkpoints) -> None:
    held.offer(certificate_of(TWO))
    for block in (ONE, TWO, THREE):
        held.vote("b", vote_of("b", block))
        held.vote("b", vote_of("b", block, OTHER_STATE))
    assert [conflict.index for conflict in held.conflicts] == [THREE.index]


def test_a_vote_that_is_sent_again_is_no_evidence_against_its_sender(held: Checkpoints) -> None:
    held.vote("b", vote_of("b", ONE))
    held.vote("b", vote_of("b", ONE))
    assert held.conflicts == []


def test_a_repeated_vote_cannot_replace_a_signature_that_was_verified(held: Checkpoints) -> None:
    held.applied(ONE.index, STATE, ONE)
    held.vote("b", vote_of("b", ONE))
    held.vote("c", vote_of("c", ONE))
    # Three votes agree, so all are verified. Those of b and c are valid.
    assert held.vote("d", replace(vote_of("d", ONE), signature=bytes(64))) is None
    held.vote("b", replace(vote_of("b", ONE), signature=bytes(64)))
    held.vote("d", vote_of("d", ONE))
    assert held.encoded() == certificate_of(ONE)


def test_the_first_checkpoint_at_which_a_quorum_has_signed_another_state_is_reported(held: Checkpoints) -> None:
    for block, state in ((ONE, STATE), (TWO, OTHER_STATE), (THREE, OTHER_STATE)):
        held.applied(block.index, state, block)
        held.taken(meta_of(block))
        held.offer(certificate_of(block))
    assert held.differs == (checkpoint_at(TWO, OTHER_STATE), checkpoint_at(TWO))
