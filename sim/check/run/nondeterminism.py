"""Explains why replicas of a user's `StateMachine` differ, although they have applied the same log."""

from collections.abc import Iterable, Mapping
from typing import Final

from consensus.core import entry_position
from node.methods.machine import attribute_digests
from sim.check.run.replicated import NodeState

USUAL_CAUSES: Final = "The usual causes are a clock, random numbers, and the order of a set"

type Attributes = Mapping[str, str]
"""Name of an attribute -> the digest of its value."""


def differing(one: Attributes, other: Attributes) -> list[str]:
    """Returns the attributes that differ or that only one state has, as the user's code writes them."""
    return [f"self.{name}" for name in {**one, **other} if one.get(name) != other.get(name)]


def explain(log: Iterable[bytes], state: NodeState, replicas: Iterable[tuple[int, Attributes]]) -> str:
    """Returns sentences to append to the text of a failure, or nothing if no attribute differs.

    `state`: that before `log`. `replicas`: the applied index and the attributes of each. They are rarely all at the same index,
    so each is compared with a replay of the log."""
    by_index: dict[int, list[Attributes]] = {}
    for index, attributes in replicas:
        if attributes:
            by_index.setdefault(index, []).append(attributes)
    if not by_index:
        return ""

    names: set[str] = set()
    for entry in log:
        index, _, _ = entry_position(entry)
        state.apply(entry)
        for attributes in by_index.get(index, ()):
            names.update(differing(attributes, attribute_digests(state.machine)))
    if not names:
        return ""
    return f". The same commands gave different values of {', '.join(sorted(names))}. {USUAL_CAUSES}"
