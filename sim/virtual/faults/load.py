"""Faults caused by clients: the normal ones of a run, and hostile ones."""

import dataclasses
from collections.abc import Callable
from random import Random
from typing import Any, Final

from sim.faults.catalogue import ATTACKS, STORMS
from sim.faults.fault import Params, Topology
from sim.virtual.base_world import BaseWorld
from sim.virtual.clients.client import Client
from sim.virtual.context import ActiveFault, Course
from sim.virtual.faults.kind import UNTIL_THE_END, built_in
from sim.virtual.net.network import Condition, Link


def _storm(world: BaseWorld, running: ActiveFault) -> Course:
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


def _draw_storm(rng: Random, topology: Topology) -> Params:
    return {"variant": rng.choice(STORMS)}


def _links_to(world: BaseWorld, client: Client) -> list[Link]:
    return [link for link in world.network.links.values() if link.dest == client.name]


def _deaf(world: BaseWorld, running: ActiveFault) -> Course:
    """A client receives no messages until the fault ends. Then all of them arrive."""
    links = _links_to(world, world.clients[running.fault.params["client"] % len(world.clients)])
    try:
        for link in links:
            link.lay(Condition("clog", running, running.rng))
        yield UNTIL_THE_END
    finally:
        for link in links:
            link.lift(running)


# ---------------------------------------------------------------------------------------------------------- hostile clients

# Nodes accept a hostile client, because it has a valid TLS certificate. It is an additional client: the normal clients must still
# make progress.

PAUSE: Final = (30_000, 120_000)
"""Shortest and longest time between two attacks in microseconds."""
OPENING_US: Final = 30_000
"""Microseconds in which a new client usually opens its session."""
VICTIM_STAYS_US: Final = 1_000_000
"""After this time, such a client leaves again. If the nodes allow few sessions, there is room for only one additional client."""
BUSY: Final[dict[str, Any]] = {"pause": (40_000, 150_000), "beat": 0, "sleep": 0.0, "hang_ups": 0.0}
"""Overrides of `sim.virtual.plan.Load` for a client that sends requests without long pauses."""


def _greedy(world: BaseWorld, running: ActiveFault, client: Client) -> None:
    """Use far more than a client's share of queries, sessions and memory for results."""
    client.workload.sizes("long results")
    rng = running.rng
    client.ask_and_ignore(rng.choice(world.names), 60)
    running.took_effect("queries by the dozen")
    if client.open_idle(rng, rng.choice((3, 3, 3, 70))):
        running.took_effect("idle sessions")


def _never_reads(world: BaseWorld, running: ActiveFault, client: Client) -> None:
    """Receive nothing more as soon as the client has a session. The client then repeats its commands, and the nodes must keep
    the long results of these commands."""
    client.workload.sizes("long results")
    if client.session is None:
        return
    for link in _links_to(world, client):
        if not any(condition.by is running for condition in link.conditions):
            link.lay(Condition("clog", running, running.rng))


def _guessing(world: BaseWorld, running: ActiveFault, client: Client) -> None:
    """Write in the session of another client. If that client has none, write in sessions that will be opened later."""
    if client.session is None:
        return  # it would most likely guess the number of its own session
    if client.write_in_session_of(running.rng.choice(world.clients), running.rng):
        running.took_effect("used the session of another client")
    else:
        client.write_in_future_sessions()
        running.took_effect("used sessions before they were opened")


def _flooding(world: BaseWorld, running: ActiveFault, client: Client) -> None:
    """Send many invalid requests."""
    client.flood(running.rng, 15)
    running.took_effect("invalid requests by the dozen")


def _bulky(world: BaseWorld, running: ActiveFault, client: Client) -> None:
    """Write very large commands, or commands with long results."""
    sizes = running.rng.choice(("huge", "long results"))
    client.workload.sizes(sizes)
    running.took_effect(f"{sizes} from now on")


_ATTACKS: Final[dict[str, tuple[Callable[[BaseWorld, ActiveFault, Client], None], dict[str, Any]]]] = {
    "greedy": (_greedy, {"batch": 6, "window": 12}),
    "never reads": (_never_reads, {"batch": 4, "window": 64}),
    "guessing": (_guessing, {}),
    "flooding": (_flooding, {}),
    "bulky": (_bulky, {"batch": 2, "window": 4}),
}
"""Variant -> (a function that attacks once, overrides of the client's load)."""


def _hostile(world: BaseWorld, running: ActiveFault) -> Course:
    """An additional client sends normal requests without long pauses, and attacks repeatedly. `variant`: the attack."""
    attack, load = _ATTACKS[running.fault.params["variant"]]
    client = world.admit(f"x{running.fault.number}")
    client.load = dataclasses.replace(client.load, **BUSY, **load)
    victim: Client | None = None
    try:
        if running.fault.params["variant"] == "guessing":
            while client.session is None:
                yield 5_000
            # Another new client opens a session soon. Guess its number before the log entry that opens it is applied.
            victim = world.admit(client.name)
            guess_until = world.timeline.now + OPENING_US
            while victim.session is None and world.timeline.now < guess_until:
                client.write_in_future_sessions()
                yield 500
        leaves_at = world.timeline.now + VICTIM_STAYS_US
        while True:
            if victim is not None and world.timeline.now > leaves_at:
                victim.quit()
                victim = None
            attack(world, running, client)
            yield running.rng.randint(*PAUSE)
    finally:
        client.quit()
        if victim is not None:
            victim.quit()
        for link in _links_to(world, client):
            link.lift(running)


def _draw_hostile(rng: Random, topology: Topology) -> Params:
    return {"variant": rng.choice(ATTACKS)}


KINDS: Final = (
    built_in("storm", _storm, _draw_storm),
    built_in("deaf client", _deaf, lambda rng, topology: {"client": rng.randrange(8)}),
    built_in("hostile client", _hostile, _draw_hostile),
)
