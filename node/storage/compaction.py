"""Writes, fetches and sends snapshots, and removes the older snapshots that they replace.

At most one snapshot is written at a time. A crash at any moment is safe, because of the order of steps: a snapshot is durable
before the core is told of it, before a new file of the journal omits the entries that it covers, and
before older snapshots are removed. So after a power failure, the newest snapshot and the journal together always hold the whole
state.

When a snapshot is done, disk space for the next one is reserved. Without the reserve, a node with a full disk could never free
space again, because the journal can only be shortened after a new snapshot."""

from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from consensus.core import NEVER, NodeId, SnapshotMeta
from consensus.marks import sometimes
from node.disk import SNAPSHOT, Disk, DiskError, Job, Op, Remove, Reserve, Sync, SyncDirectory
from node.effects import Effects
from node.protocol import Chunk, ChunkRequest, StateOffer
from node.settings import SNAPSHOT_BYTES_A_COMMAND
from node.state.state import PreparedSnapshot, ReplicatedState, StateCopy
from node.storage import snapshot
from node.storage.segment import Identity
from node.storage.transfer import Transfer

UNSIGNED: Final = 4
MAX_UNSIGNED: Final = 64
"""How many snapshots of a BFT node are kept although no quorum has signed them yet: `MAX_UNSIGNED`, or only `UNSIGNED` if less
than `PLENTY` times the space of the next snapshot is free."""
PLENTY: Final = 16
"""With this many times the space of the next snapshot, a BFT node can afford to wait for signatures."""


@dataclass(slots=True)
class WrittenSnapshot:
    """A snapshot file that is durable. `chunks`: the content of a snapshot that was fetched from a peer, which must be restored.
    None if this node took the snapshot itself."""

    meta: SnapshotMeta
    chunks: Sequence[bytes] | PreparedSnapshot | None


class FetchedSnapshot:
    """A large snapshot from a peer. After it is written, the snapshot's thread reads it again and prepares a state from it. So
    the fetched chunks and that state are never in memory together."""

    def __init__(self, meta: SnapshotMeta, disk: Disk, state: ReplicatedState) -> None:
        self.meta = meta
        self.prepared: PreparedSnapshot | None = None
        """Set by `ops`."""
        self._disk = disk
        self._state = state

    def ops(self) -> Sequence[Op]:
        """Prepare the state. There are no operations."""
        meta = self.meta
        try:
            self.prepared = self._state.prepare(snapshot.chunks_on_disk(self._disk, meta.index), (meta.index, meta.chain))
        except ValueError as error:
            self.prepared = PreparedSnapshot(str(error))
        except (snapshot.SnapshotError, DiskError) as failure:
            # After a DiskError, the next operation stops the node.
            self.prepared = PreparedSnapshot(f"the fetched snapshot cannot be read from this disk: {failure}", unreadable=True)
        return []


class OwnSnapshot:
    """A snapshot of this replica's state that is not written yet."""

    def __init__(self, identity: Identity, state: StateCopy, members: Sequence[NodeId]) -> None:
        self.state = state
        self.meta: SnapshotMeta | None = None
        """The snapshot's description. Set by `ops`."""
        self._identity = identity
        self._members = sorted(members)

    def ops(self) -> Sequence[Op]:
        """Return the operations that write the snapshot. This takes seconds for a large state, so it must not run on the thread
        that sends heartbeats."""
        state = self.state
        chunks = state.chunks()
        manifest = snapshot.make_manifest(self._identity, state.index, state.term, state.chain, self._members, chunks)
        self.meta = manifest.meta
        return snapshot.write_ops(manifest, chunks)


class Compaction:
    """Makes the disk jobs (lists of file operations) for snapshots. The replica decides when to take one, and informs the core
    when it is done."""

    def __init__(
        self,
        *,
        identity: Identity,
        disk: Disk,
        newest: SnapshotMeta | None,
        growth: int,
        distrust: bool = False,
        commands: int = 1 << 62,
        large: ReplicatedState | None = None,
    ) -> None:
        """`newest`: the newest snapshot on `disk`. `growth`: the space reserved for the next snapshot includes this many bytes
        for the growth of the state. If it is 0, no space is reserved at all. `distrust`: peers may be Byzantine (`Transfer`).
        `commands`: after how many commands a snapshot is due (after more if the last one was large). `large`: the replica's
        state, if its machine has lazy snapshots (`FetchedSnapshot`)."""
        self.newest = newest
        """The newest durable snapshot."""
        self.rotate = False
        """Whether the journal should start a new segment (file), without the entries that the newest snapshot covers."""
        self.deadline = NEVER
        """When `timeout` must be called, or when space must be requested again (`must_retry_space`)."""
        self.full = False
        """Whether the disk has no space for the next snapshot."""
        self.archived: Sequence[int] = ()
        """The snapshots that are kept because generations of the archive begin with them (`node.storage.archive`)."""
        self.before_snapshot: Callable[[Effects], None] | None = None
        """Is called before a snapshot is written, and may add jobs that must be done first."""
        self._growth = growth
        self._space_at = NEVER
        self._reserving = 0  # number of the running job that reserves space, 0 if there is none
        self._identity = identity
        self._disk = disk
        self._transfer = Transfer(disk, identity, distrust, large is not None)
        self._large = large
        self._distrust = distrust
        self._number = 0
        self._writing: tuple[int, WrittenSnapshot | OwnSnapshot | FetchedSnapshot] | None = None
        self._next_checkpoint: OwnSnapshot | None = None  # waits until the running snapshot is written
        self.due_at_commands = 0
        """A snapshot is due when `ReplicatedState.work` exceeds this number. The limit keeps restarts short: a node
        that starts applies all commands since its last snapshot again."""
        self._commands = commands
        self._early = False  # if True, the journal is not rotated after the snapshot that is being written
        self._rotate_when_signed = 0  # the journal is rotated when a quorum has signed this snapshot; 0: none is awaited
        self._schedule_next(0)

    # ------------------------------------------------------------------------------------------------ space

    def start(self, certified: int, effects: Effects) -> None:
        """Remove unneeded snapshot files after a start, and reserve space for the next snapshot. `certified`: see `settle`."""
        # The node may have stopped before `settle`. Then an unfinished snapshot occupies the reserved space, and old snapshots
        # still exist. Without this cleanup, a node with a full disk could never take a snapshot again.
        names = self._disk.names()
        found = snapshot.snapshot_indexes(names)
        older = max([index for index in found if index < self.index], default=0)
        # Snapshots newer than the one in use are damaged. They stay until the next one is durable: without them, a node whose
        # journal begins after them would look as if it had lost its data, and would not start any more.
        damaged = [index for index in found if index > self.index]
        unsigned = self._unsigned(names, certified)
        self.reserve(effects, snapshot.tidy_ops(names, {self.index, older, certified, *damaged, *unsigned, *self.archived}))

    def _unsigned(self, names: Iterable[str], certified: int) -> list[int]:
        """Return the newest snapshots after `certified`. In a BFT cluster, the late vote of a slow or Byzantine member may still
        make a quorum sign one of them. If the others had deleted it and that member then failed, nobody could send it to a node
        that is behind. If that node is needed for a quorum, nothing could be committed any more."""
        if not self._distrust:
            return []
        most = MAX_UNSIGNED if self._has_plenty() else UNSIGNED
        return [index for index in snapshot.snapshot_indexes(names) if index > certified][-most:]

    def _has_plenty(self) -> bool:
        return self._disk.free() >= PLENTY * self._needed(self._growth)

    def fetched_by_peers(self, now: int) -> Collection[int]:
        """Return the snapshots that peers are fetching, or nothing if the disk may soon need their space. Under load, many
        snapshots may be taken while a peer fetches a large state. If its snapshot was deleted each time, the peer would never
        catch up."""
        fetched = self._transfer.fetched_by_peers(now)
        return fetched if fetched and self._disk.free() >= 2 * self._needed(self._growth) else ()

    def reserve(self, effects: Effects, before: Sequence[Op] = ()) -> None:
        """Reserve disk space for the next snapshot, unless enough is reserved already. `before`: operations to perform first.
        When the job is done, `reserved` updates `full`."""
        ops = list(before)
        needs_space = self._growth > 0 and not self._reserving
        if needs_space and (self.busy or self.full or self._disk.size(snapshot.SPARE) < self._needed(self._growth)):
            # Half of the growth is enough to continue. Take the rest only if the journal has space left afterwards.
            least, most = self._needed(self._growth // 2), self._needed(self._growth)
            spare = self._disk.size(snapshot.SPARE) + self._disk.free() >= most + self._growth // 2
            ops += [Reserve(snapshot.SPARE, size) for size in ((least, most) if spare else (least,))]
            ops += [Sync(snapshot.SPARE), SyncDirectory()]
            self._reserving = self._job(ops, effects)
        elif ops:
            self._job(ops, effects)

    def _needed(self, growth: int) -> int:
        # An estimate from the newest snapshot. The state may grow by more until the next one, for example by a command that
        # copies a model. If the disk has no more space then, the job waits for space, and all later snapshot jobs wait behind it.
        size = self._disk.size(snapshot.snapshot_name(self.index)) if self.index else 0
        return size + size // 4 + growth

    def reserved(self, number: int) -> bool:
        """Handle the end of job `number`. Returns whether it was the job that reserves space. If so, updates `full`,
        unless a snapshot is being written."""
        if number != self._reserving:
            return False
        self._reserving = 0
        # If a snapshot is being written, it may be using the space already; space is reserved again when it is done.
        if not self.busy:
            self.full = self._disk.size(snapshot.SPARE) < self._needed(self._growth // 2)
        return True

    @property
    def reserved_bytes(self) -> int:
        """Bytes reserved for the next snapshot."""
        return self._disk.size(snapshot.SPARE)

    def retry_space_at(self, at: int) -> None:
        """Set when to ask a full disk for space again (`must_retry_space`). `at` is NEVER if the disk is no longer full."""
        self._space_at = at
        self._set_deadline()

    def must_retry_space(self, now: int) -> bool:
        """Whether the time set by `retry_space_at` has come."""
        return now >= self._space_at

    def _set_deadline(self) -> None:
        self.deadline = min(self._transfer.deadline, self._space_at)

    # --------------------------------------------------------------------------------------------- snapshots

    @property
    def index(self) -> int:
        """Index of the newest durable snapshot, 0 if there is none."""
        return self.newest.index if self.newest is not None else 0

    @property
    def busy(self) -> bool:
        """Whether a snapshot is being written."""
        return self._writing is not None

    def take(self, state: ReplicatedState, members: Sequence[NodeId], effects: Effects, *, early: bool = False) -> None:
        """Write a snapshot of the current state. `early`: the journal is still short, and the snapshot only makes the next
        restart faster. The journal is then not rotated: its new segment would have to repeat all entries after the snapshot.

        Does nothing if a snapshot is being written, if the journal is about to be rotated, if nothing has been applied since the
        last snapshot, or if there is no disk space."""
        if self.busy or self.rotate or self.full or state.applied_index <= self.index:
            return
        self._write(OwnSnapshot(self._identity, StateCopy(state), members), effects)
        self._early = early

    def take_at_checkpoint(self, state: StateCopy, members: Sequence[NodeId], effects: Effects, *, final: bool = False) -> None:
        """Write a snapshot of the state at a checkpoint: all replicas take one there. If another snapshot is being written, this
        one waits. Only one can wait: the one with the highest chain value (a hash of the log up to there), or the `final` one
        of a committee."""
        if state.index <= self.index:
            return  # a fetched snapshot became durable while this node applied the same entries itself
        waiting = self._next_checkpoint
        if not self.busy:
            self._write(OwnSnapshot(self._identity, state, members), effects)
        elif waiting is None or final or state.chain > waiting.state.chain:
            # Several checkpoints may pass while a snapshot is written. A quorum must then choose the same one of them, or none is
            # certified. The newest one would rarely be the same, because no two disks are equally fast. The chain value is as
            # good as a random number, and the same on all replicas.
            if waiting is not None:
                sometimes("a checkpoint's snapshot is replaced by the next one before it is written")
            self._next_checkpoint = OwnSnapshot(self._identity, state, members)

    def _schedule_next(self, covered: int) -> None:
        """Set `due_at_commands`. `covered`: `ReplicatedState.work` at the current snapshot."""
        size = self.newest.size if self.newest is not None else 0
        self.due_at_commands = covered + self._commands + size // SNAPSHOT_BYTES_A_COMMAND

    def _write(self, own: OwnSnapshot, effects: Effects) -> None:
        self._schedule_next(own.state.work)
        self._early = False
        self._prepare(effects)
        self._writing = (self._job(own.ops, effects), own)

    def _prepare(self, effects: Effects) -> None:
        if self.before_snapshot is not None:
            self.before_snapshot(effects)

    def _job(self, ops: Sequence[Op] | Callable[[], Sequence[Op]], effects: Effects) -> int:
        self._number += 1
        effects.jobs.append(Job(SNAPSHOT, self._number, ops))
        return self._number

    # -------------------------------------------------------------------------------------- fetching and sending

    def offered(self, peer: NodeId, meta: SnapshotMeta, now: int, effects: Effects) -> None:
        """Start or continue to fetch the snapshot `meta`, which `peer` offers. Does nothing while another snapshot is being
        written."""
        if self.busy:
            sometimes("a snapshot is offered while one is being written")
            return
        self._ask(self._transfer.fetch(peer, meta, now), effects)

    def _ask(self, requests: list[tuple[NodeId, ChunkRequest]], effects: Effects) -> None:
        effects.bulk += requests
        self._set_deadline()

    @property
    def fetched_pieces(self) -> int:
        """Number of pieces received of the snapshot that is being fetched. 0 if no snapshot is being fetched."""
        assembly = self._transfer.assembly
        return len(assembly.chunks) + 1 if assembly is not None and assembly.wanted != 0 else 0

    @property
    def piece_timeout(self) -> int:
        """Microseconds after which a missing piece is requested again for the first time."""
        return self._transfer.piece_timeout

    def give_up(self) -> None:
        """Stop fetching a snapshot."""
        self._transfer.stop()
        self._set_deadline()

    def freeze(self, effects: Effects) -> None:
        """Stop fetching a snapshot. If a fetched one is being written, remove it: the next start would load it."""
        self.give_up()
        written = self._writing[1] if self._writing is not None else None
        if isinstance(written, (WrittenSnapshot, FetchedSnapshot)):
            self._writing = None
            if written.meta.index != self.index:
                self.remove(written.meta.index, effects)

    def receive(self, sender: NodeId, chunk: Chunk, now: int, effects: Effects) -> None:
        """Handle a piece of a snapshot, and request the next one. Raises SnapshotError if the piece does not match the announced
        hash."""
        try:
            effects.bulk += self._transfer.receive(sender, chunk, now)
        finally:
            self._set_deadline()  # also after an error, because a bad piece may end the transfer

    def receiving(self, sender: NodeId, now: int) -> None:
        """Note that a long message is still arriving, which may be a piece."""
        self._transfer.receiving(sender, now)
        self._set_deadline()

    def timeout(self, now: int, effects: Effects) -> None:
        """Request a missing piece again."""
        self._ask(self._transfer.timeout(now), effects)

    def serve(self, peer: NodeId, request: ChunkRequest, now: int, effects: Effects, *, distrusted: bool) -> None:
        """Send the piece that a peer requests, unless the peer has reached its limit for now. `distrusted`: this node's state has
        diverged, and the snapshot may contain the error. The reply then says that there is no such snapshot."""
        piece: Chunk | None
        if distrusted:
            sometimes("a quarantined replica sends no snapshot")
            piece = Chunk(request.index, request.piece, 0, b"")
        else:
            piece = self.piece_for(peer, request, now)
        if piece is not None:
            effects.bulk.append((peer, piece))

    def piece_for(self, peer: NodeId, request: ChunkRequest, now: int) -> Chunk | None:
        """Return the piece that a peer or the operator requests, as `Transfer.serve` does."""
        piece = self._transfer.serve(peer, request, now)
        if self._transfer.damaged:
            # The snapshot on this disk is damaged, so take a new one soon. Otherwise the peer would have to wait until the log
            # has grown enough for the next.
            self._transfer.damaged = False
            self.due_at_commands = -1
        return piece

    def install(self, reached: int, effects: Effects) -> None:
        """If a snapshot has been fetched completely, write it to the disk. The replica restores it once it is durable. `reached`:
        a snapshot up to this index is useless and is dropped (`Repair.reached`)."""
        assembly = self._transfer.complete()
        if assembly is None or self.busy:
            return
        self._transfer.stop()
        self._set_deadline()
        if assembly.meta.index <= reached:
            sometimes("a fetched snapshot is thrown away: the log has come further")
            return
        ops = snapshot.write_ops(assembly.manifest, assembly.chunks)
        self._early = False
        self._prepare(effects)
        if self._large is not None:
            self._job(ops, effects)
            fetched = FetchedSnapshot(assembly.meta, self._disk, self._large)
            self._writing = (self._job(fetched.ops, effects), fetched)
            return
        self._writing = (self._job(ops, effects), WrittenSnapshot(assembly.meta, assembly.chunks))

    def offer(self, peer: NodeId, index: int, effects: Effects) -> bool:
        """Offer the newest snapshot to a peer that wants one of entry `index` or later. Returns False if there is no such
        snapshot. With `index` 0 the peer wants none: nothing is sent, and the result is True."""
        newest = self.newest
        if not index:
            return True
        if newest is None or newest.index < index:
            return False
        meta = (newest.index, newest.term, newest.chain, [*newest.members], newest.root, newest.size)
        effects.peers.append((peer, StateOffer(*meta)))
        return True

    # ---------------------------------------------------------------------------------------------- finished jobs

    def done(self, number: int) -> WrittenSnapshot | None:
        """Handle the end of job `number`. Returns the snapshot that it wrote, or None if it did something else. After a snapshot,
        the caller must call `settle`."""
        if self._writing is None or self._writing[0] != number:
            return None
        written = self._writing[1]
        self._writing = None
        if isinstance(written, OwnSnapshot):
            assert written.meta is not None
            return WrittenSnapshot(written.meta, None)
        if isinstance(written, FetchedSnapshot):
            assert written.prepared is not None
            return WrittenSnapshot(written.meta, written.prepared)
        return written

    def signed(self, index: int) -> None:
        """Note that a quorum has signed the snapshot of entry `index`. Sets `rotate` if that was waiting for it."""
        if 0 < self._rotate_when_signed <= index:
            sometimes("a new file of the journal begins when a quorum has signed the snapshot")
            self._rotate_when_signed, self.rotate = 0, True

    def remove(self, index: int, effects: Effects) -> None:
        """Delete the snapshot of entry `index`."""
        self.reserve(effects, [Remove(snapshot.snapshot_name(index)), SyncDirectory()])

    def perform(self, ops: list[Op], effects: Effects) -> None:
        """Perform `ops` after the snapshot jobs in progress."""
        if ops:
            self._job(ops, effects)

    def compute(self, work: Callable[[], Sequence[Op]], effects: Effects) -> int:
        """Let the thread of snapshots call `work`, after the jobs in progress. Returns the number of this job."""
        return self._job(work, effects)

    def settle(
        self, meta: SnapshotMeta, certified: int, fetched: Collection[int], effects: Effects, *, distrusted: bool = False
    ) -> None:
        """Call this when a snapshot is durable and the core has been told of it. Sets `rotate`, except after an early snapshot
        (see `take`) and while signatures are awaited (see `signed`). Removes older snapshots, except the previous one, the one at
        `certified`, those that a quorum may still sign, the `archived` ones and those that are `fetched` by peers. `certified`:
        index of the newest snapshot that a quorum has signed, 0 if there is none (`CoreView.certified_snapshot`). `distrusted`:
        the previous snapshot is of a diverged state, so it is removed, too."""
        # Keep the previous snapshot, because a peer may be fetching it. Also keep the newest one that a quorum has signed,
        # however old it is. A node that has fallen behind can only recover from a signed snapshot. If the quorum needs the
        # signature of that node, no newer snapshot can be signed before it has recovered.
        older = 0 if distrusted else self.index
        self.newest = meta
        self._transfer.close()
        # A BFT journal begins at the newest signed snapshot. A new file that began now, before the votes for this one have
        # arrived, would have to repeat all of the old file. But the old file grows meanwhile. So do not wait for two snapshots
        # in a row, nor if disk space is scarce.
        waits = self._distrust and certified < meta.index and not self._rotate_when_signed and self._has_plenty()
        self._rotate_when_signed = meta.index if waits else 0
        self.rotate = self.rotate or not (self._early or waits)
        effects.events.append(("snapshot", {"index": meta.index, "bytes": meta.size}))
        names = self._disk.names()
        useful = [] if distrusted else [*self._unsigned(names, certified), *fetched]
        self.reserve(effects, snapshot.clean_ops(names, {meta.index, older, certified, *useful, *self.archived}))
        if self._next_checkpoint is not None:
            checkpoint, self._next_checkpoint = self._next_checkpoint, None
            if checkpoint.state.index > meta.index:
                sometimes("a checkpoint's snapshot is written after another snapshot")
                self._write(checkpoint, effects)
