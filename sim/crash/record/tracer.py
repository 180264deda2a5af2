"""Turns the system calls of a stopped program into a `Trace`."""

from __future__ import annotations

import contextlib
import ctypes
import mmap
import os
import stat
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import BinaryIO, Final, Protocol

from sim.crash.record.ptrace import AfterCall
from sim.crash.recording.trace import TOP, Call, FileType, Op, Printed, Trace, now_us
from sim.local.system_calls import file_identity

MAX_CALLS: Final = 200_000
MAX_WRITTEN_BYTES: Final = 512 << 20
"""The trace ends when it has reached one of these."""
_CURRENT_FOLDER, _EXCHANGE, _SYNCED_WRITE, _ZEROES_RANGE = -100, 2, 2 | 4, 0x2 | 0x10
_MAX_PATH_BYTES: Final = 4096


class Listener(Protocol):
    """Acts while the thread that makes a call is stopped."""

    def before_sync(self, call: Call) -> None: ...

    def after(self, call: Call) -> None: ...


Interceptor = Callable[[int, Call | None], None]
"""Gets a stopped thread, and the change that it is about to make, or None if it is about to print. That change is not in the
trace yet, and has only its `op`, `name`, `source` and `offset`."""


class Tracer:
    """`folder`: the data folder. `position`: reads that of the disk's log. `written`: receives the data of writes."""

    def __init__(self, folder: Path, position: Callable[[], int], written: BinaryIO, listener: Listener | None) -> None:
        self._folder = str(folder)
        self._device = folder.stat().st_dev
        self._position = position
        self._written = written
        self._listener = listener
        self._trace = Trace(before=list(self._listing()))
        self._thread = 0
        self.interceptor: Interceptor | None = None
        self.printed: list[Printed] = []
        self.program_traces = False
        """The program has tried to trace its own processes, which it cannot while we do."""

    def trace(self) -> Trace:
        """Returns the result, when the program has ended."""
        self._trace.calls = [call for call in self._trace.calls if call.op]
        return self._trace

    def is_full(self) -> bool:
        return self._trace.complete_until is not None

    def existing(self) -> list[Call]:
        """Returns a creation for each name that was there at the start."""
        return self._trace.before

    def sync(self, name: str) -> None:
        """Sync a file or a folder, as if the program did. Raises OSError."""
        descriptor = os.open(os.path.join(self._folder, name), os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_NOATIME)
        try:
            if after_call := self._sync(Op.SYNC, f"/proc/self/fd/{descriptor}"):
                os.fsync(descriptor)
                after_call(0)
        finally:
            os.close(descriptor)

    def _announce(self, op: Op, name: str, source: str = "", offset: int = 0) -> None:
        if self.interceptor:
            self.interceptor(self._thread, Call(op, self._position(), now_us(), name, source=source, offset=offset))

    def _listing(self) -> Iterator[Call]:
        for parent, folders, files in os.walk(self._folder):
            for entry in folders + files:
                call = Call(Op.CREATE, 0, 0, os.path.relpath(os.path.join(parent, entry), self._folder))
                self._look_up(call)
                yield call

    def before_call(self, thread: int, name: str, arguments: Sequence[int]) -> AfterCall | None:
        """An OSError means that the thread was killed, or that the call is about to fail."""
        self._thread = thread
        self.program_traces |= name == "ptrace"
        if self._trace.complete_until is not None:
            return None
        if name == "foreign" or len(self._trace.calls) >= MAX_CALLS or self._written.tell() >= MAX_WRITTEN_BYTES:
            self._trace.complete_until = self._position()
            return None
        try:
            after_call = self._decode(thread, name, arguments)
        except OSError:
            return None

        def if_successful(result: int) -> None:
            with contextlib.suppress(OSError):
                if after_call and result >= 0:
                    after_call(result)

        return if_successful if after_call else None

    def _decode(self, thread: int, name: str, arguments: Sequence[int]) -> AfterCall | None:
        first, second, third, fourth, fifth, sixth = arguments

        def path(address: int, folder: int = _CURRENT_FOLDER) -> str:
            return self._name_at(thread, folder, address)

        def pointed_to(address: int) -> int | None:
            return int.from_bytes(_memory(thread, address, 8), "little") if address else None

        match name:
            case "write" | "writev" | "sendfile":
                return self._write(thread, first, None)
            case "pwrite64" | "pwritev":
                return self._write(thread, first, fourth)
            case "pwritev2":
                return self._write(thread, first, None if fourth >> 63 else fourth, synced=bool(sixth & _SYNCED_WRITE))
            case "copy_file_range" | "splice":
                return self._write(thread, third, pointed_to(fourth))
            case "fsync" | "fdatasync":
                return self._sync(Op.SYNC, _descriptor(thread, first))
            case "syncfs":
                return self._sync(Op.SYNC_ALL, _descriptor(thread, first))
            case "sync":
                return self._sync(Op.SYNC_ALL, self._folder)
            case "open":
                return self._open(path(first), second)
            case "creat":
                return self._open(path(first), os.O_CREAT | os.O_TRUNC)
            case "openat":
                return self._open(path(second, first), third)
            case "openat2":
                return self._open(path(second, first), pointed_to(third) or 0)
            case "truncate":
                return self._naming(Op.RESIZE, path(first))
            case "ftruncate":
                return self._resize(_descriptor(thread, first), Op.RESIZE)
            case "fallocate":
                return self._resize(_descriptor(thread, first), Op.UNSEEN if second & _ZEROES_RANGE else Op.RESIZE)
            case "mmap":
                return self._resize(_descriptor(thread, fifth), Op.UNSEEN) if third & mmap.PROT_WRITE else None
            case "mkdir":
                return self._naming(Op.CREATE, path(first))
            case "mkdirat":
                return self._naming(Op.CREATE, path(second, first))
            case "link" | "symlink":
                return self._naming(Op.CREATE, path(second))
            case "linkat":
                return self._naming(Op.CREATE, path(fourth, third))
            case "symlinkat":
                return self._naming(Op.CREATE, path(third, second))
            case "rename":
                return self._naming(Op.RENAME, path(second), path(first))
            case "renameat" | "renameat2":
                op = Op.EXCHANGE if name == "renameat2" and fifth & _EXCHANGE else Op.RENAME
                return self._naming(op, path(fourth, third), path(second, first))
            case "unlink" | "rmdir":
                return self._naming(Op.REMOVE, path(first))
            case "unlinkat":
                return self._naming(Op.REMOVE, path(second, first))
            case "io_setup" | "io_uring_setup":
                call = self._begin()
                return lambda _: self._end(call, Op.UNSEEN)
        return None

    def _begin(self, name: str = "") -> Call:
        """A call takes its place in the trace now, and gets its `op` when it has succeeded."""
        call = Call("", self._position(), now_us(), name)
        self._trace.calls.append(call)
        return call

    def _begin_on(self, descriptor: str) -> Call:
        file, name = file_identity(descriptor, follow=True), self._name(os.readlink(descriptor))
        call = self._begin(name)
        call.file = file
        return call

    def _end(self, call: Call, op: Op) -> None:
        call.op = op
        if self._listener:
            self._listener.after(call)

    def _write(self, thread: int, number: int, offset: int | None, synced: bool = False) -> AfterCall | None:
        descriptor = _descriptor(thread, number)
        status = os.stat(descriptor)
        if stat.S_ISCHR(status.st_mode):
            if self.interceptor and os.readlink(descriptor).startswith("/dev/pts/"):
                self.interceptor(thread, None)
            position, time_us = self._position(), now_us()
            return lambda length: self.printed.append(Printed(status.st_rdev, length, position, time_us))
        if status.st_dev != self._device or not stat.S_ISREG(status.st_mode):
            return None
        if self.interceptor:
            cursor, flags = _cursor_and_flags(descriptor)
            start = cursor if offset is None else offset
            self._announce(Op.WRITE, self._name(os.readlink(descriptor)), offset=status.st_size if flags & os.O_APPEND else start)
        call = self._begin_on(descriptor)

        def after_call(length: int) -> None:
            if not length:
                return
            cursor, flags = _cursor_and_flags(descriptor)
            # A program that avoids the page cache must not find stale pages in it because of us.
            file = os.open(descriptor, os.O_RDONLY | os.O_NOATIME | flags & os.O_DIRECT)
            try:
                call.size, call.length = os.fstat(file).st_size, length
                if offset is None:
                    call.offset = max(cursor - length, 0)
                else:
                    call.offset = max(call.size - length, 0) if flags & os.O_APPEND else offset
                call.data = self._written.tell()
                with mmap.mmap(-1, length) as aligned:
                    os.preadv(file, [aligned], call.offset)
                    self._written.write(aligned)
            finally:
                os.close(file)
            self._end(call, Op.WRITE)
            if synced or flags & os.O_DSYNC:
                sync = self._begin(call.name)
                sync.file, sync.size, sync.ended, sync.ended_us = call.file, call.size, sync.position, sync.time_us
                self._end(sync, Op.SYNC)

        return after_call

    def _sync(self, op: Op, descriptor: str) -> AfterCall | None:
        status = os.stat(descriptor)
        if status.st_dev != self._device:
            return None
        call = self._begin_on(descriptor) if op is Op.SYNC else self._begin()
        call.op, call.type, call.size = op, _file_type(status), status.st_size
        if self._listener:
            self._listener.before_sync(call)

        def after_call(_: int) -> None:
            call.ended, call.ended_us = self._position(), now_us()
            self._end(call, op)

        return after_call

    def _resize(self, descriptor: str, op: Op) -> AfterCall | None:
        before = os.stat(descriptor)
        if before.st_dev != self._device:
            return None
        self._announce(op, self._name(os.readlink(descriptor)))
        call = self._begin_on(descriptor)

        def after_call(_: int) -> None:
            call.size = os.stat(descriptor).st_size
            if op is Op.UNSEEN or call.size != before.st_size:
                self._end(call, op)

        return after_call

    def _open(self, name: str, flags: int) -> AfterCall | None:
        if not name:
            return None
        path = os.path.join(self._folder, name)
        if not os.path.lexists(path):
            return self._naming(Op.CREATE, name) if flags & os.O_CREAT else None
        if flags & os.O_TRUNC and os.stat(path).st_size:
            return self._naming(Op.RESIZE, self._name(os.path.realpath(path)))
        return None

    def _naming(self, op: Op, name: str, source: str = "") -> AfterCall | None:
        """Follow a call that names its file by a path."""
        if not name:
            return None
        self._announce(op, name, source)
        call = self._begin(name)
        if op is not Op.CREATE and op is not Op.RESIZE:
            self._look_up(call, source)
            call.source = source
            call.replaces = bool(source) and os.path.lexists(os.path.join(self._folder, name))

        def after_call(_: int) -> None:
            if not call.file:
                self._look_up(call)
            self._end(call, op)

        return after_call

    def _look_up(self, call: Call, name: str = "") -> None:
        path = os.path.join(self._folder, name or call.name)
        status = os.lstat(path)
        call.file, call.type, call.size = file_identity(path), _file_type(status), status.st_size
        if call.type == FileType.LINK:
            call.source = os.readlink(path)

    def _name_at(self, thread: int, folder: int, address: int) -> str:
        """Returns the name that a path in the program's memory has in the data folder, or an empty text."""
        path = os.fsdecode(_memory(thread, address, _MAX_PATH_BYTES).partition(b"\0")[0]).rstrip("/")
        if not path.startswith("/"):
            start = f"/proc/{thread}/cwd" if ctypes.c_int(folder).value == _CURRENT_FOLDER else _descriptor(thread, folder)
            path = os.path.join(os.readlink(start), path)
        parent, last = os.path.split(path)
        return self._name(os.path.join(os.path.realpath(parent), last))

    def _name(self, path: str) -> str:
        if path == self._folder:
            return TOP
        return path[len(self._folder) + 1 :] if path.startswith(f"{self._folder}/") else ""


def _descriptor(thread: int, number: int) -> str:
    return f"/proc/{thread}/fd/{ctypes.c_int(number).value}"


def _cursor_and_flags(descriptor: str) -> tuple[int, int]:
    with open(descriptor.replace("/fd/", "/fdinfo/"), "rb", 0) as info:
        _, cursor, _, octal, *_ = info.read(256).split()
    return int(cursor), int(octal, 8)


def _memory(thread: int, address: int, size: int) -> bytes:
    """Returns fewer bytes if the program's memory ends earlier."""
    memory = os.open(f"/proc/{thread}/mem", os.O_RDONLY)
    try:
        return os.pread(memory, size, address & (1 << 56) - 1)  # on Arm, the highest byte of an address may be a tag
    finally:
        os.close(memory)


def _file_type(status: os.stat_result) -> FileType:
    types = {stat.S_IFREG: FileType.FILE, stat.S_IFDIR: FileType.FOLDER, stat.S_IFLNK: FileType.LINK}
    return types.get(stat.S_IFMT(status.st_mode), FileType.OTHER)
