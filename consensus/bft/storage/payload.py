"""Batches. A batch is the payload of one log entry: client commands. Leaders propose blocks, which contain digests of batches. A
batch is *ordered* when such a block is committed. Members send batches separately from the blocks, as in the protocols Narwhal
and Autobahn. A member that votes for a block has stored its batches.

Each node has a queue for each member. A batch that a member sends unrequested goes into that member's queue, and later into a
block. Each queue is bounded in bytes, so a Byzantine member cannot use up the space of others. If several members send the same
batch, it is in the queue of each. Otherwise a Byzantine member could repeat another member's batch and delay it behind the other
batches in its own queue.

A *fetched* batch is in no queue. It was requested because a block contains its digest, and it is stored even if queues are full.
Otherwise a Byzantine member could fill its queue at every node with different batches. A block could then contain batches of that
member for which most nodes have no space, so it would not get enough votes. A fetched batch is never proposed, and is deleted
when no block needs it any more. The core limits how many blocks may wait for their batches (see `consensus.bft.storage.sync`),
and how many bytes the batches of one block may have.

A batch may enter the log twice. Preventing that would take a table of all batches in the log, and sessions already make a
repeated command harmless.
"""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from consensus.bft.block import batch_digest
from consensus.bft.committee import Committee
from consensus.core import NodeId
from consensus.marks import sometimes

OVERHEAD_BYTES: Final = 256
"""Bytes that are added to the payload size of each batch in a queue, so that empty batches cannot fill the memory."""
MAX_REMEMBERED: Final = 1 << 15
"""Number of ordered batches whose digests are remembered even after the batches are deleted."""
RESEND_BYTES: Final = 1 << 20
"""Payload bytes of this node's own batches that are resent at a time. A single batch may be longer."""
_MAX_DOUBLINGS: Final = 5


@dataclass(slots=True)
class _StoredBatch:
    author: NodeId
    kind: int
    payload: bytes
    index: int = 0
    """Log index of the last entry of the committed block that contains the batch; 0 if the batch is not ordered."""
    queue_count: int = 0
    """Number of queues that contain the batch."""
    sent: int = 0
    """When the batch was last sent, if it is this node's own (microseconds)."""
    arrived: int = 0
    """When the batch was put into its first queue (microseconds)."""
    resends: int = 0
    """How often it was resent, up to _MAX_DOUBLINGS."""


class Payloads:
    """The batches stored at one node. Times are in microseconds.

    `author_bytes` is the bound of one member's queue, in bytes including OVERHEAD_BYTES. An empty queue accepts any batch.
    """

    def __init__(self, committee: Committee, node: NodeId, author_bytes: int) -> None:
        self._node = node
        self._bound = author_bytes
        authors = dict.fromkeys((*committee.members, node))  # this node may be a follower, whose queue stays empty
        self._numbers = {member: number for number, member in enumerate(authors)}
        self._stored: dict[bytes, _StoredBatch] = {}
        self._queues: dict[NodeId, dict[bytes, None]] = {member: {} for member in authors}
        self._charged: dict[NodeId, int] = dict.fromkeys(authors, 0)
        """Member -> bytes in its queue, including OVERHEAD_BYTES."""
        self._last_ordered: dict[NodeId, int] = dict.fromkeys(authors, 0)
        """Member -> `_StoredBatch.index` of the latest batch from its queue that was ordered; 0 if none was."""
        self._fetched: dict[bytes, None] = {}
        """Digests of the fetched batches. (This and the next two dicts are used as sets that keep the order of insertion.)"""
        self._ordered: dict[bytes, None] = {}
        """Digests of the stored batches that are in committed blocks, the lowest log index first."""
        self._recently_ordered: dict[bytes, None] = {}
        """Digests of the last MAX_REMEMBERED batches that were ordered, oldest first."""

    @property
    def waiting(self) -> bool:
        """Whether any member's queue contains a batch."""
        return any(self._queues.values())

    @property
    def crowded(self) -> bool:
        """Whether the queued and the fetched batches together have as many bytes as all queues may have."""
        return sum(self._charged.values()) + sum(map(self.size, self._fetched)) >= self._bound * len(self._queues)

    def charged(self, author: NodeId) -> int:
        """Return the bytes in that member's queue, including OVERHEAD_BYTES."""
        return self._charged[author]

    def full(self, author: NodeId, size: int) -> bool:
        """Whether a batch of `size` payload bytes does not fit into the author's queue. True if `author` is not a member."""
        charged = self._charged.get(author)
        return charged is None or 0 < charged > self._bound - size - OVERHEAD_BYTES

    def known(self, digest: bytes) -> bool:
        """Whether the batch is stored on this node or was ordered recently."""
        return digest in self._stored or digest in self._recently_ordered

    def get(self, digest: bytes) -> tuple[NodeId, int, bytes] | None:
        """Return (author, kind, payload) of a batch, or None if it is not stored."""
        stored = self._stored.get(digest)
        return None if stored is None else (stored.author, stored.kind, stored.payload)

    def size(self, digest: bytes) -> int:
        """Return the payload bytes of a batch. Raises KeyError if it is not stored."""
        return len(self._stored[digest].payload)

    def arrived(self, digest: bytes) -> int:
        """Return when a batch arrived; 0 if it was fetched or recovered. Raises KeyError if it is not stored."""
        return self._stored[digest].arrived

    def is_ordered(self, digest: bytes) -> bool:
        """Whether the batch is stored and in a committed block. When a new file of the journal is started, such a batch is not
        written to it, unless a block in that file contains the batch."""
        stored = self._stored.get(digest)
        return stored is not None and stored.index > 0

    def is_queued(self, author: NodeId, digest: bytes) -> bool:
        """Whether the batch waits in that member's queue."""
        return digest in self._queues[author]

    def missing(self, digests: Sequence[bytes]) -> list[bytes]:
        """Return those of `digests` whose batches are not stored."""
        stored = self._stored
        return [digest for digest in digests if digest not in stored]

    def stored(self) -> Iterator[tuple[bytes, NodeId, int, bytes]]:
        """Yield (digest, author, kind, payload) of all stored batches, oldest first."""
        for digest, stored in self._stored.items():
            yield digest, stored.author, stored.kind, stored.payload

    def add(
        self, author: NodeId, kind: int, payload: bytes, now: int, *, fetched: bool = False, digest: bytes | None = None
    ) -> bytes | None:
        """Store a batch in the queue of `author`, the member that sent it. With `fetched`, store it as a fetched batch (see the
        module docstring); `author` is then only a label. `digest`: the batch's digest, if it is known.

        Return the digest if the batch was not stored before; the caller must then write the batch to the journal, unless it is
        there already. Return None if `author` is not a member or the batch is stored already. Without `fetched`, also return None
        if the queue is full or the batch was ordered recently. A batch that is already in the queue of another member is put into
        the queue of `author`, too.
        """
        if author not in self._numbers:
            return None
        if digest is None:
            digest = batch_digest(kind, payload)
        stored = self._stored.get(digest)
        if stored is not None:
            if not fetched and not stored.index:
                self._enqueue(author, digest, stored)
            return None
        if fetched:
            stored = self._stored[digest] = _StoredBatch(author, kind, payload)
            self._fetched[digest] = None
            return digest
        if digest in self._recently_ordered:
            sometimes("a copy of a batch comes after it was ordered")
            return None
        if self.full(author, len(payload)):
            sometimes("a batch is dropped because its author has too many waiting")
            return None
        stored = _StoredBatch(author, kind, payload, sent=now, arrived=now)
        self._enqueue(author, digest, stored)
        self._stored[digest] = stored
        return digest

    def restore(self, author: NodeId, kind: int, payload: bytes, now: int) -> bytes:
        """Store a batch from this node's own journal, and return its digest. If it does not fit into its author's queue, it
        counts as fetched: it stays only while a block needs it (`keep_fetched`)."""
        digest = batch_digest(kind, payload)
        if digest in self._stored:
            return digest
        fetched = digest in self._recently_ordered or self.full(author, len(payload))
        if author not in self._numbers:
            author, fetched = self._node, True
        self.add(author, kind, payload, now, fetched=fetched, digest=digest)
        return digest

    def pick(self, limit: int, most: int, used: Collection[bytes]) -> list[tuple[bytes, int]]:
        """Choose the batches of a new block. Return (digest, payload bytes) of each.

        The block gets at most `most` batches and `limit` payload bytes (a single batch may have more). `used` are the batches of
        the new block's uncommitted ancestors; they are not chosen again.

        Members take turns, one batch each, the oldest in their queue first. Members with the fewest batches in `used` come first,
        and among these the one whose latest ordered batch is the oldest. So if there are n members, and each block is committed
        within n blocks, the oldest batch of a queue waits for at most n blocks. Blocks of leaders that do not have the batch are
        not counted.
        """
        ranked: list[tuple[int, int, int, NodeId]] = []
        for author, queue in self._queues.items():
            if queue:
                under_way = sum(digest in queue for digest in used)
                ranked.append((under_way, self._last_ordered[author], self._numbers[author], author))
        turns = [(author, iter(self._queues[author])) for *_, author in sorted(ranked)]
        picked: dict[bytes, int] = {}
        room = limit
        while turns and len(picked) < most:
            left: list[tuple[NodeId, Iterator[bytes]]] = []
            for author, rest in turns:
                if len(picked) >= most:
                    break
                found = next((digest for digest in rest if digest not in used and digest not in picked), None)
                if found is None:
                    continue
                size = len(self._stored[found].payload)
                if picked and size > room:
                    # Take nothing more from this queue: a later, smaller batch must not overtake this one.
                    continue
                picked[found] = size
                room -= size
                left.append((author, rest))
            turns = left
        return list(picked.items())

    def ordered(self, digests: Sequence[bytes], index: int) -> None:
        """Mark batches as ordered: the block that contains them is committed and ends at log entry `index`. The batches leave the
        queues, and stay stored until `forget(index)`."""
        for digest in digests:
            self._recently_ordered.pop(digest, None)
            self._recently_ordered[digest] = None
            stored = self._stored.get(digest)
            if stored is None:
                continue
            stored.index = index
            self._ordered.pop(digest, None)
            self._ordered[digest] = None
            self._fetched.pop(digest, None)
            if stored.queue_count:
                self._unqueue(digest, stored, index)
        while len(self._recently_ordered) > MAX_REMEMBERED:
            del self._recently_ordered[next(iter(self._recently_ordered))]

    def forget(self, index: int) -> None:
        """Delete the batches that were ordered at or below `index`."""
        gone: list[bytes] = []
        for digest in self._ordered:
            if self._stored[digest].index > index:
                break
            gone.append(digest)
        for digest in gone:
            del self._ordered[digest]
            del self._stored[digest]

    def keep_fetched(self, needed: Collection[bytes]) -> None:
        """Delete the fetched batches that are not in `needed`: the digests in all blocks that may still be committed."""
        for digest in [digest for digest in self._fetched if digest not in needed]:
            sometimes("a fetched batch is deleted: no block needs it any more")
            del self._fetched[digest]
            del self._stored[digest]

    def clear_queues(self) -> None:
        """Empty all queues, because another member's state was installed. This node does not have the blocks that led to that
        state, so it cannot tell which of the queued batches they ordered. The batches now count as fetched: they stay only while
        a block needs them (`keep_fetched`). Clients retry requests that are lost."""
        for digest, stored in self._stored.items():
            if stored.queue_count:
                sometimes("a batch leaves its queue: the installed state may contain it already")
                self._unqueue(digest, stored, None)
                self._fetched[digest] = None

    def unqueue_others(self, arrived_before: int) -> None:
        """Let the batches that only other members have sent count as fetched, if they have waited since before that time."""
        old: dict[bytes, _StoredBatch] = {}
        for queue in self._queues.values():
            for digest in queue:
                stored = self._stored[digest]
                if stored.arrived >= arrived_before:
                    break
                if digest not in self._queues[self._node]:
                    old[digest] = stored

        for digest, stored in old.items():
            sometimes("a batch leaves its queue: no leader seems to have it")
            self._unqueue(digest, stored, None)
            self._fetched[digest] = None

    def overdue_own(self, now: int, after: int, arrived: Collection[bytes] = ()) -> list[tuple[NodeId, int, bytes]]:
        """Return (author, kind, payload) of this node's batches that have waited too long to be ordered, and count them as
        resent. Each call returns about RESEND_BYTES, the oldest batches first. `after`: how long a batch may wait before the
        first resend, in microseconds. Each resend doubles this time. `arrived`: digests of batches that need no copy."""
        found: list[tuple[NodeId, int, bytes]] = []
        room = RESEND_BYTES
        for digest in self._queues[self._node]:
            stored = self._stored[digest]
            if digest in arrived or now < stored.sent + (after << stored.resends):
                continue
            size = len(stored.payload)
            if found and size > room:
                break
            room -= size
            stored.sent = now
            stored.resends = min(stored.resends + 1, _MAX_DOUBLINGS)
            # `stored.author` may be another member that sent the same batch first.
            found.append((self._node, stored.kind, stored.payload))
        return found

    def _enqueue(self, author: NodeId, digest: bytes, stored: _StoredBatch) -> None:
        queue = self._queues[author]
        if digest in queue or self.full(author, len(stored.payload)):
            return
        if stored.queue_count:
            sometimes("two members send the same batch")
        queue[digest] = None
        stored.queue_count += 1
        self._charged[author] += len(stored.payload) + OVERHEAD_BYTES
        self._fetched.pop(digest, None)

    def _unqueue(self, digest: bytes, stored: _StoredBatch, index: int | None) -> None:
        """Remove a batch from all queues. `index`: the log index at which it was ordered, or None if it was not."""
        cost = len(stored.payload) + OVERHEAD_BYTES
        # The batch counts as ordered for every member that sent it, not only for the first one. Who was first differs between
        # replicas, and a Byzantine member can influence it.
        for author, queue in self._queues.items():
            if digest in queue:
                del queue[digest]
                self._charged[author] -= cost
                if index is not None:
                    self._last_ordered[author] = index
        stored.queue_count = 0
