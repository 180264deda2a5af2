"""A block device that records every write and flush. It is a program of its own: `python -m sim.foreign.recorded_disk.recorder`.

The program mounts a FUSE file system that consists of a single file. The worker, which is the process that runs the experiment,
attaches a loop device to that file and mounts a file system on it, such as ext4. So the file receives exactly what ext4 sends to
its disk, in the same order.

The program speaks the kernel's FUSE protocol directly, so it needs neither a library nor a compiler. For a single file, eight
kinds of messages are enough.

If the worker is killed, the kernel unmounts ext4 and then this file. The program must not end before that, because ext4 still
writes while it is being unmounted. So the program is a separate process, and does not share the worker's mounts.
"""

import errno
import os
import signal
import struct
import sys
import time
from collections.abc import Callable
from typing import Final

from sim.foreign.recorded_disk.recording import FLUSH, write_head
from sim.system_calls import mount, private_mounts, unmount

_GETATTR, _OPEN, _READ, _WRITE, _RELEASE, _FSYNC, _FLUSH, _INIT = 3, 14, 15, 16, 18, 20, 25, 26
_FORGET, _INTERRUPT, _BATCH_FORGET = 2, 36, 42
"""Numbers of the messages. The kernel expects no reply to the last three."""

_REQUEST: Final = struct.Struct("<IIQQIIII")
_REPLY: Final = struct.Struct("<IiQ")
_TRANSFER: Final = struct.Struct("<QQI")
"""Of a read or write: file handle, offset, size."""
_WRITE_HEAD: Final = _REQUEST.size + 40
_ATTRIBUTES: Final = struct.Struct("<QIIQQQQQQIIIIIIIIII")
_INIT_REPLY: Final = struct.Struct("<IIIIHHIIHHI28x")

DELAY_NEXT_WRITE: Final = signal.SIGUSR1
_DELAY_S: Final = 0.025
"""After that signal, the next write takes this long."""
_MAX_BYTES: Final = 1 << 20
"""Maximum size of one read or write."""
_ASYNC_READ, _BIG_WRITES, _ASYNC_DIRECT_IO, _MAX_PAGES = 1 << 0, 1 << 5, 1 << 15, 1 << 22
_DIRECT_IO: Final = 1 << 0
"""The kernel must not cache the file, because the worker changes `image` directly, between two mounts of ext4."""


def mount_file(device: int, file: str) -> None:
    """Mount what will be served through `device`, an open /dev/fuse, on the path of a file. Raises OSError."""
    mount("ridethrough", file, "fuse", options=f"fd={device},rootmode=100000,user_id=0,group_id=0,max_read={_MAX_BYTES}")


class Recorder:
    """Answers the kernel's messages about the file. `image`: file with the content of the disk. `log`: file, opened for
    appending, that receives every write and flush. `flush_s`: how long a flush takes."""

    def __init__(self, image: int, log: int, flush_s: float = 0) -> None:
        self._flush_s = flush_s
        self._image = image
        self._log = log
        self._size = os.fstat(image).st_size
        self._answers: dict[int, Callable[[bytes], bytes]] = {
            _INIT: self._init,
            _GETATTR: self._getattr,
            _OPEN: lambda _: struct.pack("<QII", 0, _DIRECT_IO, 0),
            _READ: self._read,
            _WRITE: self._write,
            _FSYNC: self._fsync,
            _FLUSH: lambda _: b"",
            _RELEASE: lambda _: b"",
        }

    def serve(self, device: int) -> None:
        """Answer messages until the file system is unmounted."""
        while True:
            try:
                self._serve_one(device)
            except OSError as error:
                if error.errno == errno.ENODEV:
                    return
                if error.errno not in (errno.ENOENT, errno.EINTR):  # these two: the kernel has withdrawn the message
                    raise

    def _serve_one(self, device: int) -> None:
        message = os.read(device, _MAX_BYTES + 4096)
        _, kind, number, *_ = _REQUEST.unpack_from(message)
        if kind in (_FORGET, _INTERRUPT, _BATCH_FORGET):
            return
        answer = self._answers.get(kind)
        if answer is None:
            os.write(device, _REPLY.pack(_REPLY.size, -errno.ENOSYS, number))
        else:
            data = answer(message)
            os.writev(device, [_REPLY.pack(_REPLY.size + len(data), 0, number), data])

    def _init(self, message: bytes) -> bytes:
        major, minor = struct.unpack_from("<II", message, _REQUEST.size)
        flags = _ASYNC_READ | _BIG_WRITES | _ASYNC_DIRECT_IO | _MAX_PAGES
        return _INIT_REPLY.pack(major, min(minor, 31), 0, flags, 64, 48, _MAX_BYTES, 1, _MAX_BYTES // 4096, 0, 0)

    def _getattr(self, _: bytes) -> bytes:
        return _ATTRIBUTES.pack(3600, 0, 0, 1, self._size, self._size // 512, 0, 0, 0, 0, 0, 0, 0o100600, 1, 0, 0, 0, 4096, 0)

    def _read(self, message: bytes) -> bytes:
        _, offset, size = _TRANSFER.unpack_from(message, _REQUEST.size)
        return os.pread(self._image, size, offset)

    def _record(self, offset: int, data: memoryview) -> None:
        os.writev(self._log, [write_head(offset, len(data)), data])

    def _write(self, message: bytes) -> bytes:
        _, offset, size = _TRANSFER.unpack_from(message, _REQUEST.size)
        data = memoryview(message)[_WRITE_HEAD : _WRITE_HEAD + size]
        if signal.sigtimedwait([DELAY_NEXT_WRITE], 0):
            time.sleep(_DELAY_S)
        self._record(offset, data)
        os.pwrite(self._image, data, offset)
        return struct.pack("<II", size, 0)

    def _fsync(self, _: bytes) -> bytes:
        if self._flush_s:
            time.sleep(self._flush_s)  # first: what is acknowledged meanwhile must stand before the flush
        os.write(self._log, FLUSH)
        return b""


def main(image: int, log: int, file: str, flush_s: float) -> None:
    """Mount the disk on the path `file`, which must be a file, and serve it until it is unmounted."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    signal.pthread_sigmask(signal.SIG_BLOCK, [DELAY_NEXT_WRITE])
    device = os.open("/dev/fuse", os.O_RDWR | os.O_CLOEXEC)
    try:
        mount_file(device, file)
    except FileNotFoundError:
        return  # the worker was killed, and its folder is gone
    # Keep only the worker's mount. This process runs until nobody has the file mounted, so with a mount of its own it would never
    # end.
    private_mounts(for_good=True)
    unmount(file)
    Recorder(image, log, flush_s).serve(device)


if __name__ == "__main__":
    main(int(sys.argv[1]), int(sys.argv[2]), sys.argv[3], float(sys.argv[4]))
