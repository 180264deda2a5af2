"""The records that the BFT core writes to its journal (the node's write-ahead log), and how its state is rebuilt from them. In
each round, one leader may propose a block."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, Final, TypeVar

import msgpack

from consensus import wire
from consensus.bft.block import Block, BlockError, decode_block
from consensus.bft.messages import CheckpointVote, Timeout, Vote
from consensus.bft.rules import Safety
from consensus.core import NodeId, Record

BATCH: Final = 1
"""A batch (the payload of one log entry) and its author: kind of the entry (u8), length of the author's name (u8), the name, the
batch."""
BLOCK: Final = 2
"""An encoded block: digests of batches in order. Its parent, the block that it extends, comes earlier in the journal or is the
block from which the journal starts."""
SAFETY: Final = 3
"""`LastSigned`: the last messages that this node signed, and the highest certificates (signatures of a quorum) that it knows.
All of this is in one record, because a power loss could separate two records."""
BASE: Final = 4
"""The encoded block from which the journal starts. It is the genesis block (the first one), or a snapshot contains the state
after it."""
COMMIT: Final = 5
"""Digest of a committed block. After a restart, the node can commit it again without waiting for new certificates."""
CHECKPOINT: Final = 6
"""An encoded checkpoint certificate: the hash of the state at a certain entry, signed by a quorum."""
OWN_CHECKPOINT: Final = 7
"""This node's vote for a checkpoint that no quorum has signed yet. After a restart, the node sends the vote again."""

T = TypeVar("T")


@dataclass(slots=True)
class LastSigned:
    """The last messages that this node signed. After a restart it sends exactly the same messages again, and never
    different ones for the same round."""

    epoch: int
    safety: Safety
    vote: Vote | None = None
    timeout: Timeout | None = None
    proposal: tuple[int, bytes, bytes, bytes] | None = None
    """(round, digest of the block, timeout certificate or empty, signature). The certificate shows that a quorum has given up the
    previous round. The block has its own record."""
    high_qc: bytes = b""
    high_tc: bytes = b""

    def record(self) -> Record:
        """Return the state as a journal record. A timeout or proposal of an earlier round than the last vote is left out,
        because it is never sent again."""
        state = self.safety
        timeout = self.timeout if self.timeout and self.timeout.round >= state.voted_round else None
        proposal = self.proposal if self.proposal and self.proposal[0] >= state.voted_round else None
        packed = wire.pack(
            [
                self.epoch,
                [state.voted_round, state.preferred_round, state.timeout_round, state.proposed_round],
                wire.encode(self.vote) if self.vote else b"",
                wire.encode(timeout) if timeout else b"",
                list(proposal) if proposal else [],
                self.high_qc,
                self.high_tc,
            ]
        )
        return SAFETY, packed


def batch(author: NodeId, kind: int, payload: bytes) -> Record:
    """Return the record of a batch."""
    name = author.encode()
    return BATCH, b"".join((bytes((kind, len(name))), name, payload))


def own_checkpoint(vote: CheckpointVote) -> Record:
    """Return the record of this node's vote for a checkpoint."""
    return OWN_CHECKPOINT, wire.encode(vote)


@dataclass(slots=True)
class Replayed:
    """The content of a journal. In `blocks` each block comes after its parent; the parent of the first one is the base."""

    base: Block | None = None
    """None if the journal has no BASE record. The base is the genesis block then."""
    blocks: dict[bytes, Block] = field(default_factory=dict)
    batches: list[tuple[NodeId, int, bytes]] = field(default_factory=list)
    fetched: list[tuple[NodeId, int, bytes]] = field(default_factory=list)
    """Batches that must not be proposed. They are kept only for the blocks that contain them (see *fetched* in
    `consensus.bft.payload`)."""
    last_signed: LastSigned | None = None
    committed: bytes = b""
    """Digest of the last block that was recorded as committed; empty if there is none."""
    checkpoints: list[bytes] = field(default_factory=list)
    own_checkpoints: list[CheckpointVote] = field(default_factory=list)

    def add(self, record: Record, genesis: Block) -> None:
        """Add the next record. Raises ValueError if it is malformed or contradicts the earlier ones."""
        kind, data = record
        if kind == BATCH:
            end = 2 + data[1]
            self.batches.append((data[2:end].decode(), data[0], data[end:]))
        elif kind == BLOCK:
            block = decode_block(data)
            root = self.base or genesis
            if block.parent.block != root.digest and block.parent.block not in self.blocks:
                raise ValueError(f"the block of round {block.round} was recorded without its parent")
            self.blocks[block.digest] = block
        elif kind == SAFETY:
            self._add_last_signed(_last_signed(data))
        elif kind == BASE:
            self._rebase(decode_block(data), genesis)
        elif kind == COMMIT:
            self.committed = data
        elif kind == CHECKPOINT:
            self.checkpoints.append(data)
        elif kind == OWN_CHECKPOINT:
            self.own_checkpoints.append(_message(data, CheckpointVote))
        else:
            raise ValueError(f"unknown record kind {kind}; was this journal written by another protocol?")

    def _add_last_signed(self, last_signed: LastSigned) -> None:
        if self.last_signed is not None:
            old, new = self.last_signed.safety, last_signed.safety
            for name in ("voted_round", "preferred_round", "timeout_round", "proposed_round"):
                if getattr(new, name) < getattr(old, name):
                    raise ValueError(f"{name} goes back from {getattr(old, name)} to {getattr(new, name)}")
            vote, again = self.last_signed.vote, last_signed.vote
            if vote and again and vote.round == again.round and vote != again:
                raise ValueError(f"the vote of round {vote.round} changes")
        self.last_signed = last_signed

    def _rebase(self, base: Block, genesis: Block) -> None:
        """Let the journal start from `base`, unless it starts from a later block already. Keep only the blocks that descend from
        `base`."""
        if base.height < (self.base or genesis).height:
            return
        if base.digest not in self.blocks and base.digest != (self.base or genesis).digest:
            # Another member's state was installed. This node cannot tell which of the batches it includes, and later blocks
            # may still contain any of them (see `Payloads.clear_queues`).
            self.fetched += self.batches
            self.batches = []
        kept: dict[bytes, Block] = {}
        for digest, block in self.blocks.items():
            parent = block.parent.block
            if parent == base.digest or parent in kept:
                kept[digest] = block
        self.base, self.blocks = base, kept


def _message(data: bytes, cls: type[T]) -> T:
    message = wire.decode(data)
    if type(message) is not cls:
        raise ValueError(f"expected a {cls.__name__}, found a {type(message).__name__}")
    return message


def _last_signed(data: bytes) -> LastSigned:
    value: Any = msgpack.unpackb(data, raw=False, use_list=True)
    epoch, rounds, vote, timeout, proposal, high_qc, high_tc = value
    return LastSigned(
        epoch,
        Safety(*rounds),
        _message(vote, Vote) if vote else None,
        _message(timeout, Timeout) if timeout else None,
        (proposal[0], proposal[1], proposal[2], proposal[3]) if proposal else None,
        high_qc,
        high_tc,
    )


def replay(records: Iterable[Record], genesis: Block) -> Replayed:
    """Read the records of a journal, oldest first. Raises ValueError with the reason if they are malformed or contradict
    each other."""
    replayed = Replayed()
    for number, record in enumerate(records):
        try:
            replayed.add(record, genesis)
        except (ValueError, TypeError, IndexError, BlockError) as error:
            raise ValueError(f"journal record {number}: {error}") from None
    return replayed
