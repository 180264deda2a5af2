"""A real ext4 file system for one node, whose power can be cut while the node runs.

A cut is ext4's shutdown request without a flush of the journal: nothing that is in memory reaches the disk. Writes that have
reached it stay, even without a flush, so unsynced writes with O_DIRECT survive. `recorded_disk` can lose those too.

The image is a sparse file without a name, the loop device detaches itself, and the mount is private. So the kernel removes all
three when the run ends.
"""

import contextlib
import errno
import fcntl
import math
import os
import struct
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final, Self

from sim import system_calls as calls
from sim.foreign.recorded_disk.device import Unsupported, mke2fs
from sim.foreign.recorded_disk.slow_file import slow_file
from sim.foreign.sandbox import Program, give, kill_together

SIZE: Final = 4 << 30
_SHUTDOWN: Final = 0x8004587D
_WITHOUT_FLUSH: Final = struct.pack("I", 2)
_BUSY_SECONDS: Final = 10


def no_slow_disks() -> str:
    """Return why a `CutDisk` cannot be `slowable` here, or an empty text if it can."""
    try:
        mke2fs()
    except Unsupported as error:
        return str(error)
    return ""


class CutDisk:
    """A disk that is made and mounted on `folder` when the `with` block begins. It belongs to the programs' user.

    `slowable`: whether `hang` and `delay` are needed; every access then costs more CPU time. Call `isolation.isolate` first. All
    methods block, and raise OSError."""

    def __init__(self, folder: Path, slowable: bool = False) -> None:
        self.folder = folder
        self._slowable = slowable
        self._delay: Callable[[float], None] | None = None
        self._root: int | None = None
        """A descriptor of the file system's top folder while it is mounted."""
        self._mounted = self._powered = False

    def __enter__(self) -> Self:
        if not calls.has_private_mounts():
            raise OSError(errno.EPERM, "a disk needs private mounts: call `isolate` before this thread starts")
        self.folder.mkdir(parents=True, exist_ok=True)
        with contextlib.ExitStack() as stack:
            image = stack.enter_context(tempfile.TemporaryFile(prefix="ridethrough-")).fileno()
            os.ftruncate(image, SIZE)
            path = f"/proc/self/fd/{image}"
            options = ["-q", "-F", "-t", "ext4", "-b", "4096", "-m", "0", "-E", "lazy_itable_init=1,lazy_journal_init=1"]
            made = subprocess.run([mke2fs(fuse=False), *options, path], pass_fds=[image], capture_output=True, check=False)
            if made.returncode != 0:
                raise OSError(errno.EIO, f"mke2fs failed in {tempfile.gettempdir()}: {made.stderr.decode(errors='replace')}")
            if self._slowable:
                file = stack.enter_context(slow_file(image, self.folder))
                self._loop, self._delay = stack.enter_context(calls.loop_device(file.path)), file.delay
                file.close_path()
            else:
                self._loop = stack.enter_context(calls.loop_device(path))
            stack.callback(self._unmount)
            self.mount()
            give(self.folder)
            self.sync()
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        with self._stack:
            self.cut()  # so that nothing is written in vain

    def mount(self) -> None:
        """Bring the power back, if it is cut: ext4 replays its journal. No process may have a file of the disk open."""
        if self._powered:
            return
        self._unmount()
        # While another namespace still has the file system, `mount` would return that one, which is shut down.
        _when_free(lambda: os.close(os.open(self._loop.path, os.O_RDONLY | os.O_EXCL)))
        self._loop.forget()
        calls.mount(self._loop.path, str(self.folder), "ext4", options="noinit_itable")
        self._mounted = True
        self._root = os.open(self.folder, os.O_RDONLY | os.O_DIRECTORY)
        self._powered = True

    def _unmount(self) -> None:
        if self._root is not None:
            os.close(self._root)
            self._root = None
        if self._mounted:
            _when_free(lambda: calls.unmount(str(self.folder)))
            self._mounted = False

    def sync(self) -> None:
        """Make all that was written durable."""
        if self._powered and self._root is not None:
            calls.sync_file_system(self._root)

    def cut(self) -> None:
        """Drop what was not synced, and end a hang or delay. Kill the node first, or it would see errors: see `cut_power`."""
        if not self._powered or self._root is None:
            return
        # The request stops whichever file system the descriptor is on.
        if not self._loop.holds(self._root):
            raise OSError(errno.EXDEV, f"{self.folder} is not on this run's disk {self._loop.path}, so its power is not cut")
        if self._delay is not None:
            self._delay(0)  # the shutdown itself writes to the disk
        fcntl.ioctl(self._root, _SHUTDOWN, _WITHOUT_FLUSH)
        self._powered = False

    def delay(self, seconds: float) -> None:
        """Let each flush take this long. 0 ends a delay or a hang."""
        if self._delay is None:
            raise OSError(errno.ENOTSUP, f"the disk at {self.folder} was not made slowable")
        self._delay(seconds)

    def hang(self) -> None:
        """Let no flush return."""
        self.delay(math.inf)


def _when_free(action: Callable[[], None]) -> None:
    deadline = time.monotonic() + _BUSY_SECONDS
    while True:
        try:
            return action()
        except OSError as error:
            if error.errno != errno.EBUSY or time.monotonic() > deadline:
                raise
        time.sleep(0.01)


def cut_power(programs: Iterable[Program], disks: Iterable[CutDisk]) -> None:
    """Kill the programs, drop what the disks have not synced, and wait until the programs are gone. Raises OSError."""
    killed = list(programs)
    kill_together(killed)
    for disk in disks:
        disk.cut()
    for program in killed:
        program.kill()
