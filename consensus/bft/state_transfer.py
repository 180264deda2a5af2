"""Checkpoints of one node, and state transfer. At a checkpoint, a log entry of kind CHECKPOINT, the members sign the hash of
their state. The signatures of a quorum are the checkpoint's certificate. A node may be so far behind that its peers have deleted
the blocks that it needs. It then fetches the state of a certified checkpoint instead.

A *target* is a certified checkpoint whose state this node is fetching. Its certificate, which contains the checkpoint's block, is
recorded before the snapshot is fetched. So after a power loss, the journal always contains the block from which to continue,
whether the snapshot was stored or not. A new target is always ahead of the earlier ones. Otherwise a Byzantine peer could offer
older and older states, and the node might never catch up (compare CVE-2025-24371 of CometBFT).

The *anchor* is the block from which the journal starts; a snapshot covers everything up to it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from consensus.bft.block import Block
from consensus.bft.certificates import CheckpointCertificate, read_checkpoint
from consensus.bft.checkpoints import Checkpoints, read_header
from consensus.bft.committee import Committee
from consensus.bft.messages import CheckpointVote
from consensus.bft.signing import Keyring
from consensus.bft.tree import Placed, Tree
from consensus.core import NEVER, NodeId, Out, SnapshotMeta
from consensus.marks import sometimes

_VOTE_RESEND_FACTOR: Final = 4
"""This node's votes for uncertified checkpoints are resent after `resend` times this factor."""


class StateTransfer:
    """See the module docstring. Times in microseconds."""

    def __init__(self, node: NodeId, committee: Committee, keyring: Keyring, resend: int) -> None:
        self.checkpoints = Checkpoints(committee, keyring, node)
        self.snapshot_index = 0
        """Log index of this node's newest snapshot; 0 if there is none."""
        self.deadline = NEVER
        """When to call `timeout`."""
        self._members = committee.members
        self._resend = resend
        self._anchor_index = 0
        self._anchor_digest = b""
        self._marks: dict[int, Block] = {}
        """Index -> block of the marks (DIGEST and CHECKPOINT entries) that were delivered but not applied yet."""
        self._digests: dict[int, bytes] = {}
        """Index -> digest of the block, for the marks that were applied after the entry at `snapshot_index`."""
        self._snapshot_block = b""
        """Digest of the block at this node's newest snapshot. Empty if there is none since the start."""
        self._targets: dict[int, tuple[CheckpointCertificate, Block]] = {}
        """Index -> (certificate, block) of the targets."""
        self._sources: list[NodeId] = []
        """The peers from which the newest target's state is requested in turn."""
        self._tries = 0
        self._ticket = 0
        """Number of the journal write (`Out.ticket`) that contains the newest target's certificate; 0 once it is durable."""
        self._vote_at = NEVER
        self._fetch_at = NEVER

    @property
    def target(self) -> int:
        """Log index of the checkpoint whose state is being fetched; 0 if there is none."""
        return max(self._targets, default=0)

    def open_certificates(self) -> list[bytes]:
        """Return the encoded certificates of all targets, the newest last."""
        return [self._targets[index][0].encode() for index in sorted(self._targets)]

    # ------------------------------------------------------------------------------------------- own checkpoints

    def delivered(self, block: Block) -> None:
        """Called when the entries of a block were handed out to be applied."""
        if block.mark:
            self._marks[block.index] = block

    def applied(self, index: int, digest: bytes) -> None:
        """Called when entry `index` was applied. `digest` is the hash of the state after it. Does nothing unless the entry is a
        mark."""
        block = self._marks.pop(index, None)
        for older in [older for older in self._marks if older < index]:
            del self._marks[older]
        if block is not None:
            self._digests[index] = block.digest
            self.checkpoints.applied(index, digest, block)

    def taken(self, meta: SnapshotMeta, now: int) -> CheckpointVote | None:
        """Called when a snapshot is durable. If it was taken at a checkpoint, vote for that checkpoint and return the vote.
        Return None if no new vote is needed (`Checkpoints.taken`)."""
        self.snapshot_index = max(self.snapshot_index, meta.index)
        self._snapshot_block = self._digests.get(meta.index, self._snapshot_block)
        self._digests = {index: digest for index, digest in self._digests.items() if index > meta.index}
        vote = self.checkpoints.taken(meta)
        self.update_deadline(now)
        return vote

    def update_deadline(self, now: int) -> None:
        """Update `deadline` after the votes or the targets have changed."""
        if not self.checkpoints.own_votes():
            self._vote_at = NEVER
        elif self._vote_at == NEVER:
            self._vote_at = now + _VOTE_RESEND_FACTOR * self._resend
        self.deadline = min(self._vote_at, self._fetch_at)

    def timeout(self, now: int, peers: Sequence[NodeId], out: Out) -> None:
        """Do what is due: resend this node's votes for checkpoints to `peers`, request the target's state again."""
        if now >= self._vote_at:
            self._vote_at = NEVER
            for vote in self.checkpoints.own_votes():
                sometimes("a vote for a checkpoint is sent again")
                out.wait += [(peer, vote) for peer in peers]
        if now >= self._fetch_at:
            self._fetch(now, out)
        self.update_deadline(now)

    def certified(self, vote: CheckpointVote) -> bool:
        """Whether the checkpoint of this vote, or a later one, is certified already. The sender of the vote may then lack the
        newest certificate."""
        return read_checkpoint(vote.checkpoint).index <= self.checkpoints.index

    def evidence(self) -> list[dict[str, Any]]:
        """Return the members that have signed two states of one checkpoint, in the format of `votes.Evidence.show`."""
        return [
            {
                "node": conflict.node,
                "round": read_checkpoint(conflict.first.checkpoint).round,
                "kind": "checkpoint",
                "first": (conflict.first.checkpoint + conflict.first.signature).hex(),
                "second": (conflict.second.checkpoint + conflict.second.signature).hex(),
            }
            for conflict in self.checkpoints.conflicts
        ]

    # ---------------------------------------------------------------------------------------------- journal start

    def anchor(self, tree: Tree) -> Placed | None:
        """Return the block that can become the next anchor, or None if there is none above the present one. This node must have a
        snapshot there or later, and a checkpoint there or later must be certified."""
        certificate = self.checkpoints.certificate()
        if certificate is None:
            return None
        # If this node's disk is slow, the newest certified checkpoint may always be after its newest snapshot.
        certified = certificate.checkpoint
        placed = tree.get(certified.block if certified.index <= self.snapshot_index else self._snapshot_block)
        return placed if placed is not None and placed.block.index > self._anchor_index else None

    def move_anchor(self, tree: Tree, anchor: Placed) -> Placed:
        """Set the anchor. Return the oldest block that must be kept: the previous anchor. So a peer that is only a little behind
        can fetch blocks and needs no whole state."""
        before = tree.get(self._anchor_digest)
        self._anchor_index, self._anchor_digest = anchor.block.index, anchor.block.digest
        return anchor if before is None else before

    def anchor_block(self, tree: Tree) -> Placed:
        """Return the block from which the journal starts."""
        return tree.get(self._anchor_digest) or tree.root

    def has_checkpoint_above(self, height: int) -> bool:
        """Whether there is a certified checkpoint above `height`."""
        certificate = self.checkpoints.certificate()
        return certificate is not None and certificate.checkpoint.height > height

    # --------------------------------------------------------------------------------------------- state transfer

    def add_target(self, sender: NodeId, delivered: int) -> bytes:
        """Make the newest certified checkpoint a target, because `sender` has deleted the blocks that this node needs. Return its
        certificate; the caller records it and then calls `recorded`. Return empty bytes if the checkpoint is not ahead of all
        targets and of this node's log. `delivered`: index of the last committed log entry, even if it is not delivered yet."""
        certificate = self.checkpoints.certificate()
        if certificate is None or certificate.checkpoint.index <= max(delivered, self.target):
            return b""
        sometimes("a node is so far behind that it fetches the state of others")
        self._targets[certificate.checkpoint.index] = (certificate, read_header(certificate))
        signers = [signer for signer, _ in certificate.signatures]
        self._sources = [peer for peer in dict.fromkeys((sender, *signers)) if peer in self._members]
        self._tries = 0
        return self.checkpoints.encoded()

    def recorded(self, ticket: int) -> None:
        """Note the ticket (number) of the journal record that contains the newest target's certificate."""
        self._ticket = ticket
        self._fetch_at = NEVER

    def persisted(self, ticket: int, now: int, out: Out) -> None:
        """Start to fetch the target's state once its certificate is durable."""
        if self._targets and self._ticket and ticket >= self._ticket:
            self._ticket = 0
            self._fetch(now, out)
            self.update_deadline(now)

    def _fetch(self, now: int, out: Out) -> None:
        if not self._targets:
            self._fetch_at = NEVER
            return
        certificate, _ = self._targets[self.target]
        if self._tries:
            sometimes("a state is requested again, from another peer")
        peer = self._sources[self._tries % len(self._sources)]
        self._tries += 1
        out.install = (peer, certificate.checkpoint.meta(self._members))
        self._fetch_at = now + self._resend

    def reached(self, index: int, now: int) -> None:
        """Drop the targets that are not needed any more, because entries up to `index` were delivered."""
        if self._targets:
            for target in [target for target in self._targets if target <= index]:
                del self._targets[target]
            if not self._targets:
                self._fetch_at = NEVER
                self._ticket = 0
                self.update_deadline(now)

    def installed(self, meta: SnapshotMeta) -> Block | None:
        """Called when a fetched snapshot is durable and restored. Return the block from which to continue, or None if the
        snapshot is not of a target."""
        self.snapshot_index = max(self.snapshot_index, meta.index)
        if meta.index not in self._targets:
            return None
        block = self._targets[meta.index][1]
        self._snapshot_block = block.digest
        return block
