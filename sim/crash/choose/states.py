"""The crash states of a recorded run: the different disks that a power cut can leave.

What was flushed is on the disk, so each flush that follows a write begins a new state. Of the writes until the next flush, any
combination may survive, and these are far too many. So the list has those that single out one write: the disk has everything up
to it, or only it, or everything but it, or some of its parts. Writes to the file system's own journal, or to btrfs's
trees, are not singled out, because a commit counts either as a whole or not at all.

Each state is judged at the last moment at which a cut can leave it, because most has been acknowledged then."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from enum import StrEnum
from random import Random
from typing import Final

from sim.crash.recording.recorded_run import RecordedRun
from sim.foreign.recorded_disk.files import journal_name
from sim.foreign.recorded_disk.recording import Cut, Log

_TEARS_PER_RUN, _MAX_TEARS = 32, 8
"""Each write is torn once for each size of parts. A run with few writes gets up to `_MAX_TEARS` different tears of each."""
_TEARING: Final = ("blocks", "sectors")


class Survivors(StrEnum):
    """What is left of the writes since the last flush."""

    NONE = "none"
    UP_TO = "up to"
    ONLY = "only"
    ALL_BUT = "all but"
    TORN = "torn"


@dataclass(slots=True, frozen=True)
class Interval:
    """The time from a flush to the next one that has something to flush."""

    began: int
    ended: int
    """The first and the last position at which a cut is within it."""
    places: range
    """Of its entries in the log."""
    is_last: bool


@dataclass(slots=True, frozen=True)
class State:
    cut: Cut
    interval: Interval
    survivors: Survivors
    write: int | None = None
    """The place in the log of the write that is singled out."""


def intervals(run: RecordedRun, log: Log) -> list[Interval]:
    found = []
    began, first_place, has_writes = run.first, log.flushed(run.first), False
    for place in range(first_place, len(log.entries)):
        entry = log.entries[place]
        if not entry.is_flush:
            has_writes = True
        elif has_writes:
            found.append(Interval(began, entry.end - 1, range(first_place, place), is_last=False))
            began, first_place, has_writes = entry.end, place + 1, False
    return [*found, Interval(began, run.end, range(first_place, len(log.entries)), is_last=True)]


def crash_states(run: RecordedRun, log: Log, seed: int, losses: Sequence[str]) -> list[State]:
    """Returns the states that these losses can leave, interval by interval. No two of them are the same disk."""
    # A write to an unknown place is metadata, or of a file that is gone at the end.
    atomic = {journal_name(run.file_system), ""} if run.mounted_as().copies_on_write else {journal_name(run.file_system)}
    file_writes = {place for place, entry in enumerate(log.entries) if not entry.is_flush and run.file_of(entry)[0] not in atomic}
    tears = min(max(_TEARS_PER_RUN // max(len(file_writes), 1), 1), _MAX_TEARS)
    states = []
    for interval in intervals(run, log):
        writes = [place for place in interval.places if place in file_writes]
        possible = [
            _flushed_state(interval, log, losses),
            *_whole_writes(interval, log, writes, losses),
            *_torn_writes(interval, log, writes, losses, tears, Random(f"{seed} {interval.began} tears")),
        ]
        states += [state for state in possible if state.cut.position >= run.first]
    return states


def _flushed_state(interval: Interval, log: Log, losses: Sequence[str]) -> State:
    if "everything" in losses:
        return State(Cut(interval.ended, "everything"), interval, Survivors.NONE)
    # Before the first write, there is nothing that the loss could make a difference to.
    first_write = next((log.entries[place] for place in interval.places if not log.entries[place].is_flush), None)
    return State(Cut(first_write.end - 1 if first_write else interval.ended, losses[0]), interval, Survivors.NONE)


def _last_moment(interval: Interval, log: Log, place: int) -> int:
    """Returns the last position at which this write is the latest one."""
    return log.entries[place + 1].end - 1 if place + 1 < interval.places.stop else interval.ended


def _whole_writes(interval: Interval, log: Log, writes: Sequence[int], losses: Sequence[str]) -> Iterator[State]:
    count = len(writes)
    # Which of the writes survive is a range, perhaps with a gap. All of them are the next interval's first state.
    seen: set[tuple[int, int, int | None]] = {(0, 0, None), (1, 1, None)}
    if not interval.is_last:
        seen.add((0, count, None))
    for index, place in enumerate(writes):
        moment = _last_moment(interval, log, place)
        all_but = {0: (1, count, None), count - 1: (0, count - 1, None)}.get(index, (0, count, index))
        for kept, survivors, cut in (
            ((0, index + 1, None), Survivors.UP_TO, Cut(moment, "nothing")),
            ((index, index + 1, None), Survivors.ONLY, Cut(moment, "writes", keeps_only_last=True)),
            (all_but, Survivors.ALL_BUT, Cut(interval.ended, "writes", loses_only=place)),
        ):
            if cut.loss in losses and kept not in seen:
                seen.add(kept)
                yield State(cut, interval, survivors, place)


def _torn_writes(
    interval: Interval, log: Log, writes: Sequence[int], losses: Sequence[str], tears: int, rng: Random
) -> Iterator[State]:
    for place in writes:
        write = log.entries[place]
        for loss in _TEARING:
            parts = -(-(write.end - write.start) // log.part_size(write, loss))
            drawn: set[int] = set()
            while len(drawn) < min(tears, 2 ** min(parts, _MAX_TEARS) - 2):
                drawn.add(rng.randrange(1, 2**parts - 1))  # something survives, and something is lost
            if loss in losses:
                moment = _last_moment(interval, log, place)
                yield from (State(Cut(moment, loss, tear=tear), interval, Survivors.TORN, place) for tear in sorted(drawn))
