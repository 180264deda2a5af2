"""The safe way to run the model's loops: as ordinary numba functions. It needs no internals of numba or numpy, and is taken if
`object_code.py` cannot be. A node then imports numba at each start, and each call takes a little longer.

numba can keep compiled functions in files, but it does not sync them, and has no checksums. After a power failure they could be
anything. So it only ever sees a temporary folder, whose contents are kept in a file of `node.cache`."""

import hashlib
import inspect
import tempfile
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Any

import numba

from node import cache
from node.ranking.arithmetic.expiry_loops import LOOPS
from node.ranking.compiling.object_code import Loop


def stamp() -> str:
    """Return a hash of the paths and times of the loops' source files. numba ignores its files if one of them has changed."""
    sources = sorted({Path(inspect.getfile(function)) for _, function in LOOPS.values()})
    return hashlib.sha256(repr([(str(source), source.stat().st_mtime) for source in sources]).encode()).hexdigest()[:8]


def make(keep_lock: Collection[str]) -> dict[str, bytes]:
    """Compile all loops, and return numba's files: path -> contents. `keep_lock`: as for `load`."""
    with _temporary_folder() as folder:
        _compile(folder, keep_lock)
        return {str(path.relative_to(folder)): path.read_bytes() for path in Path(folder).rglob("*") if path.is_file()}


def load(files: Mapping[str, bytes], keep_lock: Collection[str]) -> dict[str, Loop]:
    """Return all loops by name, from the result of `make`. Those named in `keep_lock` keep the global interpreter lock."""
    with _temporary_folder() as folder:
        for name, data in files.items():
            path = Path(folder, name)
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(data)
        return _compile(folder, keep_lock)


def _temporary_folder() -> tempfile.TemporaryDirectory[str]:
    """In a container, the cache folder may be the only writable one."""
    return tempfile.TemporaryDirectory(prefix="numba-", dir=cache.writable_folder())


def _compile(folder: str, keep_lock: Collection[str]) -> dict[str, Loop]:
    """Let numba load each loop from this folder, or compile it and store it there."""
    settings: Any = numba.config  # numba has only one setting for the whole process
    before, settings.CACHE_DIR = settings.CACHE_DIR, folder
    try:
        return {
            name: numba.njit(signature, cache=True, nogil=name not in keep_lock, error_model="numpy")(function)
            for name, (signature, function) in LOOPS.items()
        }
    finally:
        settings.CACHE_DIR = before
