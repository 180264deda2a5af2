"""The interface for faults on the network links of a local cluster, and the counts of their effects.

`Links` has two implementations. `sim.local.network.relay.Relay` forwards bytes between sockets and needs no privileges.
`sim.local.network.namespaces.NamespaceLinks` gives every node its own network and drops packets. Each fault has a label. Its
effects are counted by label and direction (`LinkFaultCounters`), so that a report can tell whether a fault had any effect.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, fields
from typing import Final, Protocol

import trio

from sim.faults.fault_keys import FaultKeys

OUTSIDE: Final = "outside"
"""Endpoint of all clients and browsers. Belongs to no power domain."""

Pair = tuple[str, str]
"""A direction: (sender, receiver), each a node or `OUTSIDE`."""


def address(number: int) -> str:
    """Return the address of node `number` of its cluster, counted from 1, in its network namespace."""
    return f"10.77.{number}.2"


@dataclass(slots=True)
class LinkFaultCounters:
    """Effects of one fault on one direction. Some counts stay 0: a relay cannot count packets, and a packet filter cannot count
    connections."""

    dropped_bytes: int = 0
    """Bytes that were sent but not delivered. A packet filter also counts headers and retransmissions."""
    dropped_packets: int = 0
    connections_killed: int = 0
    """Connections that can never again transmit in this direction."""
    dials_swallowed: int = 0
    """Connections that the sender opened, but that the relay never connected to the receiver."""
    ends_swallowed: int = 0
    """Ends of connections (FIN or reset) that were not forwarded."""
    delayed_bytes: int = 0

    def add(self, other: LinkFaultCounters) -> None:
        """Add other counts to these."""
        for name in COUNTER_NAMES:
            setattr(self, name, getattr(self, name) + getattr(other, name))

    def as_json(self) -> dict[str, int]:
        """Return the counts that are not 0."""
        return {name: getattr(self, name) for name in COUNTER_NAMES if getattr(self, name)}


COUNTER_NAMES: Final = tuple(item.name for item in fields(LinkFaultCounters))


class Ledger:
    """Stores one `LinkFaultCounters` for each label and direction."""

    def __init__(self) -> None:
        self._counters: dict[str, dict[Pair, LinkFaultCounters]] = {}

    def counters(self, label: str, pair: Pair) -> LinkFaultCounters:
        """Return the counts of a fault in a direction. The caller adds to them."""
        return self._counters.setdefault(label, {}).setdefault(pair, LinkFaultCounters())

    def of(self, label: str) -> dict[Pair, LinkFaultCounters]:
        """Return the counters of a fault in all directions that it affected."""
        return self._counters.get(label, {})


def total(by_direction: Mapping[Pair, LinkFaultCounters]) -> LinkFaultCounters:
    """Return the sum over all directions."""
    result = LinkFaultCounters()
    for counters in by_direction.values():
        result.add(counters)
    return result


class LinksError(Exception):
    """A fault cannot be started, or this machine does not support this kind of links. The message says why."""

    def __init__(self, problem: str, alternative: str = "") -> None:
        super().__init__(f"{problem}; or {alternative}" if alternative else problem)
        self.problem = problem
        """The message without `alternative`, for commands that have no choice of links."""


class Links(Protocol):
    """The links of one cluster. Methods that start or end a fault return the time (`now_us`) from which the change is in
    effect.

    Labels are free text. A label can apply to several directions, and a direction can have several labels.
    """

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Provide the links until cancelled. Raises OSError or LinksError."""

    def silence(self, domain: str, cause: str = "power") -> int:
        """Block every direction that starts or ends in the domain. `cause`: a short text that says why. A domain can be silent
        for several causes at once. Raises ValueError, with a list of the domains, if this one is unknown."""

    def restore(self, domain: str, cause: str = "power") -> int:
        """Remove one cause of a domain's silence. The domain stays silent while there is another."""

    def is_silent(self, domain: str, cause: str = "power") -> bool:
        """True between `silence` and `restore` of this domain for this cause."""

    def dropped(self, domain: str) -> int:
        """Return the number of bytes dropped so far in directions that start or end in the domain."""

    def block(self, label: str, pairs: Iterable[Pair]) -> int:
        """Block these directions. Raises ValueError for a direction without a link."""

    def slow_down(self, label: str, pairs: Iterable[Pair], kind: str, keys: FaultKeys, seed: int = 0) -> int:
        """Begin a fault that does not block these directions, such as a delay. What it draws depends on `seed`, label and
        direction. Raises ValueError, or LinksError if these links cannot have this kind."""

    def lift(self, label: str) -> int:
        """End all faults with this label, if there are any."""

    def fault_counters(self, label: str) -> dict[Pair, LinkFaultCounters]:
        """Return the effects of a fault so far, even if it has ended."""

    def describe(self) -> list[dict[str, str | int]]:
        """Return the counts so far as plain data: for each link (relay), or for each active fault (namespaces)."""

    def prefix(self, node: str) -> Sequence[str]:
        """Return the words to put before the command line of a node's process to connect it to its links."""
