"""Damages a file of another program, without any knowledge of its format."""

import os
import stat
from fnmatch import fnmatchcase
from pathlib import Path
from random import Random
from typing import Final

from sim.scenario.targets import NoTarget

CHUNK_BYTES: Final = 1 << 20


def damage_file(folder: Path, pattern: str, truncate: bool, rng: Random) -> str:
    """Flip a bit of one file below `folder`, or cut the file off there, durably. Returns what was done. `pattern`: for the file's
    path within the folder, or for its name; empty: any. Raises NoTarget if no such file has data, and OSError.

    Each written byte is equally likely. Programs fill files with zeros in advance, and damage there would test nothing."""
    files = _regular_files(folder)
    fitting = [path for path in files if fnmatchcase(str(path), pattern or "*") or fnmatchcase(path.name, pattern)]
    written = {path: size for path in fitting if (size := _written_bytes(folder / path))}
    if not written:
        names = ", ".join(map(str, files[:10])) or "none"
        raise NoTarget(f"no file with data matches {pattern or '*'!r}; its files are {names}{' ...' * (len(files) > 10)}")
    (path,) = rng.choices(list(written), list(written.values()))
    offset = rng.randrange(written[path])
    with open(folder / path, "r+b", buffering=0) as file:
        if truncate:
            file.truncate(offset)
        else:
            (byte,) = os.pread(file.fileno(), 1, offset)
            os.pwrite(file.fileno(), bytes([byte ^ 1 << rng.randrange(8)]), offset)
        os.fsync(file.fileno())
    return f"{'truncated' if truncate else 'flipped a bit of'} {path} at byte {offset:,} of {written[path]:,}"


def _regular_files(folder: Path) -> list[Path]:
    """Follows no link: the program may have made one to a file that is not its own."""
    paths = (Path(parent, name) for parent, _, names in os.walk(folder) for name in names)
    found = ((path, path.lstat()) for path in paths)
    return sorted(path.relative_to(folder) for path, about in found if stat.S_ISREG(about.st_mode))


def _written_bytes(path: Path) -> int:
    """Return the size of a file without the zeros at its end."""
    with open(path, "rb", buffering=0) as file:
        end = os.fstat(file.fileno()).st_size
        while end:
            begin = max(0, end - CHUNK_BYTES)
            chunk = os.pread(file.fileno(), end - begin, begin)
            if chunk != bytes(len(chunk)):
                return begin + len(chunk.rstrip(b"\0"))
            end = begin
    return 0
