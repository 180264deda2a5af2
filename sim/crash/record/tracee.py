"""Reads the memory, paths, descriptors and mappings of a stopped thread from /proc. All functions may raise OSError."""

import ctypes
import errno
import os
import re
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

CURRENT_FOLDER: Final = -100
"""The kernel's `AT_FDCWD`."""
_ADDRESS_MASK: Final = (1 << 56) - 1
"""On Arm, the highest byte of a pointer may be a tag, which is no part of the address."""
_MAX_PATH_BYTES: Final = 4096
_STREAMS: Final = {"/dev/stdin": "/dev/fd/0", "/dev/stdout": "/dev/fd/1", "/dev/stderr": "/dev/fd/2"}
_OWN_PROCESS: Final = re.compile(r"^(/proc/(thread-)?self(?=/)|/dev(?=/fd/))")
_NUMBERED_PROCESS: Final = re.compile(r"/proc/\d+/(fd/\d+|cwd)")
_SHARED_MAPPING: Final = re.compile(rb"^(\w+)-(\w+) .(.).s (\w+) \S+ \d+ +(/.*)$", re.MULTILINE)
"""A line of /proc/PID/maps. The groups are its two addresses, the permission to write, the offset in the file, and the path."""


class Mapping(NamedTuple):
    """A range of a file that is mapped with `MAP_SHARED`."""

    path: str
    offset: int
    length: int
    is_writable: bool


def descriptor(thread: int, number: int) -> str:
    """Returns a path that leads to an open file, even if that has no name."""
    number = ctypes.c_int(number).value  # the register has 64 bits, but a descriptor is a signed int
    return f"/proc/{thread}/cwd" if number == CURRENT_FOLDER else f"/proc/{thread}/fd/{number}"


def cursor_and_flags(descriptor: str) -> tuple[int, int]:
    with open(descriptor.replace("/fd/", "/fdinfo/"), "rb", 0) as info:
        # The file begins like "pos: 4096 flags: 0100002".
        _, cursor, _, octal, *_ = info.read(256).split()
    return int(cursor), int(octal, 8)


def numbers_at(thread: int, address: int, layout: str) -> tuple[int, ...]:
    """`layout`: a format of the module `struct`."""
    try:
        return struct.unpack(layout, _memory(thread, address, struct.calcsize(layout)))
    except struct.error:
        raise OSError(errno.EFAULT, os.strerror(errno.EFAULT)) from None


def text_at(thread: int, address: int, max_bytes: int = _MAX_PATH_BYTES) -> str:
    return os.fsdecode(_memory(thread, address, min(max_bytes, _MAX_PATH_BYTES)).partition(b"\0")[0])


def resolve(thread: int, path: str, folder: int = CURRENT_FOLDER, *, follow: bool = False) -> str:
    """Returns the real path of what the thread means by `path`. `follow`: also if its last part is a symbolic link."""
    if not path.startswith("/"):
        path = os.path.join(os.readlink(descriptor(thread, folder)), path)
    elif link := _NUMBERED_PROCESS.match(path):  # the sandbox has its own numbers for processes
        path = os.readlink(f"/proc/{thread}/root{link[0]}") + path[link.end() :]
    else:
        path = _OWN_PROCESS.sub(f"/proc/{thread}", _STREAMS.get(path, path))
    if follow:
        return os.path.realpath(path)
    parent, last = os.path.split(path.rstrip("/"))
    return os.path.join(os.path.realpath(parent), last)


def shared_mappings(thread: int, start: int, end: int) -> Iterator[Mapping]:
    """Yields what is mapped between two addresses."""
    for low, high, write, offset, path in _SHARED_MAPPING.findall(Path(f"/proc/{thread}/maps").read_bytes()):
        first, last = max(start, int(low, 16)), min(end, int(high, 16))
        if first < last:
            yield Mapping(os.fsdecode(path), int(offset, 16) + first - int(low, 16), last - first, is_writable=write == b"w")


def _memory(thread: int, address: int, size: int) -> bytes:
    """Returns fewer bytes if the program's memory ends earlier."""
    memory = os.open(f"/proc/{thread}/mem", os.O_RDONLY)
    try:
        return os.pread(memory, size, address & _ADDRESS_MASK)
    finally:
        os.close(memory)
