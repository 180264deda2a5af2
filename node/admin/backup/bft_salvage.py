"""Puts the history of a BFT cluster together from its members' disks, as `node.replica.salvage` does for Raft.

No disk is trusted. Blocks and batches are found by their hashes, and certificates are verified. Of any quorum of disks, an honest
one has the certificate of every block with an acknowledged write, or a later one (the proof is in `consensus.bft.storage.reads`).
So the highest certified block leads back over all these writes.

The disks may be in different epochs. Their handovers lead to the newest committee, and the quorum must be one of that committee.
A member whose disk is in an earlier epoch has signed nothing in the newest one."""

import contextlib
from collections.abc import Sequence

from consensus.bft.block import Block, batch_digest, genesis
from consensus.bft.certificates import Checkpoint, decode_qc
from consensus.bft.storage import records
from consensus.core import Record
from node.admin.backup.bft_history import History, PublicKeys
from node.disk import Disk
from node.io.config.config import EPOCH
from node.storage import forgetting, snapshot
from node.storage.journal import choose_segment
from node.storage.segment import Identity
from node.storage.snapshot import Manifest, SnapshotError

type Snapshot = tuple[Manifest, Sequence[bytes]]


class Remains:
    """What the disks of a cluster contain together."""

    def __init__(self, signers: PublicKeys) -> None:
        self._lineage = signers.lineage
        self._disks: list[Disk] = []
        self._epochs: dict[int, _Epoch] = {}

    def read(self, disk: Disk, identity: Identity) -> int:
        """Add a disk, which must stay readable. Returns the last log index that its journal reaches. Raises JournalError,
        DiskError, OSError or ValueError if it cannot be used."""
        if forgetting.is_declared(disk.names()):
            raise ValueError("the disk is declared lost")
        segment, _, _ = choose_segment(disk, disk.names(), identity)
        stored = [*batch.records for batch in segment.batches]
        if records.after_handover(stored):
            raise ValueError("the member had lost its disk, and had not rejoined yet")
        handovers, parts = _split(stored)
        self._lineage = PublicKeys.of(self._lineage, EPOCH).after(handovers).lineage
        last_index = 0
        for epoch, part in enumerate(parts, EPOCH):
            signers = PublicKeys.of(self._lineage, epoch)
            last_index = self._epochs.setdefault(epoch, _Epoch(signers, self._disks)).add(part)
        self._disks.append(disk)
        return last_index

    def history(self) -> tuple[History, Snapshot | None, Block | None]:
        """Return the history up to the highest certified block, the snapshot of its checkpoint, and that block. Raises ValueError
        if a part of it is on none of the disks.

        It is the history of an earlier epoch if the disks have neither an entry nor the first state of the later ones."""
        for epoch in sorted(self._epochs, reverse=True):
            remains = self._epochs[epoch]
            remains.signers = PublicKeys.of(self._lineage, epoch)  # which now knows where the epoch has ended
            try:
                return remains.history()
            except ValueError:
                if epoch == EPOCH or remains.has_entries():
                    raise
        raise ValueError("no disk was read")


def _split(journal: Sequence[Record]) -> tuple[list[bytes], list[list[Record]]]:
    """Return the handovers in a journal, and the records of each epoch."""
    handovers: list[bytes] = []
    parts: list[list[Record]] = [[]]
    for kind, data in journal:
        if kind == records.HANDOVER:
            handovers.append(data)
            parts.append([])
        else:
            parts[-1].append((kind, data))
    return handovers, parts


class _Epoch:
    """What the journals contain of one epoch. Snapshots are looked for on `disks`."""

    def __init__(self, signers: PublicKeys, disks: Sequence[Disk]) -> None:
        self.signers = signers
        self._disks = disks
        self._blocks: dict[bytes, Block] = {}
        self._batches: dict[bytes, bytes] = {}
        self._certificates: set[bytes] = set()  # not verified yet
        self._checkpoints: dict[bytes, bytes] = {}  # digest of a block -> the verified certificate of its checkpoint

    def add(self, stored: Sequence[Record]) -> int:
        """Add the records of one journal, and return the last log index that they reach. Raises ValueError."""
        journal = records.replay(stored, genesis(self.signers.committee))
        for encoded in journal.checkpoints:
            self._checkpoints[self.signers.checkpoint(encoded).checkpoint.block] = encoded
        for _, kind, payload in (*journal.batches, *journal.fetched):
            self._batches[batch_digest(kind, payload)] = bytes((kind,)) + payload
        blocks = [*journal.blocks.values(), *([journal.base] if journal.base else [])]
        self._blocks.update((block.digest, block) for block in blocks)
        self._certificates.update(block.justify for block in blocks)
        if journal.last_signed is not None:
            decode_qc(journal.last_signed.high_qc)
            self._certificates.add(journal.last_signed.high_qc)
        return max((block.index for block in blocks), default=self.signers.committee.start_index)

    def has_entries(self) -> bool:
        """Return whether a certified block has an entry of this epoch."""
        tip, _ = self._highest_certified()
        return tip is not None and tip.index > self.signers.committee.start_index

    def history(self) -> tuple[History, Snapshot | None, Block | None]:
        """See `Remains.history`."""
        tip, certificate = self._highest_certified()
        path: list[Block] = []
        block, found = tip, None
        while block is not None and (found := self._snapshot_at(block)) is None:
            path.append(block)
            if block.height > 1 and block.parent.block not in self._blocks:
                raise ValueError(
                    f"no disk has an intact snapshot that a quorum has signed and the blocks up to entry {block.index}"
                )
            block = self._blocks[block.parent.block] if block.height > 1 else None
        history = History(self.signers, self._checkpoints[block.digest] if block else b"")
        if found is None and history.checkpoint is not None:
            handover = history.checkpoint.checkpoint
            if (found := self._snapshot_of(handover)) is None:
                raise ValueError(
                    f"no disk has an intact snapshot of entry {handover.index}, after which the committee has changed; add the"
                    " disk of a member of the previous committee"
                )
        for step in reversed(path):
            history.add(step.encoded, [self._batches.get(digest, b"") for digest in step.payload])
        if path:
            history.certify(certificate)
        return history, found, tip

    def _highest_certified(self) -> tuple[Block | None, bytes]:
        """Return the block and its quorum certificate. The block of a signed checkpoint needs none."""
        signed = [self._blocks[digest] for digest in self._checkpoints if digest in self._blocks]
        newest = max(signed, key=lambda block: block.round, default=None)
        for encoded in sorted(self._certificates, key=lambda one: decode_qc(one).round, reverse=True):
            certificate = decode_qc(encoded)
            if newest is not None and certificate.round < newest.round:
                break
            with contextlib.suppress(ValueError):  # from the disk of a Byzantine member
                if certificate.block in self._blocks and self.signers.certified_round(certificate):
                    return self._blocks[certificate.block], encoded
        return newest, b""

    def _snapshot_at(self, block: Block) -> Snapshot | None:
        """Return the snapshot after this block, if a quorum has signed it and a disk has it."""
        if block.digest not in self._checkpoints:
            return None
        return self._snapshot_of(self.signers.checkpoint(self._checkpoints[block.digest]).checkpoint)

    def _snapshot_of(self, signed: Checkpoint) -> Snapshot | None:
        for disk in self._disks:
            with contextlib.suppress(SnapshotError, OSError):
                manifest, chunks = snapshot.read(disk, snapshot.snapshot_name(signed.index))
                if manifest.root == signed.root:
                    return manifest, chunks
        return None
