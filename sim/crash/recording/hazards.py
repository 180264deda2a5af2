"""The hazards of a run: steps that the program took while an earlier change was not synced.

A power cut can keep such a step and lose that change. Many hazards are harmless, because the step does not depend on the change,
and only a cut can tell. A hazard that recurs in each round of a loop has the same *place* each time, also in another run."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from enum import StrEnum
from functools import cache
from itertools import islice
from typing import Final, NamedTuple

from sim.crash.recording.recorded_run import RecordedRun
from sim.crash.recording.trace import CHANGING, NAMING, Call, Op, Patterns, Trace, folder_of

LATEST: Final = 32
"""A step is compared with so many of the latest unsynced files and names, and with all that it renames."""
FREQUENT: Final = 500
"""A step that was taken so often is compared only with the latest two, so that a busy program's trace stays cheap to search."""


class Act(StrEnum):
    CREATE = "create"
    APPEND = "append"
    RENAME = "rename"
    REMOVE = "remove"
    RESIZE = "resize"
    OVERWRITE = "overwrite"
    OVERWRITE_START = "overwrite start"
    """The start of a file often has a header, which points to the rest."""
    ACKNOWLEDGE = "acknowledge"
    GO_ON = "go on"
    """Whatever comes next. A sync before this step is one right after the change."""


ADDING: Final = frozenset({Act.CREATE, Act.APPEND})
"""These steps destroy nothing and promise nothing, so their hazards are seldom harmful."""
OVERWRITING: Final = frozenset({Act.OVERWRITE, Act.OVERWRITE_START})


class Step(NamedTuple):
    act: Act
    pattern: str = ""
    """Of the file's name. For a rename it is the new name, because the old one is often random."""


class Part(StrEnum):
    """What is not synced."""

    DATA = "data"
    NAME = "name"
    ATTRIBUTES = "attributes"
    """Only an advice has this, because the trace does not say whether a sync covers attributes."""
    RENAMED = "renamed"
    """The content of the very file or folder to which the step gives a new name."""


class HazardPlace(NamedTuple):
    part: Part
    pattern: str
    """Of what is not synced. It is empty for `Part.RENAMED`."""
    step: Step


class Hazard(NamedTuple):
    place: HazardPlace
    change: Call
    """The latest one of that file or name that is not synced."""
    name: str
    """What it has changed has this name just before the step."""
    call: Call | None
    """The step, unless that is an acknowledgement."""
    acknowledgement: int = 0
    """Otherwise its number, counted from 1."""
    position: int = 0
    time_us: int = 0
    """Both are of the step."""

    @property
    def to_sync(self) -> str:
        """The file or folder whose sync would remove the hazard."""
        return folder_of(self.name) if self.change.op in NAMING else self.name


@dataclass(slots=True, eq=False)
class _File:
    name: str
    size: int = 0
    changes: list[Call] = field(default_factory=list)
    """Those that are not synced."""


class Unsynced:
    """Follows a program's calls, live or from a trace, and knows which changes are not synced. `existing`: see `Trace.before`.
    `only`: the identity of the only file whose changes matter."""

    def __init__(self, existing: Iterable[Call], patterns: Patterns, only: str = "") -> None:
        self.pattern = cache(patterns.of)
        self._only = only
        self._by_identity: dict[str, _File] = {}
        self._by_name: dict[str, _File] = {}
        self._nameless: dict[str, _File] = {}
        """Files from `O_TMPFILE`, by what the kernel calls them."""
        self._files: dict[_File, None] = {}
        self._names: dict[str, Call] = {}
        """These two have what is not synced, the latest last."""
        self._entries: defaultdict[str, dict[str, None]] = defaultdict(dict)
        """For each folder, the names that it has or had."""
        self._taken: dict[Step, tuple[int, int]] = {}
        """How often, and when for the last time."""
        for call in existing:
            self._by_name[call.name] = self._file(call)
            self._entries[call.folder][call.name] = None

    def name_of(self, identity: str) -> str:
        return self._by_identity[identity].name

    def size_of(self, identity: str) -> int:
        return self._by_identity[identity].size if identity in self._by_identity else 0

    def step_of(self, call: Call | None) -> Step:
        """`call`: a change that was not followed yet, or None for an acknowledgement."""
        if call is None:
            return Step(Act.ACKNOWLEDGE)
        file = self._by_name.get(call.name)
        if call.op != Op.WRITE:
            act = Act.RENAME if call.op == Op.EXCHANGE else Act(call.op)
        elif file is None or call.offset >= file.size:
            act = Act.APPEND
        else:
            act = Act.OVERWRITE if call.offset else Act.OVERWRITE_START
        return Step(act, self.pattern(call.name))

    def hazards(self, call: Call | None, latest: int | None = LATEST, since_us: int = 0) -> Iterator[Hazard]:
        """Yields those of a step, as for `step_of`. Changes before `since_us` count only if the step renames them."""
        step = self.step_of(call)
        renamed = list(self._in_renamed(call)) if call else []
        for name, change in renamed:
            yield Hazard(HazardPlace(Part.RENAMED, "", step), change, name, call)
        # What a step removes or replaces is not needed afterwards.
        settled = {name for name, _ in renamed} | ({call.name, call.source} if call and call.op in NAMING else set())
        for file in islice(reversed(self._files), latest):
            if file.changes[-1].time_us < since_us:
                break
            if file.name in self._by_name and file.name not in settled and _can_overtake_data(call, file):
                yield Hazard(HazardPlace(Part.DATA, self.pattern(file.name), step), file.changes[-1], file.name, call)
        if step.act not in ADDING:
            for name, change in islice(reversed(self._names.items()), latest):
                if change.time_us >= since_us and name not in settled and _can_overtake_name(call, name, change):
                    yield Hazard(HazardPlace(Part.NAME, self.pattern(name), step), change, name, call)

    def new_hazards(self, call: Call | None, time_us: int) -> Iterator[Hazard]:
        """Like `hazards`, but a change counts only once at each place."""
        step = self.step_of(call)
        times, since_us = self._taken.get(step, (0, 0))
        self._taken[step] = times + 1, time_us
        return self.hazards(call, LATEST if times < FREQUENT else 2, since_us)

    def _in_renamed(self, call: Call) -> Iterator[tuple[str, Call]]:
        """Yields the unsynced changes within what a rename or a hard link gives a new name."""
        if call.file:
            moved = self._by_identity.get(call.file)
        else:
            moved = self._by_name.get(call.source) or self._nameless.get(call.source)
        if moved is None or call.op not in NAMING or call.op == Op.REMOVE:
            return
        if moved.changes:
            yield moved.name, moved.changes[-1]
        for name in self._below(moved.name):
            if name in self._by_name and self._by_name[name].changes:
                yield name, self._by_name[name].changes[-1]
            if name in self._names:
                yield name, self._names[name]

    def _below(self, folder: str) -> list[str]:
        names = list(self._entries.get(folder, ()))
        for name in names:
            names += self._entries.get(name, ())
        return names

    def follow(self, call: Call) -> None:
        """Take note of a call that has ended."""
        if call.op in (Op.SYNC, Op.SYNC_ALL):
            self._sync(call)
        elif call.op in NAMING:
            self._change_names(call)
        elif call.op in (Op.WRITE, Op.RESIZE, Op.UNSEEN) and call.file:
            file = self._file(call)
            file.size = max(call.size, call.offset + call.length)
            if call.name and call.name not in self._by_name:
                self._nameless[call.name] = file
            if self._only in ("", call.file):
                file.changes.append(call)
                self._files.pop(file, None)
                self._files[file] = None

    def _file(self, call: Call) -> _File:
        if call.file not in self._by_identity:
            self._by_identity[call.file] = _File(call.name, call.size)
        return self._by_identity[call.file]

    def _sync(self, sync: Call) -> None:
        """It does not cover what another thread has changed since it began."""
        covers_all = sync.op == Op.SYNC_ALL
        for file in list(self._files) if covers_all else [self._file(sync)]:
            file.changes = [change for change in file.changes if change.time_us > sync.time_us]
            if not file.changes:
                self._files.pop(file, None)
        for name in list(self._names) if covers_all else self._names.keys() & self._entries.get(sync.name, {}).keys():
            if self._names[name].time_us <= sync.time_us:
                del self._names[name]

    def _change_names(self, call: Call) -> None:
        file = self._file(call)
        if call.op == Op.EXCHANGE:
            self._move({call.source: call.name, call.name: call.source})
            self._note_name(call.name, call)
            return
        gone = self._by_name.pop(call.name, None)
        if gone is not None and gone.name == call.name:
            self._files.pop(gone, None)
        if call.op == Op.REMOVE:
            for name in self._entries.pop(call.name, ()):
                self._names.pop(name, None)
            self._note_name(call.name, call)
            return
        if call.op == Op.RENAME:
            self._move({call.source: call.name})
            self._names.pop(call.source, None)  # file systems make both halves of a rename durable together
        file.name, self._by_name[call.name] = call.name, file
        self._note_name(call.name, call)

    def _move(self, new_names: dict[str, str]) -> None:
        """A folder takes along what is in it."""
        below = {name: new + name[len(old) :] for old, new in new_names.items() for name in self._below(old)}
        moved = {new: self._by_name.pop(old) for old, new in (new_names | below).items() if old in self._by_name}
        for name, file in moved.items():
            file.name, self._by_name[name] = name, file
        self._names |= {new: self._names.pop(old) for old, new in below.items() if old in self._names}
        for old in (*new_names, *below):
            self._entries.pop(old, None)
        for new in below.values():
            self._entries[folder_of(new)][new] = None

    def _note_name(self, name: str, call: Call) -> None:
        self._entries[folder_of(name)][name] = None
        self._names.pop(name, None)
        if self._only in ("", call.file):
            self._names[name] = call


def _can_overtake_data(call: Call | None, file: _File) -> bool:
    change = file.changes[-1]
    if change.op == Op.UNSEEN:  # nothing tells when a mapped file is written, so only the likeliest mistake counts
        return call is not None and call.op == Op.RENAME
    if call is None or call.name != file.name:
        return True
    if change.op != Op.WRITE:
        return False
    # A write that continues or repeats the last one is no step of its own.
    return call.op != Op.WRITE or call.offset not in (change.offset, change.offset + change.length)


def _can_overtake_name(call: Call | None, name: str, change: Call) -> bool:
    if call is None:
        return True
    return call.name != name and not call.op == change.op == Op.REMOVE


def find_hazards(run: RecordedRun, trace: Trace, only: str = "") -> list[Hazard]:
    """Returns those that a cut can reach, in the order of time. `only`: see `Unsynced`."""
    unsynced = Unsynced(trace.before, patterns_of(trace), only)
    found: list[Hazard] = []
    acknowledgements = 0
    for time_us, position, call in _events(run, trace):
        acknowledgements += call is None
        if time_us >= run.first_us and (call is None or call.op in CHANGING):
            number = 0 if call else acknowledgements
            for one in unsynced.new_hazards(call, time_us):
                found.append(Hazard(one.place, one.change, one.name, call, number, position, time_us))
        if call:
            unsynced.follow(call)
    return found


def overtaken_by_sync(hazards: Iterable[Hazard], trace: Trace) -> Iterator[tuple[Hazard, int]]:
    """Yields the hazards whose step the program itself has synced before the change, with the position after that sync."""
    syncs = {id(call): sync for call, sync in zip(trace.calls, trace.syncs(), strict=True)}
    for hazard in hazards:
        of_step, of_change = syncs.get(id(hazard.call)), syncs[id(hazard.change)]
        if of_step and of_step.ended is not None and (of_change is None or of_step.ended_us < of_change.time_us):
            yield hazard, of_step.ended


def _events(run: RecordedRun, trace: Trace) -> list[tuple[int, int, Call | None]]:
    """Returns the time and the position of each change, of the end of each sync, and of each acknowledgement."""
    events: list[tuple[int, int, Call | None]] = []
    for call in trace.calls:
        if call.op not in (Op.SYNC, Op.SYNC_ALL):
            events.append((call.time_us, call.position, call))
        elif call.ended is not None:
            events.append((max(call.time_us, call.ended_us), call.ended, call))
    for write in run.writes:
        if write.acknowledged is not None and trace.covers(write.acknowledged):
            events.append((write.acknowledged_us, write.acknowledged, None))
    return sorted(events, key=lambda event: event[0])


class Occurrence(NamedTuple):
    """Finds a call again in another run."""

    step: Step
    earlier: int
    """How many such steps came before it."""


def occurrences(trace: Trace) -> Iterator[tuple[Call, Occurrence]]:
    """Yields each change of a trace."""
    unsynced = Unsynced(trace.before, patterns_of(trace))
    counts: Counter[Step] = Counter()
    for call in trace.calls:
        if call.op in CHANGING:
            step = unsynced.step_of(call)
            yield call, Occurrence(step, counts[step])
            counts[step] += 1
        unsynced.follow(call)


def patterns_of(trace: Trace) -> Patterns:
    return Patterns(call.name for call in trace.calls)
