"""Writes files and folders all or nothing. What a function has written when it returns survives a power cut.

Everything is written under another name, synced, and then renamed. So after a kill or a power cut, a replaced file has its old or
its new content, and a new folder is absent or complete.
"""

import contextlib
import errno
import os
import shutil
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from node import system
from node.io import fork, private_files
from node.io.file_lookup import exists, is_dir, is_file, is_symlink
from node.system import sync_folder as sync_folder

NEW: Final = ".new"
"""Suffix of a new file that is about to replace the file without the suffix."""
UNFINISHED: Final = ".unfinished"
"""Suffix of the hidden folder that `new_folder` fills."""
_INSIDE: Final = ".ridethrough" + UNFINISHED
"""Name of that folder if it lies inside the target."""
_REPLACEMENTS: Final = ".ridethrough-files" + UNFINISHED
"""Name of the folder that `new_files` fills inside its target."""
_MOVES: Final = ".moves"
"""A file in one of these two folders, with the names that are being moved from there to the target, in their order."""
_OF_VOLUMES: Final = frozenset({"lost+found", ".snapshot", ".snapshots", ".zfs"})
"""Folders that a file system keeps for itself at the top of a volume. A volume with nothing else is empty."""


def write_new(path: Path, data: bytes, mode: int) -> None:
    """Create a file with the permissions `mode`, completely or not at all. Raises FileExistsError if the file exists, or another
    OSError."""
    with exclusive(path.parent):
        if exists(path, follow_links=False):
            raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), str(path))
        replace(path, data, mode)


def remove(path: Path) -> None:
    """Delete a file after an error. Raises nothing if that fails too, so that the caller can report the first error."""
    with contextlib.suppress(OSError):
        path.unlink()


def replace(path: Path, data: bytes, mode: int = 0o666, owner_of: Path | None = None) -> None:
    """Create a file, or replace it atomically and durably. Processes that may write the same file must take turns (`exclusive`).

    If this process runs as root, the new file gets the owner of the old file, or of the file `owner_of`. So a node that runs as
    another user can still read it. Raises OSError."""
    move(prepare(path, data, mode, owner_of), path)


def prepare(path: Path, data: bytes, mode: int = 0o666, owner_of: Path | None = None) -> Path:
    """The first half of `replace`: write and sync the new file beside `path`. Returns its path, for `move`. Raises OSError."""
    fresh = path.with_name(path.name + NEW)
    fresh.unlink(missing_ok=True)
    owned_file = owner_of or path
    ids = system.user_and_group()
    # The mode is set before any data is written, which may be a key.
    descriptor = os.open(fresh, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
    try:
        with os.fdopen(descriptor, "wb") as file:
            if ids is not None and ids[0] == 0 and exists(owned_file):
                os.fchown(descriptor, owned_file.stat().st_uid, owned_file.stat().st_gid)
            file.write(data)
            file.flush()
            os.fsync(descriptor)
    except OSError:
        remove(fresh)
        raise
    return fresh


@contextlib.contextmanager
def exclusive(folder: Path) -> Iterator[None]:
    """Wait until no other process or thread is in such a block for this folder, and keep them out. The lock ends with its
    process. Blocks for the same folder must not be nested. Raises OSError."""
    if folder.name.endswith(UNFINISHED):  # the caller's `new_folder` holds the lock already
        yield
        return
    with system.locked(folder, opener=fork.private_descriptor):
        yield


def move(source: Path, target: Path) -> None:
    """Rename a file or folder within its parent, and make the new name durable. Raises OSError."""
    os.replace(source, target)
    sync_folder(target.parent)


def sync_path(folder: Path) -> None:
    """Make the names in a folder durable, and the names that lead to it.

    A folder above it that exists may still be new: a command that was killed can have created it."""
    folder = folder.resolve()
    sync_folder(folder)
    device = folder.stat().st_dev
    for parent in folder.parents:
        if parent.stat().st_dev != device:
            break
        with contextlib.suppress(PermissionError):  # this user has not created a folder that it cannot read
            sync_folder(parent)


def sync_tree(folder: Path) -> None:
    """Make all files and folders in a folder durable. Follows no links."""
    for path in sorted(folder.iterdir()):
        if is_symlink(path):
            continue
        if is_dir(path):
            sync_tree(path)
        elif is_file(path):
            system.sync_file(path)
    sync_folder(folder)


# New folders


@contextlib.contextmanager
def new_folder(
    target: Path, *, last: str | None = None, mode: int = private_files.FOLDER_MODE, keeps_mode: bool = False
) -> Iterator[Path]:
    """Provide a hidden folder to fill. At the end of the `with` block it becomes `target`, durably. After an exception or a kill,
    `target` is as it was, and the next call removes the remains. The hidden folder's path must not be written into a file.

    `target` must be vacant (`is_vacant`). If it is a link, the link stays. `mode` limits its permissions, because whoever
    can write to a cluster's folder controls the cluster. But a `target` that exists keeps them with `keeps_mode`, or if it
    belongs to another user. So the caller must make private what it puts there.

    Some folders cannot be replaced, such as a mount point or the current folder. Their new content is moved in name by name, and
    `last` only when the others are durable. So name the file or folder without which readers refuse the whole.

    Raises OSError, also if `target` is not vacant or another process is writing it."""
    target = Path(os.path.realpath(target))
    _require_vacant(target)
    target.parent.mkdir(parents=True, exist_ok=True)
    in_place = exists(target) and not _can_be_replaced(target)
    unfinished = target / _INSIDE if in_place else _beside(target)
    for earlier in (target / _INSIDE, unfinished):
        if exists(earlier):
            with _claimed(earlier, target):
                _discard(earlier)
    unfinished.mkdir(mode)
    with _claimed(unfinished, target):
        try:
            _require_vacant(target)  # another process may have finished meanwhile
            if exists(target) and not in_place:
                shutil.copystat(target, unfinished)
                if not keeps_mode:
                    _limit_permissions(unfinished, mode)
            yield unfinished
            sync_tree(unfinished)
            if in_place:
                if not keeps_mode:
                    with contextlib.suppress(OSError):  # it may belong to another user, or its file system may have no modes
                        _limit_permissions(target, mode)
                _list_moves(unfinished, last)
                _move_up(unfinished)
            else:
                os.rename(unfinished, target)
        except BaseException:
            with contextlib.suppress(OSError):
                _discard(unfinished)
            raise
    sync_path(target if in_place else target.parent)  # the parent of a volume need not be readable


def _limit_permissions(folder: Path, mode: int) -> None:
    folder.chmod(stat.S_IMODE(folder.stat().st_mode) & (mode | stat.S_ISGID | stat.S_ISVTX))


def remove_folder(folder: Path) -> None:
    """Undo `new_folder` in one step. Raises OSError."""
    unfinished = _beside(folder)
    shutil.rmtree(unfinished, ignore_errors=True)
    move(folder, unfinished)
    shutil.rmtree(unfinished)


def _beside(target: Path) -> Path:
    # The name is cut, so that it is not too long for the file system.
    return target.with_name(f".{target.name[:50]}{UNFINISHED}")


def is_vacant(folder: Path) -> bool:
    """Return whether a folder is absent, is empty like a new volume, or has only the remains of a `new_folder` that was killed.
    Raises OSError."""
    if not exists(folder):
        return True
    if not is_dir(folder):
        return False
    remains = {_INSIDE, *_unfinished_moves(folder / _INSIDE)}
    return all(path.name in remains or belongs_to_volume(path) for path in folder.iterdir())


def belongs_to_volume(path: Path) -> bool:
    """Return whether this is a folder such as `lost+found`, which a file system keeps for itself. Only root may be able to read
    it."""
    return path.name in _OF_VOLUMES and is_dir(path)


def _require_vacant(folder: Path) -> None:
    if not is_vacant(folder):
        raise FileExistsError(errno.EEXIST, "Not an empty folder", str(folder))


def _can_be_replaced(folder: Path) -> bool:
    """Return whether another folder can take the name of this one without a noticeable difference."""
    status = folder.stat()
    return (
        folder != folder.parent
        and not folder.name.endswith(UNFINISHED)  # an enclosing `new_folder` has locked it
        and not os.path.samestat(status, os.stat("."))  # the user's shell would be left in a deleted folder
        # This is never true on Windows, which renames no folder over another.
        and (status.st_uid, status.st_gid) == system.user_and_group()
        and os.access(folder.parent, os.R_OK | os.W_OK)
        and not any(map(belongs_to_volume, folder.iterdir()))
        and _mount_of(folder) == _mount_of(folder.parent)
    )


def _mount_of(folder: Path) -> list[str]:
    """Return what identifies the mount that contains a folder. The device would not tell a bind mount from its parent."""
    if not hasattr(os, "O_PATH") or not is_dir(Path("/proc/self/fdinfo")):  # simulations write folders on any system
        return [str(folder.stat().st_dev)]
    descriptor = os.open(folder, os.O_PATH)
    try:
        lines = Path(f"/proc/self/fdinfo/{descriptor}").read_text(encoding="utf-8").splitlines()
    finally:
        os.close(descriptor)
    return [str(folder.stat().st_dev), *(line for line in lines if line.startswith("mnt_id:"))]


@contextlib.contextmanager
def _claimed(unfinished: Path, target: Path) -> Iterator[None]:
    """Lock an unfinished folder. The lock ends with its process, which tells remains from work in progress."""
    with contextlib.ExitStack() as stack:
        try:
            locked = stack.enter_context(system.locked(unfinished, wait=False, opener=fork.private_descriptor))
            # Its owner may have renamed it between our open and our lock. A link in its place is not ours either.
            ours = os.path.samestat(locked, unfinished.lstat())
        except BlockingIOError, FileNotFoundError:
            ours = False
        if not ours:
            raise OSError(errno.EBUSY, "Another command is writing this folder", str(target))
        yield


def _list_moves(unfinished: Path, last: str | None) -> None:
    """Record durably what `_move_up` is to move."""
    names = sorted(os.listdir(unfinished), key=lambda name: (name == last, name))
    sync_folder(unfinished.parent)
    replace(unfinished / _MOVES, b"\0".join(map(os.fsencode, names)))


def _listed_moves(unfinished: Path) -> list[str]:
    try:
        names = os.fsdecode((unfinished / _MOVES).read_bytes())
    except FileNotFoundError, NotADirectoryError:
        return []
    return names.split("\0") if names else []


def _move_up(unfinished: Path) -> None:
    """Move the listed names that are still in a folder to its parent, and remove the folder."""
    target = unfinished.parent
    names = [name for name in _listed_moves(unfinished) if exists(unfinished / name, follow_links=False)]
    if len(names) > 1:
        # The last name vouches for the others, so an old file of that name must go first.
        (target / names[-1]).unlink(missing_ok=True)
        sync_folder(target)
    for name in names:
        os.replace(unfinished / name, target / name)
        sync_folder(target)
        sync_folder(unfinished)
    shutil.rmtree(unfinished)


def _unfinished_moves(unfinished: Path) -> list[str]:
    """Return the names that `_move_up` has moved, unless it has moved all of them: then they are no remains."""
    names = _listed_moves(unfinished)
    if not names:
        return []
    last = names[-1]
    if not exists(unfinished / last, follow_links=False) or exists(unfinished.parent / last, follow_links=False):
        return []
    return [name for name in os.listdir(unfinished.parent) if name in names]


def _discard(unfinished: Path) -> None:
    """Remove an unfinished folder, and what was moved out of it."""
    if unfinished.name == _INSIDE:
        for name in _unfinished_moves(unfinished):
            path = unfinished.parent / name
            if is_dir(path) and not is_symlink(path):
                shutil.rmtree(path)
            else:
                path.unlink()
        sync_folder(unfinished.parent)  # before the list of these names goes
    shutil.rmtree(unfinished)


# Several files in a folder that may have others


@contextlib.contextmanager
def new_files(target: Path, *, last: str | None = None, mode: int = private_files.FOLDER_MODE) -> Iterator[Path]:
    """Provide a hidden folder to fill with files. At the end of the `with` block they replace those of the same names in
    `target`, durably. If `target` is vacant, this is `new_folder`. Raises OSError.

    No old file is touched before all new ones are durable. While they are being renamed, the file `last` is absent and
    `is_half_replaced` is true. If a kill interrupts that, the next call finishes it first."""
    if is_vacant(target):
        is_new = not exists(target)
        with new_folder(target, last=last, mode=mode, keeps_mode=True) as unfinished:
            if is_new:
                private_files.give_to_sudo_caller(unfinished)
            yield unfinished
        return
    target.mkdir(exist_ok=True)  # for its error, if this is a file
    unfinished = target.resolve() / _REPLACEMENTS
    for earlier in (unfinished.with_name(_INSIDE), unfinished):
        if exists(earlier):
            with _claimed(earlier, target):
                _move_up(earlier)
    unfinished.mkdir(mode)
    with _claimed(unfinished, target):
        try:
            yield unfinished
            sync_tree(unfinished)
        except BaseException:
            shutil.rmtree(unfinished, ignore_errors=True)
            raise
        _list_moves(unfinished, last)
        _move_up(unfinished)
    sync_path(target)


def is_half_replaced(folder: Path) -> bool:
    """Return whether `new_files` has begun to rename files into this folder, and has not finished. Raises OSError."""
    hidden = (folder / _INSIDE, folder / _REPLACEMENTS)
    return any(exists(unfinished / name, follow_links=False) for unfinished in hidden for name in _listed_moves(unfinished))
