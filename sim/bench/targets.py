"""The project's targets for its speed, and whether a benchmark met them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from statistics import fmean
from typing import Final

from sim.bench.loads import READ, Load
from sim.bench.results import Run
from sim.bench.statistics import Interval, mean_interval, paired_ratio

ALONE: Final = Load(1)
MANY_UPDATES: Final = Load(1000)
READS: Final = Load(64, operation=READ)
BUNDLED: Final = Load(1000, bundle=32)
BUNDLED_DARK: Final = Load(1000, bundle=32, dark=True)
SIGNED_EACH: Final = Load(1000, bundle=1)
SIGNED_TOGETHER: Final = Load(1000, bundle=1000)

SHARED: Final = (ALONE, MANY_UPDATES, READS)
"""Loads for Raft and its competitors."""
SIGNED: Final = (ALONE, BUNDLED, BUNDLED_DARK, SIGNED_EACH, SIGNED_TOGETHER)
"""Loads for BFT."""


@dataclass(frozen=True, slots=True)
class Target:
    """A bound for a field of `sim.bench.results.Run`, or for the ratio of this field to the same field of another system or
    load."""

    text: str
    field: str
    system: str
    load: Load
    bound: float
    unit: str
    beside: tuple[str, Load] | None = None
    """The system and load to compare with; None: the bound is for the field itself."""
    at_least: bool = False
    """Whether the value must reach the bound; otherwise it must stay below."""
    nodes: int = 3
    verifications: float = 0.0
    """About how many signatures all nodes together verify for one operation."""

    def measure(self, runs: Sequence[Run]) -> Interval | None:
        """Returns the measured value; None if the runs do not contain it."""
        own = self._values(runs, self.system, self.load)
        if self.beside is None:
            return mean_interval(list(own.values())) if own else None
        other = self._values(runs, *self.beside)
        both = [repetition for repetition in own if repetition in other]
        return paired_ratio([own[place] for place in both], [other[place] for place in both]) if both else None

    def _values(self, runs: Sequence[Run], system: str, load: Load, field: str = "") -> dict[int, float]:
        """Returns repetition number -> value of a field of `Run`, for the valid repetitions. `field`: default this target's."""
        return {
            run.repetition: getattr(run, field or self.field)
            for run in runs
            if (run.system, run.load, run.nodes, run.value_bytes) == (system, str(load), self.nodes, 256) and not run.void
        }

    def verdict(self, runs: Sequence[Run]) -> tuple[str, str, str]:
        """Returns the measured value, the bound, and `met`, `missed by` how much, or `not measured`."""
        wanted = f"{'at least' if self.at_least else 'below'} {self.bound:,g}{self.unit}"
        found = self.measure(runs)
        if found is None:
            return "-", wanted, "not measured"
        value = _number(found.middle)
        if found.repetitions > 1:
            value += f" ({_number(found.low)} to {_number(found.high)})"
        met = found.middle >= self.bound if self.at_least else found.middle < self.bound
        return (value + self.unit, wanted, "met" if met else f"missed by {abs(found.middle / self.bound - 1):.0%}")

    def limit(self, runs: Sequence[Run], cores: int, verify_us: float = 0.0) -> str:
        """Returns what limits the measured value if the target was missed: the CPU time that an operation needs. Otherwise
        returns an empty string. `verify_us`: how long this machine takes to verify a signature; 0 if not known."""
        if not self.verdict(runs)[2].startswith("missed"):
            return ""
        own = self._cpu_us(runs, self.system, self.load)
        text = f"an operation takes {own:,.0f} us of CPU time in all processes together; {cores} cores "
        if self.field == "per_s":
            text += f"allow at most {cores * 1e6 / own:,.0f}/s"
        else:
            count = self.load.in_flight
            text += f"need at least {count * own / cores / 1000:,.2f} ms for {count:,} in flight"
        if self.beside is not None and self.beside[0] != self.system:
            text += f". {self.beside[0]} takes {self._cpu_us(runs, *self.beside):,.0f} us"
        if self.beside is None:
            allowed = cores * (1e6 / self.bound if self.field == "per_s" else 1000 * self.bound / self.load.in_flight)
            text += f". The target allows at most {allowed:,.0f} us"
        if self.verifications and verify_us:
            product = f"{self.verifications:g} x {verify_us:,.0f} us = {self.verifications * verify_us:,.0f} us"
            text += f". Verifying signatures alone takes {product}"
        return text

    def _cpu_us(self, runs: Sequence[Run], system: str, load: Load) -> float:
        """Returns the mean CPU time of an operation in microseconds, for the client and all nodes together."""
        used, operations = (self._values(runs, system, load, field) for field in ("cores_used", "per_s"))
        return fmean(1e6 * used[repetition] / operations[repetition] for repetition in used)


def _number(value: float) -> str:
    """Returns a number as text: with three significant digits, or without decimals from 1,000 on."""
    return f"{value:,.0f}" if abs(value) >= 1000 else f"{value:.3g}"


TARGETS: Final = (
    Target(
        "throughput with 1,000 updates in flight", "per_s", "raft", MANY_UPDATES, 6.5, " times etcd's",
        ("etcd", MANY_UPDATES), at_least=True,
    ),
    Target(
        "p99 with 1,000 updates in flight", "p99_ms", "raft", MANY_UPDATES, 0.2, " times etcd's", ("etcd", MANY_UPDATES)
    ),
    Target("median with one update in flight", "p50_ms", "raft", ALONE, 1.0, " times etcd's", ("etcd", ALONE)),
    Target(
        "throughput with 64 linearizable reads in flight", "per_s", "raft", READS, 5.0, " times etcd's", ("etcd", READS),
        at_least=True,
    ),
    Target("BFT: median with one update in flight", "p50_ms", "bft", ALONE, 8.0, " ms", nodes=4, verifications=31),
    Target(
        "BFT: throughput with 32 updates per signature", "per_s", "bft", BUNDLED, 20_000, " updates/s", at_least=True, nodes=4,
        verifications=4 / 32,
    ),
    Target(
        "BFT: the same with one node stopped", "per_s", "bft", BUNDLED_DARK, 0.7, " times that with all nodes",
        ("bft", BUNDLED), at_least=True, nodes=4,
    ),
)  # fmt: skip
