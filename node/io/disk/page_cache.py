"""Removes a file from the kernel's page cache, so that later reads come from the disk.

If Linux fails to write a page, it reports the error to one fsync and marks the page as clean. Reads then return bytes that the
disk does not have, and later fsyncs succeed without writing them (Rebello et al., "Can Applications Recover from fsync
Failures?", USENIX ATC 2020).

So a node that starts *reloads* its segments, its snapshots and the files that reserve space, in these steps:

1. It syncs the file. A killed process leaves dirty pages, and the kernel does not drop those.
2. It drops the file's pages from the cache.
3. ext4 may answer reads of the blocks that it failed to write with EIO, until the next mount shows zeros there. The node writes
   these zeros, but only to blocks of which the file system says that they have no place on the disk yet.
4. If pages remain, because another program has mapped the file, it compares them with the disk. If they differ, it does not
   start.
"""

import contextlib
import ctypes
import errno
import fcntl
import mmap
import os
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import Final

_WINDOW_BYTES: Final = 4 << 20
"""Bytes of a file that are examined at once."""
_mincore: Final = ctypes.CDLL(None, use_errno=True).mincore
_mincore.argtypes = (ctypes.c_void_p, ctypes.c_size_t, ctypes.c_char_p)

# From linux/fiemap.h.
_FIEMAP: Final = 0xC020660B
_REQUEST: Final = struct.Struct("=QQ4xII4x")  # start, length, extents returned, extents wanted
_EXTENT: Final = struct.Struct("=Q8xQ16xI12x")  # start, length, flags
_NO_PLACE_YET: Final = 0x4  # FIEMAP_EXTENT_DELALLOC


def drop(path: Path) -> bool:
    """Write a file's dirty pages, and drop all its pages. Returns False if pages remain that differ from the disk: the kernel
    keeps those that another process has mapped. Raises OSError."""
    with path.open("rb", buffering=0) as file:
        fd = file.fileno()
        size = os.fstat(fd).st_size
        _flush_and_drop(fd)
        # ext4 may answer reads of the blocks that it failed to write with EIO, until it is mounted again and shows zeros.
        # So write these zeros now. Other unreadable blocks may hold synced data, and must stay errors.
        for start, length in [extent for extent in _never_written(fd) if not _is_readable(fd, *extent)]:
            with path.open("r+b") as writer:
                writer.seek(start)
                writer.write(bytes(length))
                writer.truncate(size)
            _flush_and_drop(fd)
        windows = [(start, min(_WINDOW_BYTES, size - start)) for start in range(0, size, _WINDOW_BYTES)]
        kept = [window for window in windows if _is_cached(fd, *window)]
        return all(_is_on_disk(path, start, os.pread(fd, length, start)) for start, length in kept)


def release(fd: int, size: int) -> None:
    """Tell the kernel that the first `size` bytes of a file, which are synced, will not be read soon. It may ignore this."""
    with contextlib.suppress(OSError):
        os.posix_fadvise(fd, 0, size, os.POSIX_FADV_DONTNEED)


def _flush_and_drop(fd: int) -> None:
    os.fdatasync(fd)  # first, because the kernel drops only clean pages, and a killed process leaves dirty ones
    os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)


def _never_written(fd: int) -> Iterator[tuple[int, int]]:
    """Yields (start, length) of the parts of a synced file that still wait for a place on the disk. Yields nothing if the file
    system does not tell."""
    start = 0
    while True:
        buffer = bytearray(_REQUEST.pack(start, 1 << 62, 0, 1) + bytes(_EXTENT.size))
        try:
            fcntl.ioctl(fd, _FIEMAP, buffer)
        except OSError:
            return
        first, length, flags = _EXTENT.unpack_from(buffer, _REQUEST.size)
        if first + length <= start:  # no further extent
            return
        if flags & _NO_PLACE_YET:
            yield first, length
        start = first + length


def _is_readable(fd: int, start: int, length: int) -> bool:
    try:
        os.pread(fd, min(length, mmap.PAGESIZE), start)
    except OSError as error:
        if error.errno != errno.EIO:
            raise
        return False
    return True


def _is_cached(fd: int, start: int, length: int) -> bool:
    """Whether a page of this part of the file may be in the cache."""
    pages = ctypes.create_string_buffer(-(-length // mmap.PAGESIZE))
    try:
        # ctypes gives the address of writable memory only. Nothing is read or written through this mapping.
        with mmap.mmap(fd, length, access=mmap.ACCESS_COPY, offset=start) as mapped:
            failed = _mincore(ctypes.addressof(ctypes.c_char.from_buffer(mapped)), length, pages)
    except OSError:
        return True
    return bool(failed) or any(state & 1 for state in pages.raw)


def _is_on_disk(path: Path, start: int, cached: bytes) -> bool:
    """Whether a read that bypasses the cache returns these bytes. True if the file system has no such reads."""
    try:
        with open(os.open(path, os.O_RDONLY | os.O_DIRECT), "rb", buffering=0) as file, mmap.mmap(-1, _WINDOW_BYTES) as aligned:
            return aligned[: os.preadv(file.fileno(), [aligned], start)] == cached
    except OSError as error:
        if error.errno not in (errno.EINVAL, errno.EIO):
            raise
        return error.errno == errno.EINVAL
