"""Faults of network links between nodes, and between clients and nodes.

A *clogged* link holds all messages back until it is released."""

from collections.abc import Callable
from random import Random
from typing import Final

from sim.faults import shapes
from sim.faults.catalogue import LIMPS
from sim.faults.fault import Params, Topology
from sim.faults.shapes import Setting
from sim.virtual.base_world import BaseWorld
from sim.virtual.context import ActiveFault, Course
from sim.virtual.faults.kind import UNTIL_THE_END, built_in
from sim.virtual.faults.power import draw_node, victim
from sim.virtual.net.network import OUTSIDE, Condition, Link


def setting(world: BaseWorld) -> Setting:
    """Returns the nodes, the leader and the power domains. From these, `sim.faults.shapes` chooses the links of a partition."""
    # A node's path lists the places through which it gets power, from the root down. Its domain is the second, or else the first.
    domains = {name: (path.split("/")[1:] or [path])[0] for name, path in world.power.paths.items()}
    return Setting(world.names, world.leader(), domains)


# ------------------------------------------------------------------------------------------------------------ partitions


def _partition(world: BaseWorld, running: ActiveFault) -> Course:
    """Links between nodes are cut. `shape`: the rule that chooses them, a name in `sim.faults.shapes`. `deaf`: number of a node
    that is also cut off from clients. `again`: microseconds after which other links are drawn and cut instead, 0 for never."""
    params = running.fault.params
    cut: list[Link] = []
    try:
        while True:
            for sender, receiver in shapes.grudge(params["shape"], setting(world), running.rng):
                cut.append(world.network.links[sender, receiver])
            if "deaf" in params:
                victim = world.names[params["deaf"] % len(world.names)]
                cut += world.network.between(OUTSIDE, victim) + world.network.between(victim, OUTSIDE)
            for link in cut:
                link.cut(running)
            yield params.get("again") or UNTIL_THE_END
            for link in cut:
                link.mend(running)
            cut = []
    finally:
        for link in cut:
            link.mend(running)


def _draw_partition(rng: Random, topology: Topology) -> Params:
    name = rng.choice(shapes.common())
    direction = rng.choice(("", "", ":out", ":in")) if name != "grudge" else ""
    params: Params = {"shape": name + direction}
    if rng.random() < 0.2:
        params["deaf"] = rng.randrange(len(topology.nodes))
    if rng.random() < 0.2:
        params["again"] = rng.randrange(200_000, 800_000)
    return params


# ------------------------------------------------------------------------------------------------- conditions on links


def _chosen(world: BaseWorld, running: ActiveFault) -> list[Link]:
    """Returns the links named by the parameter `links`: `all`, `clients`, or the shape of a partition, which stands for the links
    that it would cut."""
    which = running.fault.params.get("links", "all")
    network = world.network
    if which == "all":
        return list(network.links.values())
    if which == "clients":
        return [link for link in network.links.values() if link.source in network.clients or link.dest in network.clients]
    return [network.links[pair] for pair in shapes.grudge(which, setting(world), running.rng)]


def _condition(kind: str) -> Callable[[BaseWorld, ActiveFault], Course]:
    """Returns a fault (a generator function) that does something to the messages of some links until its time is over. `kind`:
    what it does (`Condition.kind`), such as `loss`."""

    def course(world: BaseWorld, running: ActiveFault) -> Course:
        params = running.fault.params
        chosen = _chosen(world, running)
        try:
            for link in chosen:
                link.lay(
                    Condition(kind, running, running.rng, params.get("rate", 1.0), params.get("low", 0), params.get("high", 0))
                )
            yield UNTIL_THE_END
        finally:
            for link in chosen:
                link.lift(running)

    return course


def _draw_links(rng: Random) -> str:
    return rng.choice(("all", "all", "clients", rng.choice(shapes.common())))


def _rates(low: float, high: float) -> Callable[[Random, Topology], Params]:
    return lambda rng, topology: {"links": _draw_links(rng), "rate": round(rng.uniform(low, high), 3)}


def _draw_delay(rng: Random, topology: Topology) -> Params:
    low = rng.choice((2_000, 10_000, 40_000))
    return {"links": _draw_links(rng), "rate": rng.choice((0.3, 1.0)), "low": low, "high": low * rng.choice((1, 3))}


def _draw_duplicate(rng: Random, topology: Topology) -> Params:
    high = rng.choice((1_000, 50_000, 400_000))
    return {"links": _draw_links(rng), "rate": round(rng.uniform(0.05, 0.4), 3), "low": 0, "high": high}


def _draw_reorder(rng: Random, topology: Topology) -> Params:
    high = rng.choice((3_000, 30_000, 300_000))
    return {"links": _draw_links(rng), "rate": round(rng.uniform(0.1, 0.6), 3), "low": 0, "high": high}


def _draw_capacity(rng: Random, topology: Topology) -> Params:
    """`low`: microseconds that each message takes. `high`: longest wait in the queue, in microseconds."""
    return {"links": _draw_links(rng), "low": rng.choice((500, 3_000, 12_000)), "high": rng.choice((5_000, 60_000))}


# ---------------------------------------------------------------------------------------------------- changing clogs


def _swizzle(world: BaseWorld, running: ActiveFault) -> Course:
    """The links of half the nodes are clogged node by node, and released in another order (FoundationDB's swizzle-clog). `step`:
    microseconds between two nodes."""
    rng, step = running.rng, running.fault.params["step"]
    victims = rng.sample(world.names, max(1, len(world.names) // 2))
    clogged: dict[str, list[Link]] = {}
    try:
        for name in victims:
            links = [link for link in world.network.peer_links() if name in (link.source, link.dest)]
            clogged[name] = links
            for link in links:
                link.lay(Condition("clog", running, rng))
            yield step
        rng.shuffle(victims)
        for name in victims:
            for link in clogged.pop(name):
                link.lift(running)
            # A link between two clogged nodes stays clogged until both are released.
            for links in clogged.values():
                for link in links:
                    if not any(condition.by is running for condition in link.conditions):
                        link.lay(Condition("clog", running, rng))
            yield step
        yield UNTIL_THE_END
    finally:
        for links in clogged.values():
            for link in links:
                link.lift(running)


def _draw_swizzle(rng: Random, topology: Topology) -> Params:
    return {"step": rng.randrange(60_000, 300_000)}


def _jam(world: BaseWorld, running: ActiveFault) -> Course:
    """A node's messages to the others are held back for some time (`on`) and then sent together. After that, messages are
    delivered normally for some time (`off`), and so on. Both times are in microseconds."""
    params = running.fault.params
    name = world.names[params["node"] % len(world.names)]
    links = [link for link in world.network.peer_links() if link.source == name]
    try:
        while True:
            for link in links:
                link.lay(Condition("clog", running, running.rng))
            yield params["on"]
            for link in links:
                link.lift(running)
            yield params["off"]
    finally:
        for link in links:
            link.lift(running)


def _draw_jam(rng: Random, topology: Topology) -> Params:
    on = rng.randrange(30_000, 260_000)
    return {"node": rng.randrange(len(topology.nodes)), "on": on, "off": rng.randrange(5_000, 150_000)}


# --------------------------------------------------------------------------------------------------------- a limping node

LIMP: Final = "limp"


def _limp(world: BaseWorld, running: ActiveFault) -> Course:
    """All messages from a node to its peers, or from them to it, are `late` microseconds late until the fault ends."""
    params, name = running.fault.params, victim(world, running).name
    outgoing = params["variant"] == "sends late"
    links = [link for link in world.network.peer_links() if name == (link.source if outgoing else link.dest)]
    try:
        for link in links:
            link.lay(Condition("delay", running, running.rng, 1.0, params["late"], params["late"]))
        yield UNTIL_THE_END
    finally:
        for link in links:
            link.lift(running)


def _draw_limp(rng: Random, topology: Topology) -> Params:
    return {"node": draw_node(rng, topology), "variant": rng.choice(LIMPS), "late": rng.choice((10_000, 50_000, 120_000))}


KINDS: Final = (
    built_in("partition", _partition, _draw_partition),
    built_in("loss", _condition("loss"), _rates(0.02, 0.4)),
    built_in("delay", _condition("delay"), _draw_delay),
    built_in("duplicate", _condition("duplicate"), _draw_duplicate),
    built_in("reorder", _condition("reorder"), _draw_reorder),
    built_in("corrupt", _condition("corrupt"), _rates(0.01, 0.2)),
    built_in("capacity", _condition("capacity"), _draw_capacity),
    built_in("clog", _condition("clog"), lambda rng, topology: {"links": _draw_links(rng)}),
    built_in("swizzle", _swizzle, _draw_swizzle),
    built_in("jam", _jam, _draw_jam),
    built_in(LIMP, _limp, _draw_limp),
)
