"""`Strategy`, the base class of the strategies that know the messages of the built-in BFT protocol, and what such a strategy
remembers of them. `sim.faults.byzantine.base` says what a strategy can do."""

from typing import Any, Final

from consensus.bft.block import Block, BlockError, batch_digest, decode_block
from consensus.bft.certificates import CertificateError, QuorumCertificate, decode_qc
from consensus.bft.messages import Batch, Blocks, Certificates, Proposal, Timeout, Vote
from consensus.core import NodeId
from sim.faults.byzantine.base import ByzantineContext, ByzantineStrategy, Send
from sim.faults.byzantine.keys import SIGNATURE_SIZE

KEPT: Final = 256
"""A strategy remembers at most this many blocks, batches (the commands of one log entry), certificates (signed votes of a quorum)
and messages, and the votes for at most this many blocks."""


class Knowledge:
    """What a Byzantine node has seen in messages: blocks, batches, votes, certificates. Its size is limited."""

    def __init__(self) -> None:
        self.blocks: dict[bytes, Block] = {}
        self.batches: dict[bytes, Batch] = {}
        """Digest of a batch, by which blocks refer to it -> the batch."""
        self.votes: dict[tuple[int, bytes], dict[NodeId, bytes]] = {}
        """(round, digest of a block) -> member that voted for it -> signature."""
        self.qcs: dict[bytes, QuorumCertificate] = {}
        """Encoded -> decoded certificate, in the order of arrival. Not verified."""
        self.said: list[Any] = []
        """Messages of all nodes, for strategies that replay them."""

    def see(self, sender: NodeId, message: Any) -> None:
        """Remember a message and the blocks, votes and certificates in it, valid or not."""
        kind = type(message)
        if kind is Proposal:
            self._block(message.block)
        elif kind is Blocks:
            for data in message.blocks:
                self._block(data)
        elif kind is Batch:
            self.batches[batch_digest(message.kind & 0xFF, message.payload)] = message
            trim(self.batches)
        elif kind is Vote and len(message.signature) == SIGNATURE_SIZE:
            self.votes.setdefault((message.round, message.block), {})[sender] = message.signature
            trim(self.votes)
        elif kind is Timeout or kind is Certificates:
            self._qc(message.high_qc)
        self.said.append(message)
        if len(self.said) > KEPT:
            del self.said[: KEPT // 2]

    def _block(self, data: bytes) -> None:
        try:
            block = decode_block(data)
        except BlockError:
            return
        self.blocks[block.digest] = block
        trim(self.blocks)
        self._qc(block.justify)

    def _qc(self, data: bytes) -> None:
        if data and data not in self.qcs:
            try:
                self.qcs[data] = decode_qc(data)
            except CertificateError:
                return
            trim(self.qcs)

    def parent(self, block: Block) -> Block | None:
        """Returns the parent block if it has been seen, else None."""
        return self.blocks.get(block.parent.block)

    def sizes(self, block: Block, parent: Block) -> list[tuple[bytes, int]] | None:
        """Returns (digest, size in bytes) for each batch of a block. If a batch has not been seen, only the sum of the sizes is
        right. Returns None if the sum is unknown, too."""
        if all(digest in self.batches for digest in block.payload):
            return [(digest, len(self.batches[digest].payload)) for digest in block.payload]
        if not block.payload or block.weight < parent.weight:
            return None
        # Only the sum of the sizes matters to validation.
        first, *rest = block.payload
        return [(first, block.weight - parent.weight), *((digest, 0) for digest in rest)]


def trim(kept: dict[Any, Any], most: int = KEPT) -> None:
    """Remove the oldest items until at most `most` are left."""
    while len(kept) > most:
        del kept[next(iter(kept))]


class Strategy(ByzantineStrategy):
    """A strategy against the built-in protocol. `known` is what it has seen so far."""

    def __init__(self, own: ByzantineContext) -> None:
        super().__init__(own)
        self.known = Knowledge()

    def say(self, dest: NodeId, message: Any, now: int) -> list[Send]:
        self.known.see(self.own.node, message)
        return super().say(dest, message, now)

    def hear(self, sender: NodeId, message: Any, now: int) -> list[Send]:
        self.known.see(sender, message)
        return super().hear(sender, message, now)
