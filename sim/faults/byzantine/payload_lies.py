"""The Byzantine strategy that attacks the payload of blocks. Nodes vote on blocks. A block's payload consists of batches, each
with the commands of one log entry. The block does not contain the batches, only their digests."""

from __future__ import annotations

from typing import Any

import msgpack

from consensus.bft.block import MAX_BATCHES, Block, batch_digest, decode_block
from consensus.bft.chain import extend
from consensus.bft.messages import Batch, BatchRequest, Blocks, Proposal
from consensus.core import EntryKind, NodeId
from sim.faults.byzantine import forging
from sim.faults.byzantine.strategy import Send, Strategy


class BadPayload(Strategy):
    """Proposes blocks whose payload is missing, late, invented or not signed by a client. Answers requests for payload
    wrongly."""

    name = "bad payload"

    def outgoing(self, dest: NodeId, message: Any, now: int) -> list[Send]:
        kind = type(message)
        if kind is Batch:
            draw = self.rng.random()
            if draw < 0.4:
                return []  # the receiver may request it
            if draw < 0.6:
                return [(dest, self._forged_batch(message)), (dest, message)]
            if draw < 0.7:
                other = self.rng.choice(self.own.peers)
                return [(dest, Batch(other, message.kind, message.payload))]  # under another member's name
        elif kind is Proposal and self.rng.random() < 0.5:
            made = self._forged_block(decode_block(message.block), message.block)
            if made is not None:
                return [(dest, forging.proposal(self.own, made, message.tc))]
        elif kind is Blocks and self.rng.random() < 0.5:
            blocks = list(self.known.blocks.values())
            return [(dest, Blocks([self.rng.choice(blocks).encoded for _ in message.blocks] if blocks else []))]
        return [(dest, message)]

    def incoming(self, sender: NodeId, message: Any, now: int) -> list[Send]:
        if type(message) is BatchRequest and self.rng.random() < 0.6:
            return []
        return [(sender, message)]

    def _forged_batch(self, batch: Batch) -> Batch:
        how = self.rng.randrange(5)
        if how == 0:
            return Batch(batch.author, batch.kind, self.rng.randbytes(40))
        if how == 1:  # requests without signatures, as in a Raft log
            return Batch(self.own.node, int(EntryKind.BLOCK), msgpack.packb([[0, 1 << 20, 0, [1], [b"x"]], [1, "n1", 5]]))
        if how == 2:
            return Batch(self.own.node, self.rng.choice((0, 2, 3, 9, 1, 5)), batch.payload)
        if how == 3:
            return Batch("nobody", batch.kind, batch.payload)
        return Batch(self.own.node, batch.kind, _altered(batch.payload, self.rng.randrange(1 << 30)))

    def _forged_block(self, block: Block, encoded: bytes) -> Block | None:
        own = self.own
        parent = self.known.parent(block)
        if parent is None:
            return None
        if self.known.batches and self.rng.random() < 0.5:
            made = self._forged_batch(self.rng.choice(list(self.known.batches.values())))
            batches = [(batch_digest(made.kind & 0xFF, made.payload), len(made.payload))]
        elif block.payload and self.rng.random() < 0.5:
            sizes = self.known.sizes(block, parent)
            batches = [*sizes[: MAX_BATCHES - 1], sizes[0]] if sizes else []  # the same batch twice
        else:
            batches = [(self.rng.randbytes(32), self.rng.randrange(1, 5_000))]
        return extend(parent, block.justify, block.round, own.node, batches, own.committee, own.timing)


def _altered(payload: bytes, draw: int) -> bytes:
    if not payload:
        return b"\x90"
    changed = bytearray(payload)
    changed[draw % len(changed)] ^= 1 + draw % 255
    return bytes(changed)
