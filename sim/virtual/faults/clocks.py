"""Clock faults."""

from random import Random
from typing import Final

from sim.faults.fault import Params, Topology
from sim.virtual.base_world import BaseWorld
from sim.virtual.context import ActiveFault, Course
from sim.virtual.faults.kind import UNTIL_THE_END, built_in


def _drift(world: BaseWorld, running: ActiveFault) -> Course:
    """Clocks run too fast or too slow until the fault ends. `ppm`: the error of each node's clock in parts per million, 0 for no
    change."""
    changed = []
    now = world.timeline.now
    try:
        for name, ppm in zip(world.names, running.fault.params["ppm"], strict=False):
            if ppm:
                host = world.hosts[name]
                changed.append(name)
                expected = host.clock.read(now + 1_000_000)
                host.clock.set_drift(world.overrides.begin(("drift", name), running, ppm, host.clock.drift), now)
                host.rearm()
                if host.clock.read(now + 1_000_000) != expected:
                    running.took_effect("clocks off")
        yield UNTIL_THE_END
    finally:
        for name in changed:
            world.hosts[name].clock.set_drift(world.overrides.end(("drift", name), running), world.timeline.now)
            world.hosts[name].rearm()


def _draw_drift(rng: Random, topology: Topology) -> Params:
    most = rng.choice((200, 20_000, 300_000))
    return {"ppm": [rng.randint(-most, most) if rng.random() < 0.6 else 0 for _ in topology.nodes]}


def _jump(world: BaseWorld, running: ActiveFault) -> Course:
    """A clock jumps ahead, as after the suspension of a machine. `ahead`: by how many microseconds. `every`: microseconds between
    two jumps, 0 for a single jump."""
    params = running.fault.params
    host = world.hosts[world.names[params["node"] % len(world.names)]]
    while True:
        before = host.clock.read(world.timeline.now)
        host.clock.jump(params["ahead"], world.timeline.now)
        host.rearm()
        if host.clock.read(world.timeline.now) > before:
            running.took_effect("jumps")
        yield params["every"] or UNTIL_THE_END


def _draw_jump(rng: Random, topology: Topology) -> Params:
    return {
        "node": rng.randrange(len(topology.nodes)),
        "ahead": rng.choice((5_000, 100_000, 900_000)),
        "every": rng.choice((0, 50_000, 300_000)),
    }


KINDS: Final = (built_in("drift", _drift, _draw_drift), built_in("jump", _jump, _draw_jump))
