"""A simulated client's end of a tunnel (`node.replica.tunnels`)."""

from typing import Any

from consensus import wire
from node.protocol import FromLeader, Goodbye, ToLeader
from sim.virtual.clients.connection import SimulatedConnection


class SimulatedTunnel:
    """A connection to `leader`. `carrier`: the connection to the follower."""

    def __init__(self, carrier: SimulatedConnection, leader: str, number: int) -> None:
        self.carrier = carrier
        self.leader = leader
        self.number = number
        self.ended = False
        self._sent = 0

    def send(self, request: Any) -> None:
        """Send a request to the leader."""
        self.carrier.to_node(ToLeader(self.leader, self.number, self._sent, wire.encode(request)))
        self._sent += 1

    def receive(self, message: FromLeader) -> Any:
        """Returns the leader's reply, which may belong to an earlier tunnel. A lost reply is left to the client's retries."""
        reply = wire.decode(message.body)
        if type(reply) is Goodbye and message.tunnel == self.number:
            self.ended = True
        return reply
