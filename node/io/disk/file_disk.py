"""`FileDisk`: the interface `node.disk.Disk` on real files.

Durability: `Sync` calls fdatasync, which makes the bytes and the length of the file durable. Space is reserved in advance with
posix_fallocate. While appends stay within it, the length does not change, and fdatasync has less to write. `SyncDirectory` makes
file names durable.

Errors: after a failure the disk is unusable, and every later call raises the same DiskError. Nothing is retried: after a failed
fsync, the kernel may have dropped the unsynced data, and may still report success the next time. A full disk is no failure. If an
operation has no space, it raises NoSpace, changes nothing, and can be repeated. Operations that need none still work.
"""

import contextlib
import errno
import fcntl
import os
import stat
import threading
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final

from node.disk import (
    Append,
    Create,
    DiskError,
    NoSpace,
    Op,
    Reload,
    Remove,
    Rename,
    Reserve,
    Sync,
    SyncDirectory,
    Truncate,
    written_bytes,
)
from node.io import private_files
from node.io.disk import page_cache
from node.io.disk.durability_marks import NAME, Marks
from node.io.durable_file import sync_folder
from node.io.file_lookup import exists, is_dir, is_file, with_advice

_UNSUPPORTED: Final = (errno.EOPNOTSUPP, errno.ENOSYS, errno.EINVAL)
"""Errors of posix_fallocate on file systems that cannot reserve space."""
RESERVE_SHARE: Final = 32
"""A journal reserves at most 1 / RESERVE_SHARE of the file system."""
_FULL: Final = (errno.ENOSPC, errno.EDQUOT)
"""Errors for lack of disk space."""
LARGE_FILE_BYTES: Final = 64 << 20
FREED_AT_ONCE_BYTES: Final = 8 << 20
"""The space of a removed file of at least `LARGE_FILE_BYTES` bytes is freed in steps of this size. Freeing 500 MB at once can
delay the journal's writes for so long that the leader resigns."""
PLENTY: Final = 4
"""If this many times its size is free, another thread frees a large segment, so that the journal's writes do not wait for it."""
SEGMENT_SUFFIX: Final = ".seg"
"""How the names of the journal's files end."""
UNCACHE_BYTES: Final = 2 << 20
"""The journal's files are read only at a start. So whenever this many more bytes are synced, they are dropped from the kernel's
page cache. Later writes then reuse these pages, which is much faster than getting unused ones, above all in a virtual machine."""
_ZEROS: Final = bytes(1 << 16)
_sync_data: Callable[[int], None] = getattr(os, "fdatasync", os.fsync)


def _write_all(fd: int, data: bytes, offset: int) -> None:
    while data:
        written = os.pwrite(fd, data, offset)
        data, offset = data[written:], offset + written


class _File:
    """An open file. `end`: offset of the next append. `size`: length of the file, including reserved space. `reserve`: how many
    more bytes to reserve when the file must grow. `synced`: the bytes below this offset are durable."""

    __slots__ = ("end", "fd", "reserve", "size", "synced")

    def __init__(self, fd: int, size: int, reserve: int) -> None:
        self.fd = fd
        self.end = size
        self.size = size
        self.reserve = reserve
        self.synced = size


class FileDisk:
    """A folder of real files. Only one process can open it at a time. Several threads may call `perform` at the same time, for
    different files.

    With `marks_folder` (a second folder on the same file system), this class also records there which data is durable, in
    durability marks. After the process was killed, a power cut can then be simulated. See `node.io.disk.durability_marks`."""

    def __init__(self, folder: Path, marks_folder: Path | None = None) -> None:
        """Open the folder, and create it if it does not exist. Raises DiskError if another process has it open, if the marks in
        `marks_folder` are invalid, or if a system call fails."""
        self._folder = folder
        self._removed: dict[int, list[tuple[str, int]]] = {}
        """Thread -> names and descriptors of removed files whose space is not freed yet."""
        self._freeing: threading.Thread | None = None
        self._files: dict[str, _File] = {}
        self._names = threading.RLock()
        """Protects name operations and `_files`. Never locked during a write or an fsync of a file."""
        self._failed: DiskError | None = None
        """The first failure. Every later call raises it again."""
        self._marks: Marks | None = None
        self._directory = -1
        """File descriptor of the folder, which is also locked; -1 if the disk is closed."""
        self._handlers: dict[type, Callable[[Any], None]] = {
            Append: self._append,
            Sync: self._sync,
            SyncDirectory: self._sync_directory,
            Create: self._create,
            Reserve: self._reserve,
            Rename: self._rename,
            Remove: self._remove,
            Truncate: self._truncate,
            Reload: self._reload,
        }
        if not self._call("stat", ".", is_dir, folder):
            self._call("mkdir", ".", folder.mkdir, private_files.FOLDER_MODE, True, True)
            self._call("fsync", "..", sync_folder, folder.parent)
        self._directory = self._call("open", ".", os.open, folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            fcntl.flock(self._directory, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            os.close(self._directory)
            self._directory = -1
            self._failed = DiskError(
                f"the data folder {folder} is in use by another process (flock: {error.strerror}); "
                "stop that process or use another folder"
            )
            raise self._failed from None
        if marks_folder is not None:
            try:
                self._marks = self._write_mark(".", Marks, folder, marks_folder)
            except ValueError as flaw:
                self.close()
                raise DiskError(str(flaw)) from None
            except DiskError:
                self.close()
                raise

    def _call(self, what: str, name: str, call: Callable[..., Any], *args: Any) -> Any:
        """Returns `call(*args)`. If that raises OSError, marks the disk as failed, and raises a DiskError that names the system
        call `what` and the file `name`."""
        try:
            return call(*args)
        except OSError as error:
            raise self._fail(what, name, error) from error

    def _fail(self, what: str, name: str, error: OSError) -> DiskError:
        """Mark the disk as failed. Returns the error to raise."""
        if self._failed is None:
            code = errno.errorcode.get(error.errno or 0, "error")
            message = "no space left on the disk" if error.errno in _FULL else error.strerror or error
            self._failed = DiskError(with_advice(f"{self._folder / name}: {what} failed: {code} ({message})", error))
        return self._failed

    def _no_space(self, name: str) -> NoSpace:
        return NoSpace(f"{self._folder / name}: no space left on the disk")

    def _write_mark(self, name: str, call: Callable[..., Any], *args: Any) -> Any:
        """Write a durability mark with `call(*args)`. Raises NoSpace if there is no space for it. The file operation can then be
        repeated, because it has not begun yet, or is only a sync."""
        try:
            return call(*args)
        except OSError as error:
            if error.errno in _FULL:
                raise self._no_space(name) from error
            raise self._fail("mark", name, error) from error

    def _change_name(self, what: str, name: str, call: Callable[..., Any], *args: Any) -> Any:
        """Create or rename a file with `call(*args)`. If there are durability marks, the caller has already announced this in
        them. Raises NoSpace, and changes nothing, if the folder has no space for the name."""
        try:
            return call(*args)
        except OSError as error:
            if error.errno not in _FULL:
                raise self._fail(what, name, error) from error
            if self._marks is not None:
                self._call("mark", name, self._marks.cancel)
            raise self._no_space(name) from error

    def _exists(self, name: str) -> bool:
        return bool(self._call("stat", name, exists, self._path(name)))

    def _check(self) -> None:
        if self._failed is not None:
            raise DiskError(str(self._failed))
        if self._directory < 0:
            raise DiskError(f"{self._folder}: the disk is closed")

    # ------------------------------------------------------------------------------------------------------ Disk

    def names(self) -> list[str]:
        """Returns the names of the files in the folder, sorted. Files whose names `Create` would not accept are left out."""
        self._check()
        entries = self._call("listdir", ".", os.listdir, self._folder)
        valid = sorted(filter(NAME.fullmatch, entries))
        return [name for name in valid if self._call("stat", name, is_file, self._folder / name)]

    def read(self, name: str, offset: int = 0, size: int = -1) -> bytes:
        """Returns `size` bytes of a file from `offset` on, or fewer if the file ends before; with size -1, all bytes up to the
        end. Reserved space reads as zeros. Raises FileNotFoundError, DiskError."""
        self._check()
        path = self._path(name)
        try:
            # Do not use the descriptor in `_files`: another thread may remove the file and close that descriptor.
            fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        except FileNotFoundError:
            raise
        except OSError as error:
            raise self._fail("open", name, error) from error
        try:
            if size < 0:
                size = max(0, os.fstat(fd).st_size - offset)
            parts = []
            while size > 0:
                part = os.pread(fd, min(size, 1 << 30), offset)
                if not part:
                    break
                parts.append(part)
                offset += len(part)
                size -= len(part)
        except OSError as error:
            raise self._fail("pread", name, error) from error
        finally:
            os.close(fd)
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def perform(self, ops: Sequence[Op]) -> None:
        """Perform operations in order. Raises NoSpace if the disk is full; `NoSpace.done` is the number of operations that were
        performed. Raises DiskError if the disk has failed, and again at every later call."""
        for place, op in enumerate(ops):
            self._check()
            try:
                self._handlers[type(op)](op)
            except NoSpace as error:
                error.done = place
                raise

    def size(self, name: str) -> int:
        """Returns the length of a file in bytes, including reserved space; 0 if it does not exist."""
        file = self._files.get(name)
        if file is not None:
            return file.size
        try:
            return self._path(name).stat().st_size
        except FileNotFoundError:  # do not ask `exists` first: another thread may rename the file in between
            return 0
        except OSError as error:
            raise self._fail("stat", name, error) from error

    def free(self) -> int:
        """Returns the number of free bytes on the file system that this process may use."""
        self._check()
        found = os.fstatvfs(self._directory)
        return found.f_bavail * found.f_frsize

    @property
    def capacity(self) -> int:
        """Size of the whole file system in bytes."""
        found = os.fstatvfs(self._directory)
        return found.f_blocks * found.f_frsize

    def journal_reserve(self, configured: int) -> int:
        """Returns how many bytes a journal should reserve on this disk: `configured`, or less if the disk is small."""
        return min(configured, self.capacity // RESERVE_SHARE)

    def close(self) -> None:
        """Close all files and unlock the folder, without syncing anything."""
        with self._names:
            for file in self._files.values():
                os.close(file.fd)
            self._files.clear()
            while self._removed:
                for _, fd in self._removed.popitem()[1]:
                    os.close(fd)
            if self._marks is not None:
                self._marks.close()
            if self._directory >= 0:
                os.close(self._directory)
                self._directory = -1

    # ----------------------------------------------------------------------------------------------- bytes and length

    def _path(self, name: str) -> Path:
        if not NAME.fullmatch(name):
            raise ValueError(f"{name!r} is no plain file name (letters, digits, '.', '_', '-')")
        return self._folder / name

    def _file(self, name: str) -> _File:
        """Returns an existing file, and opens it if necessary."""
        with self._names:
            file = self._files.get(name)
            if file is None:
                fd = self._call("open", name, os.open, self._path(name), os.O_RDWR | os.O_CLOEXEC)
                file = self._files[name] = _File(fd, os.fstat(fd).st_size, 0)
                if self._marks is not None:
                    file.synced = self._marks.state.files[name].synced
            return file

    def _append(self, op: Append) -> None:
        file, name, data = self._file(op.name), op.name, op.data
        end = file.end + len(data)
        if end > file.size and file.reserve and not self._allocate(name, file, end + file.reserve, end):
            raise self._no_space(name)
        written = 0
        while written < len(data):
            rest = memoryview(data)[written:] if written else data
            try:
                more = os.pwrite(file.fd, rest, file.end + written)
            except OSError as error:
                if error.errno not in _FULL:
                    raise self._fail("pwrite", name, error) from error
                if end > file.size:
                    self._call("ftruncate", name, os.ftruncate, file.fd, file.size)
                raise self._no_space(name) from error
            if more == 0:
                raise self._fail("pwrite", name, OSError(errno.EIO, "nothing was written"))
            written += more
        file.end = end
        file.size = max(file.size, end)

    def _allocate(self, name: str, file: _File, size: int, least: int = 0) -> bool:
        """Grow the file to `size` bytes. If there is too little space for that, try `least` bytes, unless `least` is 0. Returns
        False, and leaves the file unchanged, if neither is possible."""
        return self._grow(name, file, size) or (least > 0 and self._grow(name, file, least))

    def _grow(self, name: str, file: _File, size: int) -> bool:
        """Grow the file to `size` bytes. Returns False, and leaves the file unchanged, if there is too little space."""
        before = file.size
        if size <= before:
            return True
        try:
            if hasattr(os, "posix_fallocate"):
                os.posix_fallocate(file.fd, before, size - before)
                file.size = size
                return True
        except OSError as error:
            if error.errno in _FULL:
                self._call("ftruncate", name, os.ftruncate, file.fd, before)  # a part may have been allocated
                return False
            if error.errno not in _UNSUPPORTED:
                raise self._fail("posix_fallocate", name, error) from error
        # This file system cannot reserve space. Writing zeros has the same effect, but is slower.
        try:
            while file.size < size:
                file.size += os.pwrite(file.fd, _ZEROS[: size - file.size], file.size)
        except OSError as error:
            if error.errno not in _FULL:
                raise self._fail("pwrite", name, error) from error
            self._call("ftruncate", name, os.ftruncate, file.fd, before)
            file.size = before
            return False
        return True

    def _sync(self, op: Sync) -> None:
        file = self._file(op.name)
        end, size = file.end, file.size
        if self._marks is not None:
            self._marks.wait_if_slow()
            if end > file.synced:
                self._marks.wait_in_trap()  # a simulated power cut may kill this process here
        self._call("fdatasync", op.name, _sync_data, file.fd)
        before, file.synced = file.synced, end
        if self._marks is not None:
            self._write_mark(op.name, self._marks.synced, op.name, end, size)
        if end // UNCACHE_BYTES > before // UNCACHE_BYTES and op.name.endswith(SEGMENT_SUFFIX):
            page_cache.release(file.fd, end - end % UNCACHE_BYTES)

    def _reload(self, op: Reload) -> None:
        if not self._call("reload", op.name, page_cache.drop, self._path(op.name)):
            problem = (
                "the kernel shows bytes that are not on the disk, and keeps them because another process has mapped the file; "
                "end that process or reboot"
            )
            raise self._fail("reload", op.name, OSError(errno.EBUSY, problem))

    def _truncate(self, op: Truncate) -> None:
        file = self._file(op.name)
        if not 0 <= op.size <= file.size:
            problem = f"cannot cut {file.size} bytes to {op.size}"
            raise self._fail("ftruncate", op.name, OSError(errno.EINVAL, problem))
        tail = self.read(op.name, op.size, file.end - op.size) if op.size < file.end else b""
        tail = tail[: written_bytes(tail)]
        sync = False
        if op.reserve and tail:
            # On a full disk, the file might not get the space back. So keep the space, and overwrite the bytes with zeros.
            sync = self._announce_cut(op, tail, file.size)
            self._call("pwrite", op.name, _write_all, file.fd, bytes(len(tail)), op.size)
        elif not op.reserve and op.size < file.size:
            sync = self._announce_cut(op, tail, op.size)
            self._call("ftruncate", op.name, os.ftruncate, file.fd, op.size)
            file.size = op.size
        if sync:
            self._call("fdatasync", op.name, _sync_data, file.fd)
        file.end = op.size
        file.synced = min(file.synced, op.size)
        file.reserve = op.reserve
        self._allocate(op.name, file, op.size + op.reserve)

    def _announce_cut(self, op: Truncate, tail: bytes, durable: int) -> bool:
        """Announce a truncation in the durability marks, with a copy of the removed bytes `tail`, so that a simulated power cut
        can undo it. Returns True if there is no space for the copy. The caller must then sync the truncation at once, so that it
        cannot be undone."""
        if self._marks is None:
            return False
        with self._names:  # one announced operation at a time: see node.io.disk.durability_marks
            try:
                self._marks.announce_cut(op.name, op.size, tail, durable)
            except OSError as error:
                if error.errno not in _FULL:
                    raise self._fail("mark", op.name, error) from error
                return True
        return False

    # ---------------------------------------------------------------------------------------------------------- names

    def _create(self, op: Create) -> None:
        self._free_removed(gradually=False)  # the new file may need their space
        path = self._path(op.name)
        with self._names:
            if op.spare and self._exists(op.spare) and not self._exists(op.name):
                if self._marks is not None:
                    # After a simulated power cut, the marks count all bytes that are left in a file as synced data, also the
                    # reserved zeros of the spare file. The new file begins empty, so none of its bytes may count as synced.
                    self._write_mark(op.name, self._marks.synced, op.spare, 0, 0)
                self._rename(Rename(op.spare, op.name))
                file = self._file(op.name)
                file.end, file.synced, file.reserve = 0, 0, op.reserve
            else:
                file = self._make(op.name, path)
                file.reserve = op.reserve
        self._allocate(op.name, file, op.reserve)

    def _make(self, name: str, path: Path) -> _File:
        """Create a new, empty file."""
        if self._marks is not None and not self._exists(name):
            self._write_mark(name, self._marks.announce, "c", name)
        flags = os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
        fd = self._change_name("create", name, os.open, path, flags, private_files.FILE_MODE)
        self._files[name] = _File(fd, 0, 0)
        return self._files[name]

    def _reserve(self, op: Reserve) -> None:
        path = self._path(op.name)
        with self._names:
            file = self._file(op.name) if self._exists(op.name) else self._make(op.name, path)
        self._allocate(op.name, file, op.size)

    def _rename(self, op: Rename) -> None:
        old, new = self._path(op.old), self._path(op.new)
        with self._names:
            if not self._call("stat", op.old, lambda: stat.S_ISREG(os.stat(old).st_mode)):
                raise self._fail("rename", op.old, OSError(errno.EINVAL, "not a file"))
            if op.old == op.new:
                return
            if self._marks is not None:
                replaces = self._exists(op.new)
                kept = self._write_mark(op.old, self._marks.announce, "r", op.old, op.new, replaces)
                if kept is not None:
                    self._call("link", op.new, os.link, new, kept)
            self._change_name("rename", op.old, os.rename, old, new)
            replaced = self._files.pop(op.new, None)
            if replaced is not None:
                os.close(replaced.fd)
            file = self._files.pop(op.old, None)
            if file is None:
                return
            if file.synced == file.size and not file.reserve:
                os.close(file.fd)  # it is finished, and a node must not hold a descriptor for each of its archived segments
            else:
                self._files[op.new] = file

    def _remove(self, op: Remove) -> None:
        path = self._path(op.name)
        with self._names:
            if not self._exists(op.name):
                return
            if self.size(op.name) >= LARGE_FILE_BYTES:
                with contextlib.suppress(OSError):
                    fd = os.open(path, os.O_RDWR | os.O_CLOEXEC)
                    self._removed.setdefault(threading.get_ident(), []).append((op.name, fd))
            if self._marks is None:
                self._call("unlink", op.name, os.unlink, path)
            else:
                kept = self._write_mark(op.name, self._marks.announce, "u", op.name, "-", True)
                self._call("rename", op.name, os.rename, path, kept)
            file = self._files.pop(op.name, None)
            if file is not None:
                os.close(file.fd)

    def _sync_directory(self, op: SyncDirectory) -> None:
        with self._names:
            # The fsync covers only operations that were finished before it began.
            upto = self._marks.state.number if self._marks is not None else 0
        if self._marks is not None:
            self._marks.wait_if_slow()
        self._call("fsync", ".", os.fsync, self._directory)
        if self._marks is not None:
            self._write_mark(".", self._marks.directory_synced, upto)
        # Only now, because a power failure could otherwise bring back a shortened file.
        self._free_removed(gradually=True)

    def _free_removed(self, gradually: bool) -> None:
        """Free the space of the large files that this thread has removed."""
        for name, fd in self._removed.pop(threading.get_ident(), []):
            if gradually and name.endswith(SEGMENT_SUFFIX) and self._can_free_later(fd):
                self._freeing = threading.Thread(target=self._free_quietly, args=(fd,), name="free", daemon=True)
                self._freeing.start()
            else:
                self._free(fd, gradually)

    def _can_free_later(self, fd: int) -> bool:
        """Whether nobody needs the space of a removed file soon, and no other one is being freed in the background."""
        if self._freeing is not None and self._freeing.is_alive():
            return False
        try:
            return self.free() >= PLENTY * os.fstat(fd).st_size
        except OSError, DiskError:
            return False

    def _free_quietly(self, fd: int) -> None:
        with contextlib.suppress(DiskError):  # the next operation raises it
            self._free(fd, True)

    def _free(self, fd: int, gradually: bool) -> None:
        """Free the space of a removed file, and close its descriptor."""
        try:
            found = self._call("fstat", ".", os.fstat, fd)
            # A file with another name, such as a hard link in a backup, must stay as it is.
            for size in (
                range(found.st_size - FREED_AT_ONCE_BYTES, 0, -FREED_AT_ONCE_BYTES) if gradually and not found.st_nlink else ()
            ):
                with contextlib.suppress(OSError):  # closing frees the rest
                    os.ftruncate(fd, size)
                self._call("fsync", ".", os.fsync, fd)
        finally:
            os.close(fd)
