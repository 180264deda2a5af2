"""Computes the goodput of a run, which is the share of rank requests that were answered in time. Also
computes how long a cluster took to recover."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import groupby
from typing import Final

from sim.check.delay import Delay, allowed_misses, delay_of, is_in_time
from sim.check.history import Operation
from sim.check.run.availability import with_stale
from sim.check.verdict import Check, GoodputJson, Requirements

MILLION: Final = 1_000_000
WELL: Final = 0.95
"""A second is good if at least this share of its requests was answered in time."""


@dataclass(slots=True)
class Second:
    """Counts of the requests that began within one second."""

    asked: int = 0
    in_time: int = 0
    fresh: int = 0
    """Answered in time by the ranking model, from a state that the node called fresh (tier `fresh`)."""
    sent: int = 0
    """Requests sent, including retries."""

    @property
    def is_fresh(self) -> bool:
        """Whether enough requests got a fresh answer in time (see `WELL`)."""
        return self.fresh >= WELL * self.asked


@dataclass(slots=True, kw_only=True)
class Goodput:
    """Goodput of a run. `seconds[0]` begins at `begin_us`, the start of the load."""

    begin_us: int = 0
    asked: int = 0
    in_time: int = 0
    late: list[Delay] = field(default_factory=list)
    """A delay for each request that was not answered in time."""
    by_tier: dict[str, int] = field(default_factory=dict)
    """Requests answered in time, by tier: `fresh` and `stale` are rankings by the model, `popularity` and `static` are
    fallbacks."""
    oldest_ms: int = 0
    """Highest age of a state that answered a request in time."""
    before: float = 1.0
    """Share answered in time before the first power cut; 1 if there was no cut, or no request before it."""
    worst: float = 1.0
    """Share answered in time in the worst second."""
    well_again_s: float | None = None
    """Seconds from the last return of power until all following seconds are good (see `WELL`). None if there was no power cut, or
    if that did not happen before the load ended."""
    fresh_again_s: float | None = None
    """The same, counting only fresh answers."""
    seconds: list[Second] = field(default_factory=list)
    restored_us: int | None = None
    """The last return of power; None if there was no power cut."""

    @property
    def share(self) -> float:
        """Share of all requests that were answered in time."""
        return self.in_time / self.asked if self.asked else 0.0


def goodput(
    operations: Sequence[Operation], timeout_us: int, begin_us: int, end_us: int, dark: Sequence[tuple[int, int]]
) -> Goodput:
    """Compute the goodput of the rank requests between `begin_us` and `end_us`.

    `timeout_us`: how long users wait for an answer. `dark`: (begin, end) of each power cut.
    """
    found = Goodput(begin_us=begin_us, seconds=[Second() for _ in range(max(1, (end_us - begin_us) // MILLION))])
    seconds = found.seconds
    for operation in operations:
        place = (operation.invoke - begin_us) // MILLION
        if operation.op != "query" or not 0 <= place < len(seconds):
            continue
        second = seconds[place]
        second.asked += 1
        second.sent += operation.attempts
        if is_in_time(operation, timeout_us):
            second.in_time += 1
            tier = operation.tier or "?"
            second.fresh += tier == "fresh"
            found.by_tier[tier] = found.by_tier.get(tier, 0) + 1
            found.oldest_ms = max(found.oldest_ms, (operation.age_us or 0) // 1000)
        else:
            found.late.append(delay_of(operation, timeout_us, answered=operation.outcome == "ok"))
    found.asked = sum(second.asked for second in seconds)
    found.in_time = sum(second.in_time for second in seconds)
    asked = [second for second in seconds if second.asked]
    found.worst = min((second.in_time / second.asked for second in asked), default=0.0)
    if dark:
        first = (min(at for at, _ in dark) - begin_us) // MILLION
        earlier = [second for second in seconds[: max(0, first)] if second.asked]
        if earlier:
            found.before = sum(s.in_time for s in earlier) / sum(s.asked for s in earlier)
        found.restored_us = max(until for _, until in dark)
        restored = (found.restored_us - begin_us) / MILLION
        found.well_again_s = _since(restored, [s.in_time >= WELL * s.asked for s in seconds])
        found.fresh_again_s = _since(restored, [s.is_fresh for s in seconds])
    return found


def _since(restored: float, good: Sequence[bool]) -> float | None:
    """Return the seconds from `restored` until all following seconds are good, or None."""
    last_bad = max((place for place, is_good in enumerate(good) if not is_good), default=-1)
    if last_bad == len(good) - 1:
        return None
    return _recovery_s(restored, last_bad + 1)


def _recovery_s(restored_s: float, good_from_s: int) -> float:
    return round(max(0.0, good_from_s - restored_s), 1)


def _stale_times(found: Goodput, limit_s: float) -> list[Delay]:
    """Return a delay for each row of seconds with too few fresh answers that ends more than `limit_s` after the last return of
    power, or not at all."""
    if found.restored_us is None:
        return []
    restored_s, limit_us = (found.restored_us - found.begin_us) / MILLION, int(limit_s * MILLION)
    delays, end_s = [], 0
    for is_fresh, row in groupby(second.is_fresh for second in found.seconds):
        begin_s, end_s = end_s, end_s + len(list(row))
        ended = end_s < len(found.seconds)
        if is_fresh or (ended and _recovery_s(restored_s, end_s) <= limit_s):
            continue
        begin_us, end_us = found.begin_us + begin_s * MILLION, found.begin_us + end_s * MILLION
        if begin_us <= found.restored_us + limit_us:
            delays.append(Delay(found.restored_us, end_us, limit_us, ended))
        else:
            # The first and the last second of the row may each have been good for the most part.
            delays.append(Delay(begin_us, end_us, min(2 * MILLION, end_us - begin_us), ended=False))
    return delays


def check_goodput(found: Goodput, required: Requirements) -> list[Check]:
    """Check that enough requests were answered in time and that the cluster recovered soon enough."""
    tiers = ", ".join(f"{tier} {count:,}" for tier, count in sorted(found.by_tier.items()))
    checks = []
    if required.min_in_time:
        checks.append(
            Check(
                "answered_in_time",
                found.share >= required.min_in_time,
                f"{found.share:.2%} of {found.asked:,} rank requests were answered in time ({tiers or 'none'}); at least "
                f"{required.min_in_time:.2%} are required",
                found.asked,
                delays=found.late,
                tolerated=allowed_misses(found.asked, required.min_in_time),
            )
        )
    if required.max_recovery_s:
        again = found.fresh_again_s
        outcome = (
            "did not come from fresh models again before the load ended"
            if again is None
            else f"came from fresh models again {again:g} s after the last restore"
        )
        delays = _stale_times(found, required.max_recovery_s)
        detail = f"answers {outcome}; allowed {required.max_recovery_s:g} s"
        checks.append(Check("fresh_again", found.restored_us is not None and not delays, detail, found.asked, delays=delays))
    return checks


def as_json(found: Goodput) -> GoodputJson:
    """Return the goodput as plain data for verdict.json."""
    return {
        "asked": found.asked,
        "in_time": found.in_time,
        "share": round(found.share, 5),
        "by_tier": with_stale(found.by_tier),
        "oldest_ms": found.oldest_ms,
        "before": round(found.before, 4),
        "worst": round(found.worst, 4),
        "well_again_s": found.well_again_s,
        "fresh_again_s": found.fresh_again_s,
        "seconds": [[s.asked, s.in_time, s.fresh, s.sent] for s in found.seconds],
    }
