"""Finds what other accounts could read or change."""

import contextlib
import os
import stat
from collections.abc import Iterator
from pathlib import Path


@contextlib.contextmanager
def no_umask() -> Iterator[None]:
    """Let new files have the mode that their maker asks for, also in new processes."""
    before = os.umask(0)
    try:
        yield
    finally:
        os.umask(before)


def mode(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


def open_to_others(folder: Path) -> set[str]:
    """Return the files and folders below `folder` that give others any right, except those inside a private folder."""
    found = set()
    for path in folder.iterdir():
        if path.is_symlink() or not mode(path) & 0o077:
            continue
        found.add(path.name)
        if path.is_dir():
            found |= {f"{path.name}/{name}" for name in open_to_others(path)}
    return found
