"""How a node that takes no part in the rounds of the newest epoch learns what has happened.

- A *follower* is a node that is not in the committee: it is about to join, or has left. It signs nothing for the log. It asks the
  members regularly for their highest certificates, and fetches the blocks like a member that is behind (`sync`).
- A member that lacks the state with which its epoch began asks in the same way. The others may have deleted that state, and it
  then needs a later checkpoint.
- A node in an earlier epoch is sent the handover that ends it (`lineage`), by any node that notices.

All answers are certificates, so the node need not trust whoever sends them.
"""

from consensus.bft.epochs.last_blocks import LastBlocks
from consensus.bft.epochs.lineage import Lineage
from consensus.bft.messages import Certificates, Handover, NewsRequest
from consensus.bft.storage.ledger import Ledger
from consensus.core import NEVER, NodeId, Out
from consensus.marks import sometimes


class News:
    """See the module docstring. Without a `lineage`, there are no followers and no other epochs. Times in microseconds."""

    def __init__(self, ledger: Ledger, lineage: Lineage | None, last_blocks: LastBlocks) -> None:
        self._ledger = ledger
        self._last_blocks = last_blocks
        self._lineage = lineage
        self._epoch = ledger.committee.epoch
        self._interval = ledger.timing.resend // 2
        self._quiet_until: dict[NodeId, int] = {}
        """Peer -> time before which it is sent no further news or request. Any message of a peer can cause one."""
        self.deadline = NEVER
        """When to call `ask`."""

    def ask(self, now: int, out: Out) -> None:
        """Ask all members for news, if this node needs to."""
        ledger = self._ledger
        if ledger.is_member and not ledger.lacks_state:
            self.deadline = NEVER
            return
        self.deadline = now + self._interval
        request = self._request()
        out.now += [(peer, request) for peer in ledger.peers]

    def announce(self, out: Out) -> None:
        """Send the handover with which this epoch has begun to the members of both committees."""
        assert self._lineage is not None
        ended, begun = self._lineage.rosters[-2:]
        handover = Handover(ended.epoch, self._lineage.handovers[-1], self._last_blocks.high_qc(ended.epoch))
        out.now += [(name, handover) for name in dict.fromkeys((*begun.names, *ended.names)) if name != self._ledger.node]

    def on_request(self, sender: NodeId, message: NewsRequest, now: int, out: Out) -> None:
        """Send the highest certificates to a node in this epoch."""
        if not self._may_send(sender, now):
            return
        signed, checkpoints = self._ledger.state.last_signed, self._ledger.transfer.checkpoints
        # A later checkpoint would make the sender fetch the whole state, although it may lack only a few blocks.
        checkpoint = checkpoints.encoded() if checkpoints.index <= message.committed_index else b""
        out.now.append((sender, Certificates(self._epoch, signed.high_qc, signed.high_tc, checkpoint)))

    def on_other_epoch(self, sender: NodeId, epoch: int, now: int, out: Out) -> None:
        """Handle a message of another epoch: whichever of the two nodes is behind needs a handover."""
        if not self._may_send(sender, now):
            return
        if epoch > self._epoch:
            out.now.append((sender, self._request()))
            return
        assert self._lineage is not None
        for handover in self._lineage.handovers_from(epoch)[:1]:
            sometimes("a node in an earlier epoch is sent the handover that ends it")
            out.now.append((sender, Handover(epoch, handover, self._last_blocks.high_qc(epoch))))

    def _request(self) -> NewsRequest:
        return NewsRequest(self._epoch, self._ledger.tree.committed.block.index)

    def _may_send(self, peer: NodeId, now: int) -> bool:
        if now < self._quiet_until.get(peer, 0):
            return False
        self._quiet_until[peer] = now + self._interval // 4
        return True
