"""What a recording means in terms of files: which file lies where on the disk, and when names changed."""

from __future__ import annotations

import contextlib
import ctypes
import fcntl
import os
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

from sim.local.recorded_disk.file_systems import FileSystem

_libc: Final = ctypes.CDLL(None, use_errno=True)

_FIEMAP, _FIEMAP_SYNC, _MAX_EXTENTS = 0xC020660B, 1, 512
_MAP: Final = struct.Struct("=QQIIII")
_EXTENT: Final = struct.Struct("=QQQ32x")

_MOVED_FROM, _MOVED_TO, _CREATE, _DELETE, _IS_FOLDER = 0x40, 0x80, 0x100, 0x200, 1 << 30
_EVENT: Final = struct.Struct("=iIII")


class Extent(NamedTuple):
    """A piece of a file on the disk."""

    offset: int
    size: int
    name: str
    offset_in_file: int


def journal_name(file_system: str) -> str:
    """Returns the name of the extents that are a file system's own journal."""
    return f"{file_system}'s journal"


def extents(folder: Path, image: int, file_system: FileSystem) -> list[Extent]:
    """Returns where the files below a folder and the journal lie, in the order of the disk. `image`: the content of the disk."""
    found = [Extent(offset, size, journal_name(file_system.name), 0) for offset, size in file_system.journal(image)]
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        on_disk = file_system.address_map(descriptor)
    finally:
        os.close(descriptor)
    for parent, _, names in os.walk(folder):
        for path in (Path(parent, name) for name in names):
            if path.is_symlink() or not path.is_file():
                continue
            answer = bytearray(_MAP.pack(0, (1 << 64) - 1, _FIEMAP_SYNC, 0, _MAX_EXTENTS, 0) + bytes(_MAX_EXTENTS * _EXTENT.size))
            with contextlib.suppress(OSError), open(path, "rb") as file:
                fcntl.ioctl(file, _FIEMAP, answer)
            for number in range(_MAP.unpack_from(answer)[3]):
                in_file, address, size = _EXTENT.unpack_from(answer, _MAP.size + number * _EXTENT.size)
                if offset := on_disk(address):  # a small file may lie within the metadata
                    found.append(Extent(offset, size, str(path.relative_to(folder)), in_file))
    return sorted(found)


class NameChanges:
    """Watches a folder, and all below it, for files that are created, renamed or removed. It misses what happens in a new folder
    before the next `read`, so it serves to aim and to explain, and never to judge."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._events: int = _libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        self._watched: dict[int, Path] = {}
        self._moved = Path()
        self._watch(folder)

    def _watch(self, folder: Path) -> None:
        for parent, _, _ in os.walk(folder):
            watch = _libc.inotify_add_watch(self._events, os.fsencode(parent), _MOVED_FROM | _MOVED_TO | _CREATE | _DELETE)
            self._watched[watch] = Path(parent).relative_to(self._folder)

    def read(self) -> Iterator[str]:
        """Yields the changes since the last call, in words."""
        try:
            data, at = os.read(self._events, 1 << 16), 0
        except OSError:  # there are none, or this user has no watches left
            return
        while at < len(data):
            watch, mask, _, size = _EVENT.unpack_from(data, at)
            at += _EVENT.size + size
            path = self._watched.get(watch, Path()) / os.fsdecode(data[at - size : at].rstrip(b"\0"))
            if mask & _IS_FOLDER and mask & (_CREATE | _MOVED_TO):
                self._watch(self._folder / path)
            if mask & _MOVED_FROM:
                self._moved = path
            elif mask & _MOVED_TO:
                yield f"rename {self._moved} to {path}"
            elif mask & (_CREATE | _DELETE):
                yield f"{'create' if mask & _CREATE else 'remove'} {path}"

    def close(self) -> None:
        with contextlib.suppress(OSError):
            os.close(self._events)
