"""The fault that makes a node Byzantine."""

from __future__ import annotations

from random import Random
from typing import Final

from sim.faults.byzantine.client_lies import STRATEGIES
from sim.faults.fault import FaultError, Params, Topology
from sim.virtual.base_world import BaseWorld
from sim.virtual.environment import ActiveFault, Course
from sim.virtual.faults.kind import UNTIL_THE_END, built_in


def _byzantine(world: BaseWorld, running: ActiveFault) -> Course:
    """A node is Byzantine until the fault ends. `node`: its name. `variant`: its strategy, which changes the messages that it
    sends. Has no effect if the protocol would not tolerate one more Byzantine node. Nodes that were Byzantine earlier in the run
    count, too. Raises FaultError if the protocol tolerates no Byzantine nodes at all."""
    params = running.fault.params
    make = world.protocol.liar
    if make is None:
        raise FaultError(f"{running.fault}: the protocol {world.protocol.name} does not tolerate Byzantine nodes")
    host = world.hosts.get(params["node"])
    if host is None or host.lies is not None:
        return  # the node does not exist in this run, or is Byzantine already
    others = [name for name in world.byzantine if name != host.name]
    if len(others) >= world.may_lie:
        running.took_effect("no effect: no more nodes may be Byzantine")
        return
    host.lie(make(world, host.name, params["variant"], running.rng), running)
    try:
        yield UNTIL_THE_END
    finally:
        host.stop_lying()


def _draw(rng: Random, topology: Topology) -> Params:
    return {"node": rng.choice(topology.liars or topology.damageable), "variant": rng.choice(list(STRATEGIES))}


KINDS: Final = (built_in("byzantine", _byzantine, _draw),)
