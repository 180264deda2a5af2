"""The output of a replica: what the I/O code must send and write.

The I/O code around the pure replica is called the *shell*. It is `node/io/server/server.py`, or the simulator. The shell calls
the replica in *turns* (`node.replica.replica.Replica.turn`), and each turn returns an `Effects` object."""

from collections.abc import Hashable, Sequence
from typing import Any

from consensus.core import NodeId
from node.disk import Job

Connection = Hashable
"""The shell's identifier for a client connection."""


class Effects:
    """What the shell must do after a turn. Within each list, messages to the same receiver are sent in order."""

    __slots__ = ("again", "bulk", "clients", "dropped", "events", "jobs", "peers")

    def __init__(self) -> None:
        self.peers: list[tuple[NodeId, Any]] = []
        """(member, message): messages to other replicas."""
        self.bulk: list[tuple[NodeId, Any]] = []
        """(member, message): messages that transfer snapshots, or belong to tunnels. They use a separate connection, so that they
        do not delay other messages."""
        self.clients: list[tuple[Connection, Any]] = []
        """(connection, message): replies to clients."""
        self.dropped: Sequence[tuple[Connection, str]] = ()
        """(connection, reason): connections to close because they sent invalid data. Their messages in `clients` are sent
        first."""
        self.jobs: list[Job] = []
        """Disk jobs. Those of one lane (queue) are performed in order."""
        self.events: list[tuple[str, dict[str, Any]]] = []
        """(name, fields): events for the operator's log."""
        self.again = False
        """Whether the shell must call another turn immediately, because there is more to do."""

    def clear(self) -> None:
        """Make the object empty, so that it can be reused."""
        if self.peers:
            self.peers.clear()
        if self.bulk:
            self.bulk.clear()
        if self.clients:
            self.clients.clear()
        if self.jobs:
            self.jobs.clear()
        if self.events:
            self.events.clear()
        self.dropped = ()
        self.again = False
