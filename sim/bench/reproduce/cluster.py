"""A simulated cluster of protocol cores: messages take a given time, and so do writes to disk. A core is the protocol state
machine of one node (`consensus.core`).

This cluster is smaller and faster than `sim.virtual.world.World`, and an experiment decides the delay of every single message.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping
from typing import Any, Final

from consensus.core import NEVER, Core, NodeId, Out
from sim.virtual.timeline import Timeline

Route = Callable[[NodeId, NodeId, Any], int | None]
"""Returns how many microseconds a message takes from its sender to its receiver, or None if it is lost."""


class Node:
    """A core with the messages that wait for its disk. `alarm`: when to check next whether the core's deadline has passed."""

    __slots__ = ("alarm", "core", "durable", "name", "out", "waiting")

    def __init__(self, name: NodeId, core: Core) -> None:
        self.name: Final = name
        self.core = core
        self.out = Out()
        self.durable = 0
        """The latest ticket that is durable. A core numbers the records that it stores; these numbers are called tickets."""
        self.waiting: deque[tuple[int, NodeId, Any]] = deque()
        """(ticket, receiver, message): sent when the ticket is durable."""
        self.alarm = NEVER


class Cluster:
    """Starts and runs cores. `sync_us`: how long a write to disk takes.

    `on_commit` is called with the node's name and each committed entry that the node's core hands out. `timeline`: the
    virtual time, if `route` needs it while the cores start.
    """

    def __init__(
        self,
        cores: Mapping[NodeId, Core],
        route: Route,
        sync_us: int,
        on_commit: Callable[[NodeId, bytes], None] = lambda node, entry: None,
        timeline: Timeline | None = None,
    ) -> None:
        self.timeline = timeline or Timeline()
        self._nodes = {name: Node(name, core) for name, core in cores.items()}
        self._route = route
        self._sync_us = sync_us
        self._on_commit = on_commit
        for node in self._nodes.values():
            node.core.start(0, node.out)
            self._after_input(node)

    @property
    def now(self) -> int:
        """The virtual time in microseconds."""
        return self.timeline.now

    def propose(self, name: NodeId, payload: tuple[int, bytes]) -> bool:
        """Propose a log entry (kind, payload) at a node. Returns whether its core accepts it."""
        node = self._nodes[name]
        refusal = node.core.propose([payload], self.now, node.out)
        self._after_input(node)
        return refusal is None

    def send(self, sender: NodeId, receiver: NodeId, message: Any) -> None:
        """Send a message over the network. `sender` need not have a core in this cluster."""
        delay = self._route(sender, receiver, message)
        if delay is not None and receiver in self._nodes:
            self.deliver_after(delay, sender, receiver, message)

    def deliver_after(self, delay: int, sender: NodeId, receiver: NodeId, message: Any) -> None:
        """Deliver a message in `delay` microseconds, whatever the network does."""
        self.timeline.after(delay, self._deliver, (sender, self._nodes[receiver], message))

    def _deliver(self, event: tuple[NodeId, Node, Any]) -> None:
        sender, node, message = event
        node.core.receive(sender, message, self.now, node.out)
        self._after_input(node)

    def _after_input(self, node: Node) -> None:
        """Carry out what a core asks for, in the order that `consensus.core` requires."""
        out = node.out
        if out.records:
            self.timeline.after(self._sync_us, self._synced, (node, out.ticket))
        for receiver, message in out.now:
            self.send(node.name, receiver, message)
        for receiver, message in out.wait:
            if out.ticket > node.durable:
                node.waiting.append((out.ticket, receiver, message))
            else:
                self.send(node.name, receiver, message)
        for entry in out.committed:
            self._on_commit(node.name, entry)
        out.clear()
        if node.core.deadline < node.alarm:
            node.alarm = node.core.deadline
            self.timeline.at(max(node.alarm, self.now), self._ring, (node, node.alarm))

    def _synced(self, event: tuple[Node, int]) -> None:
        node, ticket = event
        node.durable = ticket
        while node.waiting and node.waiting[0][0] <= ticket:
            _, receiver, message = node.waiting.popleft()
            self.send(node.name, receiver, message)
        node.core.persisted(ticket, self.now, node.out)
        self._after_input(node)

    def _ring(self, event: tuple[Node, int]) -> None:
        """Handle an alarm (node, time): call `timeout`, unless the core has postponed its deadline. An alarm that was replaced by
        an earlier one does nothing."""
        node, alarm = event
        if alarm != node.alarm:
            return
        node.alarm = NEVER
        if node.core.deadline <= self.now:
            node.core.timeout(self.now, node.out)
        self._after_input(node)
