"""Turns the system calls of a stopped program into a `Trace`."""

import contextlib
import mmap
import os
import stat
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import BinaryIO, Final, Protocol

from sim.crash.record import requests, tracee
from sim.crash.record.outside import OutsideFiles
from sim.crash.record.ptrace import AfterCall
from sim.crash.recording.attributes import Attributes, extended_attributes
from sim.crash.recording.trace import TOP, Call, FileType, Op, Printed, Trace, now_us
from sim.foreign.recorded_disk.images import data_ranges
from sim.system_calls import file_identity

MAX_CALLS: Final = 200_000
MAX_WRITTEN_BYTES: Final = 512 << 20
"""The trace ends when it has reached one of these."""
MAX_REWRITTEN_BYTES: Final = 64 << 20
"""If the program clones or zeroes a larger range, the file counts as one that changes unseen. Such a call costs the program
nothing, but a copy of its data would soon fill the trace."""


class Listener(Protocol):
    """Acts while the thread that makes a call is stopped."""

    def before_sync(self, call: Call) -> None: ...

    def after(self, call: Call) -> None: ...


type Interceptor = Callable[[int, Call | None], None]
"""Gets a stopped thread, and the change that it is about to make, or None if it is about to print. That change is not in the
trace yet, and has only its `op`, `name`, `source` and `offset`. The call may still fail."""


class Tracer:
    """`folder`: the data folder. `position`: reads that of the disk's log. `written`: receives the data of writes."""

    def __init__(self, folder: Path, position: Callable[[], int], written: BinaryIO, listener: Listener | None) -> None:
        self._folder = str(folder)
        self._device = folder.stat().st_dev
        self._position = position
        self._written = written
        self._listener = listener
        self._trace = Trace()
        self._list_existing()
        self._thread = 0
        self._in_call: dict[int, tuple[Op, Call]] = {}
        """For each thread, the change that it has begun."""
        self._unsynced: set[str] = set()
        """The files that were written since their last sync."""
        self._nameless: dict[str, str] = {}
        """A descriptor for each file that was written without having a name, by what the kernel calls it."""
        self._read_only_mappings: set[tuple[int, int]] = set()
        """The ranges of addresses, in any process, at which `mprotect` could make a file writable."""
        self.interceptor: Interceptor | None = None
        self.after_attributes: Callable[[int, str], None] | None = None
        """Gets a stopped thread, and the name of the file whose attributes it has just set."""
        self.printed: list[Printed] = []
        self.outside = OutsideFiles(self._folder)
        self.program_traces = False
        """The program has tried to trace its own processes, which it cannot while we do."""

    def trace(self) -> Trace:
        """Returns the result, when the program has ended."""
        self._trace.calls = [call for call in self._trace.calls if call.op]  # the others have failed, or had no effect
        self._trace.interrupted = [replace(call, op=op) for op, call in self._in_call.values()]
        self._trace.attributes.sort(key=lambda change: change.time_us)
        return self._trace

    def is_full(self) -> bool:
        return self._trace.complete_until is not None

    def existing(self) -> list[Call]:
        """Returns a creation for each name that was there at the start."""
        return self._trace.before

    def sync(self, name: str) -> None:
        """Sync a file or a folder, as if the program did. Raises OSError."""
        if name in self._nameless:
            path, flags = self._nameless[name], 0  # this is a link in /proc, which must be followed
        else:
            path, flags = os.path.join(self._folder, name), os.O_NOFOLLOW
        descriptor = os.open(path, flags | os.O_RDONLY | os.O_NONBLOCK | os.O_NOATIME)
        try:
            if after_call := self._sync(Op.SYNC, f"/proc/self/fd/{descriptor}"):
                try:
                    os.fsync(descriptor)
                except OSError:
                    after_call(-1)
                    raise
                after_call(0)
        finally:
            os.close(descriptor)

    def _announce(self, op: Op, name: str, source: str = "", offset: int = 0) -> None:
        if self.interceptor:
            self.interceptor(self._thread, Call(op, self._position(), now_us(), name, source=source, offset=offset))

    def _list_existing(self) -> None:
        for parent, folders, files in os.walk(self._folder):
            for entry in folders + files:
                call = Call(Op.CREATE, 0, 0, os.path.relpath(os.path.join(parent, entry), self._folder))
                status = self._look_up(call)
                self._trace.before.append(call)
                self._trace.untouched[call.file] = status.st_mtime_ns

    def before_call(self, thread: int, name: str, arguments: Sequence[int]) -> AfterCall | None:
        """An OSError means that the thread was killed, or that the call is about to fail."""
        self._thread = thread
        self._in_call.pop(thread, None)
        self.program_traces |= name == "ptrace"
        calls = len(self._trace.calls) + len(self._trace.attributes)
        must_end = name == "foreign" or calls >= MAX_CALLS or self._written.tell() >= MAX_WRITTEN_BYTES
        if must_end and not self.is_full():
            self._trace.complete_until = self._position()
        try:
            request = requests.decode(thread, name, arguments)
            after_call = None if self.is_full() else self._follow(request)
            after_call = after_call or self.outside.follow(request)
        except OSError:
            return None
        if after_call is None:
            return None

        def on_return(result: int) -> None:
            with contextlib.suppress(OSError):
                # Only a sync is in the trace before it has succeeded, so only a sync must learn of a failure.
                if result >= 0 or isinstance(request, requests.Sync | requests.SyncMemory):
                    after_call(result)
                self._in_call.pop(thread, None)

        return on_return

    def _follow(self, request: requests.Request | None) -> AfterCall | None:
        match request:
            case requests.Write():
                return self._write(request)
            case requests.Sync(op, descriptor):
                return self._sync(op, descriptor or self._folder)
            case requests.Open(path, flags):
                return self._open(path, flags)
            case requests.ChangeByPath(op, path, source):
                return self._naming(op, self._name(path), self._name(source))
            case requests.Resize(descriptor):
                return self._resize(descriptor, Op.RESIZE)
            case requests.Rewrite():
                return self._rewrite(request)
            case requests.SetAttributes():
                return self._set_attributes(request)
            case requests.Map():
                return self._map(request)
            case requests.MakeWritable(start, end):
                return self._make_writable(start, end)
            case requests.SyncMemory(start, end):
                return self._sync_memory(start, end)
            case requests.SetUpQueue():
                call = self._begin()
                return lambda _: self._end(call, Op.UNSEEN)
        return None

    def _begin(self, name: str = "", file: str = "") -> Call:
        """A call takes its place in the trace now, and gets its `op` when it has succeeded."""
        call = Call("", self._position(), now_us(), name, file)
        self._trace.calls.append(call)
        return call

    def _begin_change(self, op: Op, descriptor: str, offset: int = 0) -> Call:
        """Begin a call that changes the content of a file."""
        name, file = self._name_and_identity(descriptor)
        if name.endswith(" (deleted)"):
            self._nameless[name] = descriptor
        self._announce(op, name, offset=offset)
        call = self._begin(name, file)
        call.offset = offset
        self._in_call[self._thread] = op, call
        self._trace.untouched.pop(file, None)
        return call

    def _end(self, call: Call, op: Op) -> None:
        call.op = op
        if self._listener:
            self._listener.after(call)

    def _is_our_file(self, status: os.stat_result) -> bool:
        return status.st_dev == self._device and stat.S_ISREG(status.st_mode)

    def _write(self, request: requests.Write) -> AfterCall | None:
        descriptor = request.descriptor
        status = os.stat(descriptor)
        if stat.S_ISCHR(status.st_mode):  # a line that the program prints on its terminal may be an acknowledgement
            if self.interceptor and os.readlink(descriptor).startswith("/dev/pts/"):
                self.interceptor(self._thread, None)
            position, time_us = self._position(), now_us()
            return lambda length: self.printed.append(Printed(status.st_rdev, length, position, time_us))
        if not self._is_our_file(status):
            return None
        cursor, flags = tracee.cursor_and_flags(descriptor)
        appends = bool(flags & os.O_APPEND) if request.appends is None else request.appends
        if appends:
            offset = status.st_size  # Linux then ignores the offset of the call
        elif request.offset is None:
            offset = cursor
        else:
            offset = request.offset
        call = self._begin_change(Op.WRITE, descriptor, offset)

        def after_call(length: int) -> None:
            if not length:
                return
            call.size, call.length = os.stat(descriptor).st_size, length
            # If another thread has written meanwhile, we cannot tell whose data came first, and so both calls get all of it.
            if appends:
                call.length = max(length, call.size - call.offset)
            elif request.offset is None and call.size > cursor + length:
                cursor_after, _ = tracee.cursor_and_flags(descriptor)
                call.length = max(length, min(cursor_after, call.size) - cursor)
            self._keep_data(call, descriptor, flags)
            self._end(call, Op.WRITE)
            # A synchronous write makes only its own range durable, whereas a SYNC stands for the whole file. So it counts as
            # one only if the file has no other unsynced writes.
            if (request.is_synced or flags & os.O_DSYNC) and call.file not in self._unsynced:
                sync = self._begin(call.name, call.file)
                sync.size, sync.ended, sync.ended_us = call.size, sync.position, sync.time_us
                self._end(sync, Op.SYNC)
            else:
                self._unsynced.add(call.file)

        return after_call

    def _keep_data(self, call: Call, descriptor: str, flags: int) -> None:
        # A program that avoids the page cache must not find stale pages in it because of us. Direct reads must be aligned.
        alignment = mmap.PAGESIZE if flags & os.O_DIRECT else 1
        skipped = call.offset % alignment
        end = skipped + call.length
        padding = -end % alignment
        with _reading(descriptor, flags & os.O_DIRECT) as file, mmap.mmap(-1, end + padding) as buffer:
            os.preadv(file, [buffer], call.offset - skipped)
            call.data = self._written.tell()
            with memoryview(buffer)[skipped:end] as data:
                self._written.write(data)

    def _rewrite(self, request: requests.Rewrite) -> AfterCall | None:
        descriptor, start, end, with_zeros = request
        before = os.stat(descriptor)
        if not self._is_our_file(before):
            return None
        if with_zeros:  # holes are zeros already, so only the range that has data changes
            with _reading(descriptor) as file:
                data = list(data_ranges(file, start, min(end, before.st_size)))
            if not data:
                return self._resize(descriptor, Op.RESIZE)
            start, end = data[0][0], data[-1][1]
        call = self._begin_change(Op.WRITE, descriptor, start)
        # The call may also change the size by more than the write explains. The trace then needs a resize at the same moment.
        resize = replace(call, offset=0)
        self._trace.calls.append(resize)

        def after_call(_: int) -> None:
            call.size = resize.size = os.stat(descriptor).st_size
            length = min(end, call.size) - start
            explained_size = before.st_size
            if length > MAX_REWRITTEN_BYTES:
                self._end(call, Op.UNSEEN)
            elif length > 0:
                call.length = length
                explained_size = max(before.st_size, start + length)
                self._keep_data(call, descriptor, tracee.cursor_and_flags(descriptor)[1])
                self._unsynced.add(call.file)
                self._end(call, Op.WRITE)
            if call.size != explained_size:
                self._end(resize, Op.RESIZE)

        return after_call

    def _sync(self, op: Op, descriptor: str) -> AfterCall | None:
        status = os.stat(descriptor)
        if status.st_dev != self._device:
            return None
        if op is Op.SYNC:
            call = self._begin(*self._name_and_identity(descriptor))
            covered = self._unsynced & {call.file}
        else:
            call = self._begin()
            covered = set(self._unsynced)
        # Unlike other calls, a sync gets its `op` at once, because it may have an effect even if it never returns.
        call.op, call.type, call.size = op, _file_type(status), status.st_size
        self._unsynced -= covered
        if self._listener:
            self._listener.before_sync(call)

        def after_call(result: int) -> None:
            if result < 0:
                call.op = ""
                self._unsynced |= covered
                return
            call.ended, call.ended_us = self._position(), now_us()
            self._end(call, op)

        return after_call

    def _resize(self, descriptor: str, op: Op) -> AfterCall | None:
        """Follow a call that changes a file without any data: it sets the size, or with `Op.UNSEEN` maps the file for writing."""
        before = os.stat(descriptor)
        if not self._is_our_file(before):
            return None
        call = self._begin_change(op, descriptor)

        def after_call(_: int) -> None:
            call.size = os.stat(descriptor).st_size
            if op is Op.UNSEEN or call.size != before.st_size:
                self._end(call, op)

        return after_call

    def _map(self, request: requests.Map) -> AfterCall | None:
        if request.is_writable:
            return self._resize(request.descriptor, Op.UNSEEN)
        # If the file is open for writing, `mprotect` can make this mapping writable later.
        if self._is_our_file(os.stat(request.descriptor)) and tracee.cursor_and_flags(request.descriptor)[1] & os.O_RDWR:
            return lambda address: self._read_only_mappings.add((address, address + request.length))
        return None

    def _make_writable(self, start: int, end: int) -> AfterCall | None:
        # Allocators make this call too often to read the list of mappings each time.
        if not any(low < end and start < high for low, high in self._read_only_mappings):
            return None
        return _together([self._resize(one.path, Op.UNSEEN) for one in tracee.shared_mappings(self._thread, start, end)])

    def _sync_memory(self, start: int, end: int) -> AfterCall | None:
        """Follow an `msync`. It counts only where it covers a whole file, because the trace cannot express a sync of a part. Only
        writable mappings count, because the kernel skips those of files that were opened only to read."""
        writable = [one for one in tracee.shared_mappings(self._thread, start, end) if one.is_writable]
        whole = [one.path for one in writable if one.offset == 0 and one.length >= os.stat(one.path).st_size]
        return _together([self._sync(Op.SYNC, path) for path in whole])

    def _set_attributes(self, request: requests.SetAttributes) -> AfterCall | None:
        path, follow, thread = request.path, request.is_descriptor, self._thread
        before = os.stat(path, follow_symlinks=follow)
        if before.st_dev != self._device:
            return None
        file = TOP if os.path.samestat(before, os.stat(self._folder)) else file_identity(path, follow)
        position, time_us = self._position(), now_us()
        if request.sets_times:
            self._trace.untouched.pop(file, None)

        def after_call(_: int) -> None:
            after = os.stat(path, follow_symlinks=follow)
            is_file = stat.S_ISREG(after.st_mode)
            has_new_owner = (after.st_uid, after.st_gid) != (before.st_uid, before.st_gid)
            sets_id = is_file and bool(after.st_mode & (stat.S_ISUID | stat.S_ISGID))
            attributes = Attributes(
                position=position,
                time_us=time_us,
                file=file,
                mode=after.st_mode,
                extended=extended_attributes(path, follow),
                modified_ns=after.st_mtime_ns if request.sets_times and is_file else None,
                is_partial=request.sets_flags or has_new_owner or sets_id,
            )
            self._trace.attributes.append(attributes)
            if self.after_attributes and (name := self._name(os.readlink(path) if follow else path)):
                self.after_attributes(thread, name)

        return after_call

    def _open(self, path: str, flags: int) -> AfterCall | None:
        if not (name := self._name(path)):
            return None
        if not os.path.lexists(path):
            return self._naming(Op.CREATE, name) if flags & os.O_CREAT else None
        if flags & os.O_TRUNC and os.stat(path).st_size:
            return self._naming(Op.RESIZE, name)
        if flags & os.O_TRUNC:  # that changes nothing, but ext4 takes note of it
            self._announce(Op.RESIZE, name)
        return None

    def _naming(self, op: Op, name: str, source: str = "") -> AfterCall | None:
        """Follow a call that names its file by a path."""
        if not name:
            return None
        path = os.path.join(self._folder, name)
        replaces = bool(source) and os.path.lexists(path)
        if replaces and os.path.samestat(os.lstat(path), os.lstat(os.path.join(self._folder, source))):
            return None  # a rename between two names of one file does nothing
        self._announce(op, name, source)
        call = self._begin(name)
        if op is not Op.CREATE:
            self._look_up(call, source)
            call.source, call.replaces = source, replaces
        if op is Op.RESIZE:
            self._trace.untouched.pop(call.file, None)
        self._in_call[self._thread] = op, call

        def after_call(_: int) -> None:
            if op is Op.CREATE:
                call.mode = self._look_up(call).st_mode
            elif op is Op.RESIZE:
                self._look_up(call)
            self._end(call, op)

        return after_call

    def _look_up(self, call: Call, name: str = "") -> os.stat_result:
        path = os.path.join(self._folder, name or call.name)
        status = os.lstat(path)
        call.file, call.type, call.size = file_identity(path), _file_type(status), status.st_size
        if call.type == FileType.LINK:
            call.source = os.readlink(path)
        return status

    def _name_and_identity(self, descriptor: str) -> tuple[str, str]:
        """A mapped file may have no descriptor any more, so this also takes a real path."""
        path = os.readlink(descriptor) if descriptor.startswith("/proc/") else descriptor
        return self._name(path), file_identity(descriptor, follow=True)

    def _name(self, path: str) -> str:
        """Returns the name that a real path has in the data folder, or an empty text."""
        if path == self._folder:
            return TOP
        return path[len(self._folder) + 1 :] if path.startswith(f"{self._folder}/") else ""


def _together(parts: Sequence[AfterCall | None]) -> AfterCall:
    def after_call(result: int) -> None:
        for part in filter(None, parts):
            part(result)

    return after_call


@contextlib.contextmanager
def _reading(path: str, flags: int = 0) -> Iterator[int]:
    file = os.open(path, os.O_RDONLY | os.O_NOATIME | flags)
    try:
        yield file
    finally:
        os.close(file)


def _file_type(status: os.stat_result) -> FileType:
    types = {stat.S_IFREG: FileType.FILE, stat.S_IFDIR: FileType.FOLDER, stat.S_IFLNK: FileType.LINK}
    return types.get(stat.S_IFMT(status.st_mode), FileType.OTHER)
