"""The log of everything that a file system sent to its disk, and the disks that a power cut could leave behind.

Nothing here touches a real disk. `recorder.py` writes the log."""

import hashlib
import struct
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from mmap import mmap
from random import Random
from typing import Final, NamedTuple

_HEAD: Final = struct.Struct("<QQ")
_FLUSH: Final = (1 << 64) - 1
FLUSH: Final = _HEAD.pack(_FLUSH, 0)
"""The entry of the log for a flush: all writes before it are durable."""

LOSSES: Final = {"nothing": 0, "writes": 1 << 30, "blocks": 4096, "sectors": 512, "everything": 0}
"""What a power cut may destroy of the writes since the last flush: nothing, everything, or some parts of them. The number is the
size of these parts in bytes (`writes`: each write is one part). Each part is lost with the probability 1/2."""

SUPERBLOCK: Final = 4096
"""Size of the first block. No cut tears a write that begins in it, because ext4 cannot be mounted with a torn superblock."""


def write_head(offset: int, size: int) -> bytes:
    """Returns the bytes that precede the data of a write in the log. `offset`: where on the disk it was written."""
    return _HEAD.pack(offset, size)


@dataclass(slots=True, frozen=True)
class Cut:
    """A power cut. `position`: size of the log at that moment, in bytes. `loss`: a key of `LOSSES`."""

    position: int
    loss: str
    keeps_only_last: bool = False
    """With the loss `writes`: the last write has overtaken all others, and is the only one that survives."""
    loses_only: int | None = None
    """With the loss `writes`: the place in the log of the only write that is lost."""
    tear: int = 0
    """With the loss `blocks` or `sectors`: only the last write is torn, and has a bit here for each part that survives."""

    def __str__(self) -> str:
        lost = self.loss if self.loss in ("nothing", "everything") else f"some {self.loss}"
        return f"power cut at byte {self.position:,} of the recording, which took {lost}"


class Entry(NamedTuple):
    """A write or a flush in the log."""

    offset: int
    """On the disk."""
    start: int
    """The position of its data in the log."""
    end: int
    """The position after it."""

    @property
    def is_flush(self) -> bool:
        return self.offset == _FLUSH


class Log:
    """The writes and flushes of a disk. `entries`: in the order of time. `superblocks`: offsets of further writes that no cut
    tears."""

    def __init__(self, log: bytes | mmap, superblocks: Sequence[int] = ()) -> None:
        self._superblocks = superblocks
        self.log = log
        self.entries: list[Entry] = []
        at = 0
        while at + _HEAD.size <= len(log):
            offset, size = _HEAD.unpack_from(log, at)
            at += _HEAD.size + size
            if at <= len(log):  # the recorder may have been in the middle of the last one
                self.entries.append(Entry(offset, at - size, at))

    def count(self, position: int) -> int:
        """Returns how many entries are complete at a position."""
        return bisect_right(self.entries, position, key=lambda entry: entry.end)

    def flushed(self, position: int) -> int:
        """Returns how many entries are durable at a position: those up to the last flush."""
        count = self.count(position)
        while count and not self.entries[count - 1].is_flush:
            count -= 1
        return count

    def durable(self, since: int, position: int) -> Iterator[Entry]:
        """Yields the writes that became durable between two positions."""
        return (entry for entry in self.entries[self.flushed(since) : self.flushed(position)] if not entry.is_flush)

    def survivors(self, cut: Cut, rng: Random) -> Iterator[Entry]:
        """Yields those parts of the writes since the last flush that reach the disk in spite of a cut."""
        if cut.loss == "everything":
            return
        unflushed = self.entries[self.flushed(cut.position) : self.count(cut.position)]
        if cut.keeps_only_last:
            yield from unflushed[-1:]
        elif cut.loses_only is not None:
            yield from (write for write in unflushed if write != self.entries[cut.loses_only])
        elif cut.tear:
            yield from unflushed[:-1]
            yield from (part for bit, part in enumerate(self.parts(unflushed[-1], cut.loss)) if cut.tear >> bit & 1)
        else:
            for write in unflushed:
                yield from (part for part in self.parts(write, cut.loss) if cut.loss == "nothing" or rng.random() < 0.5)

    def parts(self, write: Entry, loss: str) -> Iterator[Entry]:
        """Yields the parts into which a loss may tear a write."""
        offset, start, end = write
        size = self.part_size(write, loss)
        for part in range(start, end, size):
            yield Entry(offset + part - start, part, min(part + size, end))

    def part_size(self, write: Entry, loss: str) -> int:
        if not LOSSES[loss] or write.offset < SUPERBLOCK or write.offset in self._superblocks:
            return write.end - write.start
        return LOSSES[loss]

    def fingerprint(self, cut: Cut, rng: Random) -> bytes:
        """Returns a value that is equal for two cuts if the same parts of the same writes are on their disks."""
        flushed = self.flushed(cut.position)
        # Flushed or not makes no difference for what is on the disk. So find the first byte of the log that is missing there.
        missing = self._next_data(self.entries[flushed - 1].end if flushed else 0)
        later_edges: list[int] = []
        for part in self.survivors(cut, rng):
            if part.start == missing:
                missing = self._next_data(part.end)
            elif later_edges and later_edges[-1] == part.start:
                later_edges[-1] = part.end  # all sectors of a block are the same as the block
            else:
                later_edges += [part.start, part.end]
        return hashlib.sha256(repr([missing, *later_edges]).encode()).digest()

    def _next_data(self, position: int) -> int:
        """Returns the first position from this one on that holds data of a write, or the end of the log."""
        for place in range(self.count(position), len(self.entries)):
            if not self.entries[place].is_flush:
                return max(position, self.entries[place].start)
        return len(self.log)


class Recording(Log):
    """What happened to a small disk. `before`: its content at the beginning. `log`: the writes and flushes since then."""

    def __init__(self, before: bytes, log: bytes) -> None:
        super().__init__(log)
        self.before = before

    def draw(self, rng: Random, count: int, first: int = 0) -> list[Cut]:
        """Returns `count` random cuts in the order of time. `first`: no cut is earlier than this position of the log."""
        places = range(self.count(first), len(self.entries))
        drawn = sorted(rng.choices(places, k=count)) if places else []
        return [Cut(self.entries[place].end, rng.choice(tuple(LOSSES))) for place in drawn]

    def disks(self, cuts: Sequence[Cut], rng: Random, disk: memoryview) -> Iterator[Cut]:
        """For each cut, fill `disk` with the content that the cut leaves, and yield the cut. `cuts` must be in the order of
        time."""
        durable, position = bytearray(self.before), 0
        for cut in cuts:
            for offset, start, end in self.durable(position, cut.position):
                durable[offset : offset + end - start] = self.log[start:end]
            position = cut.position
            disk[:] = durable
            for offset, start, end in self.survivors(cut, rng):
                disk[offset : offset + end - start] = self.log[start:end]
            yield cut
