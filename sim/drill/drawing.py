"""Draws the messages of a drill or a script on virtual time (`sim.report.lanes`)."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from consensus import marks
from sim.check.history import Operation
from sim.report import lanes
from sim.report.facts import RunFacts, Violation
from sim.virtual.drills.drill_world import VirtualDrillWorld
from sim.virtual.records.result import OK, VIOLATION


def draw_messages(
    path: Path, cluster: VirtualDrillWorld, history: Sequence[Operation], command: str, options: Mapping[str, Any]
) -> Path:
    """Write the page for a cluster that has a trace, and return its path. `command`: what repeats the run. `options`: shown as
    names and values. Raises OSError."""
    assert cluster.trace is not None
    world = cluster.simulation
    violation = None
    if cluster.violation:
        name, _, text = cluster.violation.partition(": ")
        violation = Violation(name, cluster.now(), text)
    ever_started = [name for name, host in world.hosts.items() if host.life]
    facts = RunFacts(
        seed=world.plan.seed,
        command=command,
        nodes=ever_started,
        domains={name: domain for name, domain in world.plan.power_domains.items() if name in ever_started},
        options={**options, "timing": world.plan.timing, "settings": world.plan.settings},
        outcome=VIOLATION if violation else OK,
        violation=violation,
        marks=dict(marks.reached()),
        effects=cluster.fault_log.effects,
    )
    return lanes.render(path, cluster.trace, history, cluster.fault_log.schedule, facts)
