"""What the trace of the first run tells the second: which changes must stay in memory until the step that depends on them.

A write-back that comes too early saves the data, and so hides a missing sync. The plan counts calls and not seconds, so it does
not matter how long the program takes."""

from bisect import bisect_left, bisect_right
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Sequence
from functools import cache
from typing import Final, NamedTuple

from sim.crash.recording.hazards import OVERWRITING, Hazard, HazardPlace, Part, find_hazards, overtaken_by_sync, patterns_of
from sim.crash.recording.recorded_run import RecordedRun
from sim.crash.recording.trace import CHANGING, NAMING, Call, Op, Trace

_FIRST_VISITS: Final = 5
"""Changes are held only during the first five times that the program comes to a place, and during the last."""


class _Series(NamedTuple):
    """The changes of the names, or of the content, of all files with one pattern. They are numbered from 1, and the number finds
    a change of the first run again in the second."""

    of_names: bool
    pattern: str


class _Hold(NamedTuple):
    """The changes of a series with the numbers from `first` to `last` stay in memory until the program comes to `place`."""

    place: HazardPlace
    first: int
    last: int


class Plan:
    """`run` and `trace` are of the first run. The methods get the calls of the second."""

    def __init__(self, run: RecordedRun, trace: Trace) -> None:
        self.patterns = patterns_of(trace)
        self._pattern = cache(self.patterns.of)
        self._counts: Counter[_Series] = Counter()
        change_times: defaultdict[_Series, list[int]] = defaultdict(list)
        for call in filter(_is_counted, trace.calls):
            change_times[self._series(call)].append(call.time_us)
        self._holds: dict[_Series, set[_Hold]] = {series: set() for series in change_times}
        acknowledged_us = sorted({0, *(write.acknowledged_us for write in run.writes)})
        for place, visits in _visits_by_place(find_hazards(run, trace), trace).items():
            for hazard, since_us in _hazards_to_hold(place, visits, acknowledged_us):
                series = self._series(hazard.change)
                first = bisect_left(change_times[series], since_us) + 1
                last = bisect_right(change_times[series], hazard.time_us)
                self._holds[series].add(_Hold(place, first, last))

    def _series(self, call: Call) -> _Series:
        return _Series(call.op in NAMING, self._pattern(call.name))

    def follow(self, call: Call, hazards: Collection[Hazard]) -> bool:
        """Count a call, and end the holds that have waited for it. Returns whether there were any."""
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
        if series not in self._holds:
            # The first run had no such name, so it is random. Mostly it is that of a temporary file, whose data should stay in
            # memory until the rename.
            return not series.of_names
        return any(hold.first <= self._counts[series] <= hold.last for hold in self._holds[series])


def _is_counted(call: Call) -> bool:
    return call.op in CHANGING or call.op == Op.UNSEEN


def _visits_by_place(hazards: Sequence[Hazard], trace: Trace) -> dict[HazardPlace, dict[int, list[Hazard]]]:
    """Returns the hazards that need provoking, by their place and then by the time of their step.

    The first run has already shown what an acknowledgement can lose, and what the program's own syncs overtake. The exception is
    the content of a renamed file, because ext4 protects a file that replaces another."""
    shown = {id(hazard) for hazard, _ in overtaken_by_sync(hazards, trace) if hazard.place.part is not Part.RENAMED}
    visits: dict[HazardPlace, dict[int, list[Hazard]]] = {}
    for hazard in hazards:
        # Only an overwrite can be made to overtake a name. The other steps need a commit, which makes that name durable, too.
        can_overtake = hazard.change.op not in NAMING or hazard.place.step.act in OVERWRITING
        if hazard.call and can_overtake and id(hazard) not in shown:
            visits.setdefault(hazard.place, {}).setdefault(hazard.time_us, []).append(hazard)
    return visits


def _hazards_to_hold(
    place: HazardPlace, visits: dict[int, list[Hazard]], acknowledged_us: list[int]
) -> Iterator[tuple[Hazard, int]]:
    """Yields hazards of one place, each with the time from which its series of changes is held."""
    visits_us = list(visits)
    for number in _visits_to_hold(place, len(visits)):
        previous_visit_us = visits_us[number - 1] if number else 0
        for hazard in visits[visits_us[number]]:
            change_us = hazard.change.time_us
            previous_acknowledgement_us = acknowledged_us[bisect_left(acknowledged_us, change_us) - 1]
            # A step may depend on all changes since the program's round began, and not only on the latest, which the hazard has.
            round_began_us = max(previous_visit_us, previous_acknowledgement_us)
            yield hazard, min(round_began_us, change_us)


def _visits_to_hold(place: HazardPlace, count: int) -> set[int]:
    """Returns the numbers, from 0, of those visits to a place before which changes are held.

    A change that is held cannot overtake others, so every other visit is left free for that. A file that is about to be renamed
    need not overtake anything."""
    first_visits = range(min(count, _FIRST_VISITS))
    if place.part is Part.RENAMED:
        return {*first_visits, count - 1}
    if count == 2:
        return {0}  # with the last visit, none would be free
    return {*first_visits[::2], count - 1}
