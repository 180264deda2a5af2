"""Measures, from the client history alone, how long each power cut stopped writes and how many rank requests failed. A rank
request asks the replicated model for a ranking of items."""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

import numpy as np

from sim.check.history import Operation

RANK_LIMIT_US: Final = 500_000
"""A rank request fails if no node's model answers it within this time."""
NEW_GAP_US: Final = 50_000
"""If writes had stopped for less than this when the power was cut again, the rest of the gap counts only for the later cut."""


@dataclass(slots=True)
class Outage:
    """The effect of one power cut on writes. A *gap* is a time without an acknowledged write."""

    at_us: int
    """Time of the cut."""
    until_us: int
    """Gaps that begin before this time count for this cut."""
    gap_us: int
    """Length of the longest gap."""
    begin_us: int
    end_us: int
    """End of the longest gap; it starts at `begin_us`."""
    ended: bool
    """False if the longest gap was still open when the load ended. The real gap is then at least `gap_us` long."""
    offered_per_s: float
    """Writes invoked per second from the cut until the next cut at least `NEW_GAP_US` later, or until the load ended. Without
    load, a gap means nothing."""

    @property
    def gap_ms(self) -> float:
        """The longest gap in milliseconds."""
        return self.gap_us / 1000


def write_outages(operations: Sequence[Operation], cuts_us: Sequence[int], end_us: int | None = None) -> list[Outage]:
    """Find the longest gap between consecutive acknowledged writes after each cut.

    A gap counts for a cut if it overlaps [cut, next cut), or [cut, end of load) for the last cut. Only the part after the cut is
    counted. A gap that spans two cuts counts for both, but see `NEW_GAP_US`. If the return of power stops writes again, that gap
    counts for the cut before the return. The load ends at `end_us`, by default with the last invoked write. If no write is
    acknowledged after the cut, the gap lasts until the load ends. Raises ValueError if the cuts are not in order.
    """
    if list(cuts_us) != sorted(cuts_us):
        raise ValueError("cuts must come in the order of time")
    invoked = np.sort(np.array([o.invoke for o in operations if o.op == "write"], dtype=np.int64))
    acks = sorted(o.returned for o in operations if o.op == "write" and o.outcome == "ok" and o.returned is not None)
    end = end_us if end_us is not None else (int(invoked[-1]) if len(invoked) else 0)
    outages = []
    for number, cut in enumerate(cuts_us):
        until = cuts_us[number + 1] if number + 1 < len(cuts_us) else max(end, cut)
        begin, best, ended = cut, (0, cut, cut), True
        for ack in [*acks[bisect_right(acks, cut) :], None]:  # None: a gap that was still open when the load ended
            if begin >= until:
                break
            gap_end = end if ack is None else ack
            # If the gap had only just begun at the next cut, only its part before that cut counts here.
            end_here = until if gap_end > until and until - begin < NEW_GAP_US else gap_end
            if end_here - begin > best[0]:
                best, ended = (end_here - begin, begin, end_here), ack is not None or end_here < gap_end
            begin = gap_end
        # Cuts at almost the same moment share their load: between them there is no time to send writes.
        load_until = next((later for later in cuts_us if later - cut >= NEW_GAP_US), max(end, cut))
        offered = int(np.searchsorted(invoked, load_until) - np.searchsorted(invoked, cut))
        rate = offered * 1e6 / (load_until - cut) if load_until > cut else 0.0
        outages.append(Outage(cut, until, best[0], best[1], best[2], ended, round(rate, 1)))
    return outages


@dataclass(slots=True)
class Availability:
    """Statistics of rank requests: number, source and latency of the answers."""

    requests: int
    failed: int
    """Requests that no node's model answered within `RANK_LIMIT_US`."""
    by_tier: dict[str, int]
    """Answers by tier: `fresh` or `stale` from the model, `popularity` or `static` from a fallback (the most popular items, or a
    fixed list). `none` counts requests without an answer."""
    by_source: dict[str, int]
    by_consistency: dict[str, int]
    by_node: dict[str, int]
    by_domain: dict[str, int]
    """Answers by power domain (nodes with a common power supply) of the answering node."""
    failed_by_reason: dict[str, int]
    latency_us: dict[str, int]
    """p50, p90, p99, p999 and max over all answered requests."""
    latency_by_consistency_us: dict[str, dict[str, int]]
    age_us: dict[str, int]
    """The same percentiles of the age of the state that the model answered from."""
    examples: list[str]
    """Descriptions of the first few failures."""

    def as_json(self) -> dict[str, Any]:
        """Return the statistics as plain data for a JSON file."""
        return {name: getattr(self, name) for name in self.__dataclass_fields__}


def failure(operation: Operation, limit_us: int = RANK_LIMIT_US) -> str | None:
    """Return why a rank request counts as failed, or None if it succeeded. `limit_us`: longest allowed latency."""
    if operation.outcome != "ok":
        return operation.outcome
    if operation.source != "model":
        return f"answered by {operation.source}"
    assert operation.returned is not None
    if operation.returned - operation.invoke > limit_us:
        return f"slower than {limit_us // 1000} ms"
    return None


def percentiles(values: Iterable[int]) -> dict[str, int]:
    """Return p50, p90, p99, p999 and max by name. Empty if there are no values."""
    data = np.sort(np.fromiter(values, dtype=np.int64))
    if not len(data):
        return {}
    ranks = {"p50": 0.5, "p90": 0.9, "p99": 0.99, "p999": 0.999, "max": 1.0}
    return {name: int(data[min(len(data) - 1, int(np.ceil(q * len(data))) - 1)]) for name, q in ranks.items()}


def rank_availability(
    operations: Sequence[Operation], domains: Mapping[str, str] | None = None, limit_us: int = RANK_LIMIT_US
) -> Availability:
    """Compute the statistics of all rank requests. `domains`: node -> power domain; None: not known. `limit_us`: longest allowed
    latency."""
    queries = [o for o in operations if o.op == "query"]
    answered = [o for o in queries if o.outcome == "ok"]
    failures: Counter[str] = Counter()
    examples: list[str] = []
    for operation in queries:
        reason = failure(operation, limit_us)
        if reason is not None:
            failures[reason] += 1
            if len(examples) < 5:
                examples.append(
                    f"{operation.consistency} query of {operation.client} invoked at {operation.invoke} us: {reason}"
                    + (f" ({operation.error})" if operation.error else "")
                )
    kinds = sorted({o.consistency or "?" for o in answered})
    latencies = {kind: [(o.returned or 0) - o.invoke for o in answered if o.consistency == kind] for kind in kinds}
    where = domains or {}
    return Availability(
        requests=len(queries),
        failed=failures.total(),
        by_tier=_count(o.tier or "none" if o.outcome == "ok" else "none" for o in queries),
        by_source=_count(o.source or "none" if o.outcome == "ok" else "none" for o in queries),
        by_consistency=_count(o.consistency or "?" for o in queries),
        by_node=_count(o.node or "?" for o in answered),
        by_domain=_count(where.get(o.node or "", "?") for o in answered),
        failed_by_reason=dict(sorted(failures.items())),
        latency_us=percentiles((o.returned or 0) - o.invoke for o in answered),
        latency_by_consistency_us={kind: percentiles(values) for kind, values in latencies.items()},
        age_us=percentiles(o.age_us for o in answered if o.age_us is not None),
        examples=examples,
    )


def write_service(operations: Sequence[Operation], begin_us: int, end_us: int) -> dict[str, Any]:
    """Return statistics of the writes that were sent between `begin_us` and `end_us`, as plain data: `acknowledged` (number),
    `per_s` (acknowledged writes a second) and `latency_us` (percentiles)."""
    sent = [o for o in operations if o.op == "write" and o.outcome == "ok" and begin_us <= o.invoke <= end_us]
    seconds = (end_us - begin_us) / 1e6
    return {
        "acknowledged": len(sent),
        "per_s": round(len(sent) / seconds, 1) if seconds > 0 else 0.0,
        "latency_us": percentiles((o.returned or 0) - o.invoke for o in sent),
    }


def _count(names: Iterable[str]) -> dict[str, int]:
    return dict(sorted(Counter(names).items()))


def rates(times_us: Iterable[int], begin_us: int, end_us: int, bin_us: int) -> tuple[list[int], list[float]]:
    """Divide the time from `begin_us` to `end_us` into bins. Return the start of each bin (us) and the events per second in it,
    for plots."""
    edges = np.arange(begin_us, max(end_us, begin_us + 1) + bin_us, bin_us, dtype=np.int64)
    counts, _ = np.histogram(np.fromiter(times_us, dtype=np.int64), bins=edges)
    return edges[:-1].tolist(), (counts * (1e6 / bin_us)).tolist()
