"""Checks, from the client history alone, that writes continue during faults that leave a quorum, and after faults end."""

from __future__ import annotations

import itertools
from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from dataclasses import dataclass

from sim.check.history import Operation
from sim.check.verdict import Check


@dataclass(slots=True)
class Window:
    """The time of one fault, and whether writes had to continue."""

    name: str
    begin_us: int
    end_us: int
    progress: bool
    """True if writes must continue during the fault: a majority stays connected, and the scenario does not say otherwise."""


def acknowledgements(operations: Sequence[Operation]) -> list[int]:
    """Return the times at which writes were acknowledged, in order (us)."""
    return sorted(o.returned for o in operations if o.op == "write" and o.outcome == "ok" and o.returned is not None)


def longest_gap(acks: Sequence[int], begin_us: int, end_us: int) -> int:
    """Return the longest time within [begin, end] without an acknowledged write (us)."""
    inside = [begin_us, *acks[bisect_right(acks, begin_us) : bisect_left(acks, end_us)], end_us]
    return max(after - before for before, after in itertools.pairwise(inside))


def time_to_first(acks: Sequence[int], since_us: int) -> int | None:
    """Return the time from `since_us` to the next acknowledged write (us), or None if there is none."""
    place = bisect_right(acks, since_us)
    return acks[place] - since_us if place < len(acks) else None


def check_progress_during(
    operations: Sequence[Operation], windows: Sequence[Window], bound_us: int, others: Sequence[tuple[int, int]] = ()
) -> Check:
    """Check that writes never stop for longer than `bound_us` while a fault leaves a quorum.

    Only faults with `progress` are checked. A fault that overlaps another fault or a power cut is skipped, because both
    together may leave no quorum. A fault that is not longer than `bound_us` is skipped, because it proves nothing. `others`:
    (begin, end) of each power cut.
    """
    acks = acknowledgements(operations)
    problems, gaps = [], []
    for place, window in enumerate(windows):
        if not window.progress or window.end_us - window.begin_us <= bound_us:
            continue
        rest = [(w.begin_us, w.end_us) for at, w in enumerate(windows) if at != place]
        if any(begin < window.end_us and end > window.begin_us for begin, end in [*rest, *others]):
            continue
        gap = longest_gap(acks, window.begin_us, window.end_us)
        gaps.append(gap)
        if gap > bound_us:
            problems.append(f"{window.name}: no write was acknowledged for {gap / 1000:.0f} ms")
    each = f" ({', '.join(f'{gap / 1000:.0f}' for gap in gaps)})" if len(gaps) > 1 else ""
    detail = (
        f"writes continued during all {len(gaps)} faults that left a quorum; longest pause {max(gaps, default=0) / 1000:.0f} ms"
        f"{each}, allowed {bound_us / 1000:.0f} ms"
    )
    wanted = any(window.progress for window in windows)
    return Check("progress_during_faults", not problems, "; ".join(problems) or detail, len(gaps), wanted)


def check_progress_after(
    operations: Sequence[Operation], windows: Sequence[Window], bound_us: int, end_us: int, others: Sequence[tuple[int, int]] = ()
) -> Check:
    """Check that a write is acknowledged within `bound_us` after each fault ends.

    A fault is skipped if another fault or power cut is still active when it ends. It is also skipped if no write was
    acknowledged in time, but another fault, a power cut or the end of the load (`end_us`) came within `bound_us`. `others`:
    (begin, end) of each power cut.
    """
    acks = acknowledgements(operations)
    problems, worst, counted = [], 0, 0
    spans = [*((w.begin_us, w.end_us) for w in windows), *others]
    for window in windows:
        ended_us = window.end_us
        if any(begin <= ended_us < end for begin, end in spans):
            continue
        took = time_to_first(acks, ended_us)
        if took is None or took > bound_us:
            next_disturbance = min([end_us, *(begin for begin, _ in spans if begin > ended_us)])
            if next_disturbance - ended_us < bound_us:
                continue
            words = "ever again" if took is None else f"for {took / 1000:.0f} ms"
            problems.append(f"{window.name}: after it ended, no write was acknowledged {words}")
        else:
            worst = max(worst, took)
        counted += 1
    detail = (
        f"writes were acknowledged again after all {counted} faults; the longest wait was {worst / 1000:.0f} ms, allowed "
        f"{bound_us / 1000:.0f} ms"
    )
    return Check("progress_after_heals", not problems, "; ".join(problems) or detail, counted)
