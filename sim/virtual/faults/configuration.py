"""The fault that gives one node another configuration than the others."""

from __future__ import annotations

import dataclasses
from random import Random

from sim.faults.fault import Params, Topology
from sim.faults.rules import NODE, whole
from sim.virtual.base_world import BaseWorld
from sim.virtual.environment import Course, Running
from sim.virtual.faults.kind import UNTIL_THE_END, Kind
from sim.virtual.faults.power import victim


def _other_limits(world: BaseWorld, running: Running) -> Course:
    """A node is restarted with a configuration that has other limits for the replicated state. The node must ignore these limits:
    all nodes must refuse the same commands, so the limits that apply are part of the replicated state. `sessions`: maximum number
    of client sessions. `bytes`: maximum size of the results that all sessions together remember."""
    params = running.fault.params
    host = victim(world, running)
    changed = dataclasses.replace(host.settings, max_sessions=params["sessions"], max_result_bytes=params["bytes"])
    host.settings = world.overrides.begin(("settings", host.name), running, changed, host.settings)
    try:
        host.kill()
        yield 20_000
        host.boot()
        running.took_effect("started with other limits")
        yield UNTIL_THE_END
    finally:
        host.settings = world.overrides.end(("settings", host.name), running)
        host.kill()
        host.boot()


def _draw(rng: Random, topology: Topology) -> Params:
    return {"node": rng.randrange(len(topology.nodes)), "sessions": rng.choice((1, 3)), "bytes": 5_000}


KINDS = (
    Kind(
        "other limits",
        "a node is configured with other limits for the replicated state",
        _other_limits,
        _draw,
        params={"node": NODE, "sessions": whole(1, 1_000_000), "bytes": whole(1, 1 << 40)},
    ),
)
