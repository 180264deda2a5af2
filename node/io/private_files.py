"""Makes files and folders that only their owner can use, whatever the umask is. Whatever may hold users' data is made here, or
with the modes that this module names.

The mode is given to the call that creates the file, so others have no moment in which they could open it. The umask is never
changed, because it belongs to all threads of the caller's program.

Under sudo, the owner is the user who called sudo, who could otherwise not open the results of the command.
"""

import contextlib
import errno
import os
import stat
from pathlib import Path
from typing import Final
lazy import tempfile

from node import system
from node.io.file_lookup import is_dir

FILE_MODE: Final = 0o600
FOLDER_MODE: Final = 0o700
_OF_OTHERS: Final = stat.S_IRWXG | stat.S_IRWXO


def opener(path: str | Path, flags: int) -> int:
    """The `opener` for a call of `open` that writes. A file that exists is closed to others before anything is written to it. A
    link is followed, and a pipe or a device stays as it is. Raises OSError."""
    try:
        descriptor = os.open(path, flags | os.O_EXCL, FILE_MODE)
    except FileExistsError:
        if flags & os.O_EXCL:
            raise
        return _open_existing(path, flags)
    give_to_sudo_caller(descriptor)
    return descriptor


def _open_existing(path: str | Path, flags: int) -> int:
    # The old content stays until it is clear that the new one may be written.
    descriptor = os.open(path, flags & ~os.O_TRUNC, FILE_MODE)
    try:
        if stat.S_ISREG(os.fstat(descriptor).st_mode):
            _close_to_others(descriptor, path)
            if flags & os.O_TRUNC:
                os.ftruncate(descriptor, 0)
    except OSError:
        os.close(descriptor)
        raise
    return descriptor


def _close_to_others(descriptor: int, path: str | Path) -> None:
    status = os.fstat(descriptor)
    if system.user_and_group() is None or not status.st_mode & _OF_OTHERS:
        return
    try:
        os.fchmod(descriptor, stat.S_IMODE(status.st_mode) & ~_OF_OTHERS)
    except OSError:
        # Either the file is another user's, or its file system has no modes, so that a new file would be no better.
        if _has_modes(Path(os.path.realpath(path)).parent):
            reason = "it belongs to another user, and cannot be made private; remove it first"
            raise PermissionError(errno.EPERM, reason, str(path)) from None


def _has_modes(folder: Path) -> bool:
    """Return whether a new file in this folder would be private. If none can be made, the answer is the careful one."""
    try:
        with tempfile.TemporaryFile(dir=folder) as probe:
            return not os.fstat(probe.fileno()).st_mode & _OF_OTHERS
    except OSError:
        return True


def write_bytes(path: Path, data: bytes) -> None:
    """Create or overwrite a private file. Raises OSError."""
    with open(path, "wb", opener=opener) as file:
        file.write(data)


def write_text(path: Path, text: str) -> None:
    """Create or overwrite a private file in UTF-8. Raises OSError."""
    with open(path, "w", encoding="utf-8", opener=opener) as file:
        file.write(text)


def make_folder(folder: Path, *, exist_ok: bool = True) -> None:
    """Make a private folder. One that exists keeps its mode, because the user may share it. Missing parents are made as the umask
    says. Raises OSError."""
    try:
        folder.mkdir(FOLDER_MODE, parents=True)
    except OSError:
        # Not only FileExistsError: a read-only file system may report its own error first.
        if not exist_ok or not is_dir(folder):
            raise
    else:
        give_to_sudo_caller(folder)


def sudo_caller() -> tuple[int, int] | None:
    """Return the ids of the user and the group that have become root through sudo, or None if there are none."""
    own = system.user_and_group()
    if own is None or own[0] != 0:
        return None
    uid, gid = os.environ.get("SUDO_UID", ""), os.environ.get("SUDO_GID", "")
    if not uid.isdecimal() or not gid.isdecimal() or int(uid) == 0:
        return None
    return int(uid), int(gid)


def give_to_sudo_caller(new: int | Path) -> None:
    """Under sudo, give its caller an open file, or a folder, that this process has just made."""
    caller = sudo_caller()
    if caller is None:
        return
    with contextlib.suppress(OSError):  # the file system has no owners, or this container lacks that user
        if isinstance(new, int):
            os.fchown(new, *caller)
        else:
            os.lchown(new, *caller)
