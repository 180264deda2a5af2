"""Verifies received blocks and adds them to the tree of verified blocks (`tree`). A block is *pending* until its parent is in the
tree and its batches (payloads of its log entries) are stored on this node. Requests missing parents and batches."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from consensus.bft import chain, records
from consensus.bft.block import Block, decode_block
from consensus.bft.certificates import QuorumCertificate
from consensus.bft.committee import Committee
from consensus.bft.committing import Committing
from consensus.bft.messages import Blocks, Rejected
from consensus.bft.payload import Payloads
from consensus.bft.persistent import PersistentState
from consensus.bft.recorder import Recorder
from consensus.bft.sync import MOST_AHEAD, MOST_BLOCKS, PendingBlock, Sync
from consensus.bft.timing import SafetyViolation, Timing
from consensus.bft.tree import Placed, Tree
from consensus.bft.votes import CertificateVerifier
from consensus.bft.voting import Voting
from consensus.core import NodeId, Out, Record
from consensus.marks import sometimes

Leader = Callable[[Block, int], NodeId]
"""Takes a block and a round. Returns the leader: the only member that may propose a child of that block in that round."""

_MOST_PENDING: Final = 256
"""A node with a full disk fetches no more blocks when it has this many pending ones."""


@dataclass(slots=True, eq=False)
class Placing:
    """See the module docstring. `_rejected` counts invalid blocks by reason."""

    _committee: Committee
    _timing: Timing
    _leader: Leader
    _verifier: CertificateVerifier
    _state: PersistentState
    _tree: Tree
    _payloads: Payloads
    _sync: Sync
    _recorder: Recorder
    _committing: Committing
    _voting: Voting
    _rejected: Counter[str]

    # ------------------------------------------------------------------------------------------ requests for blocks

    def request(self, qc: QuorumCertificate, sources: tuple[NodeId, ...], now: int) -> None:
        """Request the block of a verified certificate (votes of a quorum for the block) from `sources` first, then from its
        voters, then from the other members. Does nothing if a block of that round or a later one is committed, or if
        `left_behind` is true."""
        if qc.round > self._tree.committed.block.round and not self.left_behind():
            self._sync.request_block(qc.block, qc.round, (*sources, *(signer for signer, _ in qc.votes)), now)

    def request_highest(self, now: int) -> None:
        """Request the block of the highest certificate if it is not in the tree."""
        if self._tree.get(self._state.high_qc.block) is None:
            self.request(self._state.high_qc, (), now)

    def left_behind(self) -> bool:
        """Whether this node has a full disk and many pending blocks. Such a node fetches no more blocks until it has disk space.
        The other members commit blocks without it."""
        return self._recorder.full and len(self._sync.pending) >= _MOST_PENDING

    def resume(self, now: int, out: Out) -> None:
        """Request the batches and blocks that were not fetched while the disk was full. Called when it has space again."""
        for digest in list(self._sync.pending):
            self.place(digest, now, out)
        self.request_highest(now)

    def on_blocks(self, sender: NodeId, message: Blocks, now: int, out: Out) -> None:
        """Handle a reply to a request for blocks. Raises Rejected, BlockError or CertificateError if it is invalid."""
        # The reply starts with the newest block, then come its parent, grandparent and so on. Validate all of them before keeping
        # any. Otherwise an invalid ancestor could leave a pending block whose parent is never requested: pending blocks are not
        # requested again, so no other reply would bring its ancestors.
        if self.left_behind():
            return
        taken: list[PendingBlock] = []
        expected = b""
        for encoded in message.blocks[:MOST_BLOCKS]:
            block = decode_block(encoded)
            if block.digest != expected and not self._sync.wants_block(block.digest):
                break
            if self._tree.get(block.digest) is not None or block.epoch != self._committee.epoch:
                break
            justify = self._verifier.qc(block.justify)
            if justify.round >= block.round:
                raise Rejected("a block whose round is not above its parent's")
            taken.append(PendingBlock(block, justify, sender, False))
            expected = justify.block
        for pending in taken:
            self._sync.add_pending(pending)
            if self._tree.get(pending.justify.block) is None:
                self.request(pending.justify, (sender,), now)
        if taken:
            self.place(taken[-1].block.digest, now, out)

    # --------------------------------------------------------------------------------------------- into the tree

    def place(self, digest: bytes, now: int, out: Out) -> None:
        """Move a pending block into the tree if its parent is in the tree and its batches are stored. Then do the same for its
        pending descendants. Vote for blocks that were received as proposals, not as replies to requests. Drop invalid blocks.
        Request missing parents and batches."""
        todo = [digest]
        while todo:
            digest = todo.pop()
            pending = self._sync.pending.get(digest)
            if pending is None:
                continue
            block = pending.block
            committed_round = self._tree.committed.block.round
            if block.round <= committed_round or pending.justify.round < committed_round:
                self._sync.drop(digest)
                continue
            parent = self._tree.get(pending.justify.block)
            if parent is None:
                self.request(pending.justify, (pending.sender,), now)
                continue
            # Check this before fetching any batches. Otherwise a member that does not lead the round, or that makes blocks which
            # are too large, could make every node fetch and record useless batches.
            if self._leader(parent.block, block.round) != block.author:
                self._sync.drop(digest)
                self._rejected["a block whose author does not lead its round"] += 1
                continue
            missing = self._payloads.missing(block.payload)
            missing_set = set(missing)
            sizes = [self._payloads.size(batch) for batch in block.payload if batch not in missing_set]
            if len(block.payload) > 1 and sum(sizes) > self._timing.block_bytes:
                self._sync.drop(digest)
                self._rejected["a block whose batches have too many bytes"] += 1
                continue
            if missing:
                self._fetch_batches(pending, missing, now)
                continue
            self._sync.drop(digest)
            if chain.why_invalid(block, parent.block, sizes, self._committee, self._timing):
                self._rejected["a block with a field that does not follow from its parent"] += 1
                continue
            placed = self.add(block, parent, now, out)
            self._committing.certify(parent, now, out)
            if digest == self._state.high_qc.block:
                self._committing.certify(placed, now, out)
            if pending.proposed:
                self._voting.vote_if_allowed(placed, pending.tc, now, out)
            todo += self._sync.children(digest)

    def add(self, block: Block, parent: Placed, now: int, out: Out) -> Placed:
        """Write a verified block to the journal, add it to the tree, and return its `Placed`. Raises SafetyViolation if one of
        its batches is not stored."""
        batches: list[tuple[NodeId, int, bytes]] = []
        batch_records: list[Record] = []
        for digest in block.payload:
            batch = self._payloads.get(digest)
            if batch is None:
                raise SafetyViolation(f"batch {digest.hex()[:8]} of a block is not stored, but the block is added to the tree")
            batches.append(batch)
            if self._payloads.is_ordered(digest):
                sometimes("a committed batch is in a second block, and is recorded again")
                batch_records.append(records.batch(*batch))
        self._recorder.record(out, now, *batch_records, (records.BLOCK, block.encoded))
        return self._tree.add(block, parent, batches, self._recorder.ticket)

    def _fetch_batches(self, pending: PendingBlock, missing: list[bytes], now: int) -> None:
        """Request the missing batches of a pending block and of its next pending descendants."""
        if self._recorder.full:
            sometimes("a block is not placed: the disk has no space for its batches")
            return
        delay = self._timing.resend // 8 if pending.proposed and not pending.certified else 0
        self._sync.request_batches(missing, pending, delay, now)
        todo, ahead = self._sync.children(pending.block.digest), 0
        while todo and ahead < MOST_AHEAD:
            ahead += 1
            later = self._sync.pending[todo.pop()]
            if later.certified:  # otherwise anybody could have made this block, with any batches (see `place`)
                self._sync.request_batches(self._payloads.missing(later.block.payload), later, 0, now)
            todo += self._sync.children(later.block.digest)
