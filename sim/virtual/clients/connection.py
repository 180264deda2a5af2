"""A client's connection to a simulated node.

Two kinds of clients use it. The simulated client (`sim.virtual.clients.client`) opens it with `CONNECT`. The project's own client
(`node.io.client`) opens it with a `Hello`, as it does on a real node."""

from typing import Any, Final

from node.protocol import Answer, Hello, Outcome, Ping, Pong, Query, SignedSubmit, Submit
from node.replica.replica import Replica
from sim.virtual.hosts.host import Host


class Connect:
    """The first message of a simulated client on a connection."""


class HangUp:
    """The last message of any client on a connection."""


CONNECT: Final = Connect()
HANG_UP: Final = HangUp()


class SimulatedConnection:
    """A connection between a client and one process of a node. It ends with that process. `client`: the name of the client.
    `life`: the number of the process (`Host.life`)."""

    __slots__ = ("_back", "_dropped_before", "_out", "client", "closed", "forgotten", "host", "life")

    def __init__(self, client: str, host: Host) -> None:
        self.client, self.host = client, host
        self.life = host.life
        self.closed = False
        """Whether the client has closed the connection."""
        self.forgotten = False
        """Whether the node's replica knows that the connection has ended."""
        links = host.network.links
        self._out, self._back = links[client, host.name], links[host.name, client]
        self._dropped_before = self._out.dropped + self._back.dropped

    @property
    def is_sound(self) -> bool:
        """Whether the connection is open, its links have no fault, and they have lost no message since it was opened."""
        if self.closed or self.life != self.host.life or self._out.has_fault or self._back.has_fault:
            return False
        return self._out.dropped + self._back.dropped == self._dropped_before

    def to_node(self, message: Any) -> None:
        """Send a message from the client to the node."""
        self._out.send((self, message))

    def bytes_under_way(self) -> int:
        """Returns how many bytes from the client a narrow link is still carrying to the node. 0 if they cannot reach it."""
        if self._out.cuts or self.life != self.host.life or not self.host.running:
            return 0
        return self._out.bytes_under_way(self)

    def to_client(self, message: Any) -> None:
        """Send a message from the node to the client. Outcomes and answers are dropped if a fault has damaged the node's state,
        because no replicated log can guarantee them."""
        if self.host.name in self.host.world.damage.diverged and type(message) in (Outcome, Answer):
            return
        self._back.send((self, message))

    def end(self) -> None:
        """Close the connection on the node's side. Messages that arrive later are ignored."""
        self.life = 0  # no process has this number
        self.forgotten = True

    def pass_on(self, message: Any, replica: Replica, local: int) -> None:
        """Pass a message that has arrived at the node to its replica. `local`: microseconds on the node's clock. Does nothing
        if the connection has ended."""
        host = self.host
        if self.life != host.life:
            return
        # The simulated network may reorder messages, so a request can arrive after a `HANG_UP` that the client sent later. The
        # node then answers the request like any other.
        self.forgotten = message is HANG_UP
        if message is HANG_UP:
            replica.client_gone(self)
        elif message is CONNECT:
            replica.client_connected(self)
        elif type(message) is Ping:
            self.to_client(Pong(message.stamp))
        elif type(message) is Hello:  # from the project's own client, which expects a Hello in return
            self.to_client(message)
            replica.client_connected(self)
        else:
            if type(message) is Query:
                for hook in host.world.observers.queried:
                    hook(host, self, message)
            elif type(message) is Submit or type(message) is SignedSubmit:
                for hook in host.world.observers.submitted:
                    hook(host, self, message)
            replica.receive_client(self, message, local, self.client)
