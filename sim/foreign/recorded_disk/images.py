"""The images that power cuts leave of a large disk. They are sparse, so the work depends on the data and not on the size."""

import errno
import mmap
import os
import sys
from collections.abc import Iterable, Iterator
from random import Random

from sim.foreign.recorded_disk.recording import Cut, Entry, Log


def copy_sparse(source: int, target: int) -> None:
    """Make one file equal to another, holes included. Raises OSError."""
    os.ftruncate(target, 0)
    os.ftruncate(target, os.fstat(source).st_size)
    for start, end in data_ranges(source):
        os.lseek(target, start, os.SEEK_SET)
        while start < end:
            start += os.sendfile(target, source, start, end - start)


def punch_zeros(file: int) -> None:
    """Turn the runs of zeros in a file in memory into holes. Raises OSError."""
    zeros = bytes(1 << 16)
    with mmap.mmap(file, 0) as content:
        for start, end in list(data_ranges(file)):
            for at in range(start, end - len(zeros) + 1, len(zeros)):
                if os.pread(file, len(zeros), at) == zeros:
                    content.madvise(mmap.MADV_REMOVE, at, len(zeros))


def data_ranges(file: int, start: int = 0, end: int = sys.maxsize) -> Iterator[tuple[int, int]]:
    """Yields start and end of each part of a file, or of a range of it, that is not a hole. Raises OSError."""
    try:
        while start < end and (first := os.lseek(file, start, os.SEEK_DATA)) < end:
            start = os.lseek(file, first, os.SEEK_HOLE)
            yield first, min(start, end)
    except OSError as error:
        if error.errno != errno.ENXIO:  # only a hole follows
            raise


class Images:
    """Makes images in the order of time. `durable`: a file with the disk as it was before the log began; it is changed."""

    def __init__(self, log: Log, durable: int) -> None:
        self._log = log
        self._durable = durable
        self._position = 0

    def can_make(self, cut: Cut) -> bool:
        """Whether nothing is durable yet that the cut may lose."""
        return self._log.flushed(cut.position) >= self._log.flushed(self._position)

    def make(self, cut: Cut, rng: Random, target: int) -> None:
        """Fill a file with what a cut leaves. Raises OSError."""
        assert self.can_make(cut)
        self._write(self._log.durable(self._position, cut.position), self._durable)
        self._position = cut.position
        copy_sparse(self._durable, target)
        self._write(self._log.survivors(cut, rng), target)

    def _write(self, writes: Iterable[Entry], file: int) -> None:
        for offset, start, end in writes:
            while start < end:
                done = os.pwrite(file, self._log.log[start:end], offset)
                offset, start = offset + done, start + done
