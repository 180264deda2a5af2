"""Passes records to the journal (the node's write-ahead log) by adding them to `Out.records`. Keeps track of which are durable,
and of the free disk space."""

from __future__ import annotations

from collections import deque

from consensus.bft import records
from consensus.bft.tree import Tree
from consensus.core import UNLIMITED_SPACE, Out, Record
from consensus.marks import sometimes


class Recorder:
    """See the module docstring. Times in microseconds."""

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
        self._deferred: list[Record] = []
        """Records that `record_soon` has left for the next write."""
        self._deferred_bytes = deferred_bytes
        self._room = UNLIMITED_SPACE
        """Bytes of batches (payloads of log entries) that the disk has space for. Blocks, votes and timeouts have reserved space
        of their own."""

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

    def _commit_hint(self) -> list[Record]:
        """Return a COMMIT record of the last committed block, or nothing if it is recorded already."""
        digest = self._tree.committed.block.digest
        if digest == self._recorded_commit:
            return []
        self._recorded_commit = digest
        return [(records.COMMIT, digest)]

    def persisted(self, ticket: int) -> bool:
        """Note that all records up to `ticket` are durable. Return False if that was known already."""
        if ticket <= self.durable:
            return False
        self.durable = ticket
        pending = self._pending
        while pending and pending[0][0] <= ticket:
            pending.popleft()
        return True

    def stalled(self, now: int, limit: int) -> bool:
        """Whether a write has taken longer than `limit` microseconds and is still not finished."""
        return bool(self._pending) and now - self._pending[0][1] > limit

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
