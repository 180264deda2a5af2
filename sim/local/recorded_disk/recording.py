"""The log of everything that a file system sent to its disk, and the disks that a power cut could leave behind.

Nothing here touches a real disk. `recorder.py` writes the log."""

from __future__ import annotations

import struct
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from random import Random
from typing import Final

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

    def __str__(self) -> str:
        lost = self.loss if self.loss in ("nothing", "everything") else f"some {self.loss}"
        return f"power cut at byte {self.position:,} of the recording, which took {lost}"


class Recording:
    """What happened to a disk. `before`: its content at the beginning. `log`: the writes and flushes since then."""

    def __init__(self, before: bytes, log: bytes) -> None:
        self.before = before
        self.log = log
        self._entries: list[tuple[int, int, int]] = []
        """(offset on the disk or _FLUSH, start of the data in the log, end of the data) of each entry."""
        at = 0
        while at < len(log):
            offset, size = _HEAD.unpack_from(log, at)
            at += _HEAD.size + size
            self._entries.append((offset, at - size, at))

    def draw(self, rng: Random, count: int, first: int = 0) -> list[Cut]:
        """Returns `count` random cuts in the order of time. `first`: no cut is earlier than this position of the log."""
        ends = [end for _, _, end in self._entries]
        places = range(bisect_right(ends, first), len(ends))
        drawn = sorted(rng.choices(places, k=count)) if places else []
        return [Cut(ends[place], rng.choice(tuple(LOSSES))) for place in drawn]

    def disks(self, cuts: Sequence[Cut], rng: Random, disk: memoryview) -> Iterator[Cut]:
        """For each cut, fill `disk` with the content that the cut leaves, and yield the cut. `cuts` must be in the order of
        time."""
        durable = bytearray(self.before)
        waiting: list[tuple[int, int, int]] = []
        done = 0
        for cut in cuts:
            while done < len(self._entries) and self._entries[done][2] <= cut.position:
                entry = self._entries[done]
                done += 1
                if entry[0] != _FLUSH:
                    waiting.append(entry)
                    continue
                for offset, start, end in waiting:
                    durable[offset : offset + end - start] = self.log[start:end]
                waiting.clear()
            disk[:] = durable
            if cut.loss != "everything":
                for offset, start, end in waiting:
                    size = LOSSES[cut.loss] if offset >= SUPERBLOCK else 0
                    size = size or end - start
                    for part in range(start, end, size):
                        if cut.loss == "nothing" or rng.random() < 0.5:
                            stop = min(part + size, end)
                            disk[offset + part - start : offset + stop - start] = self.log[part:stop]
            yield cut
