"""Everything that a member stores, and that its journal and newest snapshot can rebuild: verified blocks with their batches, the
last signed messages, and checkpoints.

A block is *added* when it is verified, *committed* when it has a certified child in the next round, and *delivered* (its entries
are handed out to be applied) when it is also durable. It is deleted after a later checkpoint is certified.

The *anchor* or *base* is the block from which the journal starts. A snapshot covers all entries up to it.
"""

from collections import deque
from collections.abc import Iterable, Sequence

from consensus.bft import rules
from consensus.bft.block import Block, genesis
from consensus.bft.certificates import (
    CertificateError,
    CheckpointCertificate,
    QuorumCertificate,
    decode_checkpoint,
    read_checkpoint,
)
from consensus.bft.committee import Committee
from consensus.bft.policy.waits import Waits
from consensus.bft.signing import Keyring
from consensus.bft.storage import records
from consensus.bft.storage.checkpoints import StateTransfer, read_header
from consensus.bft.storage.payload import Payloads
from consensus.bft.storage.records import JournalContents, JournalWriter, PersistentState
from consensus.bft.storage.tree import Tree, TreeBlock
from consensus.bft.timing import SafetyViolation, Timing
from consensus.core import NodeId, Out, Record, SnapshotMeta, encode_entry
from consensus.marks import sometimes


class Ledger:
    """See the module docstring. Times in microseconds."""

    def __init__(self, node: NodeId, committee: Committee, keyring: Keyring, timing: Timing) -> None:
        self.node = node
        self.committee = committee
        self.keyring = keyring
        self.is_member = node in committee.members
        """False on a follower (`news`)."""
        self.peers = tuple(member for member in committee.members if member != node)
        self.timing = timing
        self.waits = Waits(timing)
        self.state = PersistentState(committee)
        self.tree = Tree(genesis(committee))
        self.payloads = Payloads(committee, node, timing.author_bytes)
        self.transfer = StateTransfer(node, committee, keyring, timing.resend)
        self.journal = JournalWriter(self.tree, timing.deferred_bytes)
        self.delivered_index = 0
        """Log index of the last entry that was delivered."""
        self._to_deliver: deque[TreeBlock] = deque()
        """The committed blocks whose entries are not delivered yet, oldest first."""
        self._anchor_index = 0
        self._anchor_digest = b""
        self._unsigned_end: SnapshotMeta | None = None
        """The snapshot at the end of the epoch, if this member has taken it while it had to be silent."""

    @property
    def lacks_state(self) -> bool:
        """Whether this node has yet to fetch the state with which the epoch began, or a later one."""
        return self.delivered_index < self.committee.start_index

    @property
    def has_ended(self) -> bool:
        """Whether the block that ends the epoch is committed."""
        return self.tree.committed.block.ending is not None

    def take_over(self, earlier: Ledger) -> None:
        """Begin where the ledger of the previous epoch has stopped."""
        self.journal.take_over(earlier.journal)
        self.state.forgot = earlier.state.forgot
        self.delivered_index = earlier.delivered_index
        self.transfer.snapshot_index = earlier.transfer.snapshot_index
        self._move_anchor(self.tree.root)  # so that the epoch's first checkpoint does not delete all blocks before it

    # --------------------------------------------------------------------------------- add, commit, deliver

    def add(self, block: Block, parent: TreeBlock, now: int, out: Out) -> TreeBlock:
        """Write a verified block to the journal, add it to the tree, and return its `TreeBlock`. Raises SafetyViolation if one of
        its batches is not stored."""
        batches: list[tuple[NodeId, int, bytes]] = []
        batch_records: list[Record] = []
        for digest in block.payload:
            batch = self.payloads.get(digest)
            if batch is None:
                raise SafetyViolation(f"batch {digest.hex()[:8]} of a block is not stored, but the block is added to the tree")
            batches.append(batch)
            if self.payloads.is_ordered(digest):
                sometimes("a committed batch is in a second block, and is recorded again")
                batch_records.append(records.batch(*batch))
        self.journal.record(out, now, *batch_records, (records.BLOCK, block.encoded))
        return self.tree.add(block, parent, batches, self.journal.ticket)

    def certify(self, placed: TreeBlock, now: int, out: Out) -> None:
        """Mark a block in the tree as certified. This may commit its parent."""
        if placed.certified:
            return
        placed.certified = True
        parent = placed.parent
        if parent is not None and rules.commits(parent.block.round, placed.block.round):
            self._commit(parent, placed, now, out)

    def _commit(self, target: TreeBlock, child: TreeBlock, now: int, out: Out) -> None:
        """Commit `target` and its ancestors. `child` is the block that contains the certificate of `target`."""
        if target.block.round <= self.tree.committed.block.round:
            return
        path = self.tree.commit(target)
        for placed, next_placed in zip(path, [*path[1:], child], strict=True):
            if placed.block.mark:
                # A mark is an entry at which a snapshot may be taken. To find the snapshot's block, recovery needs the
                # certificate of the block, which is in the child. So the entries are delivered only when the child is durable.
                placed.ticket = next_placed.ticket
        if len(path) > 1:
            sometimes("a block is committed together with its uncommitted ancestors")
        self._mark_ordered(path)
        self._to_deliver.extend(path)
        self.deliver(now, out)

    def _mark_ordered(self, path: Sequence[TreeBlock]) -> None:
        """Mark the batches of newly committed blocks as ordered, so that they are not proposed again."""
        for placed in path:
            self.payloads.ordered(placed.block.payload, placed.block.index)

    def deliver(self, now: int, out: Out) -> None:
        """Hand out the entries that are committed *and* durable on this node, to be applied."""
        if self.lacks_state:
            return
        queue, durable = self._to_deliver, self.journal.durable
        while queue and queue[0].ticket <= durable:
            placed = queue.popleft()
            block = placed.block
            index = block.index - len(block.payload) - (1 if block.mark else 0)
            for _, kind, payload in placed.batches:
                index += 1
                out.committed.append(encode_entry(index, block.round, kind, payload))
            if block.mark:
                index += 1
                out.committed.append(encode_entry(index, block.round, block.mark, b""))
            if index != block.index or index < self.delivered_index:
                raise SafetyViolation(
                    f"{self.node}: the block of round {block.round} ends at entry {index}; expected {block.index}, and at "
                    f"least {self.delivered_index}"
                )
            self.delivered_index = index
            self.transfer.delivered(block)
            self.transfer.reached(index, now)
        if queue:
            sometimes("committed blocks wait until they are durable on this node")

    # -------------------------------------------------------------------------------------------- snapshots

    def snapshot_taken(self, meta: SnapshotMeta, now: int, out: Out) -> None:
        """Called when a snapshot is durable. If it was taken at a checkpoint that is not certified yet, vote for that
        checkpoint. The vote is sent even if it completes the certificate here, because the others need it for theirs."""
        # Snapshots lag behind the log. So a node that has rejoined may still reach a checkpoint that it signed before it forgot.
        may_sign = not self.state.forgot and meta.term > self.state.rejoined_round
        if self.has_ended and meta.index == self.tree.committed.block.index:
            # No later checkpoint will come. A member cannot have signed this one before it forgot, because it follows the nonce.
            may_sign = not self.state.forgot
            self._unsigned_end = None if may_sign else meta
        vote = self.transfer.taken(meta, now, may_sign and self.is_member)
        if vote is not None:
            self.journal.record(out, now, records.own_checkpoint(vote))
            out.wait += [(peer, vote) for peer in self.peers]
        self.prune(now, out)

    def fetch_first_state(self, handover: CheckpointCertificate, old_members: tuple[NodeId, ...], now: int, out: Out) -> None:
        """Begin to fetch the state with which the epoch began. `handover` has ended the previous epoch, whose committee consisted
        of `old_members`."""
        meta = handover.checkpoint.meta(old_members)
        self.transfer.add_first_target(meta, self.tree.root.block, [signer for signer, _ in handover.signatures])
        # Fetching begins when this record is durable, and with it the handover. Otherwise a power cut could leave a snapshot
        # that does not fit the journal.
        self.journal.record(out, now, (records.BASE, self.tree.root.block.encoded))
        self.transfer.recorded(self.journal.ticket)

    def rejoined(self, now: int, out: Out) -> None:
        """Called when this member may sign again."""
        if self._unsigned_end is not None:
            self.snapshot_taken(self._unsigned_end, now, out)

    def install(self, meta: SnapshotMeta, now: int, out: Out) -> bytes:
        """Continue from a snapshot that was fetched and restored. Return the digest of the last block that it covers. The caller
        then moves the pending children of that block into the tree and calls `deliver`. Raises SafetyViolation if this snapshot
        was not requested."""
        header = self.transfer.installed(meta)
        if header is None:
            raise SafetyViolation(f"{self.node}: a snapshot at entry {meta.index} was installed, but not requested")
        tree = self.tree
        placed = tree.get(header.digest)
        self._to_deliver.clear()
        self.delivered_index = meta.index
        if placed is None:
            self._move_anchor(tree.restart(header))
            self.payloads.clear_queues()
        elif placed.block.round > tree.committed.block.round:
            sometimes("a state is installed, and its block is already in the tree")
            self._mark_ordered(tree.commit(placed))
        else:
            # Later blocks are already committed, but their entries were not delivered. Deliver those after the snapshot.
            self._to_deliver.extend(reversed(tree.path_above(placed)))
        self.transfer.reached(meta.index, now)
        self.journal.record(out, now, (records.BASE, header.encoded))
        return header.digest

    @property
    def anchor(self) -> TreeBlock:
        """The block from which the journal starts."""
        return self.tree.get(self._anchor_digest) or self.tree.root

    def prune(self, now: int, out: Out) -> None:
        """Let new files of the journal start from a later block, if there is one: that of the newest certified checkpoint, or
        that of this node's newest snapshot if it is older. Then delete old blocks and batches. The blocks since the old start of
        the journal are kept, so that members that are a little behind can still fetch them."""
        transfer, tree = self.transfer, self.tree
        transfer.update_deadline(now)
        anchor = tree.get(transfer.covered_block())
        if anchor is None or anchor.block.index <= self._anchor_index:
            return
        self.journal.record(out, now, (records.CHECKPOINT, transfer.checkpoints.encoded()))
        out.certified = transfer.checkpoints.index
        root = self._move_anchor(anchor)
        tree.prune(root)
        self.payloads.forget(root.block.index)
        # A batch that was deleted with an old block may be in an uncommitted block, too. This node may have voted for that block,
        # and must then have the batch. So store it again.
        for placed in tree.open.values():
            for author, kind, payload in placed.batches:
                self.payloads.add(author, kind, payload, now, fetched=True)

    def _move_anchor(self, anchor: TreeBlock) -> TreeBlock:
        """Set the anchor. Return the oldest block that must be kept: the previous anchor. So a peer that is only a little behind
        can fetch blocks and needs no whole state."""
        before = self.tree.get(self._anchor_digest)
        self._anchor_index, self._anchor_digest = anchor.block.index, anchor.block.digest
        return anchor if before is None else before

    # --------------------------------------------------------------------------------------------- recovery

    def all_records(self) -> list[Record]:
        """Return the records from which, with the newest snapshot, `recover` rebuilds the ledger: the anchor, checkpoint
        certificates, later blocks, batches, the last commit, this node's checkpoint votes and last signed messages, and whether
        it has forgotten earlier ones."""
        tree, transfer, payloads = self.tree, self.transfer, self.payloads
        anchor = self.anchor
        found: list[Record] = [(records.BASE, anchor.block.encoded)]
        if self.state.forgot:
            found.append(records.forgotten())
        # First come the certificates of checkpoints whose states are being fetched. After a restart, the newest snapshot may
        # be one of these states, and `recover` then needs its certificate. The newest certificate comes last.
        for encoded in (*transfer.open_certificates(), transfer.checkpoints.encoded()):
            if encoded and (records.CHECKPOINT, encoded) not in found:
                found.append((records.CHECKPOINT, encoded))
        written: set[bytes] = set()
        for placed in tree.above(anchor.block.digest):
            for digest, batched in zip(placed.block.payload, placed.batches, strict=True):
                if digest not in written:
                    found.append(records.batch(*batched))
                    written.add(digest)
            found.append((records.BLOCK, placed.block.encoded))
        for digest, author, kind, payload in payloads.stored():
            # Batches of committed blocks up to the anchor are kept only to send them to peers, so the journal does not need
            # them. If a later block contains one of them again, `add` records the batch again with that block.
            if digest not in written and not payloads.is_ordered(digest):
                found.append(records.batch(author, kind, payload))
        found.append((records.COMMIT, tree.committed.block.digest))
        found += [records.own_checkpoint(vote) for vote in transfer.checkpoints.own_votes()]
        found.append(self.state.last_signed.record())
        # Once the anchor has reached that round, no checkpoint up to there is applied again.
        if not self.state.forgot and self.state.rejoined_round > anchor.block.round:
            found.append(records.rejoined(self.state.rejoined_round))
        return found

    def forget(self) -> Record:
        """Stop signing, and drop the messages that would be resent. Return the record that has the same effect on `recover`."""
        self.state.forgot = True
        self.state.last_signed.drop_messages()
        self.transfer.checkpoints.drop_own_votes()
        return records.forgotten()

    def recover(self, journal: Iterable[Record], snapshot: SnapshotMeta | None) -> list[Record]:
        """Rebuild a new ledger from its journal and its newest snapshot. Return records that are missing in the journal and must
        be written. Raises ValueError if the journal contradicts itself or does not match the snapshot."""
        first = self.tree.root.block
        replayed = records.replay(journal, first)
        try:
            self._rebuild(replayed, first)
            missing = self._start_at(snapshot, replayed)
            self._recommit(replayed)
        except (CertificateError, SafetyViolation) as error:
            raise ValueError(f"the journal contradicts itself: {error}") from None
        return missing

    def _rebuild(self, replayed: JournalContents, first: Block) -> None:
        """Restore the tree, the batches, the last signed messages and the checkpoints. `first`: the genesis block."""
        tree, payloads, state = self.tree, self.payloads, self.state
        if replayed.base is not None:
            self._check_epoch(replayed.base.epoch)
        tree.restart(replayed.base or first)
        self._move_anchor(tree.root)
        for author, kind, payload in replayed.batches:
            payloads.restore(author, kind, payload, 0)
        for author, kind, payload in replayed.fetched:
            payloads.add(author, kind, payload, 0, fetched=True)
        for block in replayed.blocks.values():
            parent = tree.get(block.parent.block)
            batches = [batch for batch in map(payloads.get, block.payload) if batch is not None]
            if parent is None or len(batches) < len(block.payload):
                raise ValueError(f"the block of round {block.round}: its parent or some of its batches are not in the journal")
            tree.add(block, parent, batches, 0)
        checkpoints = self.transfer.checkpoints
        for encoded in replayed.checkpoints:
            checkpoints.offer(encoded)
        for vote in replayed.own_checkpoints:
            known = tree.get(read_checkpoint(vote.checkpoint).block)
            if known is not None:
                checkpoints.resume(vote, known.block)
        if replayed.last_signed is not None:
            self._check_epoch(replayed.last_signed.epoch)
            state.restore(replayed.last_signed)
        state.forgot = replayed.forgot
        state.rejoined_round = replayed.rejoined_round
        # Each block contains the certificate of its parent. One of these may be higher than the highest certificate that was
        # recorded with the last signed messages.
        for block in (tree.root.block, *replayed.blocks.values()):
            if state.see_qc(block.parent, block.justify):
                sometimes("recovery: a block contains a higher certificate than the last signed messages")

    def _check_epoch(self, epoch: int) -> None:
        if epoch != self.committee.epoch:
            raise ValueError(f"this journal is of epoch {epoch}; the committee's is {self.committee.epoch}")

    def _start_at(self, snapshot: SnapshotMeta | None, replayed: JournalContents) -> list[Record]:
        """Let the core continue from the snapshot. Return the records that the journal lacks. Snapshot and journal are written
        independently, so the snapshot may end before or after the last block in the journal. Raises ValueError if they do not fit
        together."""
        tree = self.tree
        root = tree.root.block
        snapshot_index = 0 if snapshot is None else snapshot.index
        if root.height == 0 and snapshot_index <= root.index:
            # The chain begins with the epoch. If the snapshot is older than that, the state is fetched.
            self.delivered_index = self.transfer.snapshot_index = snapshot_index
            return []
        if snapshot is None:
            if root.index:
                raise ValueError(f"the journal starts after entry {root.index}, and no snapshot covers the entries before")
            return []
        if snapshot.index < root.index:
            raise ValueError(f"the journal starts after entry {root.index}, but the newest snapshot ends at {snapshot.index}")
        self.delivered_index = snapshot.index
        self.transfer.snapshot_index = snapshot.index
        if (root.index, root.round) == (snapshot.index, snapshot.term):
            return []
        certified = self._certified(replayed)
        for placed in list(tree.open.values()):
            block = placed.block
            if block.digest in certified and (block.index, block.round) == (snapshot.index, snapshot.term):
                self._mark_ordered(tree.commit(placed))
                if block.successor is not None:
                    self.transfer.delivered(block)  # this node may have yet to vote for it (`ChangesCommittee.final_index`)
                return []
        certificate = self._certificate_at(replayed, snapshot.index)
        if certificate is None:
            raise ValueError(
                f"the snapshot ends at entry {snapshot.index} of round {snapshot.term}, but no block in the journal ends there"
            )
        sometimes("recovery: a fetched snapshot is ahead of the journal's base")
        header = read_header(certificate)
        tree.restart(header)
        self._move_anchor(tree.root)
        self.payloads.clear_queues()
        self.payloads.keep_fetched(())
        replayed.blocks.clear()
        replayed.committed = b""
        return [(records.BASE, header.encoded)]

    def _certified(self, replayed: JournalContents) -> set[bytes]:
        """Return the digests of the blocks for which the journal has a certificate. A Byzantine leader may have proposed two
        blocks in one round that end at the same entry; only one of them can have a certificate."""
        checkpoints = (decode_checkpoint(encoded).checkpoint.block for encoded in replayed.checkpoints)
        parents = (block.parent.block for block in replayed.blocks.values())
        return {self.state.high_qc.block, *parents, *checkpoints}

    def _certificate_at(self, replayed: JournalContents, index: int) -> CheckpointCertificate | None:
        """Return the certificate of the checkpoint at `index` from the journal, or None.

        It is not always the newest certificate in the journal. While a node fetches the state of one checkpoint, it may record
        the certificate of a newer one. It may then lose power after the fetched state is stored, but before the BASE record is.
        """
        for encoded in reversed(replayed.checkpoints):
            certificate = decode_checkpoint(encoded)
            if certificate.checkpoint.index == index:
                self.transfer.checkpoints.verify(certificate)
                return certificate
        return None

    def _recommit(self, replayed: JournalContents) -> None:
        """Commit the blocks that the journal shows to be committed, all in one step. Committing them one by one would scan all
        uncommitted blocks each time, which takes seconds for a journal of some thousand blocks."""
        tree, high_qc = self.tree, self.state.high_qc
        ends: list[TreeBlock] = []  # blocks that are committed together with their ancestors
        for placed in tree.open.values():
            if placed.parent is not None:
                ends += _certify(placed.parent, placed.block.parent)
        tip = tree.get(high_qc.block)
        if tip is not None:
            ends += _certify(tip, high_qc)
        certified_round = max((end.block.round for end in ends), default=tree.committed.block.round)
        known = tree.get(replayed.committed)
        if known is not None:
            ends.append(known)
            if known.block.round > certified_round:
                sometimes("recovery: the journal says that more is committed than its certificates show")
        last = max(ends, key=lambda end: end.block.round, default=tree.committed)
        if last.block.round <= tree.committed.block.round:
            return
        path = tree.commit(last)
        for end in ends:
            if tree.get(end.block.digest) is None:
                raise SafetyViolation(f"the block of round {end.block.round} contradicts what is committed")
        self._mark_ordered(path)
        self._to_deliver.extend(path)


def _certify(placed: TreeBlock, qc: QuorumCertificate) -> list[TreeBlock]:
    """Mark a block as certified by `qc`. Return a list with its parent if this commits the parent, else an empty list."""
    placed.certified = True
    parent = placed.parent
    return [parent] if parent is not None and rules.commits(parent.block.round, qc.round) else []
