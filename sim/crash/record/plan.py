"""What the trace of the first run tells the second: which changes must stay in memory until the step that depends on them.

A write-back that comes too early saves the data, and so hides a missing sync. The plan counts calls and not seconds, so it does
not matter how long the program takes."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import Counter, defaultdict
from collections.abc import Collection, Sequence
from functools import cache
from typing import Final, NamedTuple

from sim.crash.recording.hazards import OVERWRITING, Hazard, Part, Place, find_hazards, overtaken_by_sync, patterns_of
from sim.crash.recording.recorded_run import RecordedRun
from sim.crash.recording.trace import CHANGING, NAMING, Call, Op, Trace

_TIMES: Final = 5
"""Changes are held only during the first so many times that the program comes to a place, and during the last."""


class _Series(NamedTuple):
    """The changes that are counted together."""

    of_names: bool
    pattern: str


class _Hold(NamedTuple):
    place: Place
    first: int
    last: int
    """It lasts from the change with the first number until the step that comes after the one with the last."""


class Plan:
    """`run` and `trace` are of the first run. The methods get the calls of the second."""

    def __init__(self, run: RecordedRun, trace: Trace) -> None:
        self.patterns = patterns_of(trace)
        self._pattern = cache(self.patterns.of)
        self._counts: Counter[_Series] = Counter()
        times: defaultdict[_Series, list[int]] = defaultdict(list)
        for call in filter(_is_counted, trace.calls):
            times[self._series(call)].append(call.time_us)
        self._holds: dict[_Series, set[_Hold]] = {series: set() for series in times}
        # The changes that belong to a step are those since the last acknowledgement, or since the last such step.
        acknowledged = sorted({0, *(write.acknowledged_us for write in run.writes)})
        for place, steps in _steps_by_place(find_hazards(run, trace), trace).items():
            moments = [0, *steps]
            for turn in _turns(place, len(steps)):
                for hazard in steps[moments[turn + 1]]:
                    since = max(moments[turn], acknowledged[bisect_left(acknowledged, hazard.change.time_us) - 1])
                    series = self._series(hazard.change)
                    first = bisect_left(times[series], min(since, hazard.change.time_us)) + 1
                    self._holds[series].add(_Hold(place, first, bisect_right(times[series], hazard.time_us)))

    def _series(self, call: Call) -> _Series:
        return _Series(call.op in NAMING, self._pattern(call.name))

    def follow(self, call: Call, hazards: Collection[Hazard]) -> bool:
        """Returns whether this is a step for which a change was held."""
        if _is_counted(call):
            self._counts[self._series(call)] += 1
        was_awaited = False
        for hazard in hazards:
            series = self._series(hazard.change)
            holds = self._holds.get(series, set())
            if ended := {hold for hold in holds if hold.place == hazard.place and hold.last <= self._counts[series]}:
                holds -= ended
                was_awaited = True
        return was_awaited

    def holds(self, change: Call) -> bool:
        """Whether a change must not reach the disk yet."""
        series = self._series(change)
        if series not in self._holds:  # a random name is mostly that of a temporary file, which is about to be renamed
            return not series.of_names
        return any(hold.first <= self._counts[series] <= hold.last for hold in self._holds[series])


def _is_counted(call: Call) -> bool:
    return call.op in CHANGING or call.op == Op.UNSEEN


def _steps_by_place(hazards: Sequence[Hazard], trace: Trace) -> dict[Place, dict[int, list[Hazard]]]:
    """Returns the hazards that need provoking, by the time of their step. The first run has shown what an acknowledgement can
    lose, and what the program's own syncs overtake, except that ext4 protects a file that replaces another."""
    shown = {id(hazard) for hazard, _ in overtaken_by_sync(hazards, trace) if hazard.place.part is not Part.RENAMED}
    steps: dict[Place, dict[int, list[Hazard]]] = {}
    for hazard in hazards:
        # Only an overwrite can be made to overtake a name, because the other steps need a commit.
        can_overtake = hazard.change.op not in NAMING or hazard.place.step.act in OVERWRITING
        if hazard.call and can_overtake and id(hazard) not in shown:
            steps.setdefault(hazard.place, {}).setdefault(hazard.time_us, []).append(hazard)
    return steps


def _turns(place: Place, count: int) -> set[int]:
    """Every other turn stays free, because a change that is held cannot overtake others. A temporary file need not do that."""
    if place.part is Part.RENAMED:
        return {*range(min(count, _TIMES)), count - 1}
    return {*range(0, min(count, _TIMES), 2), 0 if count == 2 else count - 1}
