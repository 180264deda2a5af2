"""Sends the messages of a host, and shows them to the oracles."""

from collections.abc import Sequence
from typing import Any

from consensus import wire
from consensus.bft.messages import Vote
from consensus.raft.messages import AppendEntriesReply
from node.protocol import Answer, Outcome, QueryRefused, Refused, ToClient
from sim.virtual.hosts.base import BaseHost
from sim.virtual.hosts.lies import Lies
from sim.virtual.net.network import Link


class WatchedSender:
    """Sends the messages of a host. The oracles see them first, except repeated replies and parts of snapshots. While the node is
    Byzantine, `lies` changes and sends them."""

    def __init__(self, host: BaseHost) -> None:
        self._host = host
        self.links: dict[str, Link] = {}
        """Other node -> the link to it."""
        self.lies: Lies | None = None
        """Changes what the replica sends and receives while the node is Byzantine. None for an honest node."""
        self.asserted: dict[str, tuple[int, bool, int]] = {}
        """Other node -> the last AppendEntriesReply sent to it (term, success, index), unless the journal has recorded something
        since."""

    def to_peers(self, messages: Sequence[tuple[str, Any]]) -> None:
        """Send (receiver, message) pairs to other nodes. A fault can end the process after the first one."""
        host, links = self._host, self.links
        if host.forgot and any(type(message) is Vote for _, message in messages):
            host.forgot = False
        if self.lies is not None:
            self.lies.to_peers(messages)
            return
        observers = host.world.observers
        said = observers.overheard if host.lied else observers.said
        if host.trap is not None and len(messages) > 1:
            (dest, message), *messages = messages
            for hook in said.get(type(message), ()):
                hook(host, dest, message)
            links[dest].send(message)
            if host.die_if_trapped("amid the messages"):
                return
        asserted = self.asserted
        for dest, message in messages:
            kind = type(message)
            hooks = said.get(kind)
            if hooks:
                # Most replies repeat the previous one. If nothing was recorded since, the oracles need not check them again.
                if kind is AppendEntriesReply:
                    assertion = (message.term, message.success, message.index)
                    if asserted.get(dest) == assertion:
                        links[dest].send(message)
                        continue
                    asserted[dest] = assertion
                for hook in hooks:
                    hook(host, dest, message)
            links[dest].send(message)

    def to_clients(self, replies: Sequence[tuple[Any, Any]]) -> None:
        """Send (connection, message) pairs to clients."""
        host = self._host
        if self.lies is not None:
            self.lies.to_clients(replies)
            return
        observers = host.world.observers
        for connection, message in replies:
            kind = type(message)
            if (kind is Outcome or kind is Answer) and not host.lied:
                for hook in observers.replied:
                    hook(host, message)
            if kind is Answer or kind is QueryRefused:
                for hook in observers.queried:
                    hook(host, connection, message)
            if kind is Refused:
                for hook in observers.submitted:
                    hook(host, connection, message)
            if connection.forgotten:
                for hook in observers.sent_in_vain:
                    hook(host, message)
            connection.to_client(message)

    def bulk_to_peers(self, messages: Sequence[tuple[str, Any]]) -> None:
        """Send parts of snapshots and the messages of tunnels to other nodes, on separate connections."""
        host = self._host
        observers = host.world.observers
        said = observers.overheard if host.lied else observers.said
        for dest, message in messages:
            if type(message) is ToClient and not self._watch_reply(wire.decode(message.body)):
                continue
            size = len(getattr(message, "data", b""))
            if size:
                host.world.count("snapshot pieces")
            if self.lies is not None:
                self.lies.to_peers([(dest, message)])
                continue
            for hook in said.get(type(message), ()):
                hook(host, dest, message)
            takes_us = size * host.world.bulk // 1024
            host.world.bulk_until = max(host.world.bulk_until, host.world.timeline.now + takes_us)
            self.links[dest].send(message, takes_us)

    def _watch_reply(self, reply: Any) -> bool:
        """Show the oracles a reply that goes through a follower. Returns whether to send it (`SimulatedConnection.to_client`)."""
        if type(reply) is not Outcome:
            return True
        host = self._host
        for hook in host.world.observers.replied:
            hook(host, reply)
        return host.name not in host.world.damage.diverged
