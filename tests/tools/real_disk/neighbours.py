"""Other programs that use the same file system. They influence when ext4 writes which data, and how much space is left."""

import contextlib
import os
from pathlib import Path
from random import Random
from typing import Final

from node.disk import Append, Create, Disk, NoSpace, Op, Remove, Rename, Sync, SyncDirectory, Truncate

_SPACE_BYTES: Final = 64 << 10


class Neighbour:
    """A program that writes and syncs a file of its own, makes the kernel write other files early, and fills the disk for a
    while."""

    def __init__(self, root: Path, rng: Random) -> None:
        """`root`: where the file system is mounted."""
        self._root = root
        self._rng = rng
        self._ballast = root / "ballast"

    def step(self) -> None:
        """Write and sync a file, make the kernel write another one, or change the free space."""
        self._rng.choice((self._sync, self._write_back, self._write_back, self._change_space))()

    def free_space(self) -> None:
        """Give back the space that was taken."""
        self._ballast.unlink(missing_ok=True)

    def _sync(self) -> None:
        """Sync a file of its own. ext4 then makes all names and lengths durable, but not the data of other files."""
        with contextlib.suppress(OSError), open(self._root / "own", "ab") as file:
            file.write(b"x")
            file.flush()
            os.fsync(file.fileno())

    def _write_back(self) -> None:
        """Let the kernel begin to write the data of a file, without waiting for the disk."""
        files = sorted(path for path in self._root.glob("*/*") if path.is_file())
        if files:
            with open(self._rng.choice(files), "rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def _change_space(self) -> None:
        """Take nearly all free space, or give it back."""
        if self._ballast.exists():
            if self._rng.random() < 0.2:
                self.free_space()
        elif self._rng.random() < 0.4:
            status = os.statvfs(self._root)
            size = status.f_bavail * status.f_frsize - self._rng.randrange(_SPACE_BYTES)
            with contextlib.suppress(OSError), open(self._ballast, "wb") as file:
                os.posix_fallocate(file.fileno(), 0, max(1, size))


class RandomFiles:
    """A program that changes files at random and syncs them rarely. So its files show losses that a node avoids by the order of
    its operations."""

    def __init__(self, disk: Disk, rng: Random) -> None:
        self._disk = disk
        self._rng = rng

    def step(self) -> None:
        """Perform one operation, if there is space for it."""
        with contextlib.suppress(NoSpace):
            self._disk.perform([self._draw()])

    def _draw(self) -> Op:
        rng = self._rng
        names = self._disk.names()
        name = rng.choice("abcd")
        if name not in names:
            return Create(name, rng.choice((0, 0, 20_000)))
        kind = rng.randrange(20)
        if kind < 9:
            return Append(name, rng.randbytes(rng.choice((40, 700, 3000, 9000))))
        if kind < 12:
            return Sync(name)
        if kind < 14:
            return SyncDirectory()
        if kind < 16:
            return Rename(name, rng.choice("abcd"))
        if kind < 17 or self._disk.size(name) > 60_000:
            return Remove(name)
        return Truncate(name, rng.randint(0, self._disk.size(name)), rng.choice((0, 8000)))
