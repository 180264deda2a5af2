"""Fetches a block that its leader has kept from this node, so that the node can still vote for it.

A leader may send its block, and its own vote, to just enough members for a certificate. The others then have all votes but one,
and stay behind in the round. If the next leader is among them, its turn is skipped, and it gets the blame.

So a node that lacks only one vote for a block that it has not seen requests the block from the voters, and adds its own vote. It
does not see the leader's signature, and need not: one of these voters is honest and has checked it. The safety rules apply as to
any other vote. A block with fewer votes is not fetched, because that would save the turn of a leader that deserves to lose it.
"""

from typing import Final

from consensus.bft.chain import Leader
from consensus.bft.messages import Vote
from consensus.bft.storage.ledger import Ledger
from consensus.bft.storage.sync import Synchronizer
from consensus.bft.votes import Votes
from consensus.core import NEVER, NodeId
from consensus.marks import sometimes

PATIENCE_US: Final = 200
"""The request waits this long. A busy node may find the proposal among the messages that have arrived together with the votes."""


class Withheld:
    """See the module docstring. At most one block is requested for each round."""

    def __init__(self, ledger: Ledger, sync: Synchronizer, leader: Leader) -> None:
        self._state = ledger.state
        self._tree = ledger.tree
        self._needed = max(ledger.committee.quorum - 1, ledger.committee.honest)
        self._sync = sync
        self._leader = leader
        self._round = 0
        self._voters: list[NodeId] = []
        self.block = b""
        """The digest of the latest block that seemed to be withheld."""
        self.deadline = NEVER
        """When to call `request`."""

    def saw_vote(self, vote: Vote, votes: Votes, now: int) -> None:
        """Look at a vote of the current round or a later one, which `votes` has counted."""
        if vote.round <= self._round or self._tree.get(vote.block) is not None:
            return
        voters = votes.voters(vote.round, vote.block, self._needed)
        if voters:
            self._round, self.block, self._voters = vote.round, vote.block, voters
            self.deadline = now + PATIENCE_US

    def request(self, now: int) -> None:
        """Request the block if it is still missing. Its leader is asked after the other voters."""
        self.deadline = NEVER
        tree = self._tree
        if self._round <= tree.committed.block.round or self._sync.left_behind():
            return
        if tree.get(self.block) is not None or self.block in self._sync.pending:
            return
        sometimes("a node requests a block for which others have voted, but which it has not seen")
        tip = tree.get(self._state.high_qc.block) or tree.committed
        suspect = self._leader(tip.block, self._round)
        self._sync.request_block(self.block, self._round, [voter for voter in self._voters if voter != suspect], now)
