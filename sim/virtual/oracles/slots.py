"""Watches what the members of a plugin protocol sign, without knowing the protocol.

Whoever signs names a slot (`consensus.seat.Seat.sign`). A signature counts only once it has left its node: a correct member may
sign a vote, lose power before the vote is durable and sent, and then vote differently. To see a signature leave, the oracle looks
for its bytes in the encoded messages of that node.
"""

from collections.abc import Hashable, Sequence
from typing import Any, Final, NamedTuple

from consensus import wire
from sim.virtual.base_world import BaseWorld
from sim.virtual.hosts.host import Host
from sim.virtual.oracles.oracle import Oracle
from sim.virtual.records.result import CONFLICTS, SIGNATURES_SEEN

MAX_UNSENT: Final = 256
"""How many signatures of a node are looked for. Older ones are taken to be signatures that the node will never send."""


class Signed(NamedTuple):
    slot: Hashable
    statement: bytes


class Sent(NamedTuple):
    """The first signature that a node has sent for a slot. `life` is the number of the process that sent it."""

    statement: bytes
    message: str
    at_us: int
    life: int


class OneValuePerSlot(Oracle):
    """A correct member never sends signatures of two different statements for one slot, even if it restarts in between. For a
    Byzantine member this is no violation, but it is counted."""

    name = "one value for each slot"

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._unsent: dict[str, dict[bytes, Signed]] = {name: {} for name in world.names}
        """Node -> signature -> what it is for. A node may send it long after a restart, from its journal."""
        self._sent: dict[tuple[str, Hashable], Sent] = {}
        self._conflicts: set[tuple[str, Hashable]] = set()

    def message_classes(self) -> Sequence[type]:
        return wire.plugin_classes()

    def signed(self, host: Host, slot: Hashable, statement: bytes, signature: bytes) -> None:
        first = self._sent.get((host.name, slot))
        if first is not None and first.statement == statement:
            return
        unsent = self._unsent[host.name]
        unsent[signature] = Signed(slot, statement)
        if len(unsent) > MAX_UNSENT:
            del unsent[next(iter(unsent))]

    def said(self, host: Host, dest: str, message: Any) -> None:
        for slot, first in self._contradicted(host, message):
            restart = "" if first.life == host.life else ", before a restart"
            self.violated(
                f"{host.name} has signed two different statements for the slot {slot!r}. It sent the first in a {first.message} "
                f"message at {first.at_us / 1e6:.6f} s{restart}, and now sends the second in a {type(message).__name__} message",
                host.name,
            )

    def overheard(self, host: Host, dest: str, message: Any) -> None:
        for slot, _ in self._contradicted(host, message):
            if (host.name, slot) not in self._conflicts:
                self._conflicts.add((host.name, slot))
                self.world.count(CONFLICTS)

    def _contradicted(self, host: Host, message: Any) -> list[tuple[Hashable, Sent]]:
        """Note the signatures that leave with a message. Returns the slots in which they contradict an earlier one."""
        unsent = self._unsent[host.name]
        if not unsent:
            return []
        data, found = wire.encode(message), []
        for signature in [signature for signature in unsent if signature in data]:
            slot, statement = unsent.pop(signature)
            self.world.count(SIGNATURES_SEEN)
            sent = Sent(statement, type(message).__name__, self.world.timeline.now, host.life)
            first = self._sent.setdefault((host.name, slot), sent)
            if first.statement != statement:
                found.append((slot, first))
        return found
