"""Compares the writes during a sickness with the target, which follows from the writes beside a dead domain."""

import math
from bisect import bisect_left
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from statistics import median
from typing import Final, NamedTuple

from sim.check.history import Operation

IN_TIME_MS: Final = 500
IN_TIME_SHARE: Final = 0.99
MARGIN_MS: Final = 20
BFT_SHARE: Final = 0.7
GIVE_UP_MS: Final = 2_000
"""The timeout of etcd's client. A slower write of any system counts as unanswered."""
GRACE_S: Final = 5.0
"""The target must hold again this long after it was first broken."""
MIN_COUNTED_S: Final = 3.0
"""The writes of this last stretch always count, however late the target was broken."""
WINDOW_S: Final = 1.0
STEP_S: Final = 0.1
"""To find out when the target is broken, a window moves over the writes in these steps."""


class Write(NamedTuple):
    sent_s: float
    """Since the fault began."""
    took_ms: float
    """Infinite if it was not acknowledged."""


@dataclass(slots=True, frozen=True, kw_only=True)
class Latency:
    """What the writes of an open loop got."""

    writes: int
    """How many were counted."""
    in_time: float
    median_ms: float | None
    """None if half of them were unanswered."""
    broken_for_s: float | None
    """From the first breach of the target to the end of the last. None if it was still broken at the end."""
    meets_target: bool


@dataclass(slots=True, frozen=True, kw_only=True)
class Throughput:
    """What a client got that sends one write after the other."""

    writes_per_s: float
    share_of_dead: float
    meets_target: bool


@dataclass(slots=True, frozen=True)
class Writes:
    """The writes that were sent in the first `seconds` of a fault, in that order."""

    sent: Sequence[Write]
    seconds: float

    @classmethod
    def during(cls, operations: Iterable[Operation], begin_us: int, end_us: int) -> Writes:
        """The end of a fault must not flatter it. So later answers do not count, nor do the writes that had too little time."""
        last_us = end_us - IN_TIME_MS * 1000
        writes = (one for one in operations if one.op == "write" and begin_us <= one.invoke < last_us)
        sent = sorted(Write((one.invoke - begin_us) / 1e6, _took_ms(one, end_us)) for one in writes)
        return cls(sent, (last_us - begin_us) / 1e6)

    def between(self, begin_s: float, end_s: float = math.inf) -> Sequence[Write]:
        return self.sent[bisect_left(self.sent, (begin_s,)) : bisect_left(self.sent, (end_s,))]

    def acknowledged_per_s(self, since_s: float) -> float:
        return sum(math.isfinite(write.took_ms) for write in self.between(since_s)) / (self.seconds - since_s)


def _took_ms(write: Operation, end_us: int) -> float:
    if write.outcome != "ok" or write.returned is None or write.returned > min(end_us, write.invoke + GIVE_UP_MS * 1000):
        return math.inf
    return (write.returned - write.invoke) / 1000


def latency(writes: Writes, dead: Writes) -> Latency:
    """Evaluate an open loop. `dead`: the same load beside a dead domain."""
    dead_ms = _median_ms(dead.between(GRACE_S))
    limit_ms = min(max(2 * dead_ms, dead_ms + MARGIN_MS), IN_TIME_MS)
    first_s, broken_for_s = _breach(writes, limit_ms)
    counted = writes.between(min(first_s + GRACE_S, writes.seconds - MIN_COUNTED_S))
    median_ms = _median_ms(counted)
    return Latency(
        writes=len(counted),
        in_time=_in_time(counted),
        median_ms=round(median_ms, 2) if math.isfinite(median_ms) else None,
        broken_for_s=broken_for_s,
        meets_target=_meets_target(counted, limit_ms),
    )


def throughput(writes: Writes, dead: Writes, onset_s: float) -> Throughput:
    """Evaluate a closed loop. `onset_s`: how long the sickness takes to develop."""
    per_s = writes.acknowledged_per_s(onset_s + GRACE_S)
    share = per_s / dead.acknowledged_per_s(GRACE_S)
    return Throughput(writes_per_s=round(per_s, 1), share_of_dead=share, meets_target=share >= BFT_SHARE)


def _breach(writes: Writes, limit_ms: float) -> tuple[float, float | None]:
    """Return when the target was first broken and for how long, or two zeros if it never was."""
    steps = round((writes.seconds - WINDOW_S) / STEP_S)
    windows = [writes.between(step * STEP_S, step * STEP_S + WINDOW_S) for step in range(steps + 1)]
    broken = [window for window in windows if not _meets_target(window, limit_ms)]
    slow_s = [write.sent_s for window in broken for write in window if write.took_ms > limit_ms]
    first_s, last_s = min(slow_s, default=0.0), max(slow_s, default=0.0)
    return first_s, round(last_s - first_s, 2) if _meets_target(windows[-1], limit_ms) else None


def _meets_target(writes: Sequence[Write], limit_ms: float) -> bool:
    return _in_time(writes) >= IN_TIME_SHARE and _median_ms(writes) <= limit_ms


def _in_time(writes: Sequence[Write]) -> float:
    return sum(write.took_ms <= IN_TIME_MS for write in writes) / max(len(writes), 1)


def _median_ms(writes: Sequence[Write]) -> float:
    return median(write.took_ms for write in writes) if writes else math.inf
