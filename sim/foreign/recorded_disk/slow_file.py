"""A file whose flushes can be delayed or held back, to put under a loop device. A process of its own serves it through FUSE.

A frozen file system would outlive a killed harness, and so would the processes that wait for it. This cannot: the server stops
holding back when the harness dies, and if the server dies, the kernel fails every request.
"""

import contextlib
import os
import signal
import struct
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Final

from sim.foreign.janitor import bare_python
from sim.foreign.recorded_disk.recorder import Recorder, mount_file
from sim.system_calls import leave_private_mounts, memory_file, unmount

_DELAY: Final = struct.Struct("d")
_POLL_SECONDS: Final = 0.02
_END_SECONDS: Final = 5


class SlowFile:
    """`path`: where the file can be opened, until `close_path`."""

    def __init__(self, file: IO[bytes], control: int) -> None:
        self.path = f"/proc/self/fd/{file.fileno()}"
        self._file = file
        self._control = control

    def close_path(self) -> None:
        """Call this before any delay. To close the file waits behind a flush, and each new process closes what it inherits."""
        self._file.close()

    def delay(self, seconds: float) -> None:
        """Let each flush take this long, including one that has begun. It may be infinite. Reads and writes wait behind it."""
        os.pwrite(self._control, _DELAY.pack(seconds), 0)


@contextlib.contextmanager
def slow_file(image: int, folder: Path) -> Iterator[SlowFile]:
    """Serve the content of the file `image`. `folder`: where a mount point may be for a moment. Raises OSError."""
    with contextlib.ExitStack() as stack:
        control = memory_file("delay")
        stack.callback(os.close, control)
        os.ftruncate(control, _DELAY.size)
        point = folder / "disk"
        with contextlib.ExitStack() as mounted:
            point.touch(exist_ok=False)
            mounted.callback(point.unlink)
            with open("/dev/fuse", "r+b", 0) as device:
                mount_file(device.fileno(), str(point))
                mounted.callback(unmount, str(point), lazily=True)
                passed = [device.fileno(), image, control]
                # As the last process with our mounts, the server would have to unmount ext4, and so wait for itself.
                server = subprocess.Popen(
                    [*bare_python(__name__), *map(str, passed), str(os.getpid())],
                    stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, pass_fds=passed, start_new_session=True,
                    preexec_fn=leave_private_mounts,
                )  # fmt: skip
            stack.callback(_end, server)
            file = stack.enter_context(point.open("r+b", 0))
        yield SlowFile(file, control)


def _end(server: subprocess.Popen[bytes]) -> None:
    with contextlib.suppress(subprocess.TimeoutExpired):
        server.wait(_END_SECONDS)
    server.kill()
    server.wait()


class _Server(Recorder):
    """Keeps no log."""

    def __init__(self, image: int, control: int, harness: int) -> None:
        super().__init__(image, log=-1)
        self._control = control
        self._harness = harness

    def _record(self, offset: int, data: memoryview) -> None:
        pass

    def _fsync(self, _: bytes) -> bytes:
        began = time.monotonic()
        while (left := began + _DELAY.unpack(os.pread(self._control, _DELAY.size, 0))[0] - time.monotonic()) > 0:
            if self._harness_is_ending():
                break
            time.sleep(min(left, _POLL_SECONDS))
        return b""

    def _harness_is_ending(self) -> bool:
        """A killed process stays our parent as long as one of its threads waits for this disk."""
        try:
            status = dict(line.split(b":", 1) for line in Path(f"/proc/{self._harness}/status").read_bytes().splitlines())
        except OSError:
            return True
        pending = int(status[b"SigPnd"], 16) | int(status[b"ShdPnd"], 16)
        return os.getppid() != self._harness or b"zombie" in status[b"State"] or bool(pending >> (signal.SIGKILL - 1) & 1)


def main() -> None:
    """Be the server. Arguments: the descriptors of the FUSE device, the image and the delay, and the harness's process id."""
    device, image, control, harness = map(int, sys.argv[1:])
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.SIG_IGN)
    _Server(image, control, harness).serve(device)
