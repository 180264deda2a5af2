"""The dirty pages of files: data that a program has written, and that the kernel has not yet sent to the disk."""

import contextlib
import ctypes
import mmap
import os
import stat
import struct
from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random
from typing import Final

_libc: Final = ctypes.CDLL(None, use_errno=True)
_CACHESTAT: Final = 451
_WRITE, _WAIT = 2, 4
_COUNTS: Final = struct.Struct("=8xQ24x")
_OPEN: Final = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK
"""Looking must not change the disk, or wait for the program."""
PAGE: Final = mmap.PAGESIZE


def _dirty_pages(file: int, first: int = 0, pages: int = 0) -> int | None:
    """Count them in a range, or with no `pages` up to the end. None: the kernel does not tell, as before Linux 6.5."""
    counts = ctypes.create_string_buffer(_COUNTS.size)
    if _libc.syscall(ctypes.c_long(_CACHESTAT), file, struct.pack("=QQ", first * PAGE, pages * PAGE), counts, 0) < 0:
        return None
    return int(_COUNTS.unpack(counts.raw)[0])


def shows_dirty_pages(folder: int) -> bool:
    """Whether the kernel tells which pages are dirty. `folder`: any descriptor in the file system."""
    return _dirty_pages(folder) is not None


@contextlib.contextmanager
def _opened(path: Path | str, flags: int = 0) -> Iterator[int]:
    descriptor = os.open(path, _OPEN | os.O_NOATIME | flags)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def _files(folder: Path) -> Iterator[str]:
    """Yields the regular files below a folder, by their relative names."""
    prefixes = [""]
    while prefixes:
        prefix = prefixes.pop()
        # The program may remove anything at any time.
        with contextlib.suppress(OSError), _opened(folder / prefix, os.O_DIRECTORY) as parent:
            for entry in list(os.scandir(parent)):
                if entry.is_dir(follow_symlinks=False):
                    prefixes.append(f"{prefix}{entry.name}/")
                elif entry.is_file(follow_symlinks=False):
                    yield prefix + entry.name


def dirty_files(folder: Path) -> dict[str, int]:
    """Returns the files below a folder that have dirty pages, with the size of these in bytes. If the kernel does not tell,
    these are all files, with the size 0."""
    found = {}
    for name in _files(folder):
        with contextlib.suppress(OSError), _opened(f"{folder}/{name}") as file:
            pages = _dirty_pages(file)
            if pages != 0:
                found[name] = (pages or 0) * PAGE
    return found


def write_back_some(path: Path, rng: Random, has_written: Callable[[], bool]) -> bool:
    """Send a few random dirty pages of a file to the disk, without a flush, as the kernel may at any time. Returns whether it had
    any. `has_written`: whether the disk has got something."""
    with contextlib.suppress(OSError), _opened(path) as file:
        status = os.fstat(file)
        total = -(-status.st_size // PAGE) if stat.S_ISREG(status.st_mode) else 0
        page, pages = _random_dirty_page(file, total, rng), rng.choice((1, 1, 2, 8))
        # If the kernel does not tell which pages are dirty, the range grows until it has met one.
        while total and _send(file, page // pages * pages * PAGE, pages * PAGE, _WRITE | _WAIT):
            if has_written():
                return True
            if pages >= total:
                break
            pages *= 2
    return False


def write_back(path: Path, offset: int, size: int) -> None:
    """Send the dirty pages that hold a range of a file to the disk, without a flush."""
    with contextlib.suppress(OSError), _opened(path) as file:
        _send(file, offset, size, _WRITE | _WAIT)


def begin_write_back(path: Path) -> None:
    """Start to send all dirty pages of a file to the disk, which is the first step of a sync, and return at once."""
    with contextlib.suppress(OSError), _opened(path) as file:
        _send(file, 0, 0, _WRITE)


def _send(file: int, offset: int, size: int, flags: int) -> bool:
    return bool(_libc.sync_file_range(file, ctypes.c_int64(offset), ctypes.c_int64(size), flags) == 0)


def _random_dirty_page(file: int, pages: int, rng: Random) -> int:
    """Halve the file until one page is left. A lone dirty page, such as a header, is so drawn more often than one of a run."""
    first = 0
    while pages > 1:
        half = pages // 2
        halves = [(first, half), (first + half, pages - half)]
        first, pages = rng.choice([one for one in halves if _dirty_pages(file, *one)] or halves)
    return first
