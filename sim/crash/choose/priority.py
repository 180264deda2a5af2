"""The order in which the crash states of a run are tried: dangerous and unusual ones first.

Each state has *features*, such as "a rename of meta.json was not synced at an acknowledgement". The next state is always one with
the feature that is worth most, and a feature loses worth with every tried state that has it. So a situation that occurs once is
tried as early as one that occurs a hundred times, and the other ninety-nine wait.

The number of a cut is its place in this order. Recordings outlive releases, so a change here needs a new recording format."""

import heapq
from bisect import bisect_left, bisect_right
from collections import Counter, defaultdict
from collections.abc import Collection, Hashable, Iterator, Sequence
from dataclasses import dataclass
from random import Random
from typing import Final, NamedTuple

from sim.crash.choose.states import Interval, State, Survivors
from sim.crash.record.added_syncs import covers_step
from sim.crash.recording.hazards import ADDING, Hazard, Step, find_hazards, occurrences, overtaken_by_sync
from sim.crash.recording.recorded_run import Provocation, Provoked, RecordedRun
from sim.crash.recording.trace import CHANGING, NAMING, Call, Op, Patterns, Trace
from sim.foreign.recorded_disk.recording import Log

_LIKELY, _POSSIBLE, _UNUSUAL, _ORDINARY = 16, 6, 2, 1
"""The first worth of a feature, by how often programs fail in such states."""
_PROVOCATIONS: Final = {
    Provocation.SIZE_FIRST: _LIKELY,
    Provocation.OVERTAKE: _POSSIBLE,
    Provocation.START_FIRST: _POSSIBLE,
    Provocation.END_FIRST: _POSSIBLE,
}
_FIRST_FORMAT_WITH_HAZARDS: Final = 4
_COMMIT_FLUSHES: Final = 2
"""A call reaches the disk with the next commit of the journal, which may take this many flushes."""
_NAMED_FILES: Final = 3

IDLE: Final = "some seconds after the run had ended"
ACKNOWLEDGED: Final = "right after an acknowledgement"
WRITTEN_BACK: Final = "between a write-back and the next flush"
OVERTAKEN: Final = "when a step had overtaken an unsynced change"
COMMITTED: Final = "after a commit of the file system's journal"


class _Feature(NamedTuple):
    worth: int
    aim: str
    """When a cut with this feature comes, for the report."""
    details: tuple[object, ...] = ()


@dataclass(slots=True, frozen=True)
class Favoured:
    """Where an earlier test has failed. A run with added syncs is cut there first."""

    features: frozenset[Hashable] = frozenset()
    steps: frozenset[Step] = frozenset()
    """Those before which a sync was added."""


class Ranked(NamedTuple):
    state: State
    aim: str
    """A description of its moment."""
    features: frozenset[Hashable]


def in_order(
    states: Sequence[State], run: RecordedRun, log: Log, trace: Trace | None, seed: int, favoured: Favoured
) -> Iterator[Ranked]:
    """Yields each state once."""
    features = _Features(states, run, log, trace or Trace())
    if trace and run.format >= _FIRST_FORMAT_WITH_HAZARDS:
        features.add_hazards(trace)
    if trace and favoured.steps:
        features.add_steps(trace, favoured.steps)
    own = [features.of(state) for state in states]
    rng = Random(f"{seed} order")
    holders: defaultdict[_Feature, list[int]] = defaultdict(list)
    for number in rng.sample(range(len(states)), len(states)):
        for feature in own[number]:
            holders[feature].append(number)
    tried: set[int] = set()
    met: Counter[_Feature] = Counter()

    def worth(feature: _Feature) -> float:
        return (feature.worth + _POSSIBLE * (feature in favoured.features)) / (1 + met[feature]) ** 2

    # Of two features with the same worth, the rarer one is first. Otherwise chance decides.
    queue = [(-worth(feature), len(numbers), rng.random(), feature) for feature, numbers in holders.items()]
    heapq.heapify(queue)
    while queue:
        known_worth, rarity, lot, feature = heapq.heappop(queue)
        numbers = holders[feature]
        while numbers and numbers[-1] in tried:
            numbers.pop()
        if numbers and known_worth == -worth(feature):
            number = numbers.pop()
            tried.add(number)
            met.update(own[number])
            yield Ranked(states[number], max(own[number], key=lambda one: one.worth).aim, frozenset(own[number]))
        if numbers:
            heapq.heappush(queue, (-worth(feature), rarity, lot, feature))


class _Features:
    def __init__(self, states: Sequence[State], run: RecordedRun, log: Log, trace: Trace) -> None:
        self._run = run
        self._log = log
        self._patterns = Patterns([*(call.name for call in trace.calls), *(extent.name for extent in run.extents)])
        self._intervals = list(dict.fromkeys(state.interval for state in states))
        self._write_backs = {log.count(position) - 1 for position in run.kernel.write_backs}
        self._of_flushed: defaultdict[Interval, dict[_Feature, None]] = defaultdict(dict)
        self._files: dict[Interval, tuple[str, ...]] = {}
        for position in run.acknowledgements():
            self._add(position, _Feature(_POSSIBLE, ACKNOWLEDGED))
        for position in run.kernel.commits:
            self._add(position, _Feature(_UNUSUAL, COMMITTED))
        for order, position in enumerate(run.kernel.idle[:1] + run.kernel.idle[1:][-1:]):
            self._add(position, _Feature(_POSSIBLE, IDLE, (order,)))
        self._provoked: defaultdict[int, list[Provoked]] = defaultdict(list)
        for one in run.kernel.provoked:
            self._provoked[one.time_us].append(one)
        self._add_calls(trace)

    def add_hazards(self, trace: Trace) -> None:
        """Mark the states in which a step has just become durable, while the data before it is not."""
        hazards = [hazard for hazard in find_hazards(self._run, trace) if hazard.call]
        overtakes: defaultdict[str, list[Provoked]] = defaultdict(list)
        for call in trace.calls:
            overtakes[call.file] += [one for one in self._provoked[call.time_us] if one.kind == Provocation.OVERTAKE]
        syncs = {id(call): sync for call, sync in zip(trace.calls, trace.syncs(), strict=True)}
        for hazard in hazards:
            assert hazard.call is not None
            of_file = overtakes[hazard.call.file]
            first = bisect_left(of_file, hazard.time_us, key=lambda one: one.time_us)
            if first < len(of_file) and not _has_ended(syncs[id(hazard.change)], of_file[first].time_us):
                self._add(of_file[first].position, _Feature(_danger_of_hazard(hazard), OVERTAKEN, (hazard.place,)))
        for hazard, position in overtaken_by_sync(hazards, trace):
            self._add(position, _Feature(_danger_of_hazard(hazard), OVERTAKEN, (hazard.place, "by a sync")))

    def add_steps(self, trace: Trace, steps: Collection[Step]) -> None:
        """Mark the states in which one of these steps has just become durable."""
        syncs = {id(call): sync for call, sync in zip(trace.calls, trace.syncs(), strict=True)}
        for call, (step, _) in occurrences(trace):
            if any(covers_step(one, step) for one in steps):
                for provoked in self._provoked[call.time_us]:
                    self._add(provoked.position, _Feature(_LIKELY, COMMITTED, (step.act,)))
                if (sync := syncs[id(call)]) and sync.ended is not None:
                    self._add(sync.ended, _Feature(_LIKELY, _soon_after(call), (step.act,)))

    def _place(self, position: int) -> int:
        return bisect_left(self._intervals, position, key=lambda interval: interval.ended)

    def _add(self, position: int, feature: _Feature, flushes_later: int = 0) -> None:
        place = self._place(position) + flushes_later
        if position >= self._run.first and place < len(self._intervals):
            self._of_flushed[self._intervals[place]][feature] = None

    def _add_calls(self, trace: Trace) -> None:
        writes = self._run.writes
        acknowledgements = sorted(
            (write.acknowledged_us, write.acknowledged) for write in writes if write.acknowledged is not None
        )
        data_synced_by: dict[str, Call | None] = {}
        for call, sync in zip(trace.calls, trace.syncs(), strict=True):
            kind = (call.op, self._patterns.of(call.name))
            if call.op == Op.WRITE:
                data_synced_by[call.file] = sync
            has_unsynced_data = call.file in data_synced_by and not _has_ended(data_synced_by[call.file], call.time_us)
            danger = _danger_of_commit(call, has_unsynced_data)
            for one in self._provoked[call.time_us]:
                worth = _PROVOCATIONS.get(Provocation(one.kind), danger)
                self._add(one.position, _Feature(worth, COMMITTED, (one.kind, *kind, has_unsynced_data)))
            if call.op not in CHANGING:
                continue
            for flushes in range(1, _COMMIT_FLUSHES + 1):
                feature = _Feature(min(danger, _UNUSUAL), _soon_after(call), (*kind, has_unsynced_data, flushes))
                self._add(call.position, feature, flushes)
            place = bisect_right(acknowledgements, call.time_us, key=lambda pair: pair[0])
            if place < len(acknowledgements):
                time_us, position = acknowledgements[place]
                if not _has_ended(sync, time_us):
                    self._add(position, self._exposure(call, sync, position))

    def _exposure(self, call: Call, sync: Call | None, acknowledged: int) -> _Feature:
        """Returns the feature of an acknowledgement that follows a call which is not synced yet."""
        # Any flush since the call may have taken it along, and a sync that has begun may be for another client's write.
        is_fresh = self._place(call.position) == self._place(acknowledged)
        is_syncing = sync is not None and self._place(sync.position) <= self._place(acknowledged)
        if not is_fresh:
            worth = _UNUSUAL
        elif call.op in (Op.RENAME, Op.WRITE):
            worth = _LIKELY
        else:
            worth = _POSSIBLE
        return _Feature(worth, ACKNOWLEDGED, (call.op, self._patterns.of(call.name), is_fresh, is_syncing))

    def of(self, state: State) -> list[_Feature]:
        if state.write is None:
            return [*self._of_flushed[state.interval], _Feature(_ORDINARY, "just before a flush")]
        own, files = self._pattern(state.write), self._files_of(state.interval)
        is_write_back = state.write in self._write_backs
        if not own:
            worth = _ORDINARY
        elif is_write_back and len(files) > 1 and state.survivors in (Survivors.UP_TO, Survivors.ONLY):
            worth = _POSSIBLE
        else:
            worth = _UNUSUAL
        aim = WRITTEN_BACK if is_write_back else "after a write"
        return [_Feature(worth, aim, (state.survivors, state.cut.loss, own, files))]

    def _pattern(self, place: int) -> str:
        """Returns the pattern of the file that a write to the disk belongs to, or an empty text."""
        name, offset = self._run.file_of(self._log.entries[place])
        return "" if offset is None else self._patterns.of(name)

    def _files_of(self, interval: Interval) -> tuple[str, ...]:
        if interval not in self._files:
            patterns = {self._pattern(place) for place in interval.places} - {""}
            self._files[interval] = tuple(sorted(patterns)[:_NAMED_FILES])
        return self._files[interval]


def _has_ended(sync: Call | None, time_us: int) -> bool:
    return sync is not None and sync.ended is not None and sync.ended_us <= time_us


def _danger_of_hazard(hazard: Hazard) -> int:
    if hazard.change.op in NAMING:  # most file systems keep names in order
        return _UNUSUAL
    return _POSSIBLE if hazard.place.step.act in ADDING else _LIKELY


def _danger_of_commit(call: Call, has_unsynced_data: bool) -> int:
    """Returns the worth of a state in which this call has just become durable, and nothing after it."""
    if call.op == Op.RENAME:
        return _LIKELY if has_unsynced_data else _POSSIBLE
    if call.op == Op.RESIZE:
        return _POSSIBLE
    return _ORDINARY if call.op == Op.WRITE else _UNUSUAL


def _soon_after(call: Call) -> str:
    if call.op in (Op.RENAME, Op.EXCHANGE):
        return "soon after a rename"
    return "soon after a file was created or removed" if call.op in (Op.CREATE, Op.REMOVE) else "after a write"
