"""The strategy of a Byzantine node against members that have forgotten what they signed (`consensus.bft.storage.rejoining`)."""

from typing import Any, Final

from consensus.bft.messages import Batch, Certificates, CheckpointVote, Proposal, ReadReply, Timeout, Vote
from consensus.core import NodeId
from sim.faults.byzantine.base import ByzantineContext, Send
from sim.faults.byzantine.strategy import KEPT, Strategy

_REPLAYED: Final = 6
"""How many consecutive old messages are sent at a time."""


class Rewind(Strategy):
    """Shows the past to the others, so that a member without a memory may take it for the present. It hides half of its votes,
    answers with the oldest certificates and checkpoint that it has, and replays old batches (nonces among them) and its own old
    messages. All of these are valid."""

    name = "rewind"

    def __init__(self, own: ByzantineContext) -> None:
        super().__init__(own)
        self._past: list[Any] = []
        """The first messages that it has sent, and the first batches that it has seen."""
        self._oldest: Certificates | None = None
        """The first certificates that it has seen with a checkpoint; until then, the first without one."""

    def incoming(self, sender: NodeId, message: Any, now: int) -> list[Send]:
        if type(message) in (Batch, Certificates):
            self._remember(message)
        return [(sender, message)]

    def outgoing(self, dest: NodeId, message: Any, now: int) -> list[Send]:
        kind = type(message)
        if kind in (Proposal, Vote, Timeout, CheckpointVote, Certificates):
            self._remember(message)
        if kind is Vote and self.rng.random() < 0.5:
            return []
        if kind is Certificates:
            return [(dest, self._oldest)]
        if kind is ReadReply and self._oldest is not None:
            return [(dest, ReadReply(message.nonce, self._oldest.high_qc))]
        return [(dest, message)]

    def _remember(self, message: Any) -> None:
        if type(message) is Certificates:
            if self._oldest is None or (message.checkpoint and not self._oldest.checkpoint):
                self._oldest = message
        elif len(self._past) < KEPT and message not in self._past[-_REPLAYED:]:  # most messages go to several peers
            self._past.append(message)

    def tick(self, now: int) -> list[Send]:
        if not self._past:
            return []
        first = self.rng.randrange(len(self._past))
        replayed = self._past[first : first + _REPLAYED]
        if self._oldest is not None:
            replayed.append(self._oldest)
        dest = self.rng.choice(self.own.peers)
        return [(dest, message) for message in replayed]
