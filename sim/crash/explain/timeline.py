"""Tells what happened around a cut: the program's calls, the disk's writes and flushes, and acknowledgements."""

from bisect import bisect_right
from collections import Counter
from dataclasses import dataclass
from itertools import groupby
from typing import Final

from sim.crash.recording.recorded_run import NumberedCut, RecordedRun
from sim.crash.recording.trace import Op, Trace
from sim.foreign.recorded_disk.recording import Entry, Log

BEFORE, AFTER = 10, 5
"""Lines on each side of the cut."""
_ENTRIES: Final = 500
"""Entries of the log that are looked at on each side."""
_WIDTH: Final = 60
_FILES: Final = 5


@dataclass(slots=True, frozen=True)
class _Event:
    position: int
    kind: str
    what: str = ""
    fate: str = ""
    size: int = 0
    at: int | None = None
    """The offset in the file."""
    time_us: int = 0


def timeline(run: RecordedRun, log: Log, cut: NumberedCut, trace: Trace | None = None) -> list[str]:
    """Returns lines in the order of time."""
    position = cut.cut.position
    flushed, count = log.flushed(position), log.count(position)
    survived: dict[int, int] = {}
    for part in log.survivors(cut.cut, cut.rng()):
        place = log.count(part.start)
        survived[place] = survived.get(place, 0) + part.end - part.start
    places = range(max(count - _ENTRIES, 0), min(count + _ENTRIES, len(log.entries)))
    events = []
    for place in places:
        entry = log.entries[place]
        size, kept = entry.end - entry.start, survived.get(place, 0)
        if not flushed <= place < count:
            fate = ""
        elif kept == size:
            fate = "kept"
        elif kept:
            fate = "TORN"
        else:
            fate = "LOST"
        name, at = _file(run, entry)
        events.append(_Event(entry.end, "flush") if entry.is_flush else _Event(entry.end, "write", name, fate, size, at))
    since = log.entries[places.start - 1].end if places.start else 0
    events += [_Event(at, "name", text) for at, text in run.name_changes if at >= since]
    calls = [call for call in trace.calls if call.op != Op.UNSEEN and call.position >= since] if trace else []
    events += [_Event(call.position, "call", f"the program calls: {call}", time_us=call.time_us) for call in calls]
    for write in run.writes:
        if write.acknowledged is not None and write.acknowledged >= since:
            what = f"{write.key} = {write.value}" if write.key else write.value
            events.append(_Event(write.acknowledged, "acknowledged", what, time_us=write.acknowledged_us))
    events += [_Event(at, "provoked", "(a commit of the journal was provoked)") for at in run.kernel.commits if at >= since]
    events += [_Event(at, "provoked", "(write-back was provoked)") for at in run.kernel.write_backs if at >= since]
    events.sort(key=lambda event: (event.position, event.time_us))
    before = _lines([event for event in events if event.position <= position])
    after = _lines([event for event in events if event.position > position])
    return [
        *before[-BEFORE:],
        "---- POWER CUT; the following steps did not happen ----" if after else "---- POWER CUT ----",
        *after[:AFTER],
    ]


def unsynced_files(run: RecordedRun, log: Log, position: int) -> list[str]:
    """Returns a line for each file that had data which was not durable at a cut."""
    lines = []
    if place := bisect_right(run.kernel.dirty, position, key=lambda sample: sample.position):
        sample = run.kernel.dirty[place - 1]
        lines += [f"{name}: {size / 1024:g} KiB only in memory" for name, size in sample.sizes.items()]
        if sample.total > len(sample.sizes):
            lines.append(f"{sample.total - len(sample.sizes):,} more files with data only in memory")
    unflushed: Counter[str] = Counter()
    for entry in log.entries[log.flushed(position) : log.count(position)]:
        name, at = _file(run, entry)
        if at is not None:
            unflushed[name] += entry.end - entry.start
    lines += [f"{name}: {size / 1024:g} KiB written, but not flushed" for name, size in unflushed.most_common(_FILES)]
    if len(unflushed) > _FILES:
        lines.append(f"{len(unflushed) - _FILES:,} more files with writes that were not flushed")
    if not run.kernel.shows_dirty_pages:
        lines.append("(the recording does not show data that was only in memory, which needs Linux 6.5 or newer)")
    return lines


def _file(run: RecordedRun, entry: Entry) -> tuple[str, int | None]:
    name, at = run.file_of(entry)
    return name or "the file system's own metadata, or a file that no longer exists", at


def _lines(events: list[_Event]) -> list[str]:
    """Neighbours of one kind share a line."""
    lines = []
    for (kind, _, fate), group in groupby(events, lambda one: (one.kind, one.kind != "acknowledged" and one.what, one.fate)):
        first, *more = group
        if kind == "write":
            size = first.size + sum(event.size for event in more)
            where = "" if first.at is None else f" at byte {first.at:,}"
            lines.append(f"the disk gets {size / 1024:g} KiB: {first.what}{where}{f'  [not flushed: {fate}]' if fate else ''}")
        elif kind == "acknowledged":
            last = more[-1].what if more else first.what
            shown = last if len(last) <= _WIDTH else f"{last[: _WIDTH - 3]}..."
            lines.append(f"acknowledged: {f'{len(more) + 1:,} writes, the last ' if more else ''}{shown}")
        else:
            lines.append(first.what or "the disk is flushed")
    return lines
