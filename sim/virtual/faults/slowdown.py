"""The fault that makes a whole cluster slow, steadily and all nodes alike: their disks, their CPUs and their links."""

from random import Random
from typing import Final

from sim.faults.fault import Params, Topology
from sim.faults.shaping import Shaper
from sim.faults.slowdown import SLOWDOWN, Slowness
from sim.virtual.base_world import BaseWorld
from sim.virtual.context import ActiveFault, Course
from sim.virtual.faults.kind import UNTIL_THE_END, built_in
from sim.virtual.hosts.host import Host
from sim.virtual.net.network import Link
from sim.virtual.net.uplink import Uplink

SYNCS_US: Final = (200_000, 300_000, 600_000, 1_000_000)
TURNS_US: Final = (30_000, 80_000, 150_000)
DELAYS_US: Final = (80_000, 150_000, 300_000, 500_000)
BYTES_PER_S: Final = (250_000, 250_000, 500_000)
"""What is drawn. Nearly all values are too slow for the configured time-outs of a node. The rates begin at 2 Mbit/s."""


def _slowdown(world: BaseWorld, running: ActiveFault) -> Course:
    """Slow everything down until the fault ends. Nodes that restart meanwhile are slow, too."""
    if any(other.fault.kind == SLOWDOWN and other.course is not None for other in world.running if other is not running):
        return  # a link has only one shaper
    slowness = Slowness(**running.fault.params)
    hosts = list(world.hosts.values())

    def count_sync(host: Host, job: int) -> None:
        if slowness.sync:
            running.took_effect("slow syncs")

    world.observers.synced.append(count_sync)
    for host in hosts:
        host.sync_delay_us = slowness.sync
        if slowness.turn:
            host.turn_cost = world.overrides.begin(("turn cost", host.name), running, slowness.turn, host.turn_cost)
            running.took_effect("slow CPUs")
    shaped = _shape_links(world, running, slowness) if slowness.delay or slowness.bytes_per_s else []
    try:
        yield UNTIL_THE_END
    finally:
        world.observers.synced.remove(count_sync)
        for host in hosts:
            host.lanes.end_delay()
            if slowness.turn:
                host.turn_cost = world.overrides.end(("turn cost", host.name), running)
        for link, shaper in shaped:
            link.shape(shaper, shaper, plan_again=shaper.lift(SLOWDOWN))
        for link, _ in shaped:
            link.unshape()


def _shape_links(world: BaseWorld, running: ActiveFault, slowness: Slowness) -> list[tuple[Link, Shaper]]:
    """Make the links late and narrow. Returns each with its shaper."""
    network = world.network
    uplinks = {}
    if slowness.uplink and slowness.bytes_per_s:
        uplinks = {name: Uplink(world.timeline, slowness.bytes_per_s) for name in world.names}
    shaped = []
    for link in network.links.values() if slowness.clients else network.peer_links():
        shaper = Shaper(lambda label, size: running.took_effect("slow messages"))
        # Even without a delay, so that the shaper counts what has passed an uplink.
        shaper.delay(SLOWDOWN, slowness.delay, lambda: 0)
        link.uplink = uplinks.get(link.source)
        if slowness.bytes_per_s and link.uplink is None:
            shaper.limit(SLOWDOWN, slowness.bytes_per_s)
        link.shape(shaper, back=shaper)  # both directions have the same delay
        shaped.append((link, shaper))
    return shaped


def _draw(rng: Random, topology: Topology) -> Params:
    """Many draws make only one thing slow, so that no slowness hides behind the time-outs that another one causes."""
    choices = {"sync": SYNCS_US, "turn": TURNS_US, "delay": DELAYS_US, "bytes_per_s": BYTES_PER_S}
    names = rng.sample(list(choices), rng.choice((1, 1, 1, 1, 2, 2, 2, 3, 4)))
    params: Params = {name: rng.choice(values) for name, values in choices.items() if name in names}
    if "bytes_per_s" in params:
        params["uplink"] = rng.random() < 0.5
    if "bytes_per_s" in params or "delay" in params:
        params["clients"] = rng.random() < 0.5
    return params


KINDS: Final = (built_in(SLOWDOWN, _slowdown, _draw),)
