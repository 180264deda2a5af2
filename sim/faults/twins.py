"""The parameters of the fault `twins`, in which one member runs twice under the same key.

A partition is written as in `n1 n2 | n3 n4 n1'`: the sides are separated by bars, and the second instance of a member has a
prime. An instance that is not named hears everybody, so an empty text means that there is no partition.
"""

from collections.abc import Sequence
from random import Random
from typing import Any, Final

from node.io.schema import shown
from sim.faults.fault import Params, Topology

KIND: Final = "twins"
PRIME: Final = "'"
PACES_US: Final = (20_000, 100_000, 300_000, 1_000_000)


def write(instances: Sequence[str], sides: Sequence[int]) -> str:
    """Returns the text of a partition. `sides`: the number of each instance's side."""
    groups = [[name for name, at in zip(instances, sides, strict=True) if at == side] for side in sorted(set(sides))]
    return " | ".join(" ".join(group) for group in groups)


def read(partition: str) -> dict[str, int]:
    """Returns instance -> the number of its side."""
    return {name: side for side, group in enumerate(partition.split("|")) for name in group.split()}


def are_connected(sides: dict[str, int], one: str, other: str) -> bool:
    return one not in sides or other not in sides or sides[one] == sides[other]


def problem(value: Any, params: Params, topology: Topology | None) -> str:
    """Returns what is wrong with a list of partitions, or an empty text."""
    if not isinstance(value, list) or not value or not all(type(one) is str for one in value):
        return f"""{shown(value)} is not a list of partitions such as "n1 n2 | n3 n4 n1'\""""
    for place, partition in enumerate(value):
        if wrong := problem_of_partition(partition, [str(params.get("node"))], topology):
            return f"[{place}]: {wrong}"
    return ""


def problem_of_partition(partition: str, doubled: Sequence[str], topology: Topology | None) -> str:
    """Returns what is wrong with one partition, or an empty text. `doubled`: the members that run twice."""
    names = partition.replace("|", " ").split()
    if len(set(names)) < len(names):
        return f"{partition!r} names an instance twice"
    known = names if topology is None else [*topology.nodes, *(name + PRIME for name in doubled)]
    for name in names:
        if name not in known:
            return f"there is no instance {name!r}; the instances are {' '.join(known)}"
    return ""


def fitted(partitions: Any, nodes: int) -> Any:
    """Returns the partitions for a cluster of only the first `nodes` members."""
    kept = {f"n{number}{prime}" for number in range(1, nodes + 1) for prime in ("", PRIME)}
    sides = [{name: side for name, side in read(partition).items() if name in kept} for partition in partitions]
    return [write(list(one), list(one.values())) for one in sides]


def draw(rng: Random, topology: Topology) -> Params:
    node = rng.choice(topology.liars or topology.damageable)
    instances = [*topology.nodes, node + PRIME]
    # With one side, every member hears both instances. Random sides alone would rarely give that.
    numbers_of_sides = [rng.choice((1, 2, 2, 2)) for _ in range(rng.randint(1, 8))]
    partitions = [write(instances, [rng.randrange(sides) for _ in instances]) for sides in numbers_of_sides]
    return {"node": node, "partitions": partitions, "pace": rng.choice(PACES_US)}
