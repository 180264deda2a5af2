"""Measures service over time, as users meet it.

A share of the requests would hide an outage, because clients that wait send nothing. So each request stands for the time until
the next one is sent, and that time counts as served if the request succeeded in time. In addition, a client that does one
operation after the other is not served at all while it waits for a late one.
"""

import statistics
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import zip_longest
from typing import Final

import numpy as np
from numpy.typing import NDArray

from sim.check.delay import is_in_time, late_requests
from sim.check.history import Operation
from sim.check.verdict import Check, PeriodJson, ServiceJson

GOOD_SHARE: Final = 0.95
NOTICEABLE_US: Final = 500_000
"""Service has clearly fallen in a period if its share is below `GOOD_SHARE`, and at least this much time was not served."""
RESPITE_US: Final = 1_000_000
"""Two bad times belong to one period if less than this lies between them."""
SLOW_MS: Final = 150
LONG_SLOW_US: Final = 3_000_000
"""Users also notice requests that are in time, but take more than `SLOW_MS`, if that adds up to much more than a failover."""

Span = tuple[int, int]
"""A beginning and an end, in microseconds."""


@dataclass(slots=True, frozen=True)
class Curve:
    """The share of the clients that are served, as a step function of time."""

    times_us: NDArray[np.int64]
    levels: NDArray[np.float64]
    """Each holds from its time until the next. Before the first time, nothing was measured."""

    @classmethod
    def of_requests(cls, requests: Sequence[Operation], is_good: Callable[[Operation], bool]) -> Curve:
        """`requests`: in the order in which they were sent."""
        return cls(np.array([one.invoke for one in requests], np.int64), np.array([is_good(one) for one in requests], float))

    @classmethod
    def best_of(cls, curves: Sequence[Curve]) -> Curve:
        """Return the highest of these curves at each time."""
        times_us = np.unique(np.concatenate([curve.times_us for curve in curves]))
        return cls(times_us, np.stack([curve.at(times_us) for curve in curves]).max(axis=0))

    def without(self, waits: Sequence[Span], clients: int) -> Curve:
        """Take one of `clients` away during each wait."""
        if not waits or not len(self.times_us):
            return self
        begins_us, ends_us = np.sort(np.array(waits, np.int64), axis=0).T
        times_us = np.unique(np.concatenate([self.times_us, begins_us, ends_us]))
        waiting = np.searchsorted(begins_us, times_us, "right") - np.searchsorted(ends_us, times_us, "right")
        return Curve(times_us, self.at(times_us) * (1 - waiting / clients))

    def at(self, times_us: NDArray[np.int64]) -> NDArray[np.float64]:
        """Return the levels at these times; 0 before the first request."""
        return np.append(0.0, self.levels)[np.searchsorted(self.times_us, times_us, "right")]

    def _edges_us(self, begin_us: int, end_us: int) -> NDArray[np.int64]:
        return np.append(self.times_us, end_us).clip(begin_us, end_us)

    def share(self, begin_us: int, end_us: int) -> float | None:
        """Return the mean level in this time; None if it ended before the first request."""
        lengths_us = np.diff(self._edges_us(begin_us, end_us))
        return round(float(np.average(self.levels, weights=lengths_us)), 5) if lengths_us.any() else None

    def falls(self, begin_us: int, end_us: int) -> Iterator[tuple[float, Span]]:
        """Yield the periods in which service clearly fell, each after the time that was not served in it."""
        edges_us = self._edges_us(begin_us, end_us)
        lost_us = np.diff(edges_us) * (1 - self.levels)
        bad = np.flatnonzero(lost_us)
        if not len(bad):
            return
        # Many short failures are noticed, too.
        is_often_bad = lost_us.sum() > (1 - GOOD_SHARE) * (end_us - begin_us)
        respites = np.flatnonzero(edges_us[bad[1:]] - edges_us[bad[:-1] + 1] >= RESPITE_US)
        for steps in np.split(bad, respites + 1):
            from_us, until_us, lost = int(edges_us[steps[0]]), int(edges_us[steps[-1] + 1]), float(lost_us[steps].sum())
            if lost > (1 - GOOD_SHARE) * (until_us - from_us) and (lost >= NOTICEABLE_US or is_often_bad):
                yield lost, (from_us, until_us)


@dataclass(slots=True, frozen=True)
class Requests:
    """The writes of a run, or its reads."""

    sent: Sequence[Operation]
    limit_us: int
    """A request is in time if it succeeds within this time."""
    served: Curve
    quick: Curve
    """Whether they succeeded within `SLOW_MS`."""

    @classmethod
    def of(cls, groups: Sequence[Sequence[Operation]], limit_us: int, waits: Sequence[Span] = (), clients: int = 1) -> Requests:
        """Users are served while any of the `groups` of requests is. For `waits` and `clients`, see `Curve.without`."""

        def within(allowed_us: int) -> Curve:
            return Curve.best_of([Curve.of_requests(group, lambda one: is_in_time(one, allowed_us)) for group in groups])

        sent = [*group for group in groups]
        return cls(sent, limit_us, served=within(limit_us).without(waits, clients), quick=within(SLOW_MS * 1000))

    def median_ms(self, is_wanted: Callable[[int], bool]) -> float | None:
        """Return the median latency of those that succeeded. `is_wanted` selects by the time of sending."""
        taken_us = [(one.returned or 0) - one.invoke for one in self.sent if one.outcome == "ok" and is_wanted(one.invoke)]
        return round(statistics.median(taken_us) / 1000, 1) if taken_us else None

    def check(self, name: str, what: str, least_share: float, load: Span) -> Check:
        """Check that they were in time for this share of the load's time. `what`: a word for them."""
        levels = self.served.at(np.array([one.invoke for one in self.sent], np.int64))
        late = late_requests((one for one, level in zip(self.sent, levels, strict=True) if level < 1), self.limit_us)
        share = self.served.share(*load) or 0.0
        if least_share == 1:
            tolerated = 0
        elif share >= least_share:
            tolerated = len(late)
        else:
            tolerated = int(len(late) * (1 - least_share) / (1 - share))  # as if each had cost the same time
        detail = (
            f"{what} succeeded within {self.limit_us / 1000:g} ms for {share:.2%} of the time, and {least_share:.2%} are "
            f"required; {len(late):,} of {len(self.sent):,} were late or failed"
        )
        return Check.of_time(name, late, detail, len(self.sent), tolerated=tolerated)


def late_waits(operations: Iterable[Operation], is_late: Callable[[Operation], bool], deadline_us: int) -> list[Span]:
    """Return when clients waited for late operations. `operations`: in the order in which they were sent. `deadline_us`: when a
    client gives up an operation that has no time of return."""
    by_client: dict[str, list[Operation]] = defaultdict(list)
    for operation in operations:
        by_client[operation.client].append(operation)
    waits = []
    for own in by_client.values():
        for operation, following in zip_longest(own, own[1:]):
            if is_late(operation):
                end_us = operation.returned or operation.invoke + deadline_us
                waits.append((operation.invoke, min(end_us, following.invoke) if following else end_us))
    return waits


@dataclass(slots=True, frozen=True, kw_only=True)
class Service:
    """What the users of a run got."""

    load: Span
    writes: Requests
    reads: Requests
    answers: Sequence[Operation]
    """The reads that were answered, if the nodes say how fresh an answer is."""

    def during(self, begin_us: int, end_us: int, events: Sequence[str] = ()) -> PeriodJson:
        """Return the figures of a time, as far as it had load."""
        begin_us, end_us = min(begin_us, self.load[1]), min(end_us, self.load[1])
        is_within = range(begin_us, end_us).__contains__
        fresh = [_is_fresh(answer) for answer in self.answers if is_within(answer.invoke)]
        quick = [requests.quick.share(begin_us, end_us) for requests in (self.writes, self.reads)]
        return PeriodJson(
            events=list(events),
            begin_us=begin_us,
            end_us=end_us,
            write_availability=self.writes.served.share(begin_us, end_us),
            read_availability=self.reads.served.share(begin_us, end_us),
            fresh_share=round(sum(fresh) / len(fresh), 5) if fresh else None,
            slow_share=max((round(1 - share, 5) for share in quick if share is not None), default=None),
            write_p50_ms=self.writes.median_ms(is_within),
            read_p50_ms=self.reads.median_ms(is_within),
        )

    def as_json(self, events: dict[str, Span]) -> ServiceJson:
        """`events`: the label of each cut and fault -> its time."""
        periods = [self.during(*span, [label]) for label, span in events.items()]
        return ServiceJson(
            write_limit_ms=self.writes.limit_us / 1000,
            read_limit_ms=self.reads.limit_us / 1000,
            run=self.during(*self.load),
            events=periods,
            worst=self._worst(events),
        )

    def _worst(self, events: dict[str, Span]) -> PeriodJson | None:
        curves = self.writes.served, self.reads.served, Curve.of_requests(self.answers, _is_fresh)
        falls = [*curve.falls(*self.load) for curve in curves]
        if not falls:
            slow = [*requests.quick.falls(*self.load) for requests in (self.writes, self.reads)]
            falls = [(lost_us, span) for lost_us, span in slow if lost_us >= LONG_SLOW_US]
        if not falls:
            return None
        _, (begin_us, end_us) = max(falls)
        return self.during(begin_us, end_us, [label for label, span in events.items() if span[0] < end_us and begin_us < span[1]])


def _is_fresh(answer: Operation) -> bool:
    return answer.tier == "fresh"
