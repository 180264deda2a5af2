"""Oracle for constrained elections: only one node, the *hub*, reaches a majority, and it
lacks the latest entries. `consensus.raft.extensions.log_lending` lets it win. Random faults rarely cause such an election."""

import dataclasses
from typing import Final

from sim.faults.fault import MAX_NUMBER, Fault
from sim.virtual.oracles.oracle import Oracle

LAG_US: Final = 60_000
"""Microseconds from the failure of the link between the leader and the hub until the other links fail. In this time the hub
misses entries. Shorter than an election timeout."""


class ConstrainedElection(Oracle):
    """After the run, links are cut so that only one node reaches a majority, and this node lacks the latest entries. It must be
    elected within `Plan.patience`."""

    name = "constrained election"

    def finished(self) -> None:
        world = self.world
        leader = world.leader()
        hub = next(name for name in world.names if name != leader)
        world.enter_phase("faults", f"only {hub} reaches a majority, and it lacks the latest entries")
        for client in world.clients:
            client.active = True
            client.load = dataclasses.replace(client.load, sleep=0.0)
            client.act_once()
        faults = [world.inject(_partition(1, "hub-link"))]
        world.timeline.run(world.timeline.now + LAG_US)
        faults.append(world.inject(_partition(2, "hub-without-leader")))
        if not world.timeline.run_until(world.timeline.now + world.plan.patience, lambda: world.leader() == hub):
            self.violated(f"{hub} is the only node that reaches a majority, and is not elected\n{world.explain()}", hub)
        for fault in faults:
            world.end_fault(fault)


def _partition(number: int, shape: str) -> Fault:
    return Fault(MAX_NUMBER - number, "partition", 0, 0, {"shape": shape})
