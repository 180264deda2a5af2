"""Ratios between the figures of one run: the project's targets, the comparison with competitors, and what BFT costs.

No target is an absolute speed, because that would be a statement about the machine.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from statistics import fmean
from typing import Final

from sim.bench.batches import BATCHED
from sim.bench.loads import READ, Load
from sim.bench.machine import HostDescription
from sim.bench.results import Group, Run, figures
from sim.bench.statistics import Interval, paired_ratio

ALONE: Final = Load(1)
MANY_UPDATES: Final = Load(1000)
READS: Final = Load(64, operation=READ)
BUNDLED: Final = Load(1000, bundle=32)
BUNDLED_DARK: Final = Load(1000, bundle=32, dark=True)
SIGNED_EACH: Final = Load(1000, bundle=1)
SIGNED_TOGETHER: Final = Load(1000, bundle=1000)

UPDATES: Final = (ALONE, MANY_UPDATES)
SHARED: Final = (*UPDATES, READS)
"""Loads for Raft and its competitors."""
SIGNED: Final = (ALONE, BUNDLED, BUNDLED_DARK, SIGNED_EACH, SIGNED_TOGETHER)
"""Loads for BFT."""
LARGE_VALUE_BYTES: Final = 4096
"""Bytes of a large value."""
COMPETITORS: Final = tuple(name + ending for name in ("etcd", "nats", "pysyncobj") for ending in ("", BATCHED))
"""Their names in results."""


def _repetitions(runs: Sequence[Run], group: Group) -> dict[int, Run]:
    """Returns the valid runs of a group, by the number of their repetition."""
    return {run.repetition: run for run in runs if run.group == group and not run.void}


def ratio_of(runs: Sequence[Run], field: str, own: Group, other: Group) -> Interval | None:
    """Returns a field of `Run` in `own` divided by that in `other`, taken within each repetition. None if none has both."""
    above, below = _repetitions(runs, own), _repetitions(runs, other)
    both = [number for number in above if number in below]
    if not both:
        return None
    return paired_ratio([getattr(above[number], field) for number in both], [getattr(below[number], field) for number in both])


def ratio_text(found: Interval | None) -> str:
    """Returns a ratio with its confidence interval, such as `7.7 (7.12 to 8.32)`."""
    if found is None:
        return "-"
    return _number(found.middle) + (f" ({_number(found.low)} to {_number(found.high)})" if found.repetitions > 1 else "")


def _number(value: float) -> str:
    """Returns a number as text: with three significant digits, or without decimals from 1,000 on."""
    return f"{value:,.0f}" if abs(value) >= 999.5 else f"{value:.3g}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Target:
    """A bound for the ratio of a field of `Run` to the same field of another system or load."""

    text: str
    field: str
    load: Load
    bound: float
    at_least: bool = False
    """Whether the ratio must reach the bound; otherwise it must stay below."""
    system: str = "raft"
    nodes: int = 3
    value_bytes: int = 256
    beside: str | Load = "etcd"
    """Another system under the same load, or another load on the same system."""
    unit: str = " times etcd's"

    @property
    def _groups(self) -> tuple[Group, Group]:
        system, load = (self.beside, self.load) if isinstance(self.beside, str) else (self.system, self.beside)
        return (self.system, self.nodes, self.value_bytes, str(self.load)), (system, self.nodes, self.value_bytes, str(load))

    def measure(self, runs: Sequence[Run]) -> Interval | None:
        """Returns the measured ratio; None if the runs do not contain it."""
        return ratio_of(runs, self.field, *self._groups)

    def _is_met(self, ratio: Interval) -> bool:
        return ratio.middle >= self.bound if self.at_least else ratio.middle < self.bound

    def verdict(self, runs: Sequence[Run]) -> tuple[str, str, str]:
        """Returns the measured ratio, the bound, and `met`, `missed by` how much, or `not measured`."""
        wanted = f"{'at least' if self.at_least else 'below'} {self.bound:,g}{self.unit}"
        found = self.measure(runs)
        if found is None:
            return "-", wanted, "not measured"
        met = self._is_met(found)
        return ratio_text(found) + self.unit, wanted, "met" if met else f"missed by {abs(found.middle / self.bound - 1):.0%}"

    def limit(self, runs: Sequence[Run], cores: int) -> str:
        """Returns the arithmetic of a missed target: the CPU time that an operation needs, and that the target allows. Otherwise
        returns an empty string."""
        found = self.measure(runs)
        if found is None or self._is_met(found):
            return ""
        own, other = (list(_repetitions(runs, group).values()) for group in self._groups)
        used, wanted = _cpu_us(own), self.bound * fmean(getattr(run, self.field) for run in other)
        text = f"an operation takes {used:,.1f} us of CPU time in all processes together"
        if isinstance(self.beside, str):
            text += f" ({self.beside}: {_cpu_us(other):,.1f} us)"
        text += f", and they use {fmean(run.cores_used for run in own):.2f} of {cores} cores. "
        if self.field == "per_s":
            return f"{text}The target is {wanted:,.0f}/s, which leaves {cores * 1e6 / wanted:,.1f} us on all cores"
        count = self.load.in_flight
        return f"{text}The target is {wanted:,.2f} ms; the CPU time of {count:,} in flight is {count * used / 1000:,.2f} ms"


def _cpu_us(runs: Sequence[Run]) -> float:
    """Returns the mean CPU time of an operation in microseconds, for the client and all nodes together."""
    return fmean(1e6 * run.cores_used / run.per_s for run in runs)


TARGETS: Final = (
    Target(text="throughput with 1,000 updates in flight", field="per_s", load=MANY_UPDATES, bound=10, at_least=True),
    Target(
        text="throughput with 1,000 updates of 4 KiB in flight",
        field="per_s",
        load=MANY_UPDATES,
        bound=3,
        at_least=True,
        value_bytes=LARGE_VALUE_BYTES,
    ),
    Target(text="p99 with 1,000 updates in flight", field="p99_ms", load=MANY_UPDATES, bound=0.2),
    Target(text="median with one update in flight", field="p50_ms", load=ALONE, bound=1),
    Target(text="throughput with 64 linearizable reads in flight", field="per_s", load=READS, bound=5, at_least=True),
    Target(
        text="BFT: throughput with one node stopped",
        field="per_s",
        load=BUNDLED_DARK,
        bound=0.7,
        at_least=True,
        system="bft",
        nodes=4,
        beside=BUNDLED,
        unit=" times that with all nodes",
    ),
)


@dataclass(frozen=True, slots=True)
class LoadRatios:
    """The figures of one load divided by those of another system."""

    own: Group
    other: Group
    per_s: Interval
    p50_ms: Interval
    p99_ms: Interval
    batch_sizes: tuple[int, ...]
    """Updates in a batch of the other system; empty if it got none. Workers of `--engine` may have chosen different sizes."""


def _compared(runs: Sequence[Run], own: Group, other: Group) -> LoadRatios | None:
    per_s, p50_ms, p99_ms = (ratio_of(runs, field, own, other) for field in ("per_s", "p50_ms", "p99_ms"))
    batched = _repetitions(runs, other).values() if other[0].endswith(BATCHED) else ()
    sizes = tuple(sorted({round(run.updates_per_entry) for run in batched}))
    return LoadRatios(own, other, per_s, p50_ms, p99_ms, sizes) if per_s and p50_ms and p99_ms else None


def beside_competitors(runs: Sequence[Run]) -> Iterator[LoadRatios]:
    """Compare each of our figures with every competitor that had the same nodes, values and load."""
    for own in (figure.runs[0].group for figure in figures(runs)):
        for competitor in () if own[0] in COMPETITORS else COMPETITORS:
            if found := _compared(runs, own, (competitor, *own[1:])):
                yield found


@dataclass(frozen=True, slots=True)
class BftCost:
    """A load on BFT, beside Raft and beside the signature verifications that the protocol needs."""

    group: Group
    raft: LoadRatios | None
    """Beside a Raft cluster that tolerates as many stopped nodes, with all of them running."""
    verifications: float
    """For each update, on all nodes together (`needed_verifications`)."""
    limit_per_s: float
    """The throughput if all cores did nothing but these verifications."""
    share: Interval
    """The throughput divided by that limit."""


def needed_verifications(nodes: int, load: Load, updates_per_signature: float) -> float:
    """Returns a lower bound of the signatures that all nodes together verify for each update of a closed loop. Every running node
    verifies each signature of the client. Between the start of an update and its commit lie two certificates, which all updates
    in flight can share. A node verifies all their votes but its own."""
    quorum = nodes - (nodes - 1) // 3
    return (nodes - load.dark) * (1 / updates_per_signature + 2 * (quorum - 1) / load.in_flight)


def bft_costs(runs: Sequence[Run], machines: Mapping[str, HostDescription]) -> Iterator[BftCost]:
    """Compare the figures of BFT under the loads `SIGNED`. `machines`: `Run.machine` -> its description."""
    loads = {str(load): load for load in SIGNED}
    for figure in figures(runs):
        system, nodes, size, words = group = figure.runs[0].group
        if system != "bft" or words not in loads:
            continue
        load = loads[words]
        needed = [needed_verifications(nodes, load, max(1.0, run.updates_per_signature)) for run in figure.runs]
        used = [machines[run.machine] for run in figure.runs]
        limits = [one["cores"] * 1e6 / one["verify_us"] / count for one, count in zip(used, needed, strict=True)]
        raft = _compared(runs, group, ("raft", 2 * ((nodes - 1) // 3) + 1, size, str(Load(load.in_flight))))
        yield BftCost(group, raft, fmean(needed), fmean(limits), paired_ratio([run.per_s for run in figure.runs], limits))
