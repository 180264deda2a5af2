"""Makes the kernel do what it may do at any time, but hardly ever does within the few seconds of a recording: write dirty pages
back, and commit the file system's journal.

It acts at the program's calls, while the program is stopped, and above all lets later steps overtake earlier changes. Names are
committed at once. Data is written back as late as possible and the newest first. Only files that change without a call are
written back at random times. The kernel does all the work itself, so every state that comes of it is one that it can also produce
without help."""

from __future__ import annotations

import contextlib
import errno
import threading
import time
from collections import Counter
from collections.abc import Hashable, Iterable, Iterator, Sequence
from ctypes import c_double
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path
from random import Random
from typing import Final

from sim.crash.record.plan import Plan
from sim.crash.recording.hazards import LATEST, OVERWRITING, Hazard, Part, Place, Step, Unsynced
from sim.crash.recording.recorded_run import KernelActivity, Provocation, Provoked
from sim.crash.recording.trace import CHANGING, Call, Op
from sim.crash.subjects.subject import DATA
from sim.foreign.recorded_disk import page_cache
from sim.foreign.recorded_disk.device import Device
from sim.foreign.recorded_disk.page_cache import PAGE

_FIRST_TIMES: Final = 3
"""So often, each kind of call is provoked in any case."""
_MAX_FIRST_TIMES: Final = 200
"""Random names would make every call one of a new kind."""
_ROUTINE: Final = 32
"""What a program does more often than this gets less care, so that it is not slowed down."""
_LATER_CHANCE: Final = 0.3
_MAX_DELAY: Final = 0.3
"""Later provocations may delay the program by this share of its own time."""
_PHASES: Final = ((1.0, 0.025), (0.0, 0.05), (1.0, 0.0), (0.2, 0.025))
"""The chances of a write-back and of a commit in each random step. They take turns, because an eager write-back leaves no file
whose name is committed before its data."""
_STEPS_PER_PHASE: Final = 30


class Kernel:
    """What the kernel can be asked to do. `root`: a descriptor of the disk's top folder."""

    def __init__(self, disk: Device, root: int, seed: int) -> None:
        self.disk = disk
        self.rng = Random(f"{seed} write-back")
        self._root = root

    def write_back_some(self, names: Sequence[str]) -> list[int]:
        """Write some pages of one of these files back. Returns the position after it, unless nothing was written."""
        before = self.disk.position()
        for name in self.rng.sample(names, len(names)):
            if page_cache.write_back_some(DATA / name, self.rng, lambda: self.disk.position() > before):
                return [self.disk.position()]
        return []

    def commit(self) -> list[int]:
        """Returns the position after it, unless the program has filled the disk."""
        try:
            self.disk.file_system.commit(self._root)
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise
            return []
        return [self.disk.position()]


@dataclass(slots=True)
class _DirtyFile:
    """A file with writes that were neither synced nor written back."""

    write: Call
    """The latest."""
    step: Step
    size_on_disk: int
    hazards: dict[Place, Hazard] = field(default_factory=dict)
    """Those in which one of its writes is the step."""
    is_awaited: bool = False
    """The plan has held a change for one of them."""

    def new_pages(self) -> range:
        return range(-(-self.size_on_disk // PAGE), -(-self.write.size // PAGE))


class Provoker:
    """`paused_s`: counts how long the program was stopped for provocations. The tracer's thread calls all methods but
    `random_step` and `after_run`."""

    def __init__(self, kernel: Kernel, plan: Plan, activity: KernelActivity, paused_s: c_double) -> None:
        self._kernel = kernel
        self._plan = plan
        self._activity = activity
        self._paused_s = paused_s
        self._began = time.monotonic()
        self._lock = threading.Lock()
        self._steps = 0
        self._times: Counter[Hashable] = Counter()
        self._first_times = 0
        self._unsynced = Unsynced((), plan.patterns)
        self._dirty: dict[str, _DirtyFile] = {}
        """By their identity, the latest last."""
        self._last_written = ""
        """The identity of the file, if the latest change was a write."""
        self._provoked: set[Place] = set()
        self._mapped: dict[str, Call] = {}
        self._truncated: set[str] = set()
        self._is_blind = False
        self._written_names: set[str] = set()

    def start(self, existing: Iterable[Call]) -> None:
        self._unsynced = Unsynced(existing, self._plan.patterns)

    def before(self, call: Call) -> None:
        """`call`: a change that is about to be made."""
        if call.op == Op.WRITE:
            self._written_names.add(call.name)
        if previous := self._dirty.get(self._last_written):
            self._write_back_in_order(previous, call)
        self._last_written = ""
        if self._starts_write_back(call):
            self._kernel.disk.delay_next_write()  # so that the commit of the next step can begin before that write ends

    def _starts_write_back(self, call: Call) -> bool:
        """ext4 begins to write a file back when it replaces another, and when it is closed after it was truncated."""
        if call.op == Op.RESIZE:
            self._truncated.add(call.name)
        elif call.op == Op.WRITE and call.name in self._truncated:
            self._truncated.remove(call.name)
            return self._count("rewritten") <= _ROUTINE or self._count(("rewritten", self._unsynced.step_of(call))) == 1
        return call.op == Op.RENAME and any(self._plan.holds(one.change) for one in self._unsynced.hazards(call, latest=0))

    def after(self, call: Call) -> None:
        if call.op not in CHANGING:
            self._follow_other(call)
            return
        step = self._unsynced.step_of(call)
        # Of several like steps in a row, such as the writes to a few tables, the last may be the one that does harm.
        is_routine = self._count(("taken", step)) > _ROUTINE
        hazards = list(self._unsynced.new_hazards(call, call.time_us) if is_routine else self._unsynced.hazards(call))
        size_before = self._unsynced.size_of(call.file)
        self._unsynced.follow(call)
        is_awaited = self._plan.follow(call, hazards)
        if call.op == Op.WRITE:
            file = self._dirty.pop(call.file, None) or _DirtyFile(call, step, size_before)
            file.write, file.step = call, step
            file.hazards |= {one.place: one for one in hazards}
            file.is_awaited |= is_awaited
            self._dirty[call.file], self._last_written = file, call.file
            if is_awaited and any(one.change.file == call.file or one.place.part is Part.NAME for one in hazards):
                self._overtake_at_once(file, hazards)
        elif (places := self._open_places(hazards)) and (is_awaited or self._is_due(*places)):
            with self._pause():
                self._commit_for(Provocation.OVERTAKE, call)
            self._provoked.update(places)
        elif not self._plan.holds(call) and self._is_due(step):
            with self._pause():
                self._commit_for(Provocation.COMMIT, call)

    def before_sync(self, call: Call) -> None:
        """This is the last chance for other files to overtake the data that is about to be synced."""
        if call.op == Op.SYNC_ALL:
            self._overtake(None)
        elif file := self._dirty.get(call.file):
            self._overtake(call.file)
            self._tear_append(file)

    def after_run(self) -> None:
        self._overtake(None)

    def _follow_other(self, call: Call) -> None:
        self._unsynced.follow(call)
        self._plan.follow(call, ())
        if call.op == Op.SYNC:
            self._dirty.pop(call.file, None)
        elif call.op == Op.SYNC_ALL:
            self._dirty.clear()
        elif call.op == Op.UNSEEN and call.file:
            self._mapped[call.file] = call
        elif call.op == Op.UNSEEN:
            self._is_blind = True

    def _open_places(self, hazards: Iterable[Hazard], of_file: str | None = None) -> list[Place]:
        """Returns the places at which data is still only in memory."""
        return [
            one.place
            for one in hazards
            if of_file in (None, one.change.file)
            and (one.change.op == Op.UNSEEN or (one.change.op == Op.WRITE and one.change.file in self._dirty))
        ]

    def _overtake(self, overtaken: str | None) -> None:
        """Make the files durable that were written after this one, or after any. The newest is first, so that each of them
        reaches the disk before all that the program has written earlier."""
        for identity, file in list(islice(reversed(self._dirty.items()), LATEST)):
            places = self._open_places((one for one in file.hazards.values() if one.change.file != identity), overtaken)
            if not places or self._must_wait(file, places) or not (file.is_awaited or self._is_due(*places)):
                continue
            self._tear_append(file)
            with self._pause():
                self._write_back(file, only_latest=False)
                self._commit_for(Provocation.OVERTAKE, file.write)

    def _must_wait(self, file: _DirtyFile, places: Sequence[Place]) -> bool:
        """A file that is held for a later step cannot overtake. If that happens again and again, the two take turns."""
        if not self._plan.holds(file.write):
            return False
        waits = [self._count(("wait", place)) for place in places if place not in self._provoked]
        return all(count % 2 for count in waits)

    def _overtake_at_once(self, file: _DirtyFile, hazards: Sequence[Hazard]) -> None:
        """Let a write overtake a name, or an earlier write to its own file."""
        if self._must_wait(file, [one.place for one in hazards]):
            return
        with self._pause():
            self._write_back(file, only_latest=True)
            self._commit_for(Provocation.OVERTAKE, file.write)

    def _write_back_in_order(self, file: _DirtyFile, following: Call) -> None:
        """Let a write reach the disk before the next change is made, so that a cut can come between the two."""
        if self._plan.holds(file.write):
            return
        untried = set(self._open_places(self._unsynced.hazards(following, latest=1), file.write.file)) - self._provoked
        if min((self._count(("spared", place)) for place in untried), default=_FIRST_TIMES) < _FIRST_TIMES:
            return
        if not self._is_due((file.step, self._unsynced.step_of(following))):
            return
        with self._pause():
            self._write_back(file, only_latest=file.step.act in OVERWRITING)
            if file.step.act not in OVERWRITING:  # an append shows only when its new size is committed
                self._commit_for(Provocation.COMMIT, file.write)

    def _write_back(self, file: _DirtyFile, only_latest: bool) -> None:
        write, before = file.write, self._kernel.disk.position()
        self._provoked.update(self._open_places(file.hazards.values()))
        if only_latest:
            page_cache.write_back(self._path(file), write.offset, write.length)
        else:
            page_cache.write_back(self._path(file), 0, write.size)
            del self._dirty[write.file]
        if (position := self._kernel.disk.position()) > before:
            self._activity.write_backs.append(position)

    def _tear_append(self, file: _DirtyFile) -> None:
        """Commit when only a part of an append is on the disk. That takes an append that needs a new block."""
        pages, path = file.new_pages(), self._path(file)
        if not pages or not self._is_due(("append", file.step.pattern)):
            return
        turn = self._count(("torn", file.step.pattern)) % _FIRST_TIMES
        with self._pause():
            if turn == 2 and file.size_on_disk // PAGE < pages[-1]:
                page_cache.write_back(path, file.size_on_disk, 1)
                self._commit_for(Provocation.START_FIRST, file.write)
            if turn != 1 and len(pages) > 1 + (turn == 2):
                page_cache.write_back(path, pages[-1] * PAGE, 1)
                self._commit_for(Provocation.END_FIRST, file.write)
            else:
                self._kernel.disk.delay_next_write()
                page_cache.begin_write_back(path)
                self._commit_for(Provocation.SIZE_FIRST, file.write)

    def _path(self, file: _DirtyFile) -> Path:
        return DATA / self._unsynced.name_of(file.write.file)

    def _count(self, what: Hashable) -> int:
        """Returns how often this has come up, this time included."""
        self._times[what] += 1
        return self._times[what]

    def _is_due(self, *reasons: Hashable) -> bool:
        if min(self._count(reason) for reason in dict.fromkeys(reasons)) <= _FIRST_TIMES and self._first_times < _MAX_FIRST_TIMES:
            self._first_times += 1
            return True
        program_s = time.monotonic() - self._began - self._paused_s.value
        return self._paused_s.value < _MAX_DELAY * program_s and self._kernel.rng.random() < _LATER_CHANCE

    @contextlib.contextmanager
    def _pause(self) -> Iterator[None]:
        began = time.monotonic()
        with self._lock:
            yield
            self._paused_s.value += time.monotonic() - began

    def _commit_for(self, kind: Provocation, call: Call) -> None:
        for position in self._kernel.commit():
            self._activity.commits.append(position)
            self._activity.provoked.append(Provoked(position, kind, call.time_us))

    def random_step(self, dirty: Sequence[str], is_traced: bool) -> None:
        """Provoke between the calls, because nothing else reaches a file that changes without one."""
        if is_traced:
            dirty = self._changing_unseen(dirty)
            if not dirty:
                return
        write_back_chance, commit_chance = _PHASES[self._steps // _STEPS_PER_PHASE % len(_PHASES)]
        self._steps += 1
        with self._lock:
            if self._kernel.rng.random() < write_back_chance:
                self._activity.write_backs += self._kernel.write_back_some(dirty)
            if self._kernel.rng.random() < commit_chance:
                self._activity.commits += self._kernel.commit()

    def _changing_unseen(self, names: Sequence[str]) -> list[str]:
        # The tracer's thread changes these tables meanwhile, so they are copied.
        mapped = {self._unsynced.name_of(identity): call for identity, call in list(self._mapped.items())}
        free = [name for name in names if name in mapped and not self._plan.holds(mapped[name])]
        if not self._is_blind:
            return free
        seen = {*mapped, *self._written_names, *map(self._unsynced.name_of, list(self._dirty))}
        return free + [name for name in names if name not in seen]
