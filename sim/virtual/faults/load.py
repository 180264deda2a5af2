"""Faults caused by the normal clients of a run."""

from __future__ import annotations

import dataclasses
from random import Random
from typing import Final

from sim.faults.fault import Params, Topology
from sim.faults.rules import one_of, whole
from sim.virtual.base_world import BaseWorld
from sim.virtual.environment import Course, Running
from sim.virtual.faults.kind import UNTIL_THE_END, Kind
from sim.virtual.network import Condition


def _storm(world: BaseWorld, running: Running) -> Course:
    """Clients change their behaviour until the fault ends. `variant` says how. `burst`: they send requests much more often.
    `retry`: they resend everything to random nodes before an answer can have arrived. `hang-up`: they often close their
    connections. `huge`, `empty`: size of their commands. `queries`: repeatedly, one client sends many queries to one node at
    once. `nonsense`: repeatedly, one client sends an invalid request."""
    variant = running.fault.params["variant"]
    for client in world.clients:
        load = client.load
        if variant == "burst":
            load = dataclasses.replace(load, pause=(4_000, 40_000))
        elif variant == "retry":
            load = dataclasses.replace(load, patience=(1_000, 9_000), patience_most=60_000, wander=0.6)
        elif variant == "hang-up":
            load = dataclasses.replace(load, hang_ups=0.6)
        elif variant in ("huge", "empty"):
            client.workload.sizes(variant)
        client.load = world.overrides.begin(("load", client.name), running, load, client.load)
        world.timeline.after(running.rng.randrange(20_000), lambda who: who.act_once(), client)
        running.took_effect(variant)
    rng = running.rng
    try:
        while variant in ("queries", "nonsense"):
            client = rng.choice(world.clients)
            if variant == "nonsense":
                client.send_invalid(rng)
            elif client.opening is None:
                client.ask_many(rng, 30)
            yield rng.randrange(50_000, 400_000)
        yield UNTIL_THE_END
    finally:
        for client in world.clients:
            client.load = world.overrides.end(("load", client.name), running)
            if variant in ("huge", "empty"):
                client.workload.sizes("")


STORMS: Final = ("burst", "retry", "hang-up", "huge", "empty", "queries", "nonsense")


def _draw_storm(rng: Random, topology: Topology) -> Params:
    return {"variant": rng.choice(STORMS)}


def _deaf(world: BaseWorld, running: Running) -> Course:
    """A client receives no messages until the fault ends. Then all of them arrive."""
    client = world.clients[running.fault.params["client"] % len(world.clients)]
    links = [link for link in world.network.links.values() if link.dest == client.name]
    try:
        for link in links:
            link.lay(Condition("clog", running, running.rng))
        yield UNTIL_THE_END
    finally:
        for link in links:
            link.lift(running)


KINDS: Final = (
    Kind(
        "storm",
        "clients overload the nodes or send invalid requests",
        _storm,
        _draw_storm,
        variants=STORMS,
        params={"variant": one_of(*STORMS)},
    ),
    Kind(
        "deaf client",
        "a client receives nothing for a while",
        _deaf,
        lambda rng, topology: {"client": rng.randrange(8)},
        params={"client": whole(0, 63)},
    ),
)
