"""Signs this node's state at each checkpoint, a log entry of kind CHECKPOINT. When a quorum has signed the same state, the
checkpoint is *certified*. The blocks of the log before it can then be deleted, with their batches (payloads of log entries). A
node that needs deleted blocks fetches that state instead."""

from __future__ import annotations

from dataclasses import dataclass

from consensus.bft import records
from consensus.bft.messages import CheckpointVote
from consensus.bft.payload import Payloads
from consensus.bft.recorder import Recorder
from consensus.bft.serving import Serving
from consensus.bft.state_transfer import StateTransfer
from consensus.bft.sync import Sync
from consensus.bft.tree import Tree
from consensus.core import NodeId, Out, SnapshotMeta


@dataclass(slots=True, eq=False)
class Checkpointing:
    """See the module docstring."""

    _peers: tuple[NodeId, ...]
    _tree: Tree
    _payloads: Payloads
    _sync: Sync
    _state_transfer: StateTransfer
    _recorder: Recorder
    _serving: Serving

    def snapshot_taken(self, meta: SnapshotMeta, now: int, out: Out) -> None:
        """Called when a snapshot is durable. If it was taken at a checkpoint that is not certified yet, vote for that
        checkpoint. The vote is sent even if it completes the certificate here, because the others need it for theirs."""
        vote = self._state_transfer.taken(meta, now)
        if vote is not None:
            self._recorder.record(out, now, records.own_checkpoint(vote))
            out.wait += [(peer, vote) for peer in self._peers]
        self.prune(now, out)

    def on_vote(self, sender: NodeId, message: CheckpointVote, now: int, out: Out) -> None:
        """Count a member's vote for a checkpoint. If that checkpoint or a later one is certified already, send the member the
        newest certificate."""
        if self._state_transfer.checkpoints.vote(sender, message) is not None:
            self.prune(now, out)
        elif self._state_transfer.certified(message):
            self._serving.show_checkpoint(sender, now, out)

    def offer(self, sender: NodeId, certificate: bytes, now: int, out: Out) -> None:
        """Use the checkpoint certificate that a member has sent. If this node still lacks blocks, fetch the state at the newest
        certified checkpoint. Raises CertificateError if the certificate is invalid."""
        self._state_transfer.checkpoints.offer(certificate)
        self.prune(now, out)
        if self._sync.behind:
            before = self._state_transfer.target
            target = self._state_transfer.add_target(sender, self._tree.committed.block.index)
            if target:
                self._recorder.record(out, now, (records.CHECKPOINT, target))
                self._state_transfer.recorded(self._recorder.ticket)
                self._request_batches(before or self._state_transfer.target, now)

    def _request_batches(self, above: int, now: int) -> None:
        """While a state is being fetched, request the missing batches of the pending blocks that end after entry `above`. Does
        nothing if there is no space for them."""
        # The others delete these batches after two more checkpoints, and fetching a large state can take longer. Without the
        # batches, this node would need the next state as soon as it has this one.
        if self._recorder.full or self._payloads.crowded:
            return
        for pending in self._sync.pending.values():
            if pending.certified and pending.block.index > above:
                self._sync.request_batches(self._payloads.missing(pending.block.payload), pending, 0, now)

    def prune(self, now: int, out: Out) -> None:
        """Let new files of the journal start from a later block, if there is one: that of the newest certified checkpoint, or
        that of this node's newest snapshot if it is older. Then delete old blocks and batches. The blocks since the old start of
        the journal are kept, so that members that are a little behind can still fetch them."""
        transfer, tree = self._state_transfer, self._tree
        transfer.update_deadline(now)
        anchor = transfer.anchor(tree)
        if anchor is None:
            return
        self._recorder.record(out, now, (records.CHECKPOINT, transfer.checkpoints.encoded()))
        out.certified = transfer.checkpoints.index
        root = transfer.move_anchor(tree, anchor)
        tree.prune(root)
        self._payloads.forget(root.block.index)
        # A batch that was deleted with an old block may be in an uncommitted block, too. This node may have voted for that block,
        # and must then have the batch. So store it again.
        for placed in tree.open.values():
            for author, kind, payload in placed.batches:
                self._payloads.add(author, kind, payload, now, fetched=True)
