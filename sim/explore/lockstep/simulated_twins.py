"""Runs the numbered scenarios of Twins for a plugin protocol.

A lockstep run must know which round a message belongs to, and chooses the leaders. Neither is possible with an unknown protocol.
So a scenario becomes a plan with the fault `twins`, in which each partition lasts a fixed time, and the simulator runs it with
disks, clients and all oracles. Such a plan can be shrunk and debugged like any other.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from sim.explore.lockstep.lockstep import CRASH, TERMINATION, Counts, LockstepResult
from sim.explore.lockstep.twins import Shape, node_names
from sim.explore.request import Request
from sim.explore.worker import run_plan
from sim.faults import twins
from sim.faults.fault import Fault
from sim.virtual import result as outcomes
from sim.virtual.plan import MAX_SEED, Load, Plan

CALM_US: Final = 100_000
"""Time in which the clients open their sessions, before the first partition."""
PARTITION_US: Final = 300_000
"""How long each partition lasts. That is enough for some rounds, or for one time-out of the usual length."""
LOAD: Final = Load(pause=(50_000, 250_000), batch=2, queries=0.3)


class SimulatedPlayer:
    """Runs scenarios with the same parameters. The first node is the one that runs twice."""

    def __init__(self, shape: Shape) -> None:
        self.shape = shape
        self.space = shape.space()
        names = node_names(shape.nodes)
        self._instances = (*names, names[0] + twins.PRIME)

    def plan(self, number: int) -> Plan:
        """Returns the plan of a scenario. Raises ScenarioError if the number does not exist."""
        shape = self.shape
        partitions = [twins.write(self._instances, one.sides) for one in self.space.scenario(number)]
        end = CALM_US + len(partitions) * PARTITION_US
        fault = Fault(0, twins.KIND, CALM_US, end, {"node": self._instances[0], "partitions": partitions, "pace": PARTITION_US})
        return Plan(
            number & MAX_SEED, shape.protocol, nodes=shape.nodes, clients=2, schedule=(fault,), duration=end, quorum=0,
            operations=0, load=LOAD, committee=(shape.stop, shape.lie),
        )  # fmt: skip

    def play(self, number: int, log_line: Callable[[str], None] | None = None) -> LockstepResult:
        """Run a scenario by number and return its result. `log_line` is called with each line of its log."""
        plan = self.plan(number)
        result, world = run_plan(Request(), plan)
        for place, partition in enumerate(plan.schedule[0].params["partitions"]):
            begins_us = CALM_US + place * PARTITION_US
            if log_line is not None and begins_us <= result.at:
                log_line(f"from {begins_us / 1e6:.1f} s: {{{partition}}}")
        history = world.history if world is not None else []
        writes = [one for one in history if one.op != "query" and one.outcome == "ok" and one.invoke > CALM_US]
        early = sum(one.returned is not None and one.returned < plan.duration for one in writes)
        oracle = {outcomes.OK: "", outcomes.LIVENESS: TERMINATION, outcomes.CRASH: CRASH}.get(result.outcome, result.oracle)
        counts = Counts(messages=result.messages, cut=result.dropped, early=early)
        return LockstepResult(number, oracle, result.text, lied=outcomes.CONFLICTS in result.notes, counts=counts)
