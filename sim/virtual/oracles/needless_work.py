"""Oracles (checks that watch a simulated run) for work that a correct node does not do: turns without work, and replies that
nobody reads. No client gets a wrong result because of them, but a real node wastes its processor time, memory or network. A
*turn* is one pass of a node's main loop (`node.replica.replica.Replica.turn`)."""

from __future__ import annotations

from typing import Any, Final

from sim.virtual.host import Host
from sim.virtual.oracles.oracle import Oracle

MOST: Final = 10
"""Maximum number of turns in a row that each end with the next timer already due. In a correct node a single turn sometimes ends
like this, for example when two timers are due in the same microsecond."""


class BusyLoop(Oracle):
    """A node takes another turn at once if it has more to do. Otherwise, it waits for a message or for its next timer. If it did
    not wait, or if the next timer were always due already, a real node would repeat its main loop without pause."""

    name = "busy loop"

    def overdue(self, host: Host, turns: int) -> None:
        if turns > MOST:
            self.violated(f"{host.name} makes one turn after the other, because its next timer is always due already", host.name)

    def turned(self, host: Host, local: int, again: bool) -> None:
        replica = host.replica
        if replica is None or bool(replica.idle_until(local)) is not again:
            return
        if again:
            self.violated(f"{host.name} asks for another turn at once, but has nothing to do in it", host.name)
        # The node has more to do, but does not ask for another turn. This is correct in two cases. If a timer is due already, the
        # next turn follows at once (`overdue` counts these). And after a successful read barrier, the node may have to wait until
        # it can apply more entries; `idle_until` counts this as work.
        if replica.deadline > local and not replica.desk.returned:
            self.violated(f"{host.name} has more to do, but waits for a message or a timer before it goes on", host.name)


class ClosedConnections(Oracle):
    """A node forgets a client's connection when the client closes it. Otherwise the requests of clients that have left would use
    memory and processor time."""

    name = "closed connections"

    def sent_in_vain(self, host: Host, message: Any) -> None:
        self.violated(f"{host.name} sends a {type(message).__name__} to a client that has disconnected", host.name)
