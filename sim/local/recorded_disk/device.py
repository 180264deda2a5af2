"""A real ext4 file system on a disk whose writes are recorded, and whose content can be replaced between two mounts."""

from __future__ import annotations

import contextlib
import mmap
import os
import shutil
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from sim.installation import module_command
from sim.local.system_calls import Loop, loop_device, memory_file, mount, private_mounts, unmount

SIZE: Final = 16 << 20
"""Default size of the disk in bytes. ext4 needs about 8 MiB to have a journal."""


class Unsupported(Exception):
    """This machine lacks something that is needed. The text says what, and what to install."""


def mke2fs(fuse: bool = True) -> str:
    """Returns the path of `mke2fs`. Raises Unsupported if it is missing, if there is no access to FUSE or loop devices, or if the
    user is not root. `fuse`: whether FUSE is needed."""
    if os.geteuid() != 0:
        raise Unsupported("a real file system can only be mounted by root; run this command with sudo")
    for path, module in (("/dev/fuse", "fuse"), ("/dev/loop-control", "loop")):
        if (fuse or module != "fuse") and not os.access(path, os.R_OK | os.W_OK):
            raise Unsupported(f"{path} is missing; try `modprobe {module}`, or pass this device to the container")
    found = shutil.which("mke2fs", path=f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin")
    if found is None:
        raise Unsupported("mke2fs is missing; on Debian: apt-get install e2fsprogs")
    return found


class Device:
    """The disk. `content`: all its bytes, which may be changed while it is not mounted. `folder`: where it is mounted."""

    def __init__(self, image: int, log: int, recorded: Loop, direct: Loop, folder: Path) -> None:
        """`image`: file with the content of the disk. `log`: file with the recording. `recorded`: a loop device whose writes go
        through the recorder. `direct`: a loop device on `image` itself, without a recording."""
        self.image = image
        self.content = memoryview(mmap.mmap(image, 0))
        self.folder = folder
        self._log = log
        self._recorded = recorded
        self._direct = direct

    def position(self) -> int:
        """Returns the size of the recording in bytes. All writes that the file system has finished so far are before this
        position."""
        return os.fstat(self._log).st_size

    def log(self, size: int) -> bytes:
        """Returns the first `size` bytes of the recording."""
        return os.pread(self._log, size, 0)

    @contextlib.contextmanager
    def mounted(self, record: bool) -> Iterator[None]:
        """Mount the file system, as after a power cut: ext4 replays its own journal first. `record`: begin a new recording.
        Without one, everything is faster. Raises OSError."""
        loop = self._recorded if record else self._direct
        loop.forget()
        os.ftruncate(self._log, 0)
        mount(loop.path, str(self.folder), "ext4", options="noinit_itable")  # else a large disk is zeroed in the background
        try:
            yield
        finally:
            unmount(str(self.folder))


@contextlib.contextmanager
def device(folder: Path, size: int = SIZE, flush_s: float = 0) -> Iterator[Device]:
    """Make a disk with an empty ext4 file system. `folder`: an empty folder for mount points. `size`: in bytes; only what is
    written takes memory. `flush_s`: how long a recorded flush takes. The calling process gets a mount namespace of its own.
    Raises Unsupported, OSError."""
    program = mke2fs()
    try:
        private_mounts()
    except PermissionError:
        raise Unsupported("root may not mount anything here; a container needs the capability CAP_SYS_ADMIN") from None
    disk, mounts = folder / "disk", folder / "mount"
    disk.touch()
    mounts.mkdir()
    with contextlib.ExitStack() as stack:
        image, log = (memory_file(name) for name in ("image", "log"))
        stack.callback(os.close, image)
        with open(log, "rb"):
            log = os.open(f"/proc/self/fd/{log}", os.O_RDWR | os.O_APPEND)
        stack.callback(os.close, log)
        os.ftruncate(image, size)
        # Without blocks that are reserved for root (-m 0), the disk can be filled completely.
        options = ["-q", "-F", "-t", "ext4", "-b", "4096", "-m", "0"]
        subprocess.run([program, *options, f"/proc/self/fd/{image}"], pass_fds=[image], check=True)
        command = [*module_command("sim.local.recorded_disk.recorder"), str(image), str(log), str(disk), str(flush_s)]
        recorder = subprocess.Popen(command, pass_fds=[image, log])
        stack.callback(recorder.wait)
        while disk.stat().st_size != size:
            if recorder.poll() is not None:
                raise Unsupported("the recorder of the disk has ended; its error is above")
            time.sleep(0.01)
        stack.callback(unmount, str(disk))
        recorded = stack.enter_context(loop_device(str(disk)))
        yield Device(image, log, recorded, stack.enter_context(loop_device(f"/proc/self/fd/{image}")), mounts)
