"""Finds out which files exist, without taking an error for "absent".

`Path.exists`, `is_file`, `is_dir` and their twins in `os.path` answer False after every OSError, and `glob` and `walk` leave out
what they cannot read. An intact journal behind a wrong permission or a failing disk would then look like a wiped one. The
functions here say "absent" only if the operating system does, and raise every other OSError. tests/node/io/test_file_lookup.py
keeps the others out of the packages that handle data, keys and backups.
"""

import contextlib
import errno
import os
import stat
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final

_ABSENT: Final = (FileNotFoundError, NotADirectoryError, ValueError)
"""The errors which prove that there is no such file. ValueError is for a name that no file can have, as with a zero byte."""

_CHECK_RIGHTS: Final = "Check the owner and the permissions of this path and of the folders above it (a folder needs `x`, too)"
_CHECK_DISK: Final = "Check the disk and its mount, and see what `dmesg` says"
_ADVICE: Final = {
    errno.EACCES: _CHECK_RIGHTS,
    errno.EPERM: _CHECK_RIGHTS,
    errno.EIO: _CHECK_DISK,
    errno.ESTALE: _CHECK_DISK,
    errno.ENOTCONN: _CHECK_DISK,  # the process behind a FUSE mount has ended
    errno.ELOOP: "Correct the link in this path that leads back to itself",
}


def _mode(path: Path, *, follow_links: bool = True) -> int | None:
    try:
        return os.stat(path, follow_symlinks=follow_links).st_mode
    except _ABSENT:
        return None


def exists(path: Path, *, follow_links: bool = True) -> bool:
    """Return whether anything has this path. Without `follow_links`, a link to nothing counts, too. Raises OSError."""
    return _mode(path, follow_links=follow_links) is not None


def is_file(path: Path) -> bool:
    """Return whether this is a regular file, or a link to one. Raises OSError."""
    return stat.S_ISREG(_mode(path) or 0)


def is_dir(path: Path) -> bool:
    """Return whether this is a folder, or a link to one. Raises OSError."""
    return stat.S_ISDIR(_mode(path) or 0)


def is_symlink(path: Path) -> bool:
    """Return whether this is a symbolic link. Raises OSError."""
    return stat.S_ISLNK(_mode(path, follow_links=False) or 0)


def require_readable(path: Path) -> None:
    """Raise OSError if there is something at this path that cannot be opened as a file. It may be absent."""
    with contextlib.suppress(*_ABSENT):
        path.open("rb").close()


def _names_in(folder: Path) -> list[str]:
    try:
        return sorted(os.listdir(folder))
    except _ABSENT:
        return []


def glob(folder: Path, pattern: str) -> list[Path]:
    """Return the paths in a folder that match a pattern such as `*/config.toml`, sorted. There is no `**`. Raises OSError."""
    first, _, rest = pattern.partition("/")
    found = [folder / name for name in _names_in(folder) if fnmatchcase(name, first)]
    if not rest:
        return found
    return [*glob(inner, rest) for inner in found]


def files_below(folder: Path) -> list[Path]:
    """Return the files in a folder and in all its subfolders, sorted. Follows no link to a folder. Raises OSError."""
    found = []
    for path in glob(folder, "*"):
        if is_file(path):
            found.append(path)
        elif not is_symlink(path):
            found += files_below(path)
    return found


def with_advice(problem: str, error: OSError) -> str:
    """Return the sentence `problem`, followed by what to do about this kind of error, if that is known."""
    advice = _ADVICE.get(error.errno or 0)
    return f"{problem}. {advice}" if advice else problem


def explain(error: OSError) -> str:
    """Return a message for the user: which path has failed, why, and what to do."""
    if error.filename is None or not error.strerror:
        return with_advice(f"{type(error).__name__}: {error}", error)
    return with_advice(f"{error.filename}: {error.strerror}", error)


def why_no_file(path: Path) -> str:
    """Return a message for the user if there is no file at this path, or if that is not known. Otherwise an empty string."""
    try:
        return "" if is_file(path) else f"{path}: no such file"
    except OSError as error:
        return explain(error)
