"""A Byzantine strategy that tries to make healthy members give up their turns (`consensus.bft.health`)."""

from __future__ import annotations

from typing import Any

from consensus.bft.messages import Probe, ProbeReply
from consensus.core import NodeId
from sim.faults.byzantine.base import Send
from sim.faults.byzantine.strategy import Strategy


class Slander(Strategy):
    """Tells each member that it is slow, as often as fits into a probe. Replies to probes at once, without its disk, so that all
    others look slow beside it."""

    name = "slander"
    every = 100_000

    def tick(self, now: int) -> list[Send]:
        members, peers = self.own.committee.members, self.own.peers
        return [(victim, Probe(now, bytes([members.index(victim)]) * len(peers))) for victim in peers]

    def outgoing(self, dest: NodeId, message: Any, now: int) -> list[Send]:
        return [] if type(message) is Probe else [(dest, message)]  # a true probe would take the accusation back

    def incoming(self, sender: NodeId, message: Any, now: int) -> list[Send]:
        if type(message) is Probe:
            self.send(sender, ProbeReply(message.sent_at, write_time=0))
            return []
        return [(sender, message)]
