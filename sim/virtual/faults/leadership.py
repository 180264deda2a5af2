"""The fault in which an operator moves the leadership again and again."""

from random import Random
from typing import Final

from sim.faults.fault import Params, Topology
from sim.virtual.base_world import BaseWorld
from sim.virtual.context import ActiveFault, Course
from sim.virtual.faults.kind import built_in
from sim.virtual.faults.members import Operator

MOVE_LEADER: Final = "move leader"


def _move_leader(world: BaseWorld, running: ActiveFault) -> Course:
    """Every `pace` microseconds, an operator asks a node that considers itself the leader to hand over to a random node. That one
    may be down, a witness, or no member at all."""
    while True:
        leaders = [host for host in world.hosts.values() if host.view is not None and host.view.role == "leader"]
        if leaders:
            Operator(running.rng.choice(leaders), running).choose_leader(running.rng.choice(world.names))
        yield running.fault.params["pace"]


def _draw(rng: Random, topology: Topology) -> Params:
    return {"pace": rng.choice((30_000, 200_000, 900_000))}


KINDS: Final = (built_in(MOVE_LEADER, _move_leader, _draw),)
