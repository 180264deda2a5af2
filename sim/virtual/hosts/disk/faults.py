"""Disk faults: conditions that are added to a `MemoryDisk` for a time.

Each condition has its own random number generator. So removing a fault from a run does not change the random choices of the
others. After an error other than NoSpace, every call raises DiskError until the process restarts, as `node.disk` demands.

docs/reference/virtual-disk.md lists the faults.

Sources:

- Power loss: Pillai et al., "All File Systems Are Not Created Equal: On the Complexity of Crafting Crash-Consistent Applications"
  (ALICE), OSDI 2014.
- Rot, misdirected and lost writes, unreadable sectors, and which of them a replicated log can tell from a crash: Alagappan et
  al., "Protocol-Aware Recovery for Consensus-Based Storage", FAST 2018.
- Failed fsync: Rebello et al., "Can Applications Recover from fsync Failures?", USENIX ATC 2020.
"""

from collections.abc import Callable, Sequence
from random import Random
from typing import Any, Final

from node.disk import Append, Create, NoSpace, Op, Reload, Remove, Rename, Reserve, Sync, SyncDirectory, Truncate
from sim.virtual.hosts.disk.memory_disk import File, Handler, Hole, MemoryDisk
from sim.virtual.hosts.disk.unsynced_bytes import PAGE, SECTOR

FOREVER: Final = 1 << 61
"""The microseconds that a stalled operation takes (`MemoryDisk.delay`)."""


class DiskFault:
    """Base class of the conditions in this module. It chooses which operations are affected, and counts the effects."""

    ops: tuple[type, ...] = ()
    stays = False
    """Whether `MemoryDisk.clear` keeps it."""

    def __init__(
        self, rng: Random, chance: float = 1.0, files: Sequence[str] = ("",), by: Callable[[str], object] | None = None
    ) -> None:
        """`chance`: probability that an operation on a matching file is affected. `files`: prefixes of the names of matching
        files, such as `journal-`. `by`: called with the name of the effect whenever there is one. Raises ValueError if `chance`
        is not a probability."""
        if not 0 <= chance <= 1:
            raise ValueError(f"chance must be from 0 to 1, not {chance}")
        self.rng = rng
        self.chance = chance
        self.files = tuple(files)
        self.by = by

    def perform(self, disk: MemoryDisk, onward: Handler, op: Any) -> None:
        """Perform `op` with this fault. `onward(op)` performs it without."""
        onward(op)

    def reading(self, disk: MemoryDisk, name: str, start: int, stop: int) -> None:
        """Called before bytes [start, stop) are read. May raise an error."""

    def free(self, disk: MemoryDisk, left: int) -> int:
        """Returns the free bytes on the disk. `left`: their number without this fault."""
        return left

    def delay(self, disk: MemoryDisk, op: Op, took: int) -> int:
        """Returns the microseconds that `op` takes. `took`: their number without this fault."""
        return took

    def strikes(self, name: str) -> bool:
        """Decide whether the fault affects an operation on file `name`. Each call draws anew."""
        return name.startswith(self.files) and self.rng.random() < self.chance

    def took_effect(self, disk: MemoryDisk, what: str) -> None:
        """Count an effect of the fault in `disk.effects`, and report it to `by`."""
        disk.effects[what] += 1
        if self.by is not None:
            self.by(what)


class WriteError(DiskFault):
    """EIO on operations that change a file or a name. Whole sectors at the beginning of a failed append may have been written."""

    ops = (Append, Create, Truncate, Rename, Remove)

    def perform(self, disk: MemoryDisk, onward: Handler, op: Any) -> None:
        name = op.old if isinstance(op, Rename) else op.name
        if not self.strikes(name):
            onward(op)
            return
        if isinstance(op, Append) and op.data:
            boundary = SECTOR - disk.file(name).end % SECTOR if name in disk.listing() else 0
            cuts = [0, *range(boundary, len(op.data), SECTOR)] if boundary else [0]
            onward(Append(name, op.data[: self.rng.choice(cuts)]))
        self.took_effect(disk, "write error")
        raise disk.failure(type(op).__name__.lower(), name, "EIO (injected)")


class ReadError(DiskFault):
    """EIO on reads. With `lasting`, one sector of the range that was read stays unreadable."""

    def __init__(
        self,
        rng: Random,
        chance: float = 1.0,
        files: Sequence[str] = ("",),
        by: Callable[[str], object] | None = None,
        lasting: bool = False,
    ) -> None:
        super().__init__(rng, chance, files, by)
        self.lasting = lasting

    def reading(self, disk: MemoryDisk, name: str, start: int, stop: int) -> None:
        if start >= stop or not self.strikes(name):
            return
        self.took_effect(disk, "read error")
        if self.lasting:
            at = self.rng.randrange(start, stop) // SECTOR * SECTOR
            make_unreadable(disk, name, at)
        raise disk.failure("pread", name, "EIO (injected)")


def make_unreadable(disk: MemoryDisk, name: str, at: int) -> None:
    """Make the sector that contains byte `at` of a file unreadable (a latent sector error). Raises KeyError if the file does not
    exist."""
    start = at // SECTOR * SECTOR
    file = disk.file(name)
    file.bad.append((start, start + SECTOR))
    if start < file.promised:
        stop = min(start + SECTOR, file.promised)
        disk.damaged.append(f"{name}: bytes {start} to {stop}: cannot be read any more")


class SyncError(DiskFault):
    """fsync fails, and the data that it should have written is lost, because the kernel marks its pages as clean. A later fsync
    succeeds without writing them. A failed fsync of a directory loses nothing: a later one can still make the creations, renames
    and removals of files durable.

    `shows`: what reads of the lost pages return. `new`: the written data, until a `Reload` or a power cut (ext4, XFS). `old`:
    what is on the disk (Btrfs). `either`: one of these, drawn each time."""

    ops = (Sync, SyncDirectory, Reload)

    def __init__(
        self,
        rng: Random,
        chance: float = 1.0,
        files: Sequence[str] = ("",),
        by: Callable[[str], object] | None = None,
        shows: str = "either",
    ) -> None:
        """Raises ValueError if `shows` is unknown."""
        super().__init__(rng, chance, files, by)
        if shows not in ("new", "old", "either"):
            raise ValueError(f"shows must be 'new', 'old' or 'either', not {shows!r}")
        self.shows = shows

    def perform(self, disk: MemoryDisk, onward: Handler, op: Any) -> None:
        directory = isinstance(op, SyncDirectory)
        name = "." if directory else op.name
        if isinstance(op, Reload) and name in disk.listing() and disk.file(name).synced >= len(disk.file(name).data):
            onward(op)  # it has nothing to write
            return
        if not self.strikes("" if directory else name) or not (directory or name in disk.listing()):
            onward(op)
            return
        if not directory:
            self._lose(disk, disk.file(name))
        self.took_effect(disk, "failed fsync")
        raise disk.failure("fsync", name, "EIO (injected); the unsynced data is lost")

    def _lose(self, disk: MemoryDisk, file: File) -> None:
        """Lose some or all unsynced pages of a file."""
        lost = [
            (max(page, file.synced), min(page + PAGE, len(file.data)))
            for page in range(file.synced // PAGE * PAGE, len(file.data), PAGE)
        ]
        lost = [span for span in lost if span[0] < span[1]]
        if not lost:
            return
        self.took_effect(disk, "failed fsync with dirty bytes")
        # Some pages may have been written before the error. At least one was not, or there would be no error.
        missed = self.rng.randrange(len(lost))
        lost = [span for place, span in enumerate(lost) if place == missed or self.rng.random() < 0.7]
        shown = self.shows == "new" or (self.shows == "either" and self.rng.random() < 0.5)
        for start, stop in lost:
            if shown:
                file.holes.append(Hole(start, stop, "never written: an earlier fsync of them had failed", True, clean=True))
            else:
                file.blank(start, stop)


class LyingSync(DiskFault):
    """fsync succeeds but makes nothing durable, as on a drive that ignores cache flushes. No protocol promises to survive
    this."""

    ops = (Sync,)

    def perform(self, disk: MemoryDisk, onward: Handler, op: Any) -> None:
        if op.name in disk.listing() and self.strikes(op.name):
            file = disk.file(op.name)
            if len(file.data) > file.synced:
                file.holes.append(Hole(file.synced, len(file.data), "fsync returned and nothing was written", True))
                self.took_effect(disk, "lying fsync")
        onward(op)


class FullDisk(DiskFault):
    """The disk has only `capacity` bytes, including reserved space. If there is too little space, an append raises NoSpace and
    writes nothing. The append can be retried. All other operations succeed, but reserve no additional space.

    `greedy`: another program takes all free space, including what the node frees later. So the files can never grow."""

    ops: tuple[type, ...] = (Append, Create, Truncate, Reserve)

    def __init__(
        self,
        rng: Random,
        capacity: int,
        files: Sequence[str] = ("",),
        by: Callable[[str], object] | None = None,
        greedy: bool = False,
    ) -> None:
        """`capacity`: bytes for all files together. Archived segments do not count, because they are assumed to be moved to
        another disk."""
        super().__init__(rng, 1.0, files, by)
        self.capacity = capacity
        self.greedy = greedy

    @staticmethod
    def used(disk: MemoryDisk) -> int:
        """Returns how many bytes of the capacity are used."""
        return sum(disk.size(name) for name in disk.listing() if not name.startswith("archive-"))

    def free(self, disk: MemoryDisk, left: int) -> int:
        """Returns the free bytes within the capacity, but at most `left`. With `greedy` the other program takes them first."""
        used = self.used(disk)
        own = max(0, self.capacity - used)
        if self.greedy and own:
            self.capacity, own = used, 0
        return min(left, own)

    def perform(self, disk: MemoryDisk, onward: Handler, op: Any) -> None:
        """Perform the operation. If there is too little space, do not reserve more."""
        if not op.name.startswith(self.files):
            onward(op)
            return
        left = disk.free()
        if isinstance(op, Append):
            self._append(disk, onward, op, left)
        elif isinstance(op, Reserve):
            if op.size - disk.size(op.name) <= left:
                onward(op)
            else:
                self.took_effect(disk, "full disk")
                onward(Reserve(op.name, 0))
        elif isinstance(op, Create):
            if op.reserve - disk.size(op.spare) <= left:
                onward(op)
            else:
                self.took_effect(disk, "full disk")
                onward(Create(op.name, 0, op.spare))
                disk.file(op.name).reserve = op.reserve
        elif op.size + op.reserve - disk.size(op.name) <= left:
            onward(op)
        else:
            self.took_effect(disk, "full disk")
            onward(Truncate(op.name, op.size, max(1, disk.size(op.name) - op.size)))
            disk.file(op.name).reserve = op.reserve

    def _append(self, disk: MemoryDisk, onward: Handler, op: Append, left: int) -> None:
        file = disk.file(op.name) if disk.size(op.name) or op.name in disk.listing() else None
        end = file.end + len(op.data) if file is not None else 0
        if file is None or end <= file.size or end + file.reserve - file.size <= left:
            onward(op)
            return
        self.took_effect(disk, "full disk")
        if end - file.size > left:
            raise NoSpace(f"{op.name}: no space left on the disk (injected)")
        reserve, file.reserve = file.reserve, 0
        onward(op)
        file.reserve = reserve


class LostWrite(DiskFault):
    """A phantom write: an append and its sync succeed, but the bytes are never written. No protocol promises to survive this for
    the newest bytes of a file."""

    ops = (Append,)

    def perform(self, disk: MemoryDisk, onward: Handler, op: Any) -> None:
        """Write zeros instead of the data."""
        onward(op)
        if op.data and self.strikes(op.name):
            file = disk.file(op.name)
            file.blank(file.end - len(op.data), file.end)
            self.took_effect(disk, "lost write")
            disk.harm(op.name, file.end - len(op.data), file.end, "a write that never reached the disk")


class MisdirectedWrite(DiskFault):
    """The sectors of an append are written to a wrong place, in the same or another file, and overwrite the data there. The right
    place contains zeros. If the disk has no other sector, the write is lost."""

    ops = (Append,)

    spares: Callable[[MemoryDisk, str, int, int], bool] | None = None
    """Whether bytes [start, stop) of a file must not be overwritten. A write that would hit them is lost."""

    def perform(self, disk: MemoryDisk, onward: Handler, op: Any) -> None:
        onward(op)
        if not op.data or not self.strikes(op.name):
            return
        file = disk.file(op.name)
        start, stop = file.end - len(op.data), file.end
        first = start // SECTOR * SECTOR
        moved = bytes(file.data[first:stop])
        moved += bytes(-len(moved) % SECTOR)
        file.blank(start, stop)
        disk.harm(op.name, start, stop, "a write that went to another place")
        self.took_effect(disk, "misdirected write")
        places = [
            (name, sector)
            for name in disk.listing()
            for sector in range(0, disk.file(name).size, SECTOR)
            if name != op.name or sector != first
        ]
        if not places:
            return
        name, at = self.rng.choice(places)
        if self.spares is None or not self.spares(disk, name, at, at + len(moved)):
            overwrite(disk, name, at, moved, "overwritten by a write that belonged elsewhere")


def overwrite(disk: MemoryDisk, name: str, at: int, data: bytes, why: str) -> None:
    """Overwrite bytes of a file from `at` on without making it longer, and record the changed bytes as damage with the reason
    `why`. Raises KeyError if the file does not exist."""
    file = disk.file(name)
    data = data[: max(0, file.size - at)]
    before = bytes(file.data[at : at + len(data)])
    file.write(at, data)
    changed = [place for place, (old, new) in enumerate(zip(before, data, strict=False)) if old != new]
    if changed:
        disk.harm(name, at + changed[0], at + changed[-1] + 1, why)


class SlowDisk(DiskFault):
    """In `MemoryDisk.delay`, operations take `factor` times as long, plus `low` to `high` microseconds."""

    def __init__(
        self,
        rng: Random,
        factor: int = 1,
        low: int = 0,
        high: int = 0,
        files: Sequence[str] = ("",),
        by: Callable[[str], object] | None = None,
    ) -> None:
        """Raises ValueError if operations would become faster."""
        super().__init__(rng, 1.0, files, by)
        if factor < 1 or not 0 <= low <= high:
            raise ValueError(f"expected factor >= 1 and 0 <= low <= high, not {factor}, {low}, {high}")
        self.factor, self.low, self.high = factor, low, high

    def delay(self, disk: MemoryDisk, op: Op, took: int) -> int:
        if took >= FOREVER:
            return took
        slower = took * self.factor + self.rng.randint(self.low, self.high)
        if slower > took:
            self.took_effect(disk, "slow disk")
        return slower


class Stall(DiskFault):
    """In `MemoryDisk.delay`, every fsync takes `FOREVER`."""

    def delay(self, disk: MemoryDisk, op: Op, took: int) -> int:
        if not isinstance(op, Sync | SyncDirectory):
            return took
        self.took_effect(disk, "stalled fsync")
        return FOREVER


class Latency:
    """A `pace` for a `MemoryDisk`, in microseconds. A sync takes `low` to `high`, and ten times as long with probability `tail`.
    Other operations take `write`; an append also takes `kib` for each KiB."""

    def __init__(self, rng: Random, low: int = 100, high: int = 1500, tail: float = 0.01, write: int = 5, kib: int = 1) -> None:
        self._rng, self._low, self._high, self._tail, self._write, self._kib = rng, low, high, tail, write, kib

    def __call__(self, op: Op) -> int:
        if isinstance(op, Sync | SyncDirectory):
            took = self._low + int(self._rng.random() * (self._high - self._low + 1))
            return took if self._rng.random() < 1.0 - self._tail else took * 10
        return self._write + (len(op.data) * self._kib // 1024 if isinstance(op, Append) else 0)


class Halt(DiskFault):
    """A disk fault: the host stops at the `count`-th operation that changes the disk. `halted`: whether this has happened."""

    ops: tuple[type, ...] = (Create, Reserve, Append, Sync, SyncDirectory, Rename, Remove, Truncate)

    def __init__(self, rng: Random, count: int) -> None:
        super().__init__(rng)
        self._left = count
        self.halted = False

    def perform(self, disk: MemoryDisk, onward: Handler, op: Any) -> None:
        self._left -= 1
        if self._left == 0:
            self.halted = True
            raise disk.failure(type(op).__name__, getattr(op, "name", ""), "the power is gone")
        onward(op)
