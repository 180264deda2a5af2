"""An in-memory disk with the interface of `node.disk.Disk`. Its power can be cut at any moment, and faults can be added to it.

The disk itself only simulates power cuts (`sim.virtual.hosts.disk.unsynced_bytes` has the rules). Faults that last for a time are
*conditions* (`sim.virtual.hosts.disk.faults`), which are added to the disk and later removed. A condition replaces the handlers
of the operations that it changes, so a disk without conditions runs at full speed. `sim.virtual.hosts.disk.rot` damages synced
data (bit rot). docs/reference/virtual-disk.md lists all faults.
"""

import re
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import Any, Final, Protocol

from node.disk import Append, Create, DiskError, NoSpace, Op, Reload, Remove, Rename, Reserve, Sync, SyncDirectory, Truncate
from sim.virtual.hosts.disk.unsynced_bytes import FATES, PowerLoss, lose, overlay, undone


@dataclass(slots=True)
class Hole:
    """Bytes [start, stop) of a file for which the disk does not contain what was written. They count as damaged once a sync has
    returned for them. `why`: the cause."""

    start: int
    stop: int
    why: str
    shown: bool = False
    """If true, reads return the written bytes from the kernel's cache until the power is cut."""
    counted: bool = False
    """Whether `MemoryDisk.damaged` lists the bytes."""
    clean: bool = False
    """Whether the bytes are in pages that the kernel has marked as clean after a failed fsync. No sync writes them, and `Reload`
    drops them. (Other `shown` bytes are in the cache of the drive.)"""

    def up_to(self, size: int) -> Hole:
        """Returns a copy that ends at offset `size` at the latest."""
        return Hole(self.start, min(self.stop, size), self.why, self.shown, self.counted, self.clean)


def _copies(holes: list[Hole]) -> list[Hole]:
    return [hole.up_to(hole.stop) for hole in holes]


@dataclass(slots=True)
class Truncation:
    """An unsynced truncation to `size`. The other fields are the state of the file before it, so that a power cut can undo it.
    `tail`: the bytes removed."""

    size: int
    tail: bytearray
    synced: int
    durable: int
    holes: list[Hole]
    bad: list[tuple[int, int]]


@dataclass(slots=True)
class File:
    """One file. Sizes are in bytes.

    `data`: the bytes written. `size`: the length of the file; the bytes after `data` read as zeros and take no memory. `end`: the
    offset of the next append. Usually this is the end of `data`. After a restart it is the end of the file. A misdirected write
    can extend `data` beyond `end`. `synced`: how much of `data` survives a power cut. `durable`: how much of `size` does.
    `reserve`: space that is reserved after `end`."""

    data: bytearray = field(default_factory=bytearray)
    end: int = 0
    size: int = 0
    reserve: int = 0
    synced: int = 0
    durable: int = 0
    truncations: list[Truncation] = field(default_factory=list)
    holes: list[Hole] = field(default_factory=list)
    bad: list[tuple[int, int]] = field(default_factory=list)
    """Ranges (start, stop) that cannot be read."""

    @property
    def promised(self) -> int:
        """Number of written bytes for which a sync has returned."""
        return min(self.synced, len(self.data))

    def copy(self) -> File:
        """Returns a file that shares nothing with this one. (`copy.deepcopy` cannot create objects of compiled classes.)"""
        cuts = [Truncation(t.size, t.tail[:], t.synced, t.durable, _copies(t.holes), t.bad[:]) for t in self.truncations]
        return File(
            self.data[:], self.end, self.size, self.reserve, self.synced, self.durable, cuts, _copies(self.holes), self.bad[:]
        )

    def truncate(self, size: int, reserve: int) -> None:
        """Remove the data after `size`. Until the next sync a power cut may undo this. If `reserve` is 0, the file then ends at
        `size`. Otherwise the file keeps its length, or grows so that `reserve` bytes follow `size`."""
        if size < self.size:
            self.truncations.append(Truncation(size, self.data[size:], self.synced, self.durable, self.holes, self.bad))
            self.synced = min(self.synced, size)
            if not reserve:
                self.durable = min(self.durable, size)
            self.holes = [hole.up_to(size) for hole in self.holes if hole.start < size]
            self.bad = [(start, min(stop, size)) for start, stop in self.bad if start < size]
        del self.data[size:]
        self.end, self.reserve = size, reserve
        self.size = max(self.size, size + reserve) if reserve else size

    def begin_again(self) -> None:
        """Let the next appends overwrite the data from offset 0 on. Until the next sync, a power cut may bring back sectors of
        the old data, as after a truncation."""
        if self.data:
            self.truncations.append(Truncation(0, self.data[:], self.synced, self.durable, self.holes, self.bad))
        self.end = self.synced = 0

    def write(self, at: int, data: bytes) -> None:
        if at > len(self.data):
            self.data += bytes(at - len(self.data))
        self.data[at : at + len(data)] = data

    def blank(self, start: int, stop: int) -> None:
        """Replace the written bytes in [start, stop) by zeros."""
        stop = min(stop, len(self.data))
        if start < stop:
            self.data[start:stop] = bytes(stop - start)


@dataclass(slots=True)
class PendingNameOp:
    """A creation, renaming or removal of a file that is not durable yet. `kind`: its class in `node.disk`. `new`: the new name of
    a renamed file. `gone`: the file that it removed or replaced."""

    kind: type
    name: str
    new: str
    gone: File | None

    @property
    def names(self) -> set[str]:
        """The names that the operation changed."""
        return {self.name, self.new} if self.new else {self.name}


_NAME: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9._-]{0,200}")

UNLIMITED_SPACE: Final = 1 << 50
"""Free bytes on a disk that is not full."""

type Handler = Callable[[Any], None]
Image = tuple[dict[str, File], list[PendingNameOp]]
"""A copy of a disk's files, and of the changes of names that are not durable yet."""


class Condition(Protocol):
    """The interface of a fault that can be added to a disk. `sim.virtual.hosts.disk.faults` has the built-in ones.

    `stays`, `free` and `delay` are optional; `DiskFault` describes them."""

    ops: tuple[type, ...]
    """The operations whose handlers it replaces."""

    def perform(self, disk: MemoryDisk, onward: Handler, op: Any) -> None:
        """Perform `op` as the fault demands. `onward(op)` performs it without this fault."""

    def reading(self, disk: MemoryDisk, name: str, start: int, stop: int) -> None:
        """Called before bytes [start, stop) are read. May raise an error made by `disk.failure`."""


class MemoryDisk:
    """Files in memory. After `cut`, the same object is the disk that the node finds when it restarts."""

    def __init__(self, pace: Callable[[Op], int] | None = None) -> None:
        """`pace` returns the microseconds that an operation takes without faults, for `delay`. None: no time."""
        self._pace = pace
        self._files: dict[str, File] = {}
        self._dirty: dict[str, File] = {}
        """Contains every file that has unsynced bytes, and possibly files that have none."""
        self._pending: list[PendingNameOp] = []
        """Creations, renames and removals of files since the last sync of the directory, oldest first."""
        self._failed = ""
        """Why all reads and writes raise DiskError; empty if the disk works."""
        self._conditions: list[Condition] = []
        self.fates: Sequence[str] = FATES
        """What a cut may do to unsynced bytes (`sim.virtual.hosts.disk.unsynced_bytes.FATES`)."""
        self.effects: Counter[str] = Counter()
        """Name of a fault -> how often it had an effect."""
        self.damaged: list[str] = []
        """Descriptions of all damage to synced bytes so far."""
        self._handlers: dict[type, Handler] = {}
        self._rebuild()

    # ------------------------------------------------------------------------------- interface of node.disk.Disk

    def names(self) -> list[str]:
        """Returns the names of all files, sorted. Raises DiskError after a failure."""
        self._raise_if_failed()
        return sorted(self._files)

    def read(self, name: str, offset: int = 0, size: int = -1) -> bytes:
        """Returns `size` bytes of a file from `offset` on, or all if `size` is negative. Reserved space reads as zeros. Raises
        FileNotFoundError or DiskError."""
        self._raise_if_failed()
        file = self._files.get(_checked(name))
        if file is None:
            raise FileNotFoundError(name)
        stop = file.size if size < 0 else min(file.size, offset + size)
        for condition in self._conditions:
            condition.reading(self, name, offset, stop)
        for start, end in file.bad:
            if start < stop and offset < end:
                self.effects["unreadable sector"] += 1
                raise self.failure("pread", name, f"EIO (bytes {start} to {end} cannot be read)")
        return _bytes_of(file, offset, stop)

    def perform(self, ops: Sequence[Op]) -> None:
        """Perform operations in order. Raises NoSpace, which can be retried, or DiskError, after which every read and write
        raises DiskError."""
        if self._failed:
            raise DiskError(self._failed)
        handlers = self._handlers
        place = 0
        try:
            for op in ops:
                handlers[type(op)](op)
                place += 1
        except NoSpace as error:
            error.done = place
            raise

    def size(self, name: str) -> int:
        """Returns the size of a file, including reserved space; 0 if it does not exist."""
        file = self._files.get(name)
        return file.size if file is not None else 0

    def free(self) -> int:
        """Returns the number of free bytes on the disk."""
        left = UNLIMITED_SPACE
        for condition in self._conditions:
            if hasattr(condition, "free"):
                left = condition.free(self, left)
        return left

    def close(self) -> None:
        """Does nothing. Written data stays, as in a kernel."""

    # ------------------------------------------------------------------------ failures, restarts and power cuts

    def fail(self, text: str) -> None:
        """Make every read and write raise DiskError with this text until a restart or a power cut."""
        self._failed = self._failed or text

    def failure(self, what: str, name: str, problem: str) -> DiskError:
        """Make every later read and write raise DiskError, and return the error for the current call. `what`: the system call
        that failed. `problem`: the reason."""
        self._failed = self._failed or f"{name}: {what} failed: {problem}"
        return DiskError(self._failed)

    @property
    def failed(self) -> str:
        """The reason why reads and writes raise DiskError, or an empty string."""
        return self._failed

    @property
    def unsynced_bytes(self) -> int:
        """Number of written bytes that are not synced."""
        total = 0
        for file in self._dirty.values():
            unsynced = len(file.data) - file.synced
            if unsynced > 0:
                total += unsynced
        return total

    def restart(self) -> None:
        """Prepare the disk for a new process. The process sees everything that was written, synced or not. Failures and
        reservations of the old process are forgotten."""
        self._failed = ""
        for file in self._files.values():
            file.end = file.size
            file.reserve = 0

    def cut(self, rng: Random) -> PowerLoss:
        """Cut the power. `rng` decides what happens to unsynced file names and bytes. Returns what was lost. Failures are
        forgotten."""
        loss = PowerLoss()
        self.effects["cut"] += 1
        seed = rng.getrandbits(64)
        for place in undone(Random(f"{seed}/"), [op.names for op in self._pending]):
            self._undo(self._pending[place])
            loss.entries_undone += 1
            self.effects["name undone"] += 1
        self._pending.clear()
        self._dirty.clear()
        self._failed = ""
        for name in sorted(self._files):
            self._apply_cut(name, Random(f"{seed}/{name}"), loss)
        self._count_loss(loss)
        return loss

    def wipe(self) -> None:
        """Replace the disk by an empty one. `Journal.open` then raises JournalMissing."""
        promised = sum(file.promised for file in self._files.values())
        if promised:
            self.damaged.append(f"wiped: {promised} acknowledged bytes in {len(self._files)} files are gone")
        self.effects["wiped"] += 1
        self._files.clear()
        self._dirty.clear()
        self._pending.clear()
        self._failed = ""

    def image(self) -> Image:
        """Returns a copy of everything that was written, like a snapshot of a virtual machine."""
        pending = [PendingNameOp(op.kind, op.name, op.new, None if op.gone is None else op.gone.copy()) for op in self._pending]
        return {name: file.copy() for name, file in self._files.items()}, pending

    def restore(self, image: Image) -> None:
        """Replace all files by those of an image, which must not be used again. Conditions stay."""
        self._files, self._pending = image
        self._dirty = dict(self._files)

    def lay(self, condition: Condition) -> None:
        """Add a condition. If several change the same operation, the one added last handles it first."""
        self._conditions.append(condition)
        self._rebuild()

    def lift(self, condition: Condition) -> None:
        """Remove a condition, if the disk has it. Its past effects remain."""
        self._conditions = [other for other in self._conditions if other is not condition]
        self._rebuild()

    def clear(self) -> None:
        """Remove every condition except those whose `stays` is true."""
        self._conditions = [condition for condition in self._conditions if getattr(condition, "stays", False)]
        self._rebuild()

    def delay(self, op: Op) -> int:
        """Returns the microseconds that `op` would take now, drawn anew by each call; at least `disk_faults.FOREVER` during a
        stall. For programs that drive a disk themselves: a `World` has its own queues
        (`sim.virtual.hosts.disk_lanes.DiskLanes`)."""
        took = 0 if self._pace is None else self._pace(op)
        for condition in self._conditions:
            if hasattr(condition, "delay"):
                took = condition.delay(self, op, took)
        return took

    # ------------------------------------------------------- access for faults, oracles and tests, even after a failure

    def file(self, name: str) -> File:
        """Returns a file. Raises KeyError if it does not exist."""
        return self._files[name]

    def contents(self, name: str) -> bytes:
        """Returns all bytes of a file, as `read` does if no fault is active. Raises KeyError if the file does not exist."""
        file = self._files[name]
        return _bytes_of(file, 0, file.size)

    def sparse_contents(self, name: str) -> tuple[bytes, int]:
        """Like `contents`, but returns the size of the file in place of its reserved zeros, which may not fit into memory."""
        file = self._files[name]
        return bytes(file.data), file.size

    def without_faults(self) -> MemoryDisk:
        """Returns a disk with the same contents, on which every read succeeds. It shares the bytes, so only read from it."""
        disk = MemoryDisk()
        disk._files = {name: File(file.data, size=file.size) for name, file in self._files.items()}
        return disk

    def listing(self) -> list[str]:
        """Returns the names of all files, as `names` does if no fault is active."""
        return sorted(self._files)

    def harm(self, name: str, start: int, stop: int, why: str) -> None:
        """Record that bytes [start, stop) of a file differ from what was written. `why`: the cause. Synced bytes count as damaged
        at once, the others when a sync returns for them."""
        file = self._files[name]
        promised = min(stop, file.synced)
        if start < promised:
            self.damaged.append(f"{name}: bytes {start} to {promised}: {why}")
        if stop > max(start, promised):
            file.holes.append(Hole(max(start, promised), stop, why))

    # -------------------------------------------------------------------------------------------------- operations

    def _rebuild(self) -> None:
        """Set the handler of each operation: this disk's own method, changed by the conditions."""
        handlers: dict[type, Handler] = {
            Append: self._append,
            Sync: self._sync,
            SyncDirectory: self._sync_directory,
            Create: self._create,
            Reserve: self._reserve,
            Rename: self._rename,
            Remove: self._remove,
            Truncate: self._truncate,
            Reload: self._reload,
        }
        for condition in self._conditions:
            for kind in condition.ops:
                handlers[kind] = partial(condition.perform, self, handlers[kind])
        self._handlers = handlers

    def _raise_if_failed(self) -> None:
        if self._failed:
            raise DiskError(self._failed)

    def _refuse(self, op: Op, name: str, problem: str) -> DiskError:
        return self.failure(type(op).__name__.lower(), name, problem)

    def _missing(self, op: Append | Sync | Truncate | Reload) -> DiskError:
        return self._refuse(op, _checked(op.name), "ENOENT (no such file)")

    def _append(self, op: Append) -> None:
        file = self._files.get(op.name)
        if file is None:
            raise self._missing(op)
        if file.end == len(file.data):
            file.data += op.data
        else:
            file.write(file.end, op.data)
        file.end = end = file.end + len(op.data)
        if end > file.size:
            file.size = end + file.reserve
        self._dirty[op.name] = file

    def _sync(self, op: Sync) -> None:
        file = self._files.get(op.name)
        if file is None:
            raise self._missing(op)
        file.synced = file.end
        file.durable = file.size
        if file.truncations:
            file.truncations = []
        if file.holes:
            self._acknowledge(op.name, file)
        self._dirty.pop(op.name, None)

    def _reload(self, op: Reload) -> None:
        file = self._files.get(op.name)
        if file is None:
            raise self._missing(op)
        for hole in file.holes:
            if hole.clean:
                file.blank(hole.start, hole.stop)
                self.effects["unwritten pages dropped"] += 1
        file.holes = [hole for hole in file.holes if not hole.clean]
        self._sync(Sync(op.name))

    def _acknowledge(self, name: str, file: File) -> None:
        """A sync has returned although some bytes were never written: record them as damaged."""
        for hole in file.holes:
            if not hole.counted:
                hole.counted = True
                self.damaged.append(f"{name}: bytes {hole.start} to {hole.stop}: {hole.why}")
                self.effects["sync of bytes that are not there"] += 1
        file.holes = [hole for hole in file.holes if hole.shown]

    def _truncate(self, op: Truncate) -> None:
        file = self._files.get(op.name)
        if file is None:
            raise self._missing(op)
        if not 0 <= op.size <= file.size:
            raise self._refuse(op, op.name, f"EINVAL (cannot cut {file.size} bytes to {op.size})")
        file.truncate(op.size, op.reserve)

    def _create(self, op: Create) -> None:
        if _checked(op.name) in self._files:
            raise self._refuse(op, op.name, "EEXIST (the file exists)")
        if op.spare in self._files:
            self._rename(Rename(op.spare, op.name))
            file = self._files[op.name]
            file.begin_again()
            file.reserve = op.reserve
            file.size = max(file.size, op.reserve)
            return
        self._files[op.name] = File(size=op.reserve, reserve=op.reserve)
        self._pending.append(PendingNameOp(Create, op.name, "", None))

    def _reserve(self, op: Reserve) -> None:
        file = self._files.get(_checked(op.name))
        if file is None:
            self._create(Create(op.name, op.size))
        elif op.size > file.size:
            file.size = op.size

    def _rename(self, op: Rename) -> None:
        _checked(op.new)
        if _checked(op.old) not in self._files:
            raise self._refuse(op, op.old, "ENOENT (no such file)")
        if op.old == op.new:
            return
        gone = self._files.get(op.new)
        self._files[op.new] = self._files.pop(op.old)
        self._dirty.pop(op.new, None)
        if op.old in self._dirty:
            self._dirty[op.new] = self._dirty.pop(op.old)
        self._pending.append(PendingNameOp(Rename, op.old, op.new, gone))

    def _remove(self, op: Remove) -> None:
        gone = self._files.pop(_checked(op.name), None)
        if gone is not None:
            self._dirty.pop(op.name, None)
            self._pending.append(PendingNameOp(Remove, op.name, "", gone))

    def _sync_directory(self, op: SyncDirectory) -> None:
        self._pending.clear()

    # ---------------------------------------------------------------------------------------- effects of power cuts

    def _undo(self, op: PendingNameOp) -> None:
        """Undo the creation, renaming or removal of a file."""
        if op.kind is Create:
            del self._files[op.name]
            return
        if op.kind is Rename:
            self._files[op.name] = self._files.pop(op.new)
        if op.gone is not None:
            self._files[op.name if op.kind is Remove else op.new] = op.gone

    def _apply_cut(self, name: str, rng: Random, loss: PowerLoss) -> None:
        """Apply a power cut to one file. What is left of it is durable, and the next process appends at its end."""
        file = self._files[name]
        while file.truncations and rng.random() < 0.5:
            last = file.truncations.pop()
            file.data[last.size :] = overlay(rng, last.size, bytes(last.tail), bytes(file.data[last.size :]), file.size, loss)
            file.synced, file.durable, file.holes, file.bad = last.synced, last.durable, last.holes, last.bad
            file.size = max(last.durable, len(file.data))
            loss.entries_undone += 1
            self.effects["truncation undone"] += 1
        data, size = self._lose(rng, file, loss)
        bad = [(start, stop) for start, stop in file.bad if start < size]
        after = self._files[name] = File(bytearray(data), size, size, 0, size, size, [], [], bad)
        for hole in file.holes:
            if hole.shown:
                after.blank(hole.start, hole.stop)
                if hole.counted:
                    self.effects["acknowledged bytes gone after a cut"] += 1

    def _lose(self, rng: Random, file: File, loss: PowerLoss) -> tuple[bytes, int]:
        """Returns (bytes, size) of a file after a power cut."""
        return lose(rng, bytes(file.data), file.synced, file.durable, file.size, loss, self.fates)

    def _count_loss(self, loss: PowerLoss) -> None:
        for what, count in (
            ("cut with unsynced bytes", loss.unsynced_bytes),
            ("unsynced bytes dropped", loss.dropped_bytes),
            ("unsynced bytes torn", loss.torn_bytes),
            ("garbage", loss.garbage_bytes),
            ("old and new bytes mixed", loss.mixed_bytes),
        ):
            if count:
                self.effects[what] += 1


def _bytes_of(file: File, offset: int, stop: int) -> bytes:
    data = bytes(file.data[offset:stop])
    return data + bytes(max(0, stop - offset - len(data)))


def _checked(name: str) -> str:
    if not _NAME.fullmatch(name):
        raise ValueError(f"{name!r} is no plain file name (letters, digits, '.', '_', '-')")
    return name
