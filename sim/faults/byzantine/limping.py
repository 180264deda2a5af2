"""A Byzantine strategy that fails only partly, so as to cost the others more than a dead member would."""

from typing import Any, Final

from consensus.bft.block import decode_block
from consensus.bft.chain import leader_of
from consensus.bft.messages import Blocks, Proposal, Vote
from consensus.core import NodeId
from sim.faults.byzantine.base import ByzantineContext, Send
from sim.faults.byzantine.strategy import Strategy, trim

HABITS: Final = ("fails some turns", "withholds from the next leader", "withholds from some", "proposes late")


class Limping(Strategy):
    """Has one of the `HABITS` as a leader, and is honest otherwise. Members from which it withholds a block do not get its vote
    for that block either. `period`: it fails one of so many turns, if that is its habit."""

    name = "limping"

    def __init__(self, own: ByzantineContext) -> None:
        super().__init__(own)
        self.habit = own.rng.choice(HABITS)
        self.period = own.rng.choice((2, 3, 5))
        self._turns = 0
        self._left_out: dict[int, list[NodeId]] = {}
        """A round that it has led -> the members that do not get its block."""

    def outgoing(self, dest: NodeId, message: Any, now: int) -> list[Send]:
        kind = type(message)
        if kind is Proposal:
            block = decode_block(message.block)
            if self.habit == "proposes late":
                return self.later(max(0, self.own.timing.round * 9 // 10 - self.every), dest, message, now)
            if block.round not in self._left_out:
                self._left_out[block.round] = self._victims(leader_of(block, block.round + 1, self.own.committee))
                trim(self._left_out)
            if dest in self._left_out[block.round]:
                return []
        if kind is Vote and dest in self._left_out.get(message.round, ()):
            return []
        if kind is Blocks and self.habit.startswith("withholds"):
            return []
        return [(dest, message)]

    def _victims(self, next_leader: NodeId) -> list[NodeId]:
        """Begin a turn. Returns the members that do not get its block."""
        own = self.own
        self._turns += 1
        if self.habit == "withholds from the next leader":
            return [next_leader]
        if self.habit == "withholds from some":
            return self.rng.sample(own.peers, len(own.committee.members) - own.committee.quorum)
        return own.peers if self._turns % self.period == 0 else []
