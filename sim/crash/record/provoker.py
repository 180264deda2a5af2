"""Makes the kernel do what it may do at any time, but hardly ever does within the few seconds of a recording: write dirty pages
back, and commit the file system's journal.

The worst moments for that are short, so most of it is aimed at the program's calls, while the program is stopped. The kernel
does all the work itself, so every state that comes of it is one that it can also produce without help."""

from __future__ import annotations

import contextlib
import errno
import threading
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from ctypes import c_double
from dataclasses import dataclass
from random import Random
from typing import Final

from sim.crash.recording.recorded_run import KernelActivity, Provocation, Provoked
from sim.crash.recording.trace import CHANGING, Call, FileType, Op, pattern
from sim.crash.subjects.subject import DATA
from sim.local.recorded_disk import page_cache
from sim.local.recorded_disk.device import Device
from sim.local.recorded_disk.page_cache import PAGE

_FIRST_TIMES: Final = 3
"""So often, each kind of call is provoked in any case."""
_MAX_FIRST_TIMES: Final = 200
"""Random names would make every call one of a new kind."""
_LATER_CHANCE: Final = 0.3
_MAX_DELAY: Final = 0.5
"""Later provocations may delay the program by this share of its own time."""
_HOLD_S: Final = 0.3
"""For so long, the first new files and appends of each kind are not written back, so that their names and sizes can reach the
disk before their data."""
_OVERTAKERS: Final = 2
_PHASES: Final = ((1.0, 0.025), (0.0, 0.05), (1.0, 0.0), (0.2, 0.025))
"""The chances of a write-back and of a commit in each random step. They take turns, because an eager write-back leaves no file
whose name is committed before its data."""
_STEPS_PER_PHASE: Final = 30


@dataclass(slots=True)
class _UnsyncedFile:
    name: str
    synced_size: int
    held_until: float = 0.0


def _pages(size: int) -> int:
    return -(-size // PAGE)


def _is_append(write: Call) -> bool:
    return write.offset + write.length == write.size


class Provoker:
    """`root`: a descriptor of the disk's top folder. `paused_s`: counts how long the program was stopped for provocations. The
    tracer's thread calls `before_sync` and `after`, and another thread the other methods."""

    def __init__(self, disk: Device, root: int, seed: int, activity: KernelActivity, paused_s: c_double) -> None:
        self._disk = disk
        self._root = root
        self._rng = Random(f"{seed} write-back")
        self._activity = activity
        self._paused_s = paused_s
        self._began = time.monotonic()
        self._lock = threading.Lock()
        self._steps = 0
        self._times: Counter[tuple[str, str]] = Counter()
        self._first_times = 0
        self._unsynced: dict[str, _UnsyncedFile] = {}
        self._new: set[str] = set()

    def after(self, call: Call) -> None:
        self._follow(call)
        if call.op == Op.WRITE:
            if not _is_append(call) and not self._is_held(self._unsynced[call.file]) and self._is_due(call.op, call):
                with self._pause():
                    self._activity.write_backs += self.write_back([call.name])
        elif call.op in CHANGING and self._is_due(call.op, call):
            with self._pause():
                self._commit_for(Provocation.COMMIT, call)

    def before_sync(self, call: Call) -> None:
        if call.type == FileType.FILE and (file := self._unsynced.get(call.file)):
            # Only an append that needs a new block can leave zeros.
            new_pages = _pages(call.size) - _pages(file.synced_size)
            if new_pages > 0 and self._is_due(Provocation.SIZE_FIRST, call):
                with self._pause():
                    page_cache.begin_write_back(DATA / call.name)
                    self._commit_for(Provocation.SIZE_FIRST, call)
            elif new_pages > 1 and self._is_due(Provocation.END_FIRST, call):
                with self._pause():
                    page_cache.write_back_last_page(DATA / call.name)
                    self._commit_for(Provocation.END_FIRST, call)
        # Pages of other files then compete with what the program is about to sync.
        others = [file.name for key, file in self._unsynced.items() if key != call.file and not self._is_held(file)]
        if others and self._is_due(call.op, call):
            with self._pause():
                for name in others[-_OVERTAKERS:]:
                    self._activity.write_backs += self.write_back([name])

    def _follow(self, call: Call) -> None:
        if call.op == Op.CREATE and self._count("new file", call) % _FIRST_TIMES != 0:
            self._new.add(call.file)
        elif call.op == Op.WRITE:
            file = self._unsynced.pop(call.file, None) or _UnsyncedFile(call.name, call.offset if _is_append(call) else call.size)
            is_early = self._times[Provocation.SIZE_FIRST, pattern(call.name)] < _FIRST_TIMES and call.offset > 0
            if not file.held_until and (call.file in self._new or (is_early and _pages(call.size) > _pages(file.synced_size))):
                file.held_until = self._program_time() + _HOLD_S
            self._new.discard(call.file)
            self._unsynced[call.file] = file  # the newest is the last
        elif call.op == Op.RENAME and call.file in self._unsynced:
            self._unsynced[call.file].name = call.name
        elif call.op in (Op.SYNC, Op.REMOVE):
            self._unsynced.pop(call.file, None)
        elif call.op == Op.SYNC_ALL:
            self._unsynced.clear()

    def _count(self, what: str, call: Call) -> int:
        """Returns how often this has come up for files of this kind, this time included."""
        self._times[what, pattern(call.name)] += 1
        return self._times[what, pattern(call.name)]

    def _is_due(self, what: str, call: Call) -> bool:
        if self._count(what, call) <= _FIRST_TIMES and self._first_times < _MAX_FIRST_TIMES:
            self._first_times += 1
            return True
        return self._paused_s.value < _MAX_DELAY * self._program_time() and self._rng.random() < _LATER_CHANCE

    def _is_held(self, file: _UnsyncedFile) -> bool:
        return self._program_time() < file.held_until

    def _program_time(self) -> float:
        return time.monotonic() - self._began - self._paused_s.value

    @contextlib.contextmanager
    def _pause(self) -> Iterator[None]:
        began = time.monotonic()
        with self._lock:
            yield
            self._paused_s.value += time.monotonic() - began

    def _commit_for(self, kind: Provocation, call: Call) -> None:
        for position in self.commit():
            self._activity.commits.append(position)
            self._activity.provoked.append(Provoked(position, kind, call.time_us))

    def random_step(self, dirty: Sequence[str]) -> None:
        """Provoke between the calls, too. Nothing else reaches a file that changes through `mmap`."""
        write_back_chance, commit_chance = _PHASES[self._steps // _STEPS_PER_PHASE % len(_PHASES)]
        self._steps += 1
        with self._lock:
            if self._rng.random() < write_back_chance:
                held = {file.name for file in list(self._unsynced.values()) if self._is_held(file)}
                self._activity.write_backs += self.write_back([name for name in dirty if name not in held])
            if self._rng.random() < commit_chance:
                self._activity.commits += self.commit()

    def write_back(self, names: Sequence[str]) -> list[int]:
        """Write some pages of one of these files back. Returns the position after it, unless nothing was written."""
        before = self._disk.position()
        if names and page_cache.write_back(DATA / self._rng.choice(names), self._rng) and self._disk.position() > before:
            return [self._disk.position()]
        return []

    def commit(self) -> list[int]:
        """Returns the position after it, unless the program has filled the disk."""
        try:
            self._disk.file_system.commit(self._root)
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise
            return []
        return [self._disk.position()]
