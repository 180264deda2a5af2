"""Lets a node that is only a few blocks behind finish an epoch by the log, so that it need not fetch the whole state.

A follower learns of blocks a little later than the members, so the handover usually reaches it before the end of the epoch does.
The members therefore keep the blocks of the ended epoch for some seconds, and send its highest certificate with the handover. The
node fetches the blocks as usual (`sync`), and enters the next epoch when it has delivered them all, or has waited too long.
"""

from typing import Final

from consensus.bft.certificates import decode_checkpoint
from consensus.bft.messages import BatchRequest, BlockRequest, Handover
from consensus.bft.storage.ledger import Ledger
from consensus.bft.storage.sync import Responder
from consensus.core import NEVER, NodeId, Out
from consensus.marks import sometimes

WAIT_US: Final = 1_000_000
"""The longest time for which a node postpones the next epoch. That epoch may need its votes."""
KEEP_US: Final = 10_000_000
"""For how long a node keeps the blocks of the previous epoch."""


class LastBlocks:
    """See the module docstring. `responder` answers the requests for the blocks of `ledger`. Times in microseconds."""

    def __init__(self, ledger: Ledger, responder: Responder) -> None:
        self._ledger = ledger
        self._responder = responder
        self._ended: Ledger | None = None
        self._ended_responder = responder
        self._kept_until = 0
        self._handover = b""
        """The verified handover of this epoch, while this node fetches the blocks up to it."""
        self._end_index = 0
        self.deadline = NEVER
        """When to call `finish` at the latest."""

    # ---------------------------------------------------------------------------- a node that has the last blocks

    def keep(self, ended: Ledger, now: int) -> None:
        """Go on serving the blocks of the previous epoch, if this node has committed its end."""
        if ended.has_ended:
            self._ended, self._ended_responder, self._kept_until = ended, Responder(ended), now + KEEP_US

    def expire(self, now: int) -> None:
        """Drop these blocks if their time is over."""
        if now >= self._kept_until:
            self._ended, self._ended_responder = None, self._responder

    def high_qc(self, epoch: int) -> bytes:
        """Return the highest certificate of an ended epoch, or empty bytes if this node does not have its blocks."""
        ended = self._ended
        return ended.state.last_signed.high_qc if ended is not None and ended.committee.epoch == epoch else b""

    def on_block_request(self, sender: NodeId, message: BlockRequest, now: int, out: Out) -> None:
        """Send the requested blocks, of whichever epoch they are."""
        if self._ended is not None and self._ended.tree.get(message.block) is not None:
            self._ended_responder.on_block_request(sender, message, now, out)
        else:
            self._responder.on_block_request(sender, message, now, out)

    def on_batch_request(self, sender: NodeId, message: BatchRequest, now: int, out: Out) -> None:
        """Send the requested batches, of whichever epoch they are."""
        self._responder.on_batch_request(sender, message, now, out)
        if self._ended is not None:
            others = [digest for digest in message.digests if self._ledger.payloads.get(digest) is None]
            self._ended_responder.on_batch_request(sender, BatchRequest(others), now, out)

    # ------------------------------------------------------------------------------------- a node that lacks them

    def on_handover(self, message: Handover, now: int) -> bool:
        """Handle the handover that ends this epoch. Return True if the caller should fetch the blocks up to `message.high_qc`.
        Raises CertificateError if the handover is invalid."""
        checkpoints = self._ledger.transfer.checkpoints
        if self._handover:
            return bool(message.high_qc)
        if not message.high_qc or self._ledger.lacks_state:
            checkpoints.offer(message.certificate)
            return False

        certificate = decode_checkpoint(message.certificate)
        checkpoints.verify(certificate)
        self._handover, self._end_index, self.deadline = message.certificate, certificate.checkpoint.index, now + WAIT_US
        return True

    def finish(self, now: int) -> None:
        """Let the postponed handover take effect, if there is no reason to wait any longer."""
        if self._ledger.delivered_index < self._end_index:
            if now < self.deadline:
                return
            sometimes("a node gives up waiting for the last blocks of an epoch")
        self._ledger.transfer.checkpoints.offer(self._handover)
        self._handover, self.deadline = b"", NEVER
