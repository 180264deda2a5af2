"""The cache folder, for files that take long to make and can be made again. Nothing is ever written into the installed package:
it may be read-only, and pip would leave such files behind."""

import contextlib
import hashlib
import os
import stat
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from node import system

VARIABLE: Final = "RIDETHROUGH_CACHE"
"""The environment variable that names the cache folder."""
MAX_FILES: Final = 32
"""Maximum number of files of one kind in a folder. Several machines, Python versions and releases may share it."""
_CHECKSUM_BYTES: Final = 32
"""Bytes of the checksum at the beginning of a file."""


def folders() -> Iterator[Path]:
    """Yield the folders in which files are looked for, the preferred one first. They need not exist or be writable."""
    if named := os.environ.get(VARIABLE):
        yield Path(named).absolute()
    with contextlib.suppress(RuntimeError):  # there is no home folder
        yield Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "ridethrough"
    with contextlib.suppress(OSError):
        if _is_private(_temporary_folder()):
            yield _temporary_folder()


def writable_folder() -> Path | None:
    """Return the first of `folders` that is writable, and create it if it is missing. Returns None if there is none."""
    for folder in folders():
        with contextlib.suppress(OSError):
            folder.mkdir(parents=True, exist_ok=True)
            if os.access(folder, os.W_OK | os.X_OK):
                return folder
    with contextlib.suppress(OSError):
        _temporary_folder().mkdir(mode=0o700)
    with contextlib.suppress(OSError):
        if _is_private(_temporary_folder()):
            return _temporary_folder()
    return None


def _temporary_folder() -> Path:
    """Return the last resort, for users without a writable home folder, as in many containers. Raises OSError."""
    ids = system.user_and_group()
    if ids is None:
        raise PermissionError("this system cannot tell who owns a temporary folder")
    return Path(tempfile.gettempdir()) / f"ridethrough.cache.{ids[0]}"


def _is_private(folder: Path) -> bool:
    """Whether only this user can write to a folder. Anybody can take a name in /tmp first, and cached files are run as code."""
    found = folder.lstat()
    return stat.S_ISDIR(found.st_mode) and found.st_uid == os.geteuid() and not found.st_mode & 0o022


def read(name: str) -> bytes | None:
    """Return the contents of a cached file, or None if no folder has an undamaged one."""
    for folder in folders():
        try:
            stored = (folder / name).read_bytes()
        except OSError:
            continue
        checksum, data = stored[:_CHECKSUM_BYTES], stored[_CHECKSUM_BYTES:]
        if checksum == hashlib.sha256(data).digest():
            with contextlib.suppress(OSError):
                # `write` removes the files that were not used for longest.
                os.utime(folder / name, follow_symlinks=os.utime not in os.supports_follow_symlinks)
            return data
    return None


def write(folder: Path, name: str, data: bytes) -> None:
    """Store a file durably, so that a node does not have to make it again after a power failure. Raises OSError.

    `name` has the form KIND.KEY. Of each kind, `MAX_FILES` are kept."""
    folder.mkdir(parents=True, exist_ok=True)
    with tempfile.NamedTemporaryFile(dir=folder, prefix=f"{name}.", delete=False) as file:
        try:
            file.write(hashlib.sha256(data).digest() + data)
            file.flush()
            # Root may fill the cache of a service.
            os.chmod(file.fileno() if os.chmod in os.supports_fd else file.name, 0o644)
            os.fsync(file.fileno())
            file.close()  # Windows neither renames nor deletes an open file
            os.replace(file.name, folder / name)
        except BaseException:
            with contextlib.suppress(OSError):
                file.close()
            os.unlink(file.name)
            raise
    with contextlib.suppress(OSError):  # not every file system can sync a folder
        system.sync_folder(folder)
    with contextlib.suppress(OSError):  # another process may be removing the same files
        kind, _, _ = name.partition(".")
        by_use = sorted(folder.glob(f"{kind}.*"), key=lambda path: path.lstat().st_mtime)
        for unused in by_use[:-MAX_FILES]:
            unused.unlink()


def read_or_make(name: str, make: Callable[[], bytes], waiting: Callable[[], None], not_kept: Callable[[str], None]) -> bytes:
    """Return the contents of a cached file. If it is missing, one process calls `make`, and the others wait for that one.

    `waiting` is called before such a wait. `not_kept` is called with the reason if the file cannot be stored."""
    if (data := read(name)) is not None:
        return data
    folder = writable_folder()
    if folder is None:
        not_kept("no cache folder is writable")
        return make()
    with _locked(folder, waiting):
        if (data := read(name)) is not None:
            return data
        data = make()
        try:
            write(folder, name, data)
        except OSError as error:
            not_kept(f"{folder}: {error.strerror or error}")
        return data


@contextlib.contextmanager
def _locked(folder: Path, waiting: Callable[[], None]) -> Iterator[None]:
    """Hold the lock of a folder. The kernel releases it if the process is killed."""
    with contextlib.ExitStack() as stack:
        with contextlib.suppress(OSError):  # without locks, each process does the work itself
            try:
                stack.enter_context(system.locked(folder, wait=False))
            except BlockingIOError:
                waiting()
                stack.enter_context(system.locked(folder))
        yield
