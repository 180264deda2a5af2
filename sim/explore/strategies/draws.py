"""Hypothesis strategies for faults, schedules (lists of faults) and plans. A plan describes one simulated run: cluster, load and
faults."""

import dataclasses
from collections.abc import Sequence
from random import Random
from typing import Final

from hypothesis import strategies as st

from sim.explore.swarm import budget
from sim.faults.catalogue import COMMITTEE, not_in_plans
from sim.faults.fault import Fault, FaultError, Params, Topology
from sim.faults.slowdown import SLOWDOWN
from sim.virtual.faults.catalogue import KINDS
from sim.virtual.faults.kind import Kind
from sim.virtual.plan import Plan, dumps
from sim.virtual.power import PowerTree
from sim.virtual.records.result import OK, RunResult
from sim.virtual.world import observed

STEP_US: Final = 50_000
"""Microseconds. Faults begin and end at multiples of it, so that shrunk examples are easy to read."""
EARLIEST_US: Final = 500_000
"""Microseconds from the start of a run to the earliest fault. By then a leader has been elected."""
_ONLY_IF_NAMED: Final = (SLOWDOWN, COMMITTEE)
"""A protocol need not recover soon from the first, and the second needs a BFT plan with founders."""


def topology(nodes: int = 5, domains: Sequence[str] = Plan(0).domains) -> Topology:
    """Returns a cluster of nodes n1, n2 and so on, for which parameters of faults can be drawn. `domains`: where each node is
    attached to the power supply, see `Plan.domains`. Faults may damage only the last nodes, as many as a majority protocol can
    lose."""
    plan = Plan(0, nodes=nodes, domains=tuple(domains))
    return Topology(plan.node_names, PowerTree(plan.power_paths).places(), plan.node_names[nodes - budget(nodes) :])


def _possible(kinds: Sequence[str], where: Topology) -> list[Kind]:
    """Returns those of `kinds` that this cluster allows. If `kinds` is empty, it stands for all but `_ONLY_IF_NAMED`.
    Raises FaultError for an unknown name."""
    unknown = [name for name in kinds if name not in KINDS]
    if unknown:
        raise FaultError(not_in_plans(unknown[0], KINDS))
    chosen = [KINDS[name] for name in kinds] or [kind for kind in KINDS.values() if kind.name not in _ONLY_IF_NAMED]
    return [
        kind for kind in chosen if (where.damageable or not kind.damages) and (where.liars or kind.name in kinds or not kind.lies)
    ]


def kinds_for(plan: Plan, kinds: Sequence[str]) -> Sequence[str]:
    """Returns `kinds`. If it is empty and the plan's committee can change, returns the usual kinds together with `committee`."""
    if kinds or not plan.changes_committee:
        return kinds
    return [*(kind.name for kind in _possible((), topology(plan.nodes))), COMMITTEE]


class HypothesisRandom(Random):
    """A random source that takes every value from Hypothesis. Hypothesis shrinks each choice to the first item and each integer
    to the lowest one. `random()` shrinks to its highest value instead, because code usually tests `random() < share` to do
    something rare."""

    def __init__(self, draw: st.DrawFn) -> None:
        super().__init__(0)
        self._draw = draw

    def random(self) -> float:
        return (999 - self._draw(st.integers(0, 999))) / 1000

    def getrandbits(self, k: int) -> int:
        return self._draw(st.integers(0, (1 << k) - 1))

    # `Random` derives these methods from the two above in ways that shrink badly: it rejects draws or spreads them over many
    # bits.

    def _randbelow(self, n: int) -> int:
        return self._draw(st.integers(0, n - 1))

    def uniform(self, a: float, b: float) -> float:
        return a + (b - a) * self._draw(st.integers(0, 1000)) / 1000


@st.composite
def _params(draw: st.DrawFn, kind: Kind, where: Topology) -> Params:
    return kind.draw(HypothesisRandom(draw), where)


@st.composite
def faults(
    draw: st.DrawFn,
    kind: str | None = None,
    *,
    kinds: Sequence[str] = (),
    nodes: int = 5,
    duration: int = 4_000_000,
    number: int = 0,
) -> Fault:
    """Draws a fault of `kind`, of one of `kinds`, or of any kind. It lies within the first `duration` microseconds of a run.
    `nodes`: the size of the cluster. `number`: see `Fault.number`. Raises FaultError for an unknown kind."""
    where = topology(nodes)
    chosen = draw(st.sampled_from(_possible([kind] if kind is not None else kinds, where)))
    steps = max(1, (duration - EARLIEST_US) // STEP_US)
    at = EARLIEST_US + STEP_US * draw(st.integers(0, steps - 1))
    until = min(duration, at + STEP_US * draw(st.integers(1, steps)))
    return Fault(number, chosen.name, at, until, draw(_params(chosen, where)))


@st.composite
def schedules(
    draw: st.DrawFn, kinds: Sequence[str] = (), *, nodes: int = 5, most: int = 4, duration: int = 4_000_000
) -> tuple[Fault, ...]:
    """Draws a schedule, ordered by start time. `most`: maximum number of faults. They lie within the first `duration`
    microseconds of a run, and damage no more nodes than a majority protocol tolerates."""
    drawn = draw(st.lists(faults(kinds=kinds, nodes=nodes, duration=duration), max_size=most))
    numbered = [Fault(n, f.kind, f.at, f.until, f.params) for n, f in enumerate(drawn)]
    return tuple(sorted(numbered, key=lambda fault: fault.at))


@st.composite
def plans(
    draw: st.DrawFn,
    base: Plan = Plan(0, clients=3, operations=30),  # noqa: B008 - frozen
    kinds: Sequence[str] = (),
    *,
    most: int = 4,
    duration: int = 4_000_000,
    seeds: int = 1000,
) -> Plan:
    """Draws a plan: a seed below `seeds`, and a schedule (`most`, `duration`: see `schedules`). Everything else is taken from
    `base`: protocol, state machine, oracles, sizes."""
    schedule = draw(schedules(kinds_for(base, kinds), nodes=base.nodes, most=most, duration=duration))
    return dataclasses.replace(base, seed=draw(st.integers(0, seeds - 1)), schedule=schedule, duration=duration)


def run(plan: Plan) -> RunResult:
    """Run a plan and return the result. Raises AssertionError if the run fails. The text contains the failure, the schedule, and
    the plan as JSON for a replay."""
    result = observed(plan).run()
    if result.outcome != OK:
        schedule = "\n".join(f"  {fault}" for fault in plan.schedule) or "  no faults"
        raise AssertionError(
            f"{result.outcome} at {result.at / 1e6:.3f} s, says {result.oracle}: {result.text}\n"
            f"schedule of seed {plan.seed}:\n{schedule}\nthe plan, for `ridethrough partition replay FILE`:\n{dumps(plan)}"
        )
    return result
