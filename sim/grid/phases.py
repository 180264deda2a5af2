"""Measures what the clients of a finished run have seen before, during and after each cut and fault."""

from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from sim.check.history import SYSTEM, Operation, iterate_history
from sim.check.records import RunRecord
from sim.check.run.availability import acknowledgements, gaps, percentiles
from sim.drill.service import service_of
from sim.report.run_folder import read_facts
from sim.scenario.scenario import Scenario

LOAD: Final = "load"
"""The event that stands for the whole run. It has only the phase `during`."""
BEFORE: Final = "before"
DURING: Final = "during"
AFTER: Final = "after"
PHASES: Final = (BEFORE, DURING, AFTER)


@dataclass(slots=True, frozen=True, kw_only=True)
class PhaseColumns:
    """A part of a run. docs/reference/tables.md describes the fields. A figure without anything to measure is None."""

    event: str
    what: str
    phase: str
    duration_s: float | None = None
    writes: int | None = None
    reads: int | None = None
    write_availability: float | None = None
    read_availability: float | None = None
    fresh_share: float | None = None
    goodput_per_s: float | None = None
    writes_acknowledged_share: float | None = None
    write_p50_ms: float | None = None
    write_p99_ms: float | None = None
    write_outage_ms: float | None = None
    reads_in_time_share: float | None = None
    read_p50_ms: float | None = None
    read_p99_ms: float | None = None


@dataclass(slots=True, frozen=True, kw_only=True)
class Phase(PhaseColumns):
    """The same, with what only the plots need."""

    given_up_ms: Mapping[str, float] = field(default_factory=dict)
    """A latency whose percentile falls among the requests that were given up -> for how long they had waited. The latency
    itself is that of the successful requests, and so too low. The tables have only the names, as `at_deadline`."""


SHARES: Final = ("write_availability", "read_availability", "fresh_share")
"""The figures of service (`sim.check.run.service`), with which a grid leads."""
FIGURES: Final = (
    *SHARES,
    "goodput_per_s", "writes_acknowledged_share", "write_p50_ms", "write_p99_ms", "write_outage_ms", "reads_in_time_share",
    "read_p50_ms", "read_p99_ms",
)  # fmt: skip
"""The fields of `Phase` that are averaged over seeds."""
LATENCIES: Final = {
    "write_p50_ms": ("write", 0.5),
    "write_p99_ms": ("write", 0.99),
    "read_p50_ms": ("query", 0.5),
    "read_p99_ms": ("query", 0.99),
}
"""A figure -> its kind of operation and its quantile."""


@dataclass(slots=True, frozen=True)
class Span:
    """When a phase was, in microseconds."""

    event: str
    what: str
    phase: str
    begin_us: int
    end_us: int


def read_phases(folder: Path, numbers: Mapping[str, Sequence[int]], scenario: Scenario) -> list[Phase]:
    """Measure the run in a folder. `numbers`: see `Cell`. Raises OSError, HistoryError and RunFolderError."""
    facts = read_facts(folder)
    operations = [one for one in iterate_history(folder / "history.jsonl") if one.invoke >= facts["load_begin_us"]]
    service = service_of(facts, operations, scenario)
    ended = list(with_ends(operations, scenario))
    phases = []
    for span in spans_of(facts, numbers):
        served = service.during(span.begin_us, span.end_us)
        phase = replace(
            measure(span, ended, service.reads.limit_us),
            write_availability=served["write_availability"],
            read_availability=served["read_availability"],
            fresh_share=served["fresh_share"],
        )
        phases.append(phase)
    return phases


def with_ends(operations: Sequence[Operation], scenario: Scenario) -> Iterator[Operation]:
    """Yield the operations, each with the time at which its client stopped waiting. The history has no such time for a write
    with an unknown outcome, because that may still take effect."""
    is_ranking = scenario.workload.machine == "ranking"
    deadline_us = int((scenario.writes if is_ranking else scenario.workload).deadline_s * 1e6)
    next_us: dict[str, int] = {}
    for one in sorted(operations, key=lambda one: one.invoke, reverse=True):
        end_us = one.invoke + deadline_us
        if not is_ranking:  # these clients do one operation after the other
            end_us = min(end_us, next_us.get(one.client, end_us))
            next_us[one.client] = one.invoke
        yield replace(one, returned=end_us) if one.returned is None else one


def spans_of(facts: RunRecord, numbers: Mapping[str, Sequence[int]]) -> Iterator[Span]:
    """Yield the whole load, and the three phases of each cut and fault that happened.

    `before` and `after` reach to the nearest moment at which another one begins or ends, so the conditions within them do not
    change."""
    begin_us, end_us = facts["load_begin_us"], facts["load_end_us"]
    yield Span(LOAD, "", DURING, begin_us, end_us)
    events = [
        Span(f"cut {number}", f"domain {cut['domain']}", DURING, cut["at_us"], cut.get("restored_at_us", end_us))
        for number, cut in zip(numbers["cuts"], facts["cuts"], strict=False)  # the load may end before the last cuts
    ]
    for fault in facts["faults"]:
        number = numbers["faults"][fault["number"] - 1]
        events.append(Span(f"fault {number}", f"{fault['kind']} {fault['what']}", DURING, fault["at_us"], fault["until_us"]))
    changes = [moment for event in events for moment in (event.begin_us, event.end_us)]
    for event in events:
        previous = max([begin_us, *(moment for moment in changes if moment < event.begin_us)])
        following = min([end_us, *(moment for moment in changes if moment > event.end_us)])
        # Without load, the lack of acknowledgements is no outage.
        moments = [min(moment, end_us) for moment in (previous, event.begin_us, event.end_us, following)]
        for place, phase in enumerate(PHASES):
            yield Span(event.event, event.what, phase, moments[place], moments[place + 1])


def measure(span: Span, operations: Sequence[Operation], timeout_us: int) -> Phase:
    """An operation belongs to the phase in which it was sent, however late its answer came. Only goodput and outage go by the
    times of the acknowledgements. `operations`: see `with_ends`."""
    duration_s = (span.end_us - span.begin_us) / 1e6
    if duration_s <= 0:
        return Phase(event=span.event, what=span.what, phase=span.phase, duration_s=0.0, writes=0, reads=0)
    sent = [one for one in operations if span.begin_us <= one.invoke < span.end_us]
    writes = [one for one in sent if one.op == "write"]
    reads = [one for one in sent if one.op == "query"]
    acks = acknowledgements(operations)
    write_us, read_us = _latencies_us(writes), _latencies_us(reads)
    write_ms, read_ms = _percentiles_ms(write_us), _percentiles_ms(read_us)
    return Phase(
        event=span.event,
        what=span.what,
        phase=span.phase,
        duration_s=duration_s,
        writes=len(writes),
        reads=len(reads),
        goodput_per_s=round(sum(span.begin_us <= ack < span.end_us for ack in acks) / duration_s, 3),
        writes_acknowledged_share=_share(len(write_us), len(writes)),
        write_p50_ms=write_ms.get("p50"),
        write_p99_ms=write_ms.get("p99"),
        write_outage_ms=_outage_us(span, operations, acks) / 1000,
        reads_in_time_share=_share(sum(latency <= timeout_us for latency in read_us), len(reads)),
        read_p50_ms=read_ms.get("p50"),
        read_p99_ms=read_ms.get("p99"),
        given_up_ms=dict(_given_up_ms(sent)),
    )


def _given_up_ms(sent: Sequence[Operation]) -> Iterator[tuple[str, float]]:
    # Another system's refusal, as of a compare-and-set, is an answer.
    asked = [one for one in sent if (one.outcome, one.source) != ("refused", SYSTEM)]
    for figure, (op, quantile) in LATENCIES.items():
        own = [one for one in asked if one.op == op]
        waits_us = [(one.returned or one.invoke) - one.invoke for one in own if one.outcome != "ok"]
        if len(own) - len(waits_us) < quantile * len(own):
            yield figure, max(waits_us) / 1000


def _outage_us(span: Span, operations: Sequence[Operation], acks: Sequence[int]) -> int:
    """Returns the longest time in which writes were tried and none was acknowledged. The plain gap between acknowledgements
    would make a light load look like an outage."""
    unsent = deque(sorted((one for one in operations if one.op == "write"), key=lambda one: one.invoke))
    longest_us = 0
    waiting_until_us = 0  # when the last of the writes sent so far has its outcome
    for begin_us, end_us in gaps(acks, span.begin_us, span.end_us):
        since_us = begin_us if waiting_until_us > begin_us else end_us
        while unsent and unsent[0].invoke < end_us:
            write = unsent.popleft()
            settled_us = span.end_us if write.returned is None else write.returned
            if settled_us > begin_us:
                since_us = min(since_us, max(write.invoke, begin_us))
            waiting_until_us = max(waiting_until_us, settled_us)
        longest_us = max(longest_us, min(end_us, waiting_until_us) - since_us)
    return longest_us


def _latencies_us(operations: Sequence[Operation]) -> list[int]:
    return [one.returned - one.invoke for one in operations if one.outcome == "ok" and one.returned is not None]


def _percentiles_ms(latencies_us: Sequence[int]) -> dict[str, float]:
    return {name: value / 1000 for name, value in percentiles(latencies_us).items()}


def _share(part: int, whole: int) -> float | None:
    return round(part / whole, 5) if whole else None
