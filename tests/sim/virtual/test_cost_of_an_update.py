"""Tests that an update costs no more messages, bytes and disk writes than it must. The counts are the same on every machine,
because time is virtual. How long an update takes is measured by `scripts/bench.py`."""

import sys
from collections import Counter
from dataclasses import replace
from typing import Any, ClassVar

import pytest
from built_in_messages import messages_of

from consensus import wire
from sim.explore.swarm import draw
from sim.virtual.oracles.oracle import Oracle
from sim.virtual.plan import Load, Plan
from sim.virtual.records.result import OK
from sim.virtual.world import observed

SECONDS = 20
LONE = Load(pause=(50_000, 60_000), batch=1, window=1, queries=0.0, wander=0.0, hang_ups=0.0)
"""A client that has one update in flight, and waits between two updates."""
SILENT = replace(LONE, pause=(60_000_000, 60_000_000))
"""A client that pauses for longer than the run lasts. The cost of its run is that of an idle cluster."""


class Costs(Oracle):
    """Counts what the nodes do."""

    name = "costs"
    listens: ClassVar = frozenset(messages_of("consensus."))
    counts: ClassVar[Counter[str]] = Counter()

    def said(self, host: Any, dest: str, message: Any) -> None:
        self.counts["messages"] += 1
        self.counts["bytes"] += len(wire.encode(message))

    def synced(self, host: Any, job: int) -> None:
        self.counts["syncs"] += 1

    def returned(self, operation: Any) -> None:
        self.counts["updates"] += operation.op == "write" and operation.outcome == "ok"


def counted(plan: Plan) -> Counter[str]:
    """Run a plan, and return what `Costs` has counted."""
    Costs.counts.clear()
    result = observed(replace(plan, oracles=(f"{__name__}:Costs",))).run()
    assert result.outcome == OK, result.text
    return Counter(Costs.counts)


@pytest.mark.medium
@pytest.mark.simulation
@pytest.mark.parametrize(
    ("protocol", "nodes", "messages", "size", "syncs"), [("raft", 3, 4, 250, 3.3), ("bft", 4, 30, 5_000, 11)]
)
def test_a_lone_update_costs_a_bounded_number_of_messages_bytes_and_syncs(
    protocol: str, nodes: int, messages: float, size: float, syncs: float
) -> None:
    plan = Plan(1, protocol, nodes=nodes, clients=1, duration=SECONDS * 1_000_000, quorum=0, operations=1)
    busy, idle = counted(replace(plan, load=LONE)), counted(replace(plan, load=SILENT))
    updates = busy["updates"] - idle["updates"]
    assert updates > 10 * SECONDS
    for name, most in (("messages", messages), ("bytes", size), ("syncs", syncs)):
        assert (busy[name] - idle[name]) / updates <= most, name


@pytest.mark.medium
@pytest.mark.simulation
def test_simulated_runs_make_a_bounded_number_of_function_calls() -> None:
    """The number of calls stands for the speed of simulated runs, and does not depend on the machine. It is counted for each turn
    of a node's main loop, and over several seeds, because every change of `draw` changes what a seed does."""
    calls = 0

    def count(frame: Any, event: str, argument: Any) -> None:
        nonlocal calls
        calls += event == "call"

    observed(replace(draw(0), duration=1_000_000)).run()  # the first run imports modules
    sys.setprofile(count)
    try:
        results = [observed(draw(seed)).run() for seed in (1, 2, 3)]
    finally:
        sys.setprofile(None)
    assert [result.outcome for result in results] == [OK] * 3
    assert calls / sum(result.turns for result in results) < 95
