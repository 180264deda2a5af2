"""A Byzantine strategy that tries to make healthy members give up their turns (`consensus.bft.tuning.health`), and to stretch
their time-outs (`consensus.bft.policy.waits`)."""

from typing import Any, Final

from consensus.bft.messages import Probe, ProbeReply
from consensus.core import NodeId
from sim.faults.byzantine.base import Send
from sim.faults.byzantine.strategy import Strategy

_PHASE_US: Final = 1_000_000
_SLOW_WRITE_US: Final = 60_000_000


class Slander(Strategy):
    """Tells each member that it is slow, as often as fits into a probe. By turns, it claims that its own disk takes no time,
    so that all others look slow beside it, and that it takes a minute, so that they wait longer for everything."""

    name = "slander"
    every = 100_000

    def tick(self, now: int) -> list[Send]:
        members, peers = self.own.committee.members, self.own.peers
        return [(victim, Probe(now, bytes([members.index(victim)]) * len(peers))) for victim in peers]

    def outgoing(self, dest: NodeId, message: Any, now: int) -> list[Send]:
        return [] if type(message) is Probe else [(dest, message)]  # a true probe would take the accusation back

    def incoming(self, sender: NodeId, message: Any, now: int) -> list[Send]:
        if type(message) is Probe:
            write_time = _SLOW_WRITE_US if now // _PHASE_US % 2 else 0
            self.send(sender, ProbeReply(message.sent_at, write_time))
            return []
        return [(sender, message)]
