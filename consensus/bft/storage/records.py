"""The records of the BFT core in its journal: their formats, the signed state that they preserve, and how they are written and
read."""

from collections import deque
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

import msgpack

from consensus import wire
from consensus.bft import rules
from consensus.bft.block import Block, BlockError, batch_digest, decode_stored_block, genesis_qc
from consensus.bft.certificates import QuorumCertificate, TimeoutCertificate, decode_qc, decode_tc
from consensus.bft.committee import Committee
from consensus.bft.messages import CheckpointVote, Timeout, Vote
from consensus.bft.rules import Safety
from consensus.bft.storage.tree import Tree
from consensus.core import UNLIMITED_SPACE, NodeId, Out, Record
from consensus.formats import NewerFormat, unknown_record
from consensus.marks import sometimes

BATCH: Final = 1
"""A batch and its author: kind of the entry (u8), length of the author's name (u8), the name, the batch."""
BLOCK: Final = 2
"""An encoded block. Its parent comes earlier in the journal or is the block from which the journal starts."""
SAFETY: Final = 3
"""`LastSigned`: the last messages that this node signed, and the highest certificates that it knows. All of this is in one
record, because a power loss could separate two records."""
BASE: Final = 4
"""The encoded block from which the journal starts. It is the genesis block (the first one), or a snapshot contains the state
after it."""
COMMIT: Final = 5
"""Digest of a committed block. After a restart, the node can commit it again without waiting for new certificates."""
CHECKPOINT: Final = 6
"""An encoded checkpoint certificate: the hash of the state at a certain entry, signed by a quorum."""
OWN_CHECKPOINT: Final = 7
"""This node's vote for a checkpoint that no quorum has signed yet. After a restart, the node sends the vote again."""
FORGOT: Final = 8
"""No data. This node may have signed messages that are not in the journal, so it signs nothing until REJOINED (`rejoining`)."""
REJOINED: Final = 9
"""A round (u64, big-endian). This node signs again, but only in later rounds. The SAFETY record before it has a certificate of
that round or a higher one."""
HANDOVER: Final = 10
"""The encoded checkpoint certificate that ends an epoch (`lineage`). The records after it belong to the next epoch."""
LAST_KIND: Final = HANDOVER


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

    def drop_messages(self) -> None:
        """Never resend the messages. A copy of a disk may contain one that was neither durable nor sent, and in place of which
        the node signed another one later."""
        self.vote = self.timeout = self.proposal = None


class PersistentState:
    """The last signed messages and the highest certificates. `last_signed.record()` returns all of it as one journal record.

    `last_signed` contains the certificates as bytes; `high_qc` and `high_tc` are the decoded ones. `high_tc` is the highest
    timeout certificate, or None if `high_qc` is of the same round or a later one.
    """

    def __init__(self, committee: Committee) -> None:
        self.high_qc = genesis_qc(committee)
        self.high_tc: TimeoutCertificate | None = None
        self.last_signed = LastSigned(committee.epoch, Safety(), high_qc=self.high_qc.encode())
        self.forgot = False
        """Whether this node may have signed messages of which it knows nothing. While this is true, it signs nothing."""
        self.rejoined_round = 0
        """Whatever this node has forgotten is of this round or an earlier one."""

    @property
    def safety(self) -> Safety:
        """For the safety rules (`rules`): the last rounds in which this node voted and proposed, the last round that it gave up,
        and the highest round of which it has seen a quorum certificate."""
        return self.last_signed.safety

    @property
    def certified_round(self) -> int:
        """The highest round that a quorum or timeout certificate has ended."""
        return max(self.high_qc.round, self.high_tc.round if self.high_tc else 0)

    def see_qc(self, qc: QuorumCertificate, encoded: bytes) -> bool:
        """Keep a verified quorum certificate if it is higher than `high_qc`. Return whether it is."""
        if qc.round <= self.high_qc.round:
            return False
        self.high_qc = qc
        self.last_signed.high_qc = encoded
        rules.see(self.safety, qc.round)
        self._drop_old_tc()
        return True

    def see_tc(self, tc: TimeoutCertificate, encoded: bytes) -> None:
        """Keep a verified timeout certificate if it is the highest of all certificates."""
        if tc.round > (self.high_tc or self.high_qc).round:
            self.high_tc = tc
            self.last_signed.high_tc = encoded

    def restore(self, last_signed: LastSigned) -> None:
        """Restore the state from a journal record. Raises CertificateError if a certificate is malformed."""
        self.last_signed = last_signed
        self.high_qc = decode_qc(last_signed.high_qc)
        self.high_tc = decode_tc(last_signed.high_tc) if last_signed.high_tc else None
        self._drop_old_tc()
        rules.see(self.safety, self.high_qc.round)

    def _drop_old_tc(self) -> None:
        """Delete the timeout certificate if the quorum certificate is at least as high."""
        if self.high_tc is not None and self.high_tc.round <= self.high_qc.round:
            self.high_tc, self.last_signed.high_tc = None, b""


def batch(author: NodeId, kind: int, payload: bytes) -> Record:
    """Return the record of a batch."""
    name = author.encode()
    return BATCH, b"".join((bytes((kind, len(name))), name, payload))


def own_checkpoint(vote: CheckpointVote) -> Record:
    """Return the record of this node's vote for a checkpoint."""
    return OWN_CHECKPOINT, wire.encode(vote)


def forgotten() -> Record:
    """Return the record that makes a member silent until it has rejoined. It may be added to any journal, also an empty one."""
    return FORGOT, b""


def rejoined(round: int) -> Record:
    """Return the record that lets a member sign again, in rounds above `round`."""
    return REJOINED, round.to_bytes(8, "big")


class JournalWriter:
    """Passes records to the journal by adding them to `Out.records`. Keeps track of which are durable, and of the free disk
    space. Times in microseconds."""

    def __init__(self, tree: Tree, deferred_bytes: int = 0) -> None:
        """`deferred_bytes`: see `Timing`."""
        self.ticket = 0
        """Number of the latest write to the journal (`Out.ticket`). Each call of `record` gets the next number."""
        self.durable = 0
        """All records up to this ticket are durable."""
        self._tree = tree
        self._recorded_commit = b""
        """Digest of the block in the latest COMMIT record."""
        self._pending: deque[tuple[int, int]] = deque()
        """(ticket, start time) of the records that are not durable yet."""
        self._write_began = 0
        self._write_ended = 0
        """The times of the latest write that has become durable."""
        self._deferred: list[Record] = []
        """Records that `record_soon` has left for the next write."""
        self._deferred_bytes = deferred_bytes
        self._room = UNLIMITED_SPACE
        """Bytes of batches that the disk has space for. Blocks, votes and timeouts have reserved space of their own."""

    def take_over(self, earlier: JournalWriter) -> None:
        """Continue the journal of the previous epoch, whose last writes may be unfinished."""
        self.ticket, self.durable = earlier.ticket, earlier.durable
        self._pending = earlier._pending
        self._write_began, self._write_ended = earlier._write_began, earlier._write_ended
        self._room = earlier._room

    def record(self, out: Out, now: int, *new: Record) -> None:
        """Write records. If a block was committed since the last call, add a COMMIT record. That record then needs no disk write
        of its own."""
        out.records += self._deferred
        self._deferred.clear()
        out.records += new
        out.records += self._commit_hint()
        out.ticket += 1
        self.ticket = out.ticket
        self._pending.append((out.ticket, now))

    def record_soon(self, out: Out, now: int, *new: Record) -> None:
        """Write records for which nothing waits yet. If they are short, leave them for the next call of `record`. They come first
        in that write, so the journal has the same order as without the delay."""
        self._deferred += new
        if sum([len(data) for _, data in self._deferred]) > self._deferred_bytes:
            self.record(out, now)
        else:
            sometimes("a short batch is written together with the next record")

    def record_commit(self, out: Out, now: int) -> None:
        """Write a COMMIT record if a block was committed since the last one."""
        hint = self._commit_hint()
        if hint:
            self.record(out, now, *hint)

    def repeat_commit(self, out: Out, now: int) -> None:
        """Write a COMMIT record in any case, to try the disk."""
        self._recorded_commit = b""
        self.record(out, now)

    def _commit_hint(self) -> list[Record]:
        """Return a COMMIT record of the last committed block, or nothing if it is recorded already."""
        digest = self._tree.committed.block.digest
        if digest == self._recorded_commit:
            return []
        self._recorded_commit = digest
        return [(COMMIT, digest)]

    def persisted(self, ticket: int, now: int) -> bool:
        """Note that all records up to `ticket` are durable. Return False if that was known already."""
        if ticket <= self.durable:
            return False
        self.durable = ticket
        pending = self._pending
        if pending and pending[0][0] <= ticket:
            self._write_began, self._write_ended = pending[0][1], now
        while pending and pending[0][0] <= ticket:
            pending.popleft()
        return True

    def latest_write_time(self, since: int) -> int:
        """Return how long the latest finished write took, or 0 if the disk has been idle from before `since` until now."""
        return self._write_ended - self._write_began if self._pending or self._write_ended >= since else 0

    def stalled(self, now: int, limit: int) -> bool:
        """Whether records have been waiting for longer than `limit` microseconds, in which the disk has finished no write."""
        return bool(self._pending) and now - max(self._pending[0][1], self._write_ended) > limit

    @property
    def full(self) -> bool:
        """Whether the disk has no space for batches."""
        return self._room <= 0

    def set_room(self, room: int) -> None:
        """Set the number of bytes of batches for which the disk has space."""
        self._room = room

    def take_room(self, size: int) -> bool:
        """Reserve disk space for batches. Returns False if there is too little; all batches are then refused until
        `set_room`."""
        if size > self._room:
            self._room = 0
            return False
        if self._room < UNLIMITED_SPACE:
            self._room -= size
        return True


@dataclass(slots=True)
class JournalContents:
    """The content of a journal. In `blocks` each block comes after its parent; the parent of the first one is the base."""

    base: Block | None = None
    """None if the journal has no BASE record. The base is the genesis block then."""
    blocks: dict[bytes, Block] = field(default_factory=dict)
    batches: list[tuple[NodeId, int, bytes]] = field(default_factory=list)
    fetched: list[tuple[NodeId, int, bytes]] = field(default_factory=list)
    """Batches that must not be proposed. They are kept only for the blocks that contain them (see *fetched* in
    `consensus.bft.storage.payload`)."""
    last_signed: LastSigned | None = None
    committed: bytes = b""
    """Digest of the last block that was recorded as committed; empty if there is none."""
    checkpoints: list[bytes] = field(default_factory=list)
    own_checkpoints: list[CheckpointVote] = field(default_factory=list)
    forgot: bool = False
    rejoined_round: int = 0

    def add(self, record: Record, genesis: Block) -> None:
        """Add the next record. Raises ValueError if it is malformed or contradicts the earlier ones."""
        kind, data = record
        if kind == BATCH:
            end = 2 + data[1]
            self.batches.append((data[2:end].decode(), data[0], data[end:]))
        elif kind == BLOCK:
            block = decode_stored_block(data)
            root = self.base or genesis
            if block.parent.block != root.digest and block.parent.block not in self.blocks:
                raise ValueError(f"the block of round {block.round} was recorded without its parent")
            self.blocks[block.digest] = block
        elif kind == SAFETY:
            self._add_last_signed(_last_signed(data))
        elif kind == BASE:
            self._rebase(decode_stored_block(data), genesis)
        elif kind == COMMIT:
            self.committed = data
        elif kind == CHECKPOINT:
            self.checkpoints.append(data)
        elif kind == OWN_CHECKPOINT:
            self.own_checkpoints.append(_message(data, CheckpointVote))
        elif kind == FORGOT:
            self._forget()
        elif kind == REJOINED:
            self._rejoin(data)
        else:
            raise unknown_kind(kind)

    def _forget(self) -> None:
        self.forgot = True
        self.own_checkpoints.clear()
        if self.last_signed is not None:
            self.last_signed.drop_messages()

    def _rejoin(self, data: bytes) -> None:
        if len(data) != 8:
            raise ValueError(f"the round of rejoining has {len(data)} bytes, not 8")
        round = int.from_bytes(data, "big")
        if self.last_signed is None or self.last_signed.safety.preferred_round < round:
            raise ValueError(f"the node has rejoined above round {round}, but no certificate of that round was recorded")
        self.forgot = False
        self.rejoined_round = round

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
        else:
            self._unqueue_batches_up_to(base)
        kept: dict[bytes, Block] = {}
        for digest, block in self.blocks.items():
            parent = block.parent.block
            if parent == base.digest or parent in kept:
                kept[digest] = block
        self.base, self.blocks = base, kept

    def _unqueue_batches_up_to(self, base: Block) -> None:
        """Keep the batches of `base` and its ancestors from being proposed again, once these blocks are gone."""
        ordered: set[bytes] = set()
        block = self.blocks.get(base.digest)
        while block is not None:
            ordered.update(block.payload)
            block = self.blocks.get(block.parent.block)
        if not ordered:
            return

        batches, self.batches = self.batches, []
        for stored in batches:
            if batch_digest(stored[1], stored[2]) in ordered:
                self.fetched.append(stored)
            else:
                self.batches.append(stored)


def _message[T](data: bytes, cls: type[T]) -> T:
    message = wire.decode(data)
    if type(message) is not cls:
        raise ValueError(f"expected a {cls.__name__}, found a {type(message).__name__}")
    return message


def _last_signed(data: bytes) -> LastSigned:
    value: Any = msgpack.unpackb(data, raw=False, use_list=True)
    epoch, rounds, vote, timeout, proposal, high_qc, high_tc = value
    return LastSigned(
        epoch=epoch,
        safety=Safety(*rounds),
        vote=_message(vote, Vote) if vote else None,
        timeout=_message(timeout, Timeout) if timeout else None,
        proposal=(proposal[0], proposal[1], proposal[2], proposal[3]) if proposal else None,
        high_qc=high_qc,
        high_tc=high_tc,
    )


def after_handover(earlier: Sequence[Record]) -> list[Record]:
    """Return what is left of the records of earlier epochs: only that this node has forgotten what it signed, if it has."""
    last = [kind for kind, _ in earlier if kind in (FORGOT, REJOINED)][-1:]
    return [forgotten()] if last == [FORGOT] else []


def unknown_kind(kind: int) -> NewerFormat:
    """Return the error for a record whose kind the BFT log does not have."""
    return NewerFormat(unknown_record("the BFT log", kind, LAST_KIND))


def replay(records: Iterable[Record], genesis: Block) -> JournalContents:
    """Read the records of a journal, oldest first. Raises ValueError with the reason if they are malformed or contradict
    each other, and NewerFormat for an unknown kind or a block of a later version."""
    replayed = JournalContents()
    for number, record in enumerate(records):
        try:
            replayed.add(record, genesis)
        except NewerFormat as later:
            raise NewerFormat(f"journal record {number}: {later}") from None
        except (ValueError, TypeError, IndexError, BlockError) as error:
            raise ValueError(f"journal record {number}: {error}") from None
    return replayed
