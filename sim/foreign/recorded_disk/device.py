"""A real file system on a disk whose writes are recorded, and whose content can be replaced between two mounts."""

import contextlib
import errno
import mmap
import os
import shutil
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from sim.foreign.recorded_disk.file_systems import DEFAULT, FileSystem, why_refused
from sim.foreign.recorded_disk.images import punch_zeros
from sim.foreign.recorded_disk.recorder import DELAY_NEXT_WRITE
from sim.installation import module_command
from sim.system_calls import Loop, loop_device, memory_file, private_mounts, unmount

SIZE: Final = 16 << 20
"""Default size of the disk in bytes. ext4 needs about 8 MiB to have a journal."""
_RELEASE_S: Final = 30


class Unsupported(Exception):
    """This machine lacks something that is needed. The text says what, and what to install."""


def mke2fs(fuse: bool = True) -> str:
    """`mkfs` for ext4."""
    return mkfs(DEFAULT, fuse)


def mkfs(file_system: FileSystem, fuse: bool = True) -> str:
    """Returns the path of the program that makes a file system. Raises Unsupported if it is missing, if there is no access to
    FUSE or loop devices, or if the user is not root. `fuse`: whether FUSE is needed."""
    if os.geteuid() != 0:
        raise Unsupported("a real file system can only be mounted by root; run this command with sudo")
    for path, module in (("/dev/fuse", "fuse"), ("/dev/loop-control", "loop")):
        if (fuse or module != "fuse") and not os.access(path, os.R_OK | os.W_OK):
            raise Unsupported(f"{path} is missing; try `modprobe {module}`, or pass this device to the container")
    found = shutil.which(file_system.program, path=f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin")
    if found is None:
        raise Unsupported(f"{file_system.program} is missing; on Debian: apt-get install {file_system.package}")
    return found


class Device:
    """The disk. `content`: all its bytes, which may be changed while it is not mounted. `folder`: where it is mounted."""

    def __init__(
        self, image: int, log: int, recorded: Loop, direct: Loop, folder: Path, file_system: FileSystem, recorder_pid: int
    ) -> None:
        """`image`: file with the content of the disk. `log`: file with the recording. `recorded`: a loop device whose writes go
        through the recorder. `direct`: a loop device on `image` itself, without a recording."""
        self.image = image
        self.content = memoryview(mmap.mmap(image, 0))
        self.folder = folder
        self.file_system = file_system
        self._log = log
        self._recorded = recorded
        self._direct = direct
        self._recorder_pid = recorder_pid

    def delay_next_write(self) -> None:
        """Let the next recorded write take as long as on a busy hard disk, so that something else can begin before it ends."""
        os.kill(self._recorder_pid, DELAY_NEXT_WRITE)

    def position(self) -> int:
        """Returns the size of the recording in bytes. All writes that the file system has finished so far are before this
        position."""
        return os.fstat(self._log).st_size

    def log(self, size: int) -> bytes:
        """Returns the first `size` bytes of the recording."""
        return os.pread(self._log, size, 0)

    @contextlib.contextmanager
    def mounted(self, record: bool) -> Iterator[None]:
        """Mount the file system, as after a power cut: it replays its own journal first. `record`: begin a new recording.
        Without one, everything is faster. Raises OSError."""
        loop = self._recorded if record else self._direct
        loop.forget()
        os.ftruncate(self._log, 0)
        self.file_system.mount(loop.path, self.folder)
        try:
            yield
        finally:
            unmount(str(self.folder))

    def wait_for_release(self) -> None:
        """After a mount, wait until `image` may be replaced. Raises OSError."""
        wait_for_release(self._recorded.path)
        wait_for_release(self._direct.path)


def wait_for_release(disk: str) -> None:
    """Wait until the kernel has let go of an unmounted file system. Until then it may still write, into the next cut's image."""
    deadline = time.monotonic() + _RELEASE_S
    while True:
        try:
            return os.close(os.open(disk, os.O_RDONLY | os.O_EXCL))
        except OSError as error:
            if error.errno != errno.EBUSY or time.monotonic() > deadline:
                raise
        time.sleep(0.005)


@contextlib.contextmanager
def device(folder: Path, size: int = SIZE, flush_s: float = 0, *, file_system: FileSystem = DEFAULT) -> Iterator[Device]:
    """Make a disk with an empty file system. `folder`: an empty folder for mount points. `size`: in bytes; only what is written
    takes memory. `flush_s`: how long a recorded flush takes. The calling process gets a mount namespace of its own. Raises
    Unsupported, OSError."""
    program = mkfs(file_system)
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
        _format(program, file_system, image)
        arguments = [image, log, disk, flush_s]
        command = [*module_command("sim.foreign.recorded_disk.recorder"), *map(str, arguments)]
        recorder = subprocess.Popen(command, pass_fds=[image, log])
        stack.callback(recorder.wait)
        while disk.stat().st_size != size:
            if recorder.poll() is not None:
                raise Unsupported("the recorder of the disk has ended; its error is above")
            time.sleep(0.01)
        stack.callback(unmount, str(disk))
        recorded = stack.enter_context(loop_device(str(disk)))
        direct = stack.enter_context(loop_device(f"/proc/self/fd/{image}"))
        if file_system != DEFAULT:
            _try_mount(file_system, direct, mounts)
        yield Device(image, log, recorded, direct, mounts, file_system, recorder.pid)


def _format(program: str, file_system: FileSystem, image: int) -> None:
    command = [program, *file_system.arguments, f"/proc/self/fd/{image}"]
    made = subprocess.run(command, pass_fds=[image], capture_output=True, text=True, errors="replace", check=False)
    if made.returncode != 0:
        raise Unsupported(f"{file_system.program} has failed: {made.stderr.strip()}")
    punch_zeros(image)  # xfs fills its journal with 64 MiB of them, which each cut would copy


def _try_mount(file_system: FileSystem, loop: Loop, folder: Path) -> None:
    try:
        file_system.mount(loop.path, folder)
    except OSError as error:
        raise Unsupported(why_refused(file_system, error)) from None
    read_only = os.statvfs(folder).f_flag & os.ST_RDONLY
    unmount(str(folder))
    if read_only:
        raise Unsupported(f"no program can write to {file_system}; give other --mount-options")
