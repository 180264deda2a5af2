"""Three checkpoints of a BFT cluster with four members, and votes and certificates for them."""

from bft_chain import Growing, batch, checkpoint_at, checkpoint_vote, committee_of

from consensus.bft.block import Block
from consensus.bft.certificates import CheckpointCertificate
from consensus.bft.messages import CheckpointVote
from consensus.bft.timing import Timing
from consensus.core import SnapshotMeta

FOUR = committee_of(4)
STATE = b"s" * 32
CHAIN = Growing(FOUR, Timing(snapshot_bytes=100))
ONE, TWO, THREE = (CHAIN.grow([batch(name, 100)]) for name in "123")
"""Consecutive blocks. Each ends with a CHECKPOINT entry."""


def meta_of(block: Block) -> SnapshotMeta:
    return checkpoint_at(block).meta(FOUR.members)


def vote_of(name: str, block: Block, state: bytes = STATE) -> CheckpointVote:
    return checkpoint_vote(FOUR, name, checkpoint_at(block, state))


def certificate_of(block: Block, signers: str = "bcd") -> bytes:
    signatures = tuple((name, vote_of(name, block).signature) for name in signers)
    return CheckpointCertificate(checkpoint_at(block), block.encoded, signatures).encode()
