"""The messages that a script sees, and how it chooses among them."""

import inspect
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from consensus import wire
from consensus.signatures import signature_of
from node.admin.errors import ClusterError
from node.io.schema import shown, suggest
from sim.report.logs.messages import count_probes, is_probe, line_of

Chooser = Callable[[str, str, Any], object]
"""(sender, receiver, message) -> whether the message is meant."""
type When = Chooser | type | str | Collection[type | str] | None
"""How a script chooses messages: by a function, or by their classes or the names of these. None chooses all."""

PRINTED: Final = 40
"""How many messages of a list are printed."""
_KINDS_OF: Final = {"raft": range(1, 20), "bft": range(20, 40)}
"""The kinds of `consensus.wire` that belong to one protocol."""


class HeldMessage(NamedTuple):
    """A message that `VirtualCluster.hold` has kept back."""

    sender: str
    receiver: str
    message: Any

    def __repr__(self) -> str:
        return line_of(*self)


class HeldMessages(list[HeldMessage]):
    """A list that prints a line for each message. `folds`: whether one line stands for all probes."""

    def __init__(self, messages: Iterable[HeldMessage], folds: bool) -> None:
        super().__init__(messages)
        self.folds = folds

    def __repr__(self) -> str:
        return "\n".join(self.lines()) or "no messages"

    def _repr_pretty_(self, printer: Any, cycle: bool) -> None:
        printer.text(repr(self))  # a notebook has its own way to print a list

    def lines(self) -> list[str]:
        probes = [held.message for held in self if self.folds and is_probe(held.message)]
        others = [held for held in self if not (self.folds and is_probe(held.message))]
        lines = [repr(held) for held in others[:PRINTED]]
        if len(others) > PRINTED:
            lines.append(f"(and {len(others) - PRINTED:,} later ones)")
        if probes:
            lines.append(count_probes(probes))
        return lines


@dataclass(slots=True, frozen=True)
class Choice:
    """`by_class`: whether the script has named the classes, and so wants to see their messages even if they are probes."""

    chooses: Chooser
    by_class: bool = False


ALL_MESSAGES: Final = Choice(lambda sender, receiver, message: True)


def are_held_messages(given: object) -> bool:
    """Whether an argument is a message that `held` has returned, or a list of any number of these."""
    if isinstance(given, HeldMessage):
        return True
    return isinstance(given, list) and all(isinstance(one, HeldMessage) for one in given)


def choice_of(when: Any, protocol: str) -> Choice:
    """Returns what the argument `when` means in a cluster with this protocol, or raises ClusterError."""
    if when is None:
        return ALL_MESSAGES
    problem = f"when={shown(when)}: give a message class, its name, a list of these, or a function of (sender, receiver, message)"
    if isinstance(when, type | str):
        when = [when]
    if isinstance(when, list | tuple | set | frozenset):
        if not when or not all(isinstance(one, str) or _is_class_of_messages(one) for one in when):
            raise ClusterError(problem)
        classes = tuple(one for one in when if isinstance(one, type))
        names = _known_names([one for one in when if isinstance(one, str)], protocol)
        return Choice(lambda _, __, message: isinstance(message, classes) or type(message).__name__ in names, by_class=True)

    try:
        signature_of(when).bind("sender", "receiver", "message")
    except TypeError, ValueError:
        raise ClusterError(problem) from None
    if inspect.iscoroutinefunction(when):  # its result would always count as true
        raise ClusterError(f"{problem} that is not async")
    return Choice(when)


def _is_class_of_messages(cls: object) -> bool:
    if not isinstance(cls, type):
        return False
    return wire.field_types(cls) is not None or any(issubclass(message, cls) for message in wire.plugin_classes())


def _known_names(names: list[str], protocol: str) -> frozenset[str]:
    """Raises ClusterError if the nodes send no message of such a name, because the fault would silently do nothing."""
    kinds = set(wire.PEER_KINDS)
    if protocol in _KINDS_OF:
        kinds.difference_update(*(theirs for other, theirs in _KINDS_OF.items() if other != protocol))
    known = [name for kind, name in wire.kinds().items() if kind in kinds]
    if protocol not in _KINDS_OF:  # a plugin may also build on one of our protocols
        known = [*(cls.__name__ for cls in wire.plugin_classes()), *known]

    for name in names:
        if name not in known:
            raise ClusterError(f"when={shown(name)}: the nodes send no such message; {suggest(name, dict.fromkeys(known))}")
    return frozenset(names)
