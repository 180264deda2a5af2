"""Partition shapes. Each shape is a rule that chooses which directed links of a cluster are cut.

A shape is drawn for a `Setting`: nodes, leader, and power domains. The result is a *grudge*: a list of directed pairs (sender,
receiver) that cannot communicate. The name of a shape may include a direction: `bridge` cuts both ways, `bridge:out` cuts only
what the separated side sends, and `bridge:in` only what it would receive. The same grudges are applied to simulated links, to
connections through a relay, and to packets between network namespaces.

Sources: Jepsen's nemesis grudges (halves, bridge, majorities ring), Cloudflare's outage of 2020-11-02 (one-way), "Toward a
Generic Fault Tolerance Technique for Partial Network Partitioning" (OSDI 2020, partial partitions).
"""

from collections.abc import Callable, Collection, Container, Mapping, Sequence
from dataclasses import dataclass, field
from random import Random
from typing import Final, Literal

from node.io.schema import suggest

Pair = tuple[str, str]
"""(sender, receiver). In a grudge: no message from this sender reaches this receiver."""

Role = Literal["leader", "follower", ""]
"""The role of the nodes at which a fault aims; empty if it hits nodes whatever their role."""

DIRECTIONS: Final = ("", "out", "in")


@dataclass(slots=True, frozen=True)
class Setting:
    """The cluster for which a shape is drawn. `nodes` are in a fixed order. `leader`: None if there is none. `domains`: node ->
    name of its power domain."""

    nodes: Sequence[str]
    leader: str | None = None
    domains: Mapping[str, str] = field(default_factory=dict)


Draw = Callable[[Setting, Random], list[Pair]]


@dataclass(slots=True, frozen=True)
class Shape:
    """A named shape. `title`: its description. `quorum`: whether there is always a node that can communicate, in both directions,
    with enough others to form a majority. This only applies to clusters with an odd number of nodes, at least 3."""

    name: str
    title: str
    draw: Draw
    quorum: bool
    common: bool
    """Whether random schedules draw this shape."""
    aims_at: Role


class ShapeError(ValueError):
    """A shape or direction does not exist. The text suggests valid ones."""


_SHAPES: dict[str, Shape] = {}


def _shape(name: str, title: str, quorum: bool = True, common: bool = True, aims_at: Role = "") -> Callable[[Draw], Draw]:
    def enter(draw: Draw) -> Draw:
        _SHAPES[name] = Shape(name, title, draw, quorum, common, aims_at)
        return draw

    return enter


def names() -> list[str]:
    """The names of all shapes, in the order of their definition."""
    return list(_SHAPES)


def common() -> list[str]:
    """The names of the shapes that random schedules draw."""
    return [shape.name for shape in _SHAPES.values() if shape.common]


def titles() -> dict[str, str]:
    """The description of each shape, by name."""
    return {shape.name: shape.title for shape in _SHAPES.values()}


def parse(spec: str) -> tuple[Shape, str]:
    """Parse `name` or `name:direction`. Returns (shape, direction). Raises ShapeError."""
    name, _, direction = spec.partition(":")
    shape = _SHAPES.get(name)
    if shape is None:
        raise ShapeError(f"no partition shape {name!r}; {suggest(name, _SHAPES)}")
    if direction not in DIRECTIONS:
        raise ShapeError(f"{spec!r}: a direction is 'out' or 'in' ({name}:out cuts what the separated side sends)")
    return shape, direction


def grudge(spec: str, setting: Setting, rng: Random) -> list[Pair]:
    """Returns the directed pairs that `spec` cuts, sorted and without duplicates. Raises ShapeError if `spec` is invalid."""
    shape, direction = parse(spec)
    if len(setting.nodes) < 2:
        return []  # a single node has no links
    pairs = shape.draw(setting, rng)
    order = {node: place for place, node in enumerate(setting.nodes)}
    if direction == "out":
        pairs = pairs[::2]
    elif direction == "in":
        pairs = pairs[1::2]
    return sorted(set(pairs), key=lambda pair: (order[pair[0]], order[pair[1]]))


def smallest_connected_group(spec: str, setting: Setting, among: Sequence[str], draws: int = 32) -> int:
    """Returns the size of the largest group of nodes in `among` that can all hear each other during the partition `spec`. The
    partition is drawn `draws` times, and the smallest result is returned. An empty `spec` cuts nothing. The search is only fast
    enough for a few dozen nodes."""
    least = len(among)
    for number in range(draws if spec else 0):
        cut = grudge(spec, setting, Random(number))
        apart = {pair for one, other in cut for pair in ((one, other), (other, one))}
        least = min(least, largest_clique(list(among), apart))
    return least


def smallest_reach(spec: str, setting: Setting, among: Sequence[str], draws: int = 32) -> int:
    """Like `smallest_connected_group`, but returns how many nodes in `among` the best connected one of them can communicate with,
    itself included. The others need not hear each other."""
    least = len(among)
    for number in range(draws if spec else 0):
        cut = grudge(spec, setting, Random(number))
        least = min(least, reach(among, cut))
    return least


def reach(nodes: Collection[str], cut: Container[Pair]) -> int:
    """Returns how many of `nodes` the best connected one of them can communicate with, itself included. `cut`: the directed pairs
    that cannot communicate."""
    return max((sum((a, b) not in cut and (b, a) not in cut for b in nodes) for a in nodes), default=0)


def largest_clique(nodes: list[str], apart: Container[Pair]) -> int:
    """Returns the size of the largest group of `nodes` that contains no pair in `apart`."""
    if not nodes:
        return 0
    first, *rest = nodes
    connected = [node for node in rest if (first, node) not in apart]
    with_first = 1 + largest_clique(connected, apart)
    # If the first node is connected to all others, every group is larger with it than without it.
    return with_first if len(connected) == len(rest) else max(with_first, largest_clique(rest, apart))


# The functions below choose the links of one shape each. They list both directions of every cut link next to each other, first
# the one in which the separated side sends. `grudge` relies on this order to select a direction.


def _between(side: Sequence[str], rest: Sequence[str]) -> list[Pair]:
    return [pair for a in side for b in rest for pair in ((a, b), (b, a))]


def _isolate(setting: Setting, side: Sequence[str]) -> list[Pair]:
    return _between(side, [node for node in setting.nodes if node not in side])


def _shuffled(setting: Setting, rng: Random) -> list[str]:
    nodes = list(setting.nodes)
    rng.shuffle(nodes)
    return nodes


@_shape("one", "a random node is cut off")
def _one(setting: Setting, rng: Random) -> list[Pair]:
    return _isolate(setting, [rng.choice(setting.nodes)])


@_shape("leader", "the leader is cut off (a random node if there is no leader)", aims_at="leader")
def _leader(setting: Setting, rng: Random) -> list[Pair]:
    drawn = rng.choice(setting.nodes)
    return _isolate(setting, [setting.leader or drawn])


@_shape("follower", "a random follower is cut off", aims_at="follower")
def _follower(setting: Setting, rng: Random) -> list[Pair]:
    return _isolate(setting, [rng.choice([node for node in setting.nodes if node != setting.leader])])


@_shape("halves", "the first half of the nodes cannot communicate with the rest")
def _halves(setting: Setting, rng: Random) -> list[Pair]:
    return _isolate(setting, setting.nodes[: len(setting.nodes) // 2])


@_shape("random-halves", "two random halves cannot communicate")
def _random_halves(setting: Setting, rng: Random) -> list[Pair]:
    return _isolate(setting, _shuffled(setting, rng)[: len(setting.nodes) // 2])


@_shape("minority-third", "about a third of the nodes, but fewer than half, are cut off together")
def _minority_third(setting: Setting, rng: Random) -> list[Pair]:
    count = len(setting.nodes)
    return _isolate(setting, _shuffled(setting, rng)[: max(1, min(-(-count // 3), (count - 1) // 2))])


@_shape("majority-third", "about a third of the nodes, with the leader, cannot communicate with the rest")
def _majority_third(setting: Setting, rng: Random) -> list[Pair]:
    count = len(setting.nodes)
    nodes = _shuffled(setting, rng)
    if setting.leader is not None:
        nodes.sort(key=lambda node: node != setting.leader)
    return _isolate(setting, nodes[: max(1, count // 3)])


@_shape("bridge", "two halves that cannot communicate, and one node that can communicate with both")
def _bridge(setting: Setting, rng: Random) -> list[Pair]:
    _middle, *rest = _shuffled(setting, rng)
    half = len(rest) // 2
    return _between(rest[:half], rest[half:])


@_shape("leader-bridge", "a bridge with the leader on the smaller side", aims_at="leader")
def _leader_bridge(setting: Setting, rng: Random) -> list[Pair]:
    nodes = _shuffled(setting, rng)
    leader = setting.leader or nodes[0]
    rest = [node for node in nodes if node != leader]
    half = (len(rest) - 1) // 2
    return _between([leader, *rest[: half - 1]] if half else [leader], rest[max(half - 1, 0) : -1])


@_shape("majorities-ring", "every node can communicate with a majority, but no two with the same one")
def _majorities_ring(setting: Setting, rng: Random) -> list[Pair]:
    ring = _shuffled(setting, rng)
    count = len(ring)
    # A node stays connected to this many neighbours on each side. Together with the node, they are a majority, but not all nodes.
    reach = (count // 2 + 1) // 2
    pairs = []
    for place, node in enumerate(ring):
        for other in range(place + 1, count):
            distance = min(other - place, count - (other - place))
            if distance > reach:
                pairs += [(node, ring[other]), (ring[other], node)]
    if count == 3:  # every node is a neighbour of both others, so cut one link
        pairs = [(ring[0], ring[2]), (ring[2], ring[0])]
    return pairs


@_shape("many-sides", "three or more groups that cannot communicate", quorum=False)
def _many_sides(setting: Setting, rng: Random) -> list[Pair]:
    nodes = _shuffled(setting, rng)
    count = min(rng.randint(3, 4), len(nodes))
    side_of = {node: place % count for place, node in enumerate(nodes)}
    return [
        pair for place, a in enumerate(nodes) for b in nodes[place + 1 :] if side_of[a] != side_of[b] for pair in ((a, b), (b, a))
    ]


@_shape("everyone", "no two nodes can communicate", quorum=False)
def _everyone(setting: Setting, rng: Random) -> list[Pair]:
    nodes = setting.nodes
    return [pair for place, a in enumerate(nodes) for b in nodes[place + 1 :] for pair in ((a, b), (b, a))]


@_shape("grudge", "random links are cut, most of them in only one direction", quorum=False)
def _grudge(setting: Setting, rng: Random) -> list[Pair]:
    nodes = setting.nodes
    pairs = [(a, b) for a in nodes for b in nodes if a != b and rng.random() < 0.3]
    if not pairs:
        first, second = rng.sample(nodes, 2)
        pairs = [(first, second)]
    # The pairs are already directed, so a direction must not remove any. `grudge` would keep every second pair, so each is listed
    # twice.
    return [pair for pair in pairs for _ in range(2)]


@_shape("single-link", "two nodes cannot communicate; all other links work")
def _single_link(setting: Setting, rng: Random) -> list[Pair]:
    first, second = rng.sample(list(setting.nodes), 2)
    return [(first, second), (second, first)]


@_shape("leader-link", "the leader and one follower cannot communicate", aims_at="leader")
def _leader_link(setting: Setting, rng: Random) -> list[Pair]:
    first = setting.leader or rng.choice(setting.nodes)
    second = rng.choice([node for node in setting.nodes if node != first])
    return [(first, second), (second, first)]


@_shape("power-domain", "one power domain is cut off from the others", quorum=False)
def _power_domain(setting: Setting, rng: Random) -> list[Pair]:
    domains = list(dict.fromkeys(setting.domains.get(node, node) for node in setting.nodes))
    domain = rng.choice(domains)
    return _isolate(setting, [node for node in setting.nodes if setting.domains.get(node, node) == domain])


def _hub(setting: Setting) -> str:
    """Returns the first node that does not lead."""
    return next(node for node in setting.nodes if node != setting.leader)


@_shape("hub", "all nodes reach only one node, which does not lead", common=False)
def _only_hub(setting: Setting, rng: Random) -> list[Pair]:
    others = [node for node in setting.nodes if node != _hub(setting)]
    return [pair for place, a in enumerate(others) for b in others[place + 1 :] for pair in ((a, b), (b, a))]


@_shape(
    "hub-without-leader",
    "all nodes but the leader reach only one node, and the leader reaches nobody",
    common=False,
    aims_at="leader",
)
def _hub_without_leader(setting: Setting, rng: Random) -> list[Pair]:
    return _only_hub(setting, rng) + _hub_link(setting, rng)


@_shape("hub-link", "the leader cannot communicate with the node that is the hub in the shape `hub`", common=False)
def _hub_link(setting: Setting, rng: Random) -> list[Pair]:
    hub = _hub(setting)
    leader = setting.leader or next(node for node in setting.nodes if node != hub)
    return [(leader, hub), (hub, leader)]
