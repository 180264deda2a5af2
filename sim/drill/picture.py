"""Draws a page with every message of a simulated drill (a run with planned power cuts and faults). Each node has a lane, a
horizontal strip along the time axis."""

from __future__ import annotations

from dataclasses import asdict
from pathlib import Path
from typing import Final

from consensus import marks
from sim.report import lanes
from sim.report.facts import RunFacts, Violation
from sim.scenario.scenario import Scenario
from sim.virtual.cluster import VirtualCluster
from sim.virtual.result import OK, VIOLATION

LANES: Final = "lanes.html"
"""Name of the page in the run's folder."""


def draw(cluster: VirtualCluster, scenario: Scenario, seed: int, command: str, folder: Path) -> None:
    """Write the page to the run's folder. Does nothing if the cluster has not recorded its messages."""
    if cluster.trace is None:
        return
    world, shape = cluster.world, scenario.cluster
    violation = None
    if cluster.violation:
        name, _, text = cluster.violation.partition(": ")
        violation = Violation(name, cluster.now(), text)
    facts = RunFacts(
        seed,
        command,
        world.names,
        {name: path.rsplit("/", 1)[0] for name, path in world.power.paths.items()},
        {"scenario": scenario.name, "nodes": shape.nodes, "domains": shape.domains, "timing": world.plan.timing,
         "settings": world.plan.settings, "workload": asdict(scenario.workload)},
        VIOLATION if violation else OK,
        violation,
        dict(marks.reached()),
        cluster.bites,
    )  # fmt: skip
    lanes.render(folder / LANES, cluster.trace, world.history, cluster.schedule, facts)
