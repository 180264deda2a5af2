"""The faults that make a node Byzantine. They have no effect if the protocol would not tolerate one more Byzantine node. Nodes
that were Byzantine earlier in the run count, too."""

from random import Random
from typing import Final

from sim.faults import twins
from sim.faults.byzantine.client_lies import STRATEGIES
from sim.faults.catalogue import AMNESIA
from sim.faults.fault import FaultError, Params, Topology
from sim.virtual.base_world import BaseWorld
from sim.virtual.context import ActiveFault, Course
from sim.virtual.faults.kind import UNTIL_THE_END, built_in
from sim.virtual.faults.twins import run_twice
from sim.virtual.hosts.host import Host


def _corruptible(world: BaseWorld, running: ActiveFault) -> Host | None:
    """Returns the node that the parameter `node` names, or None if it cannot become Byzantine now. Raises FaultError if the
    protocol tolerates no Byzantine nodes at all."""
    if world.protocol.liar is None:
        raise FaultError(f"{running.fault}: the protocol {world.protocol.name} does not tolerate Byzantine nodes")
    host = world.hosts.get(running.fault.params["node"])
    if host is None or host.lies is not None:
        return None  # the node does not exist in this run, or is Byzantine already
    if not _tolerates_lies_of(world, host.name):
        running.took_effect("no effect: no more nodes may be Byzantine")
        return None
    return host


def _tolerates_lies_of(world: BaseWorld, name: str) -> bool:
    liars, lineage = {name, *world.byzantine}, world.lineage
    if lineage is None:
        return len(liars) <= world.may_lie
    if name in lineage.turncoats:
        return False
    # Earlier committees count, too, because a node may still be in their epochs.
    liars.difference_update(lineage.turncoats)
    return all(len(liars.intersection(roster.names)) <= roster.lie for roster in (*lineage.rosters, *lineage.possible()))


def _byzantine(world: BaseWorld, running: ActiveFault) -> Course:
    """A node is Byzantine until the fault ends. `variant`: its strategy, which changes the messages that it sends."""
    return be_byzantine(world, running, running.fault.params["variant"])


def be_byzantine(world: BaseWorld, running: ActiveFault, strategy: str) -> Course:
    """Let the node that the parameter `node` names follow a strategy until the fault ends."""
    host = _corruptible(world, running)
    if host is None:
        return
    assert world.protocol.liar is not None
    host.lie(world.protocol.liar(world, host.name, strategy, running.rng), running)
    try:
        yield UNTIL_THE_END
    finally:
        host.stop_lying()


def _draw(rng: Random, topology: Topology) -> Params:
    node = rng.choice(topology.liars or topology.damageable)
    return {"node": node, "variant": rng.choice(topology.strategies or list(STRATEGIES))}


def _twins(world: BaseWorld, running: ActiveFault) -> Course:
    host = _corruptible(world, running)
    if host is not None and world.protocol.context is not None:
        yield from run_twice(world, running, host, world.protocol.context(world, host.name, running.rng))


def _amnesia(world: BaseWorld, running: ActiveFault) -> Course:
    """A node restarts with a new journal every `pace` microseconds, and takes part as if it had never signed anything."""
    host = _corruptible(world, running)
    if host is None or host.lost:
        return
    host.turn_byzantine()
    host.judged = False
    world.byzantine.setdefault(host.name, AMNESIA)
    while not host.lost:
        host.cut_power(running)
        host.wipe()
        host.disk.restore(host.fresh_image())
        running.took_effect("forgot its disk")
        host.boot()
        yield running.fault.params["pace"]


def _draw_amnesia(rng: Random, topology: Topology) -> Params:
    return {"node": rng.choice(topology.liars or topology.damageable), "pace": rng.choice((50_000, 200_000, 700_000))}


KINDS: Final = (
    built_in("byzantine", _byzantine, _draw),
    built_in(twins.KIND, _twins, twins.draw),
    built_in(AMNESIA, _amnesia, _draw_amnesia),
)
