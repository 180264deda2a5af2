"""Writes the files of a node as a replica does, and checks them after a power cut: journal entries, snapshots, new segments."""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from hashlib import sha256
from random import Random
from typing import Final

from consensus.core import Record, SnapshotMeta
from node.disk import Disk, DiskError, NoSpace, Op, Reserve, Sync, SyncDirectory
from node.storage import snapshot
from node.storage.journal import Journal, JournalError
from node.storage.segment import Identity

OWNER: Final = Identity("cluster", "n1")
RESERVE_BYTES: Final = 96 << 10
_STATE, _ENTRY = 1, 2
"""Kinds of journal records."""


class BrokenPromise(Exception):
    """A power cut destroyed something that had been acknowledged, or the files cannot be used any more."""


@dataclass(slots=True, frozen=True)
class Promise:
    """What must exist after a power cut. `entries`: number of the last acknowledged log entry. `snapshot`: index of the newest
    snapshot whose write was acknowledged, 0 if there is none. `lives`: which entries the node wrote after each of its starts, as
    pairs (number of the first such entry, number of the start). The content of an entry depends on this start, so a check notices
    if a lost entry comes back in place of a newer one."""

    entries: int = 0
    snapshot: int = 0
    lives: tuple[tuple[int, int], ...] = ()

    def entry(self, number: int) -> bytes:
        """Returns the content of a log entry."""
        life = max((start, life) for start, life in self.lives if start <= number)[1]
        pattern = sha256(b"%d %d" % (number, life)).digest()
        return b"%d %d " % (number, life) + pattern * (1, 9, 9, 9, 300)[pattern[0] % 5]


def _chunks(index: int) -> list[bytes]:
    """Returns the state in the snapshot at `index`."""
    pattern = sha256(b"%d" % index).digest()
    return [bytes([number]) + pattern * (1 + 2 * byte) for number, byte in enumerate(pattern[: pattern[0] % 5])]


class _Lane:
    """A queue of operations that are performed in order, as in `node.io.server.lanes`. `done` is called after the last one."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self._ops: deque[Op] = deque()
        self._done: Callable[[], None] = lambda: None

    @property
    def idle(self) -> bool:
        return not self._ops

    def put(self, ops: Sequence[Op], done: Callable[[], None]) -> None:
        self._ops.extend(ops)
        self._done = done

    def step(self) -> None:
        """Perform the next operation. If the disk is full, it stays in the queue."""
        try:
            self._disk.perform([self._ops[0]])
        except NoSpace:
            return
        self._ops.popleft()
        if not self._ops:
            self._done()


class NodeFiles:
    """The data folder of a running node. `promises`: (position in the recording of the disk's writes, promise since then), in the
    order of time."""

    def __init__(self, disk: Disk, position: Callable[[], int], rng: Random, promise: Promise, life: int) -> None:
        """Recover the files, and check `promise`. `life`: number of this start. Raises BrokenPromise, and NoSpace if the disk
        is so full that the node cannot start."""
        self._disk = disk
        self._position = position
        self._rng = rng
        self.promises = [(0, promise)]
        try:
            self._journal, recovered = Journal.open(disk, OWNER, reserve=RESERVE_BYTES)
            found = snapshot.newest(disk, OWNER)
        except NoSpace:
            raise
        except (JournalError, snapshot.SnapshotError, DiskError) as error:
            raise BrokenPromise(f"recovery refuses: {error}") from error
        self._newest = _check_snapshot(found, promise)
        self._written = _check_entries(recovered.records, promise, self._newest)
        self._older = 0
        self._rotate = False
        lives = (*(pair for pair in promise.lives if pair[0] <= self._written), (self._written + 1, life))
        self._promise(entries=self._written, snapshot=self._newest, lives=lives)
        self._lanes = _Lane(disk), _Lane(disk)
        self._lanes[1].put([*snapshot.tidy_ops(disk.names(), {self._newest}), SyncDirectory()], lambda: None)

    @staticmethod
    def create(disk: Disk) -> None:
        """Create the journal in an empty folder."""
        disk.perform(Journal.create_ops(OWNER, RESERVE_BYTES))

    def step(self) -> None:
        """Perform the next operation of a random lane, or give this lane new work if it has none."""
        number = self._rng.randrange(2)
        lane = self._lanes[number]
        if not lane.idle:
            lane.step()
        elif number:
            self._work_on_snapshots(lane)
        else:
            self._work_on_journal(lane)

    def _promise(self, **changes: object) -> None:
        self.promises.append((self._position(), replace(self.promises[-1][1], **changes)))  # type: ignore[arg-type]

    def _work_on_journal(self, lane: _Lane) -> None:
        if self._rotate:
            self._rotate = False
            ops, mark = self._journal.rotate([(_STATE, b"%d %d" % (self._written, self._newest))])
        elif self._rng.random() < 0.05:
            lane.put(self._journal.reserve(True), lambda: None)
            return
        else:
            first = self._written + 1
            self._written += self._rng.randint(1, 4)
            content = self.promises[-1][1].entry
            ops, mark = self._journal.append([(_ENTRY, content(number)) for number in range(first, self._written + 1)])
        written = self._written

        def done() -> None:
            self._journal.note_synced(mark)
            self._promise(entries=written)

        lane.put(ops, done)

    def _work_on_snapshots(self, lane: _Lane) -> None:
        index = self.promises[-1][1].entries
        if index == self._newest or self._rng.random() < 0.8:
            return
        chunks = _chunks(index)
        manifest = snapshot.make_manifest(OWNER, index, 1, bytes(32), [OWNER.node], chunks)

        def done() -> None:
            self._older, self._newest, self._rotate = self._newest, index, True
            self._promise(snapshot=index)
            space: list[Op] = [Reserve(snapshot.SPARE, manifest.meta.size + 4096), Sync(snapshot.SPARE), SyncDirectory()]
            lane.put([*snapshot.clean_ops(self._disk.names(), {index, self._older}), *space], lambda: None)

        lane.put(snapshot.write_ops(manifest, chunks), done)


def _check_snapshot(found: tuple[SnapshotMeta, list[bytes]] | None, promise: Promise) -> int:
    """Returns the index of the newest snapshot, 0 if there is none. Raises BrokenPromise."""
    index = found[0].index if found else 0
    if index < promise.snapshot:
        raise BrokenPromise(f"snapshot {promise.snapshot} is missing; the newest is {index}")
    if found and found[1] != _chunks(index):
        raise BrokenPromise(f"snapshot {index} has another content")
    return index


def _check_entries(records: Sequence[Record], promise: Promise, newest: int) -> int:
    """Returns the number of the last entry. Raises BrokenPromise."""
    last = 0
    for kind, content in records:
        if kind == _STATE:
            last, needed = map(int, content.split())
            if newest < needed:
                raise BrokenPromise(f"the journal begins after snapshot {needed}, but the newest is {newest}")
            continue
        last += 1
        if content != promise.entry(last):
            raise BrokenPromise(f"the journal has {content[:20]!r} in the place of entry {last}")
    if last < promise.entries:
        raise BrokenPromise(f"entry {promise.entries} was acknowledged, but the journal ends after entry {last}")
    return last
