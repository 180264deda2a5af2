"""Creates simulated clusters with their oracles. An oracle is a check that watches a simulated run and stops it when something is
wrong."""

from __future__ import annotations

from sim.virtual import subjects
from sim.virtual.oracles.committed import CommittedLog
from sim.virtual.oracles.oracle import Oracle
from sim.virtual.oracles.standard import STANDARD
from sim.virtual.plan import Plan
from sim.virtual.timeline import Timeline
from sim.virtual.trace import Trace
from sim.virtual.world import World


def oracles_of(plan: Plan) -> list[type[Oracle]]:
    """Returns the standard oracles, those of the protocol, and those named in the plan (the faults and settings of a run). Raises
    subjects.SubjectError if the protocol or an oracle cannot be used."""
    found = [*STANDARD, *subjects.protocol(plan.protocol).oracles, *map(subjects.oracle, plan.oracles)]
    # The final checks need an oracle that records the committed log.
    if not any(hasattr(kind, "log") for kind in found):
        found.append(CommittedLog)
    return found


def observed(plan: Plan, trace: Trace | None = None, on_crash: str = "stop", timeline: Timeline | None = None) -> World:
    """Returns a simulated cluster with the oracles of `oracles_of(plan)`. The other parameters and the errors are those of
    `World`."""
    return World(plan, oracles_of(plan), trace, on_crash, timeline)
