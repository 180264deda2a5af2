"""The few system calls that Python does not offer: mounting, mount namespaces, files in memory, and loop devices."""

from __future__ import annotations

import contextlib
import ctypes
import errno
import fcntl
import os
import signal
import struct
from collections.abc import Iterator
from typing import Final

_libc: Final = ctypes.CDLL(None, use_errno=True)
_CLONE_NEWNS: Final = 0x20000
_PR_SET_PDEATHSIG: Final = 1
_MS_REC, _MS_PRIVATE = 1 << 14, 1 << 18

_LOOP_GET_FREE, _LOOP_CONFIGURE, _FLUSH_BUFFERS = 0x4C82, 0x4C0A, 0x1261
_AUTOCLEAR, _DIRECT_IO = 4, 16
_LOOP_CONFIG: Final = struct.Struct("<II52xI240x")
"""File descriptor, block size, flags; the rest is zero."""


def _check(result: int, what: str) -> None:
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, f"{what}: {os.strerror(code)}")


def mount(source: str, target: str, kind: str, flags: int = 0, options: str = "") -> None:
    """Mount a file system of the type `kind`. Raises OSError."""
    arguments = [text.encode() for text in (source, target, kind)]
    _check(_libc.mount(*arguments, ctypes.c_ulong(flags), options.encode()), f"mount {kind} on {target}")


def unmount(target: str) -> None:
    """Unmount a file system. Raises OSError."""
    _check(_libc.umount2(target.encode(), 0), f"unmount {target}")


def memory_file(name: str) -> int:
    """Return the descriptor of a new file that exists only in memory. Raises OSError.

    Pythons that were built for an old C library, such as those of conda-forge, lack `os.memfd_create`."""
    descriptor: int = _libc.memfd_create(name.encode(), 0)
    _check(descriptor, "memfd_create")
    return descriptor


def end_with_parent() -> None:
    """Let the kernel kill this process when the thread that started it ends."""
    _libc.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)


def private_mounts() -> None:
    """Give this process mounts of its own. Nobody else sees what it mounts from now on, and the kernel unmounts everything when
    the last process that shares these mounts has ended, even if it was killed. Raises OSError."""
    _check(_libc.unshare(_CLONE_NEWNS), "unshare")
    mount("none", "/", "", _MS_REC | _MS_PRIVATE)


class Loop:
    """A loop device: a block device whose content is a file."""

    def __init__(self, device: int, path: str) -> None:
        self.path = path
        self._device = device

    def forget(self) -> None:
        """Drop what the kernel remembers of the content, because the file was changed. Raises OSError."""
        fcntl.ioctl(self._device, _FLUSH_BUFFERS)


@contextlib.contextmanager
def loop_device(file: str) -> Iterator[Loop]:
    """Attach a free loop device to a file. The kernel detaches it when it is neither open nor mounted any more, also if this
    process was killed. Raises OSError."""
    with open("/dev/loop-control", "rb") as control, open(file, "r+b", 0) as backing:
        while True:
            path = f"/dev/loop{fcntl.ioctl(control, _LOOP_GET_FREE)}"
            with open(path, "r+b", 0) as device:
                try:
                    fcntl.ioctl(device, _LOOP_CONFIGURE, _LOOP_CONFIG.pack(backing.fileno(), 512, _AUTOCLEAR | _DIRECT_IO))
                except OSError as error:
                    if error.errno == errno.EBUSY:
                        continue  # another process has just taken this device
                    text = f"cannot attach {path}, which needs Linux 5.8 or newer: {error.strerror}"
                    raise OSError(error.errno, text) from error
                yield Loop(device.fileno(), path)
                return
