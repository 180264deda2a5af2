"""Checks that writes go on during faults, and resume after them. `sim.drill.quorum` says when that is demanded."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from sim.check.delay import Delay, is_in_time
from sim.check.history import Operation
from sim.check.run.availability import acknowledgements, gaps, time_to_first
from sim.check.verdict import Check

RESUME_US: Final = 30_000_000
"""When a quorum is back, writes must resume within this time. Processes may have to start, and time-outs may have grown."""


@dataclass(slots=True)
class Stretch:
    """A part of a fault's time in which writes must go on."""

    begin_us: int
    end_us: int
    recovering_since_us: int | None = None
    """The end of the last time in which they were allowed to stop. They have `RESUME_US` to resume from that."""


@dataclass(slots=True)
class Window:
    """The time of one fault, and what is demanded during and after it."""

    name: str
    begin_us: int
    end_us: int
    due: Sequence[Stretch] = ()
    in_time_us: int = 0
    """Unless this is 0, only a write that took at most so long is progress. Through a slow link or node, acknowledgements keep
    trickling in while each user waits longer than the last."""
    resume_us: int = 0
    """If this is more than the usual limit, writes may take so long to resume after the fault."""


def _pauses(window: Window, acks: Sequence[int], bound_us: int, load_end_us: int) -> Iterator[tuple[int, int]]:
    """Yield the times without an acknowledgement, in those stretches that are long enough to show too long a pause."""
    for stretch in window.due:
        begin_us, end_us = stretch.begin_us, min(stretch.end_us, load_end_us)
        if (since_us := stretch.recovering_since_us) is not None:
            begin_us = max(begin_us, since_us + min(time_to_first(acks, since_us) or RESUME_US, RESUME_US))
        if end_us - begin_us > bound_us:
            yield from gaps(acks, begin_us, end_us)


def check_progress_during(operations: Sequence[Operation], windows: Sequence[Window], bound_us: int, end_us: int) -> Check:
    """Check that writes never stop for longer than `bound_us` while they must go on. `end_us`: the end of the load."""
    problems, longest_ms, delays, skipped = [], [], [], []
    for window in windows:
        counting = [one for one in operations if not window.in_time_us or is_in_time(one, window.in_time_us)]
        pauses = list(_pauses(window, acknowledgements(counting), bound_us, end_us))
        if not pauses:
            skipped.append(window.name)
            continue
        longest_ms.append(max(end - begin for begin, end in pauses) / 1000)
        if late := [Delay(begin, end, bound_us) for begin, end in pauses if end - begin > bound_us]:
            delays += late
            in_time = f" in time ({window.in_time_us / 1000:.0f} ms)" if window.in_time_us else ""
            problems.append(f"{window.name}: no write was acknowledged{in_time} for {longest_ms[-1]:.0f} ms")
    each = f" ({', '.join(f'{pause:.0f}' for pause in longest_ms)})" if len(longest_ms) > 1 else ""
    detail = "; ".join(problems) or (
        f"writes continued during all {len(longest_ms)} faults that left a quorum; longest pause "
        f"{max(longest_ms, default=0):.0f} ms{each}, allowed {bound_us / 1000:.0f} ms"
    )
    if skipped:
        detail += f"; not checked, because too short, exempt or without a healthy quorum: {', '.join(skipped)}"
    lacks_load = any(stretch.end_us > end_us for window in windows for stretch in window.due)
    return Check.of_time("progress_during_faults", delays, detail, len(longest_ms), needs_count=bool(longest_ms) or lacks_load)


def watched_heals(
    acks: Sequence[int], windows: Sequence[Window], bound_us: int, end_us: int, others: Sequence[tuple[int, int]]
) -> Iterator[tuple[Window, int | None]]:
    """Yield each fault after which a write must be acknowledged within `bound_us`, and how long that took; None: for ever.

    A fault is skipped if another fault or power cut is still active when it ends. It is also skipped if no write was
    acknowledged in time, but another fault, a power cut or the end of the load (`end_us`) came within `bound_us`. `others`:
    (begin, end) of each power cut.
    """
    spans = [*((w.begin_us, w.end_us) for w in windows), *others]
    for window in _last_to_end(windows, others):
        ended_us, limit_us = window.end_us, max(bound_us, window.resume_us)
        took = time_to_first(acks, ended_us)
        if took is None or took > limit_us:
            next_disturbance = min([end_us, *(begin for begin, _ in spans if begin > ended_us)])
            if next_disturbance - ended_us < limit_us:
                continue
        yield window, took


def _last_to_end(windows: Sequence[Window], others: Sequence[tuple[int, int]]) -> list[Window]:
    """Return the faults at whose end no other fault or power cut is active."""
    spans = [*((w.begin_us, w.end_us) for w in windows), *others]
    return [window for window in windows if not any(begin <= window.end_us < end for begin, end in spans)]


def check_progress_after(
    operations: Sequence[Operation], windows: Sequence[Window], bound_us: int, end_us: int, others: Sequence[tuple[int, int]] = ()
) -> Check:
    """Check that a write is acknowledged within `bound_us` after each fault ends. See `watched_heals`."""
    problems, delays, worst, counted = [], [], 0, 0
    for window, took in watched_heals(acknowledgements(operations), windows, bound_us, end_us, others):
        limit_us = max(bound_us, window.resume_us)
        if took is None or took > limit_us:
            delays.append(
                Delay(window.end_us, end_us if took is None else window.end_us + took, limit_us, ended=took is not None)
            )
            message = "ever again" if took is None else f"for {took / 1000:.0f} ms"
            problems.append(f"{window.name}: after it ended, no write was acknowledged {message}")
        else:
            worst = max(worst, took)
        counted += 1
    detail = (
        f"writes were acknowledged again after all {counted} faults; the longest wait was {worst / 1000:.0f} ms, allowed "
        f"{bound_us / 1000:.0f} ms"
    )
    if longer_us := max((window.resume_us for window in windows), default=0):
        detail += f", or {longer_us / 1000:.0f} ms after a time without a quorum"
    wanted = bool(_last_to_end(windows, others)) or not windows
    return Check.of_time("progress_after_heals", delays, "; ".join(problems) or detail, counted, wanted)
