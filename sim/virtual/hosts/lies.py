"""The simulator's side of a Byzantine node: lets a strategy change what the node sends and receives."""

from collections import Counter
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

from consensus.sendable import Unsendable, as_received
from node.io.config.plugins import is_plugin
from sim.virtual.context import ActiveFault, CoreFailed
from sim.virtual.hosts.base import BaseHost
from sim.virtual.net.network import Link

if TYPE_CHECKING:
    from sim.faults.byzantine.base import ByzantineStrategy

BY_ITSELF: Final = "of its own accord"
"""Key in `Lies.counts` for messages that replace no message of the replica."""


class Lies:
    """Makes a node Byzantine, and counts the lies. Its replica stays correct, but a strategy changes the messages that the
    replica sends and receives. `links`: other node -> the link to it. `by`: the fault that made the node Byzantine."""

    def __init__(self, host: BaseHost, links: dict[str, Link], strategy: ByzantineStrategy, by: ActiveFault) -> None:
        self._host = host
        self._links = links
        self.strategy = strategy
        self._by = by
        self._over = False
        self._is_plugin = is_plugin(host.world.plan.protocol)
        self.counts: Counter[str] = Counter()
        """Type of a message of the replica -> how often the node sent something other than that message."""
        host.world.timeline.after(strategy.every, self._prompt, None)

    def end(self) -> None:
        """Stop. Messages that the strategy has delayed are never sent."""
        self._over = True

    def hear(self, sender: str, message: Any) -> None:
        """Let the strategy change an incoming message, and pass the result to the replica."""
        for who, heard in self.strategy.hear(sender, message, self._host.world.timeline.now):
            self._host.pass_to_replica(who, heard)
        self._send_ready()

    def _send_ready(self) -> None:
        ready = self.strategy.take_ready()
        if ready:
            self._by.took_effect(f"lies {BY_ITSELF}")
            self.counts[BY_ITSELF] += len(ready)
            self._send(ready)

    def to_peers(self, messages: Sequence[tuple[str, Any]]) -> None:
        """Let the strategy change the replica's messages to other nodes, and send the result."""
        now, strategy = self._host.world.timeline.now, self.strategy
        for dest, message in messages:
            before = strategy.lies
            sent = strategy.say(dest, message, now)
            if strategy.lies != before:
                self._by.took_effect("lies to nodes")
                self.counts[type(message).__name__] += strategy.lies - before
            self._send(sent)
            self._send_ready()

    def to_clients(self, replies: Sequence[tuple[Any, Any]]) -> None:
        """Let the strategy change the replica's replies to clients, and send the result."""
        now, strategy = self._host.world.timeline.now, self.strategy
        for connection, message in replies:
            before = strategy.lies
            for sent in strategy.answer(message, now):
                connection.to_client(sent)
            if strategy.lies != before:
                self._by.took_effect("lies to clients")
                self.counts[type(message).__name__] += strategy.lies - before

    def _prompt(self, _nothing: None) -> None:
        """Called regularly: send what the strategy sends by itself."""
        if self._over:
            return
        host, strategy = self._host, self.strategy
        now = host.world.timeline.now
        before = strategy.lies
        sent = strategy.pass_time(now)
        if host.running and now >= host.paused_until:
            self._send(sent)
            if strategy.lies != before:
                self._by.took_effect(f"lies {BY_ITSELF}")
                self.counts[BY_ITSELF] += strategy.lies - before
        host.world.timeline.after(strategy.every, self._prompt, None)

    def _send(self, sent: Sequence[tuple[str, Any]]) -> None:
        host = self._host
        for dest, message in sent:
            link = self._links.get(dest)
            if link is None:
                continue
            if self._is_plugin:
                message = self._as_received(message)
            for hook in host.world.observers.overheard.get(type(message), ()):
                hook(host, dest, message)
            link.send(message)

    def _as_received(self, message: Any) -> Any:
        """Returns a copy, because a real attacker could neither share an object with its victim nor send one of a wrong type."""
        try:
            return as_received(message, untrusted=True)
        except Unsendable as error:
            text = f"{self._host.name}: the strategy {self.strategy.name!r} cannot send a message: {error}"
            raise CoreFailed(text, type(error).__name__) from None
