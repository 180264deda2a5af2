"""Faults for the second part of a run: the planned faults have ended, but only a majority of the nodes is healthy, and must make
progress. `sim.virtual.phases.healing` gives one of these faults to each of the other nodes. Afterwards, everything is repaired.

Each of the functions in `TROUBLES` starts such a fault on a node and returns its description. `healthy`: the nodes of the
majority.
"""

from collections.abc import Callable, Sequence
from random import Random
from typing import Final

from sim.faults.fault import Fault
from sim.virtual.base_world import BaseWorld
from sim.virtual.context import ActiveFault
from sim.virtual.faults.sickness import Sickness
from sim.virtual.hosts.disk.faults import FullDisk
from sim.virtual.net.network import Condition


def _running(world: BaseWorld, name: str) -> ActiveFault:
    """Returns an object that counts the effects of a lasting fault. The fault is not in the schedule, so its number is
    negative."""
    return ActiveFault(world, Fault(-1 - world.names.index(name), "lasting", world.timeline.now, world.timeline.now))


def _no_power(world: BaseWorld, name: str, healthy: Sequence[str]) -> str:
    for node in world.power.cut(name):
        world.hosts[node].cut_power()
    return "has no power"


def _cut(direction: str) -> Callable[[BaseWorld, str, Sequence[str]], str]:
    def start(world: BaseWorld, name: str, healthy: Sequence[str]) -> str:
        by = _running(world, name)
        for other in healthy:
            if direction != "in":
                world.network.links[name, other].cut(by)
            if direction != "out":
                world.network.links[other, name].cut(by)
        return {
            "in": "receives nothing from the healthy nodes",
            "out": "cannot send to the healthy nodes",
            "both": "is cut off from the healthy nodes",
        }[direction]

    return start


def _half_cut(world: BaseWorld, name: str, healthy: Sequence[str]) -> str:
    cut_links(world, [(name, other) for other in healthy[: len(healthy) // 2 + 1]])
    return "is cut off from some of the healthy nodes"


def _paused(world: BaseWorld, name: str, healthy: Sequence[str]) -> str:
    world.hosts[name].pause(world.timeline.now + 3_600_000_000)
    return "is paused"


def _stalled(world: BaseWorld, name: str, healthy: Sequence[str]) -> str:
    world.hosts[name].stall = _running(world, name)
    return "has a disk on which no sync returns"


def _slow(world: BaseWorld, name: str, healthy: Sequence[str]) -> str:
    world.hosts[name].turn_cost = 30_000
    return "has a slow CPU"


TROUBLES: Final[tuple[Callable[[BaseWorld, str, Sequence[str]], str], ...]] = (
    _no_power,
    _cut("both"),
    _cut("in"),
    _cut("out"),
    _half_cut,
    _paused,
    _stalled,
    _slow,
)


def add_permanent_fault(world: BaseWorld, name: str, healthy: Sequence[str], rng: Random) -> str:
    """Start a random fault of `TROUBLES` on a node. Returns its description."""
    return rng.choice(TROUBLES)(world, name, healthy)


def handicap(world: BaseWorld, name: str, sickness: Sickness, rng: Random) -> str:
    """Make a node useless to a quorum, in a way that the others can notice. Returns the description."""
    if rng.random() < 0.5:
        return rng.choice((_no_power, _paused, _stalled))(world, name, ())
    sickness.limit_towards(name)
    return "receives less than the load"


def disable(world: BaseWorld, name: str, rng: Random) -> str:
    """Keep a node from storing any further entry. Returns the description."""
    others = [other for other in world.names if other != name]
    # A hung disk is the hardest to notice, because its node still answers.
    return rng.choice((_stalled, _stalled, _stalled, _no_power, _paused, _cut("both")))(world, name, others)


def fill_disk(world: BaseWorld, name: str) -> str:
    """Let another program take all free space of a node's disk, also what the node frees later. Returns the description."""
    disk = world.hosts[name].disk
    disk.lay(FullDisk(world.streams.of("full disks"), FullDisk.used(disk), greedy=True))
    return "has a full disk"


def make_sluggish(world: BaseWorld, name: str, rng: Random) -> str:
    """Let a node answer everything, but late: its disk or its links take about as long as an election timeout, or longer. Returns
    the description."""
    by, host = _running(world, name), world.hosts[name]
    if rng.random() < 0.5:
        host.slowed_by, host.slowness = by, rng.choice((300, 700))
        return "has a slow disk"
    delay = rng.choice((60_000, 110_000))
    for link in world.network.peer_links():
        if name in (link.source, link.dest):
            link.lay(Condition("delay", by, rng, low=delay, high=delay + 1_000))
    return "has slow links"


def cut_links(world: BaseWorld, pairs: Sequence[tuple[str, str]]) -> str:
    """Cut the links between these nodes in both directions. Returns the description."""
    for one, other in pairs:
        by = _running(world, one)
        world.network.links[one, other].cut(by)
        world.network.links[other, one].cut(by)
    return f"cut links: {', '.join(f'{one}-{other}' for one, other in pairs)}"


def stay_byzantine(world: BaseWorld, name: str, rng: Random) -> str:
    """Make a node Byzantine again, with the same strategy as before. Returns the description."""
    assert world.protocol.liar is not None
    strategy = world.byzantine[name]
    world.hosts[name].lie(world.protocol.liar(world, name, strategy, rng), _running(world, name))
    return f"is still Byzantine ({strategy})"
