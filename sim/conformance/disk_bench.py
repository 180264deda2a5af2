"""Disks for the conformance tests of `node.disk.Disk`, and what a test can do to them: restart the process, cut the power, fill
them."""

import errno
import os
from pathlib import Path
from random import Random
from typing import Any

import pytest

from consensus.signatures import signature_of
from node.disk import Disk
from sim.virtual.hosts.disk.faults import FullDisk
from sim.virtual.hosts.disk.memory_disk import MemoryDisk
from sim.virtual.hosts.disk.unsynced_bytes import PowerLoss
lazy from node.io.disk.file_disk import FileDisk  # it needs Linux, and a user's disk is tested on every system
lazy from sim.local.power_loss import cut_power


def _file_disk(folder: Path, marks_folder: Path | None = None) -> Disk:
    return FileDisk(folder, marks_folder)


BUILT_IN: dict[str, Any] = {"memory": MemoryDisk, "files": _file_disk, "platter": _file_disk}
"""`platter`: real files, with a record of what is durable, so that a power cut can be simulated."""


class Bench:
    """One disk, of a built-in class or of a class that the user gives. A user's class is used as follows:

    - It is called with the path of its own folder, or without arguments if it takes none.
    - For a new process, `disk.close()` is called, and then `disk.restart()`. Without that method, the class is called again.
    - `disk.cut(rng)` cuts the power and returns a `sim.virtual.hosts.disk.unsynced_bytes.PowerLoss`. All random choices come from
      `rng`, a `random.Random`. Without that method, the tests with power cuts are skipped."""

    def __init__(self, kind: str, home: Path, made_by: Any = None) -> None:
        self.kind, self.home = kind, home
        self.made_by = made_by or BUILT_IN[kind]
        self.marks_folder = home / "platter" if kind == "platter" else None
        self.disk: Any = self.open()

    def open(self) -> Disk:
        if self.marks_folder is not None:
            return _file_disk(self.home / "data", self.marks_folder)
        takes = signature_of(self.made_by).parameters.values()
        wants = any(parameter.default is parameter.empty for parameter in takes)
        made: Disk = self.made_by(self.home / "data") if wants else self.made_by()
        return made

    @property
    def has_power(self) -> bool:
        """Whether the power of this disk can be cut."""
        return self.marks_folder is not None or hasattr(self.disk, "cut")

    def restart(self) -> Disk:
        self.disk.close()
        if hasattr(self.disk, "restart"):
            self.disk.restart()
        else:
            self.disk = self.open()
        disk: Disk = self.disk
        return disk

    def cut(self, rng: Random) -> PowerLoss:
        if self.marks_folder is None:
            loss: PowerLoss = self.disk.cut(rng)
            return loss
        self.disk.close()
        loss = cut_power(self.home / "data", self.marks_folder, rng)
        self.disk = self.open()
        return loss


class SmallFileSystem:
    """Lets writes to real files fail with ENOSPC if the files of one folder would become larger than `capacity` bytes
    together."""

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.capacity = 1 << 40
        self._folder = folder
        self._fallocate, self._pwrite = os.posix_fallocate, os.pwrite
        monkeypatch.setattr(os, "posix_fallocate", self._limited_fallocate)
        monkeypatch.setattr(os, "pwrite", self._limited_pwrite)

    def used(self) -> int:
        return sum(path.stat().st_size for path in self._folder.iterdir())

    def _need(self, fd: int, end: int) -> None:
        growth = end - os.fstat(fd).st_size
        ours = growth > 0 and os.readlink(f"/proc/self/fd/{fd}").startswith(f"{self._folder}/")
        if ours and growth > self.capacity - self.used():
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    def _limited_fallocate(self, fd: int, offset: int, size: int) -> None:
        self._need(fd, offset + size)
        self._fallocate(fd, offset, size)

    def _limited_pwrite(self, fd: int, data: bytes, offset: int) -> int:
        self._need(fd, offset + len(data))
        return self._pwrite(fd, data, offset)


class FullBench(Bench):
    """A disk whose free space can be taken away and given back."""

    def __init__(self, kind: str, home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        super().__init__(kind, home)
        self._small = SmallFileSystem(home / "data", monkeypatch) if kind != "memory" else None
        self._full: FullDisk | None = None

    def fill(self, room: int = 0) -> None:
        """Leave `room` bytes of free space."""
        if self._small is not None:
            self._small.capacity = self._small.used() + room
        else:
            self._full = FullDisk(Random(1), FullDisk.used(self.disk) + room)
            self.disk.lay(self._full)

    def empty(self) -> None:
        """Give the free space back."""
        if self._small is not None:
            self._small.capacity = 1 << 40
        elif self._full is not None:
            self.disk.lift(self._full)
