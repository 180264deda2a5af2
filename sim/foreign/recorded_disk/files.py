"""What a recording means in terms of files: which file lies where on the disk."""

import contextlib
import fcntl
import os
import struct
from pathlib import Path
from typing import Final, NamedTuple

from sim.foreign.recorded_disk.file_systems import FileSystem

_FIEMAP, _FIEMAP_SYNC, _MAX_EXTENTS = 0xC020660B, 1, 512
_MAP: Final = struct.Struct("=QQIIII")
_EXTENT: Final = struct.Struct("=QQQ32x")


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
