"""The strategy of a Byzantine node against members that catch up (`consensus.bft.storage.sources`)."""

from typing import Any, Final

from consensus.bft.block import batch_digest
from consensus.bft.messages import Batch, BatchRequest, Blocks, Certificates, Proposal, Timeout, Vote
from consensus.core import NodeId
from node.protocol import Chunk
from sim.faults.byzantine.base import ByzantineContext, Send
from sim.faults.byzantine.strategy import Strategy, trim

_ABSENT_US: Final = 1_000_000
"""A peer that has not voted for this long will have to catch up."""


class Trickle(Strategy):
    """Is as slow a source as it can be without being dropped. It tries to be the first to tell a returning member how far the
    others are, and answers each request just before it would go elsewhere: with one block, or with the batches or the piece of
    a snapshot. Meanwhile it takes no part in the rounds, so that the cluster needs that member. All that it sends is valid."""

    name = "trickle"
    every = 2_000

    def __init__(self, own: ByzantineContext) -> None:
        super().__init__(own)
        self._delay = own.timing.resend * 9 // 10 - self.every
        self._voted_at: dict[NodeId, int] = {}
        self._requested: dict[tuple[NodeId, bytes], None] = {}
        """(peer, digest) of the batches that were requested."""
        self._round = 0
        self._tell_all_at = 0

    def _absent(self, now: int) -> list[NodeId]:
        # Some votes go only to the next leader, so compare with the others and not with the clock.
        latest = max([self._voted_at.setdefault(peer, now) for peer in self.own.peers])
        return [peer for peer, voted_at in self._voted_at.items() if latest - voted_at > _ABSENT_US]

    def incoming(self, sender: NodeId, message: Any, now: int) -> list[Send]:
        if type(message) is Vote and message.round >= self._round - 1:  # a member that restarts repeats its last vote
            self._voted_at[sender] = now
            self._round = max(self._round, message.round)
        elif type(message) is BatchRequest:
            self._requested |= {(sender, digest): None for digest in message.digests}
            trim(self._requested)
        return [(sender, message)]

    def outgoing(self, dest: NodeId, message: Any, now: int) -> list[Send]:
        kind = type(message)
        if kind is Blocks:
            return self.later(self._delay, dest, Blocks(message.blocks[:1]), now)
        if kind is Chunk or (kind is Batch and (dest, batch_digest(message.kind, message.payload)) in self._requested):
            return self.later(self._delay, dest, message, now)
        if kind in (Proposal, Vote, Timeout) and self._absent(now):
            return []
        return [(dest, message)]

    def tick(self, now: int) -> list[Send]:
        listeners, qcs = self._absent(now), self.known.qcs
        if now >= self._tell_all_at:
            listeners, self._tell_all_at = self.own.peers, now + _ABSENT_US // 4
        if not listeners or not qcs:
            return []
        news = Certificates(self.own.committee.epoch, max(qcs, key=lambda encoded: qcs[encoded].round), b"", b"")
        return [(peer, news) for peer in listeners]
