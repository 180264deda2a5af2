"""Decodes the many system calls that change files into a few kinds of requests.

A `descriptor` is a link in /proc that leads to an open file, and a `path` is a real path. Calls that neither change what a file
holds nor promise that it is durable, such as `FIDEDUPERANGE` and `sync_file_range`, are left out."""

import mmap
import os
import socket
from collections.abc import Sequence
from typing import Final, NamedTuple

from sim.crash.record import tracee
from sim.crash.record.ptrace import FICLONE, FICLONERANGE
from sim.crash.recording.trace import Op

_RENAME_EXCHANGE, _AT_SYMLINK_NOFOLLOW, _AT_SYMLINK_FOLLOW = 0x2, 0x100, 0x400
_RWF_DSYNC, _RWF_SYNC, _RWF_APPEND, _RWF_NOAPPEND = 0x2, 0x4, 0x10, 0x20
_PUNCH_HOLE, _COLLAPSE_RANGE, _ZERO_RANGE, _INSERT_RANGE, _WRITE_ZEROES = 0x2, 0x8, 0x10, 0x20, 0x80
_END_OF_FILE: Final = 1 << 63
_FAMILY_BYTES: Final = 2
"""The address of a socket begins with its family. For a Unix socket, the path follows."""
_SIGN_BIT: Final = 1 << 63
_LOW_32_BITS: Final = 0xFFFFFFFF
"""Arguments come as unsigned numbers of 64 bits. The request of an `ioctl` has only 32, and the other bits may be anything."""


class Write(NamedTuple):
    descriptor: str
    offset: int | None = None
    """None stands for the descriptor's cursor."""
    appends: bool | None = None
    """None leaves that to the descriptor's flags."""
    is_synced: bool = False


class Rewrite(NamedTuple):
    """The kernel gives a range other content, without any data from the program. The size may change, too."""

    descriptor: str
    start: int
    end: int
    with_zeros: bool = False


class Resize(NamedTuple):
    descriptor: str


class Sync(NamedTuple):
    op: Op
    descriptor: str | None
    """None stands for all file systems."""


class Open(NamedTuple):
    path: str
    flags: int


class ChangeByPath(NamedTuple):
    op: Op
    path: str
    source: str = ""


class SetAttributes(NamedTuple):
    path: str
    is_descriptor: bool = False
    sets_times: bool = False
    sets_flags: bool = False


class Map(NamedTuple):
    descriptor: str
    length: int
    is_writable: bool


class MakeWritable(NamedTuple):
    start: int
    end: int


class SyncMemory(NamedTuple):
    start: int
    end: int


class SetUpQueue(NamedTuple):
    """For asynchronous requests, which the kernel takes without a call that we could follow."""


Request = Write | Rewrite | Resize | Sync | Open | ChangeByPath | SetAttributes | Map | MakeWritable | SyncMemory | SetUpQueue


def decode(thread: int, name: str, arguments: Sequence[int]) -> Request | None:
    """Returns what a system call asks for, or None if that does not concern us. `arguments` are in the order of its manual page.
    Flags that the filter in `ptrace.py` has tested are not tested again. Raises OSError."""
    for decoder in (_on_content, _on_names, _on_attributes):
        if (request := decoder(thread, name, arguments)) is not None:
            return request
    return None


def _on_content(thread: int, name: str, arguments: Sequence[int]) -> Request | None:
    first, second, third, fourth, fifth, sixth = arguments
    file = tracee.descriptor(thread, first)
    match name:
        case "write" | "writev" | "sendfile":
            return Write(file)
        case "pwrite64" | "pwritev":
            return Write(file, fourth)
        case "pwritev2":
            flags = sixth
            appends = bool(flags & _RWF_APPEND) if flags & (_RWF_APPEND | _RWF_NOAPPEND) else None
            offset = None if fourth & _SIGN_BIT else fourth  # -1 stands for the cursor
            return Write(file, offset, appends, is_synced=bool(flags & (_RWF_DSYNC | _RWF_SYNC)))
        case "copy_file_range" | "splice":
            target = tracee.descriptor(thread, third)
            if not fourth:  # a pointer to the offset, or NULL for the cursor
                return Write(target)
            return Write(target, tracee.numbers_at(thread, fourth, "Q")[0])
        case "fsync" | "fdatasync":
            return Sync(Op.SYNC, file)
        case "syncfs":
            return Sync(Op.SYNC_ALL, file)
        case "sync":
            return Sync(Op.SYNC_ALL, None)
        case "ioctl" if second & _LOW_32_BITS == FICLONE:
            return Rewrite(file, 0, os.stat(tracee.descriptor(thread, third)).st_size)
        case "ioctl" if second & _LOW_32_BITS == FICLONERANGE:
            source, source_offset, length, start = tracee.numbers_at(thread, third, "4Q")
            if length == 0:  # that means up to the end of the source
                length = os.stat(tracee.descriptor(thread, source)).st_size - source_offset
            return Rewrite(file, start, start + length)
        case "fallocate" if second & (_PUNCH_HOLE | _ZERO_RANGE | _WRITE_ZEROES):
            return Rewrite(file, third, third + fourth, with_zeros=True)
        case "fallocate" if second & (_COLLAPSE_RANGE | _INSERT_RANGE):
            return Rewrite(file, third, _END_OF_FILE)
        case "fallocate" | "ftruncate":
            return Resize(file)
        case "mmap":
            return Map(tracee.descriptor(thread, fifth), second, is_writable=bool(third & mmap.PROT_WRITE))
        case "mprotect" | "pkey_mprotect":
            return MakeWritable(first, first + second)
        case "msync":
            padding = -second % mmap.PAGESIZE  # the kernel syncs whole pages
            return SyncMemory(first, first + second + padding)
        case "io_setup" | "io_uring_setup":
            return SetUpQueue()
    return None


def _on_names(thread: int, name: str, arguments: Sequence[int]) -> Request | None:
    first, second, third, fourth, fifth, _ = arguments

    def path(address: int, folder: int = tracee.CURRENT_FOLDER, follow: bool = False) -> str:
        return tracee.resolve(thread, tracee.text_at(thread, address), folder, follow=follow)

    match name:
        case "open":
            return Open(path(first, follow=True), second)
        case "creat":
            return Open(path(first, follow=True), os.O_CREAT | os.O_TRUNC)
        case "openat":
            return Open(path(second, first, follow=True), third)
        case "openat2":
            return Open(path(second, first, follow=True), tracee.numbers_at(thread, third, "Q")[0])
        case "truncate":
            return ChangeByPath(Op.RESIZE, path(first, follow=True))
        case "mkdir" | "mknod":
            return ChangeByPath(Op.CREATE, path(first))
        case "mkdirat" | "mknodat":
            return ChangeByPath(Op.CREATE, path(second, first))
        case "symlink":
            return ChangeByPath(Op.CREATE, path(second))
        case "link":
            return ChangeByPath(Op.CREATE, path(second), path(first))
        case "linkat":
            return ChangeByPath(Op.CREATE, path(fourth, third), path(second, first, follow=bool(fifth & _AT_SYMLINK_FOLLOW)))
        case "symlinkat":
            return ChangeByPath(Op.CREATE, path(third, second))
        case "bind" if third > _FAMILY_BYTES and tracee.numbers_at(thread, second, "H") == (socket.AF_UNIX,):
            address = tracee.text_at(thread, second + _FAMILY_BYTES, third - _FAMILY_BYTES)
            return ChangeByPath(Op.CREATE, tracee.resolve(thread, address)) if address else None
        case "rename":
            return ChangeByPath(Op.RENAME, path(second), path(first))
        case "renameat" | "renameat2":
            op = Op.EXCHANGE if name == "renameat2" and fifth & _RENAME_EXCHANGE else Op.RENAME
            return ChangeByPath(op, path(fourth, third), path(second, first))
        case "unlink" | "rmdir":
            return ChangeByPath(Op.REMOVE, path(first))
        case "unlinkat":
            return ChangeByPath(Op.REMOVE, path(second, first))
    return None


def _on_attributes(thread: int, name: str, arguments: Sequence[int]) -> Request | None:
    first, second, third, fourth, fifth, _ = arguments
    match name:
        case "chmod" | "chown" | "setxattr" | "removexattr" | "utime" | "utimes":
            folder, address, flags = tracee.CURRENT_FOLDER, first, 0
        case "lchown" | "lsetxattr" | "lremovexattr":
            folder, address, flags = tracee.CURRENT_FOLDER, first, _AT_SYMLINK_NOFOLLOW
        case "fchmod" | "fchown" | "fsetxattr" | "fremovexattr" | "ioctl":
            folder, address, flags = first, 0, 0
        case "fchmodat" | "futimesat":
            folder, address, flags = first, second, 0
        case "setxattrat" | "removexattrat":
            folder, address, flags = first, second, third
        case "fchmodat2" | "utimensat":
            folder, address, flags = first, second, fourth
        case "fchownat" | "file_setattr":
            folder, address, flags = first, second, fifth
        case _:
            return None
    text = tracee.text_at(thread, address) if address else ""
    if text:
        path = tracee.resolve(thread, text, folder, follow=not flags & _AT_SYMLINK_NOFOLLOW)
    else:  # without a path, the call acts on the descriptor itself
        path = tracee.descriptor(thread, folder)
    return SetAttributes(path, is_descriptor=not text, sets_times="utime" in name, sets_flags=name in ("ioctl", "file_setattr"))
