"""The project's performance targets, and what BFT costs. Both are ratios between the figures of one run.

No target is an absolute speed, because that would be a statement about the machine.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from statistics import fmean
from typing import Final

from sim.bench.loads import READ, Load
from sim.bench.machine import HostDescription
from sim.bench.ratios import LoadRatios, load_ratios, ratio_of, ratio_text, valid_runs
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
        own, other = (list(valid_runs(runs, group).values()) for group in self._groups)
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
        raft = load_ratios(runs, group, ("raft", 2 * ((nodes - 1) // 3) + 1, size, str(Load(load.in_flight))))
        yield BftCost(group, raft, fmean(needed), fmean(limits), paired_ratio([run.per_s for run in figure.runs], limits))
