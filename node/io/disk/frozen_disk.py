"""`FrozenDisk`: reads the data folder of a node that may be running, without a copy on any disk.

The node goes on appending to its journal, begins new segments, and removes old segments and snapshots. It also shortens a large
file that it has removed, so an open descriptor does not preserve its content. A journal that was cut like this would look as if
its last writes had never happened. So the journal is read into memory at once, and read again if the node has interfered. A
snapshot is only opened: its hashes show whether it was read completely. Archived segments are read when they are needed, and
reading one fails if the node has deleted it."""

import errno
import os
import time
from collections.abc import Sequence
from pathlib import Path
from typing import BinaryIO, Final

from node.disk import DiskError, Op, written_bytes
from node.io.file_lookup import is_dir
from node.storage.journal import segment_name, segment_numbers
from node.storage.snapshot import snapshot_indexes, snapshot_name

ATTEMPTS: Final = 100
PAUSE_S: Final = 0.01
OPEN_SNAPSHOTS: Final = 8
"""So many of the newest snapshots are kept open. BFT nodes may together have more than a process may open."""
_BLOCK_BYTES: Final = 1 << 20


class FrozenDisk:
    """A read-only `node.disk.Disk` whose journal has all that the node had written when this object was created."""

    def __init__(self, folder: Path) -> None:
        """Raises OSError."""
        self._folder = folder
        self._journal: dict[str, tuple[bytes, int]] = {}
        """Name of a segment -> its bytes without the zeros at the end, and its size."""
        self._snapshots: dict[str, BinaryIO] = {}
        for _ in range(ATTEMPTS):
            self._names = self._list()
            try:
                if not self.outdated:  # a listing may miss a file that is renamed meanwhile
                    self._freeze()
                    return
            except OSError as error:
                self.close()
                if not isinstance(error, FileNotFoundError):
                    raise
            time.sleep(PAUSE_S)
        raise OSError(errno.EBUSY, "The node replaces its journal faster than it can be read", str(folder))

    def _list(self) -> list[str]:
        # Not `is_file`, which would silently leave out a file that has just been renamed.
        return sorted(path.name for path in self._folder.iterdir() if not is_dir(path))

    def _freeze(self) -> None:
        """Raises FileNotFoundError if the node has removed one of the listed files meanwhile."""
        for index in snapshot_indexes(self._names)[-OPEN_SNAPSHOTS:]:
            self._snapshots[snapshot_name(index)] = (self._folder / snapshot_name(index)).open("rb")
        # The newest first: if it has begun, the one before it is complete.
        for number in reversed(segment_numbers(self._names, "journal")):
            self._journal[segment_name(number)] = _read_segment(self._folder / segment_name(number))

    @property
    def outdated(self) -> bool:
        """Whether the node has added or removed files since. If reading has failed, it is then worth another attempt."""
        try:
            return self._list() != self._names
        except OSError:
            return False

    def names(self) -> list[str]:
        """Return the names of the files that the folder had, sorted."""
        return list(self._names)

    def read(self, name: str, offset: int = 0, size: int = -1) -> bytes:
        """Read part of a file. Raises FileNotFoundError or another OSError."""
        if name in self._journal:
            data, length = self._journal[name]
            end = length if size < 0 else min(length, offset + size)
            return data[offset:end].ljust(end - offset, b"\0")
        if name in self._snapshots:
            return _read_part(self._snapshots[name], offset, size)
        with (self._folder / name).open("rb") as file:
            data = _read_part(file, offset, size)
            if not os.fstat(file.fileno()).st_nlink:  # it may have been shortened
                raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), file.name)
            return data

    def perform(self, ops: Sequence[Op]) -> None:
        """Always raises DiskError."""
        raise DiskError(f"{self._folder} is open for reading only")

    def size(self, name: str) -> int:
        """Return the size of a file in bytes; 0 if it does not exist."""
        if name in self._journal:
            return self._journal[name][1]
        try:
            return os.stat(self._snapshots[name].fileno() if name in self._snapshots else self._folder / name).st_size
        except FileNotFoundError:
            return 0

    def free(self) -> int:
        """Return 0: nothing can be written."""
        return 0

    def close(self) -> None:
        """Free the memory of the journal, and close the snapshots."""
        self._journal.clear()
        while self._snapshots:
            self._snapshots.popitem()[1].close()


def _read_part(file: BinaryIO, offset: int, size: int) -> bytes:
    file.seek(offset)
    return file.read(size)


def _read_segment(path: Path) -> tuple[bytes, int]:
    """Return the bytes of a segment without the zeros at its end, and its size. Raises FileNotFoundError if it was removed and
    may have been shortened."""
    with path.open("rb") as file:
        before = os.fstat(file.fileno())
        # Find the end first. Whoever reads on into the reserved space may pass zeros that the node fills a moment later, and then
        # meet batches after them. That would look like damage.
        end = before.st_size
        while end > 0:
            start = max(0, end - _BLOCK_BYTES)
            end = start + written_bytes(os.pread(file.fileno(), end - start, start))
            if end > start:
                break
        data = file.read(end)
        if not before.st_nlink or os.fstat(file.fileno()).st_size < before.st_size:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), str(path))
    return data, before.st_size
