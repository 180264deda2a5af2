"""Makes the kernel do what it may do at any time, but hardly ever does within the few seconds of a recording: write dirty pages
back, and commit the file system's journal.

It acts at the program's calls, while the program is stopped, and above all lets later steps overtake earlier changes. Names are
committed at once. Data is written back as late as possible and the newest first. Only files that change without a call are
written back at random times. The kernel does all the work itself, so every state that comes of it is one that it can also produce
without help."""

import contextlib
import errno
import math
import threading
import time
from collections import Counter
from collections.abc import Hashable, Iterable, Iterator, Sequence
from ctypes import c_double
from dataclasses import dataclass, field
from enum import Enum, auto
from itertools import islice
from pathlib import Path
from random import Random
from typing import Final

from sim.crash.record.plan import Plan
from sim.crash.recording.hazards import LATEST, OVERWRITING, Hazard, HazardPlace, Part, Step, Unsynced
from sim.crash.recording.recorded_run import KernelActivity, Provocation, Provoked
from sim.crash.recording.trace import CHANGING, Call, Op
from sim.crash.subjects.subject import DATA
from sim.foreign.recorded_disk import page_cache
from sim.foreign.recorded_disk.device import Device
from sim.foreign.recorded_disk.page_cache import PAGE

_FIRST_TIMES: Final = 3
"""The first three calls of each kind are always provoked, which is enough to try each `_Tear` once."""
_MAX_FIRST_TIMES: Final = 200
"""That rule applies to at most this many calls in a run, because random names would make every call one of a new kind."""
_LATER_CHANCE: Final = 0.3
"""The chance that a later call is provoked."""
_MAX_DELAY_SHARE: Final = 0.3
"""Later calls are provoked only while the program was stopped for less than this share of the time for which it has run."""
_ROUTINE_TIMES: Final = 32
"""A step that the program has taken more often than this is examined less closely, so that a busy loop is not slowed down."""
_PHASES: Final = ((1.0, 0.025), (0.0, 0.05), (1.0, 0.0), (0.2, 0.025))
"""Each pair has the chances of a write-back and of a commit in one `random_step`. The pairs take turns, because with eager
write-back alone, no file would have its name committed before its data."""
_STEPS_PER_PHASE: Final = 30


class _Tear(Enum):
    """The ways in which a part of an append can reach the disk before the rest. They take turns, in this order."""

    SIZE_FIRST = auto()
    """The file has its new size but not its data. This catches a program that trusts the size."""
    MIDDLE_LAST = auto()
    """The append has only its first page, and then also its last. This catches a program that trusts a header or a trailer."""
    END_FIRST = auto()
    """The append has only its last page. This catches a program that expects damage only at the very end of a file."""


class Kernel:
    """What the kernel can be asked to do. `root`: a descriptor of the disk's top folder."""

    def __init__(self, disk: Device, root: int, seed: int) -> None:
        self.disk = disk
        self.rng = Random(f"{seed} write-back")
        self._root = root

    def write_back_some(self, names: Sequence[str]) -> list[int]:
        """Write some pages of one of these files back. Returns a list of the position after it, or an empty one if
        nothing was written."""
        before = self.disk.position()
        for name in self.rng.sample(names, len(names)):
            if page_cache.write_back_some(DATA / name, self.rng, lambda: self.disk.position() > before):
                return [self.disk.position()]
        return []

    def commit(self) -> list[int]:
        """Commit the journal. Returns a list of the position after it, or an empty one if the program has filled the disk."""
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
    """The latest of these writes."""
    step: Step
    size_on_disk: int
    hazards: dict[HazardPlace, Hazard] = field(default_factory=dict)
    """The hazards whose step is one of these writes. To write this file back would overtake their changes."""
    is_awaited: bool = False
    """Whether the plan has held a change for one of these hazards."""

    def new_pages(self) -> range:
        """Returns the numbers of the pages that lie wholly beyond the size on the disk."""
        return range(math.ceil(self.size_on_disk / PAGE), math.ceil(self.write.size / PAGE))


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
        """The files by their identity, in the order of their latest writes."""
        self._last_written = ""
        """The identity of the file, if the latest change was a write."""
        self._provoked: set[HazardPlace] = set()
        """The places at which a step has already overtaken a change."""
        self._mapped: dict[str, Call] = {}
        self._truncated: set[str] = set()
        self._uses_async_io = False
        """Whether the program has set up `io_uring` or AIO, through which any file can change unseen."""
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
            if self._count("rewritten") <= _ROUTINE_TIMES:
                return True
            # Each delay slows the program down, so from now on each pattern of names gets only one more.
            return self._count(("rewritten", self._unsynced.step_of(call))) == 1
        elif call.op == Op.RENAME:
            in_renamed_file = self._unsynced.hazards(call, latest=0)
            return any(self._plan.holds(hazard.change) for hazard in in_renamed_file)
        return False

    def after(self, call: Call) -> None:
        if call.op not in CHANGING:
            self._follow_other(call)
            return
        step = self._unsynced.step_of(call)
        if self._count(("taken", step)) > _ROUTINE_TIMES:
            hazards = list(self._unsynced.new_hazards(call, call.time_us))
        else:
            # A change counts at each of several like steps in a row, such as the writes to a few tables, because the last of
            # them may be the one that does harm.
            hazards = list(self._unsynced.hazards(call))
        size_before = self._unsynced.size_of(call.file)
        self._unsynced.follow(call)
        is_awaited = self._plan.follow(call, hazards)
        if call.op == Op.WRITE:
            file = self._dirty.pop(call.file, None) or _DirtyFile(call, step, size_before)
            file.write, file.step = call, step
            file.hazards |= {one.place: one for one in hazards}
            file.is_awaited |= is_awaited
            self._dirty[call.file], self._last_written = file, call.file
            # The data of other files is overtaken later, in `before_sync`.
            if is_awaited and any(one.change.file == call.file or one.place.part is Part.NAME for one in hazards):
                self._overtake_at_once(file, hazards)
            return
        # Any other step changes only names or sizes, so a commit is enough to make it durable.
        places = self._dirty_places(hazards)
        if places and (is_awaited or self._is_due(*places)):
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
            self._uses_async_io = True

    def _dirty_places(self, hazards: Iterable[Hazard], of_file: str | None = None) -> list[HazardPlace]:
        """Returns the places of those hazards whose earlier change is data that is still only in memory, and so can be overtaken.
        `of_file`: only changes of the file with this identity count."""
        return [
            one.place
            for one in hazards
            if of_file in (None, one.change.file)
            and (one.change.op == Op.UNSEEN or (one.change.op == Op.WRITE and one.change.file in self._dirty))
        ]

    def _overtake(self, overtaken: str | None) -> None:
        """Make the files durable that were written after the file `overtaken`, or with None after any other file. The newest is
        first, so that each of them reaches the disk before all that the program has written earlier."""
        for identity, file in list(islice(reversed(self._dirty.items()), LATEST)):
            with_other_files = [hazard for hazard in file.hazards.values() if hazard.change.file != identity]
            places = self._dirty_places(with_other_files, of_file=overtaken)
            if not places or self._must_wait(file, places):
                continue
            if not file.is_awaited and not self._is_due(*places):
                continue
            self._tear_append(file)
            with self._pause():
                self._write_back(file, only_latest=False)
                self._commit_for(Provocation.OVERTAKE, file.write)

    def _must_wait(self, file: _DirtyFile, places: Sequence[HazardPlace]) -> bool:
        """Whether a file must stay in memory, although it could overtake others at these places. A file cannot both overtake
        and be held for a later step. So it waits the first time that an untried place comes up, and overtakes the second."""
        if not self._plan.holds(file.write):
            return False
        waits = [self._count(("wait", place)) for place in places if place not in self._provoked]
        return all(count % 2 == 1 for count in waits)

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
        # A write that is on the disk can no longer be overtaken. So it stays in memory the first few times that the next change
        # could overtake it at an untried place.
        places = self._dirty_places(self._unsynced.hazards(following, latest=1), of_file=file.write.file)
        chances = [self._count(("chance to overtake", place)) for place in set(places) - self._provoked]
        if any(count < _FIRST_TIMES for count in chances):
            return
        if not self._is_due((file.step, self._unsynced.step_of(following))):
            return
        with self._pause():
            self._write_back(file, only_latest=file.step.act in OVERWRITING)
            if file.step.act not in OVERWRITING:  # an append shows only when its new size is committed
                self._commit_for(Provocation.COMMIT, file.write)

    def _write_back(self, file: _DirtyFile, only_latest: bool) -> None:
        write, before = file.write, self._kernel.disk.position()
        self._provoked.update(self._dirty_places(file.hazards.values()))
        if only_latest:
            page_cache.write_back(self._path(file), write.offset, write.length)
        else:
            page_cache.write_back(self._path(file), 0, write.size)
            del self._dirty[write.file]
        if (position := self._kernel.disk.position()) > before:
            self._activity.write_backs.append(position)

    def _tear_append(self, file: _DirtyFile) -> None:
        """Commit when only a part of an append is on the disk. An append that needs no new page cannot be torn in this way."""
        pages, path = file.new_pages(), self._path(file)
        if not pages or not self._is_due(("append", file.step.pattern)):
            return
        earlier_tears = self._count(("torn", file.step.pattern)) - 1
        tear = list(_Tear)[earlier_tears % len(_Tear)]
        with self._pause():
            first_page = file.size_on_disk // PAGE  # the append may begin within a page that is not new
            if tear is _Tear.MIDDLE_LAST and first_page < pages[-1]:
                page_cache.write_back(path, file.size_on_disk, 1)
                self._commit_for(Provocation.START_FIRST, file.write)
            # The last page must leave a gap before it. If the append is too short for that, its size comes first instead.
            if (tear is _Tear.END_FIRST and len(pages) >= 2) or (tear is _Tear.MIDDLE_LAST and len(pages) >= 3):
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

    def _is_due(self, *kinds: Hashable) -> bool:
        """Count a call of these kinds, and return whether to provoke it. The rarest of its kinds decides."""
        times = min(self._count(kind) for kind in dict.fromkeys(kinds))
        if times <= _FIRST_TIMES and self._first_times < _MAX_FIRST_TIMES:
            self._first_times += 1
            return True
        program_s = time.monotonic() - self._began - self._paused_s.value
        return self._paused_s.value < _MAX_DELAY_SHARE * program_s and self._kernel.rng.random() < _LATER_CHANCE

    @contextlib.contextmanager
    def _pause(self) -> Iterator[None]:
        """Keep `random_step` out, and count the time as one for which the program was stopped."""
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
        """Returns those of the dirty files that may change unseen, and that are not held."""
        # The tracer's thread changes these tables meanwhile, so they are copied.
        mapped = {self._unsynced.name_of(identity): call for identity, call in list(self._mapped.items())}
        not_held = [name for name in names if name in mapped and not self._plan.holds(mapped[name])]
        if not self._uses_async_io:
            return not_held
        seen = {*mapped, *self._written_names, *map(self._unsynced.name_of, list(self._dirty))}
        return not_held + [name for name in names if name not in seen]
