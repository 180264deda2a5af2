"""Measures and checks, from the client history alone, how well a cluster served during a run: for how long power cuts and faults
stopped writes, and how many rank requests failed."""

import math
import sys
from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from itertools import pairwise
from typing import Any, Final

import numpy as np

from sim.check.delay import Delay, delay_of
from sim.check.history import SYSTEM, Operation
from sim.check.records import FaultRecord
from sim.check.verdict import Check, Cut, Requirements

RANK_LIMIT_US: Final = 500_000
"""A rank request fails if no node's model answers it within this time."""
NEW_GAP_US: Final = 50_000
"""If writes had stopped for less than this when the power was cut again, the rest of the gap counts only for the later cut."""
REJOIN_US: Final = 3_000_000
"""After the power is back, nodes start and rejoin. A gap that begins later than this is not charged to the cut."""


@dataclass(slots=True)
class Gap:
    """A time without an acknowledged write. `Outage` explains the fields."""

    gap_us: int
    begin_us: int
    end_us: int
    ended: bool = True


@dataclass(slots=True, kw_only=True)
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
    later: Gap | None = None
    """The longest gap from `until_us` to the next cut or the end of the load. The cut did not cause it, but it has the same
    limit. None if no gap begins in that time."""
    gaps: list[Gap] = field(default_factory=list, repr=False)
    """All gaps from the cut to the next one or the end of the load, because a stall must explain each one that is too long."""

    @property
    def gap_ms(self) -> float:
        """The longest gap in milliseconds."""
        return self.gap_us / 1000

    @property
    def longest(self) -> Gap:
        """The longest gap that counts for the cut."""
        return Gap(self.gap_us, self.begin_us, self.end_us, self.ended)

    def as_json(self) -> dict[str, Any]:
        """Return the outage as plain data for verdict.json, without the list of all gaps."""
        return {name: value for name, value in asdict(replace(self, gaps=[])).items() if name != "gaps"}


def ends_of_effects(cuts: Sequence[Cut], faults: Sequence[FaultRecord]) -> list[int | None]:
    """Return for each cut until when it may cause a gap: `REJOIN_US` after the power is back, or until a fault begins within
    that time. None if the power did not come back."""
    ends: list[int | None] = []
    for cut in cuts:
        if cut.restored_at_us is None:
            ends.append(None)
            continue
        later_faults = [fault["at_us"] for fault in faults if fault["at_us"] >= cut.restored_at_us]
        ends.append(min([cut.restored_at_us + REJOIN_US, *later_faults]))
    return ends


def write_outages(
    operations: Sequence[Operation], cuts_us: Sequence[int], end_us: int | None = None, effects_end_us: Sequence[int | None] = ()
) -> list[Outage]:
    """Find the longest gap between consecutive acknowledged writes after each cut.

    A gap counts for a cut if it overlaps [cut, next cut), or [cut, end of load) for the last cut. Only the part after the cut is
    counted. A gap that spans two cuts counts for both, but see `NEW_GAP_US`. If the return of power stops writes again, that gap
    counts for the cut before the return. The load ends at `end_us`, by default with the last invoked write. If no write is
    acknowledged after the cut, the gap lasts until the load ends. Raises ValueError if the cuts are not in order.

    `effects_end_us`: see `ends_of_effects`. A gap that begins after the effects of all cuts so far is not charged to a cut, but
    kept in `Outage.later`.
    """
    if list(cuts_us) != sorted(cuts_us):
        raise ValueError("cuts must come in the order of time")
    invoked = np.sort(np.array([o.invoke for o in operations if o.op == "write"], dtype=np.int64))
    acks = acknowledgements(operations)
    if end_us is not None:
        end = end_us
    elif len(invoked):
        end = int(invoked[-1])
    else:
        end = 0
    outages = []
    for number, cut in enumerate(cuts_us):
        until = cuts_us[number + 1] if number + 1 < len(cuts_us) else max(end, cut)
        # An earlier cut may outlast this one.
        effects = effects_end_us[: number + 1] or [None]
        charged_until = min(until, max(until if at is None else at for at in effects))
        begin, own, later_gap = cut, Gap(0, cut, cut), None
        all_gaps = [own]
        for ack in [*acks[bisect_right(acks, cut) :], None]:  # None: a gap that was still open when the load ended
            if begin >= until:
                break
            gap_end = end if ack is None else ack
            # If the gap had only just begun at the next cut, only its part before that cut counts here.
            end_here = until if gap_end > until and until - begin < NEW_GAP_US else gap_end
            gap = Gap(end_here - begin, begin, end_here, ended=ack is not None or end_here < gap_end)
            all_gaps.append(gap)
            # Likewise, a gap that had only just begun when the effects ended belongs to what came next, such as a fault.
            comes_later = end_here > charged_until and charged_until < until and charged_until - begin < NEW_GAP_US
            if comes_later and gap.gap_us > (later_gap.gap_us if later_gap else 0):
                later_gap = gap
            elif not comes_later and gap.gap_us > own.gap_us:
                own = gap
            begin = gap_end
        # Cuts at almost the same moment share their load: between them there is no time to send writes.
        load_until = next((later for later in cuts_us if later - cut >= NEW_GAP_US), max(end, cut))
        offered = int(np.searchsorted(invoked, load_until) - np.searchsorted(invoked, cut))
        rate = offered * 1e6 / (load_until - cut) if load_until > cut else 0.0
        outages.append(
            Outage(
                at_us=cut,
                until_us=charged_until,
                gap_us=own.gap_us,
                begin_us=own.begin_us,
                end_us=own.end_us,
                ended=own.ended,
                offered_per_s=round(rate, 1),
                later=later_gap,
                gaps=all_gaps,
            )
        )
    return outages


@dataclass(slots=True, kw_only=True)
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
    """Answers by power domain of the answering node."""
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
        return asdict(self)


def failure(operation: Operation, limit_us: int = RANK_LIMIT_US) -> str | None:
    """Return why a rank request counts as failed, or None if it succeeded. `limit_us`: longest allowed latency."""
    if operation.outcome != "ok":
        return operation.outcome
    if operation.source not in ("model", SYSTEM):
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
    operations: Sequence[Operation], domains: Mapping[str, str] = frozendict(), limit_us: int = RANK_LIMIT_US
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
                    f"the query with invoke={operation.invoke} in history.jsonl: {reason}"
                    + (f" ({operation.error})" if operation.error else "")
                )
    kinds = sorted({o.consistency or "?" for o in answered})
    latencies = {kind: [(o.returned or 0) - o.invoke for o in answered if o.consistency == kind] for kind in kinds}
    return Availability(
        requests=len(queries),
        failed=failures.total(),
        by_tier=with_stale(_count(o.tier or "none" if o.outcome == "ok" else "none" for o in queries)),
        by_source=_count(o.source or "none" if o.outcome == "ok" else "none" for o in queries),
        by_consistency=_count(o.consistency or "?" for o in queries),
        by_node=_count(o.node or "?" for o in answered),
        by_domain=_count(domains.get(o.node or "", "?") for o in answered),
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


def check_outages(outages: Sequence[Outage], required: Requirements, stopping: Mapping[int, str] | None = None) -> Check:
    """Check that no power cut stopped writes for longer than allowed. `stopping`: number of a cut, from 1 on -> why the protocol
    cannot acknowledge writes during this cut. Such a cut may stop writes for longer, but not until the load ends."""
    stopping = stopping or {}
    limit_us = int(required.max_outage_ms * 1000)
    delays, of_cuts, of_no_cut = [], [], []
    for number, outage in enumerate(outages, 1):
        late = _late_gaps(outage, math.inf if number in stopping else required.max_outage_ms)
        delays += [Delay(gap.begin_us, gap.end_us, min(limit_us, gap.gap_us), gap.ended) for gap in late]
        # If writes had stopped just before the cut (see `NEW_GAP_US`), stalls must also explain the gap from its true beginning.
        before = outages[number - 2].gaps[-1] if number > 1 and number - 1 not in stopping else None
        if before and late and late[0].ended and before.end_us == late[0].begin_us == outage.at_us:
            delays.append(Delay(before.begin_us, late[0].end_us, limit_us))
        if outage.longest in late:
            of_cuts.append(f"cut {number}: {_describe_gap(outage.longest)}")
        if outage.later is not None and outage.later in late:
            when = f"beginning {(outage.later.begin_us - outage.at_us) / 1e6:.1f} s after cut {number}"
            of_no_cut.append(f"not caused by a cut: {_describe_gap(outage.later)}, {when}")
    worst = max((outage.gap_ms for number, outage in enumerate(outages, 1) if number not in stopping), default=0.0)
    detail = f"{len(outages)} cuts; longest write outage {worst:.0f} ms, allowed below {required.max_outage_ms:.0f} ms"
    later_ms = max((outage.later.gap_us / 1000 for outage in outages if outage.later), default=0.0)
    if later_ms > worst:
        detail += f"; not caused by a cut: {later_ms:.0f} ms"
    for number, reason in stopping.items():
        detail += f"; cut {number} may stop writes, because {reason}: {outages[number - 1].gap_ms:.0f} ms"
    loaded = sum(outage.offered_per_s >= required.min_writes_per_s for outage in outages)
    if outages and not loaded:
        detail = f"too few writes were sent around the cuts; {detail}"
    return Check.of_time("write_outages", delays, "; ".join([*of_cuts, *of_no_cut]) or detail, loaded)


def check_pauses(acks: Sequence[int], begin_us: int, end_us: int, required: Requirements) -> Check:
    """Check the limit on outages in a time that follows no cut."""
    limit_us = int(required.max_outage_ms * 1000)
    delays = [Delay(begin, end, limit_us) for begin, end in gaps(acks, begin_us, end_us) if end - begin >= limit_us]
    longest_ms = longest_gap(acks, begin_us, end_us) / 1000
    detail = f"not caused by a cut: no write was acknowledged for {longest_ms:.0f} ms, allowed below {limit_us / 1000:.0f} ms"
    return Check.of_time("write_outages", delays, detail, 1)


def _late_gaps(outage: Outage, limit_ms: float) -> list[Gap]:
    """Return the gaps after a cut that count as outages."""
    # The last gap is always open when the load ends. Below the limit, it is an outage only if it is also the longest.
    longest = [outage.longest, outage.later] if outage.later and outage.later.gap_us > outage.gap_us else [outage.longest]
    return [gap for gap in outage.gaps if gap.gap_us / 1000 >= limit_ms or (not gap.ended and gap in longest)]


def _describe_gap(gap: Gap) -> str:
    return f"no write was acknowledged for {gap.gap_us / 1000:.0f} ms{'' if gap.ended else ' or more'}"


def with_stale(by_tier: dict[str, int]) -> dict[str, int]:
    """Return counts by tier for a verdict. Programs look up the stale answers, so that key is there even if its count is 0."""
    return dict(sorted(({"stale": 0} | by_tier).items()))


def check_ranking(operations: Sequence[Operation], availability: Availability, required: Requirements) -> Check:
    """Check that no more rank requests failed than allowed. `availability`: the statistics of `operations`."""
    failed = [o for o in operations if o.op == "query" and failure(o)]
    # An answer from a fallback counts as none: nobody knows when the model would have answered.
    delays = [delay_of(query, RANK_LIMIT_US, answered=not failure(query, limit_us=sys.maxsize)) for query in failed]
    tiers = ", ".join(f"{count:,} {tier}" for tier, count in availability.by_tier.items() if count)
    detail = f"{availability.failed:,} of {availability.requests:,} rank requests failed (answers: {tiers})"
    check = Check.of_time(
        "rank_requests_answered", delays, detail, availability.requests, tolerated=required.rank_requests_may_fail
    )
    if not check.passed:
        check.detail += "; " + "; ".join(availability.examples)
    return check


def describe_fault(fault: FaultRecord) -> str:
    """Name a fault. `fault`: its record, as in run.json."""
    return f"{fault['label']} ({fault['kind']} {fault['what']})"


def acknowledgements(operations: Sequence[Operation]) -> list[int]:
    """Return the times at which writes were acknowledged, in order (us)."""
    return sorted(o.returned for o in operations if o.op == "write" and o.outcome == "ok" and o.returned is not None)


def gaps(acks: Sequence[int], begin_us: int, end_us: int) -> Iterator[tuple[int, int]]:
    """Yield (begin, end) of each time within [begin_us, end_us] without an acknowledged write."""
    return pairwise([begin_us, *acks[bisect_right(acks, begin_us) : bisect_left(acks, end_us)], end_us])


def longest_gap(acks: Sequence[int], begin_us: int, end_us: int) -> int:
    """Return the longest time within [begin, end] without an acknowledged write (us)."""
    return max(after - before for before, after in gaps(acks, begin_us, end_us))


def time_to_first(acks: Sequence[int], since_us: int) -> int | None:
    """Return the time from `since_us` to the next acknowledged write (us), or None if there is none."""
    place = bisect_right(acks, since_us)
    return acks[place] - since_us if place < len(acks) else None
