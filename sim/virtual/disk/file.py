"""Data structures of `sim.virtual.disk.memory_disk`: files, and changes to them that are not durable yet."""

from __future__ import annotations

from dataclasses import dataclass, field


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
class Pending:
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
