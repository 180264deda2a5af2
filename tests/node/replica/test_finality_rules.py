"""Tests of the boundaries of finality proofs, and of proofs that are invalid although all their signatures are good."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import pytest
from bft_chain import committee_of, seal

from consensus.bft.block import Block, batch_digest, genesis, genesis_qc, make_block
from consensus.bft.certificates import QuorumCertificate
from node.replica.finality import MAX_BLOCKS, NoProof, Proof, Proven, verify
from sim.faults.byzantine.keys import Notary

COMMITTEE = committee_of(4)
SIGNERS = COMMITTEE.members[:3]


def block(parent: QuorumCertificate, round: int, kind: int = 1, epoch: int = COMMITTEE.epoch) -> Block:
    """Returns a block with one batch and no mark. The batch is entry number `round`."""
    start, payload = genesis(COMMITTEE), (batch_digest(kind, b"batch"),)
    return make_block(epoch, round, round, "a", parent.encode(), payload, round, 0, 0, (0, 0), start.standing, start.schedule)


def child(parent: Block, round: int, epoch: int = COMMITTEE.epoch) -> Block:
    return block(seal(COMMITTEE, parent, SIGNERS), round, epoch=epoch)


def check(path: Sequence[Block], index: int = 1, kind: int = 1, payload: bytes = b"batch") -> Proven:
    certificate = seal(COMMITTEE, path[-1], SIGNERS).encode()
    proof = Proof(COMMITTEE.cluster, COMMITTEE.epoch, index, kind, payload, tuple(one.encoded for one in path), certificate)
    return verify(proof, COMMITTEE, Notary(COMMITTEE.members).keyring("a"))


FIRST = block(genesis_qc(COMMITTEE), 1)


def test_the_entry_after_a_block_without_a_mark_cannot_be_passed_off_as_its_mark() -> None:
    with pytest.raises(NoProof, match="entry 2 is not in the block of round 1"):
        check([FIRST, child(FIRST, 2)], index=2, kind=0, payload=b"")


def test_a_proof_may_have_exactly_the_maximum_number_of_blocks() -> None:
    path = [FIRST]
    while len(path) < MAX_BLOCKS - 1:  # only the last two certificates need votes
        path.append(block(QuorumCertificate(path[-1].round, path[-1].digest, ()), len(path) + 1))
    path.append(child(path[-1], MAX_BLOCKS))
    assert check(path).committed_round == MAX_BLOCKS - 1
    with pytest.raises(NoProof, match=f"not {MAX_BLOCKS + 1}"):
        check([*path, child(path[-1], MAX_BLOCKS + 1)])


def test_a_certificate_that_names_the_parent_with_another_round_does_not_link_two_blocks() -> None:
    with pytest.raises(NoProof, match="round 1 is not the parent"):
        check([FIRST, child(replace(FIRST, round=7), 2)])


def test_a_block_of_another_epoch_makes_a_proof_invalid() -> None:
    with pytest.raises(NoProof, match="another epoch"):
        check([FIRST, child(FIRST, 2, epoch=COMMITTEE.epoch + 1)])


@pytest.mark.parametrize(("kind", "beyond"), [(0, -1), (255, 256)])
def test_the_kind_of_a_proven_batch_is_any_value_of_one_byte(kind: int, beyond: int) -> None:
    first = block(genesis_qc(COMMITTEE), 1, kind)
    path = [first, child(first, 2)]
    assert check(path, kind=kind).kind == kind
    with pytest.raises(NoProof, match="another payload or kind"):
        check(path, kind=beyond)
