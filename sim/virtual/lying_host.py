"""The Byzantine behaviour of a simulated node. The node's own code (its replica) stays correct, but a *strategy* changes the
messages that the replica sends and receives.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from sim.faults.byzantine.strategy import Strategy
    from sim.virtual.faults.running import Running
    from sim.virtual.host import Host

BY_ITSELF: Final = "of its own accord"
"""Key in `Lies.counts` for messages that replace no message of the replica."""


class Lies:
    """Applies the strategy while a node is Byzantine, and counts the lies. `by`: the fault that made the node Byzantine."""

    def __init__(self, host: Host, strategy: Strategy, by: Running) -> None:
        self._host = host
        self.strategy = strategy
        self._by = by
        self._over = False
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
        world = host.world
        for dest, message in sent:
            link = world.network.links.get((host.name, dest))
            if link is None or dest not in world.hosts:
                continue
            for hook in world.observers.overheard.get(type(message), ()):
                hook(host, dest, message)
            link.send(message)
