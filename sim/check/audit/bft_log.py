"""Translates a BFT node's journal into Raft journal records, so that the audit (`sim.check.audit`) can read both.

In BFT, the leader of each round proposes a block, which lists batches of commands. The nodes sign votes for it. The votes of a
quorum form a certificate, which the next block contains.

Here each batch becomes a log entry, and certificates become commit records. A block is committed, with all its ancestors, if its
child was proposed in the next round and has a certificate. The journal contains such a certificate in a later block or in a
safety record (what the node itself signed last). The certificate is not verified again here: the node verified it before it
recorded it, and `sim.check.audit.bft_promises` checks the signatures of honest nodes.

Entries that are certified but not yet committed come last, without a commit record, like the tail of a Raft log. The audit
treats them as committed if a majority of the folders contains them.

A handover ends the chain of one committee. The log goes on with the next committee's chain, whose heights begin again. Handovers
are passed on as `EPOCH_END` records, so that the audit can compare those of different nodes.
"""

from collections.abc import Iterable, Iterator
from typing import Final

from consensus.bft.block import Block, batch_digest, decode_stored_block, genesis
from consensus.bft.certificates import QuorumCertificate, decode_checkpoint, decode_qc
from consensus.bft.committee import Committee
from consensus.bft.storage import records as bft
from consensus.bft.storage.checkpoints import read_header
from consensus.core import Record, encode_entry
from consensus.formats import NewerFormat
from consensus.raft import records as raft
from sim.check.audit.bft_handovers import FIRST_EPOCH
from sim.check.audit.folders import EPOCH_END, Damage, Item

KEPT_BYTES: Final = 64 << 20
"""Bytes of batches that stay in memory after their entries were emitted. They may be needed again, because a Byzantine leader may
put a batch into the log twice."""

_ANY: Final = genesis(Committee("", 0, ("any",), 0, 0))
"""Decoding a safety record needs a genesis block (the first block of a chain). Any one will do."""


def translate(items: Iterable[Item]) -> Iterator[Item]:
    """Translate the records of a BFT journal, oldest first. Yields Raft records of the kinds `ENTRY`, `COMMIT` and `BASE` (the
    position of a snapshot), records of the kind `EPOCH_END`, and all items that are no records. Raises NewerFormat."""
    log = _Log()
    segment = ""
    for item in items:
        if not isinstance(item, tuple):
            yield item
            continue
        segment, record = item
        log.segment = segment
        try:
            log.add(record)
        except NewerFormat as error:
            raise NewerFormat(f"{segment}: {error}") from None
        except (ValueError, IndexError, TypeError) as error:
            yield Damage(segment, "corrupt", f"a record of kind {record[0]} is invalid: {error}")
        for translated in log.emitted:
            yield translated if isinstance(translated, Damage) else (segment, translated)
        log.emitted.clear()
    log.end()
    for translated in log.emitted:
        yield translated if isinstance(translated, Damage) else (segment, translated)


class _Log:
    """Follows the chain of blocks in a journal. The *tip* is the newest block whose entries were emitted or are covered by a
    snapshot."""

    def __init__(self) -> None:
        self.emitted: list[Record | Damage] = []
        """Translated records. The caller takes them out."""
        self.segment = ""
        """Name of the segment that is being read."""
        self._tip = b""  # digest of the tip; empty for the genesis block
        self._height = 0
        self._index = 0
        self._blocks: dict[bytes, Block] = {}  # blocks higher in the chain than the tip
        self._batches: dict[bytes, tuple[int, bytes]] = {}
        self._ordered: dict[bytes, None] = {}  # batches whose entries were emitted, the longest unused first
        self._ordered_bytes = 0
        self._certified: Block | None = None  # certified block with the highest round
        self._epoch = FIRST_EPOCH
        self._end: Block | None = None  # the block that ends this epoch, if it is the tip or an ancestor of it

    def add(self, record: Record) -> None:
        kind, data = record
        if kind == bft.BATCH:
            end = 2 + data[1]
            digest = batch_digest(data[0], data[end:])
            self._batches.setdefault(digest, (data[0], data[end:]))
            if digest in self._ordered:  # a later block probably contains it again
                self._ordered[digest] = self._ordered.pop(digest)
        elif kind == bft.BLOCK:
            block = self._decode(data)
            if block.height > self._height:
                self._blocks[block.digest] = block
                self._certify(block.parent)
        elif kind == bft.BASE:
            self._rebase(self._decode(data))
        elif kind == bft.HANDOVER:
            self._hand_over(data)
        elif kind in (bft.SAFETY, bft.COMMIT, bft.CHECKPOINT, bft.OWN_CHECKPOINT, bft.FORGOT, bft.REJOINED):
            if kind == bft.COMMIT:
                self._commit(self._blocks.get(data))
            elif kind == bft.SAFETY:
                signed = bft.replay([record], _ANY).last_signed
                if signed is not None and signed.high_qc:
                    self._certify(decode_qc(signed.high_qc))
        else:
            raise bft.unknown_kind(kind)

    def _decode(self, data: bytes) -> Block:
        block = decode_stored_block(data)
        if block.epoch != self._epoch:
            raise ValueError(f"its block is of epoch {block.epoch}, but the journal's handovers lead to epoch {self._epoch}")
        return block

    def _hand_over(self, data: bytes) -> None:
        """Begin the next epoch, unless this handover is repeated at the start of a new segment."""
        end = read_header(decode_checkpoint(data))
        if end.epoch > self._epoch:
            raise ValueError(f"it ends epoch {end.epoch}, but the journal lacks the handover of epoch {self._epoch}")
        if end.epoch == self._epoch:
            self._rebase(end)
            if self._end is None or self._end.digest != end.digest:
                message = f"epoch {end.epoch} ends at entry {end.index}, but this node has committed another block there"
                self.emitted.append(Damage(self.segment, "corrupt", message))
            self._epoch += 1
            self._tip, self._height, self._blocks = b"", 0, {}
            self._certified = self._end = None
        self.emitted.append((EPOCH_END, data))

    def _certify(self, qc: QuorumCertificate) -> None:
        """Note that a block has a certificate. Commits its parent if their rounds are consecutive."""
        block = self._blocks.get(qc.block)
        if block is None:
            return
        if self._certified is None or block.round > self._certified.round:
            self._certified = block
        parent = block.parent
        if parent.round + 1 == block.round:
            self._commit(self._blocks.get(parent.block))

    def _rebase(self, base: Block) -> None:
        """Continue the log from a snapshot, which ends with the block `base`."""
        if base.height <= self._height:
            return
        # Blocks covered by a snapshot are committed, even if no certificate in this journal shows it.
        self._commit(self._blocks.get(base.digest))
        if base.digest != self._tip:
            self._advance(base)
            if base.index:
                self.emitted.append(raft.base(base.index, base.round))

    def _commit(self, block: Block | None) -> None:
        """Emit the entries up to this block, and a commit record."""
        path = self._path_from_tip(block)
        if path:
            self._emit(path)
            self.emitted.append(raft.commit(self._index))

    def _path_from_tip(self, block: Block | None) -> list[Block]:
        """Return the blocks above the tip up to `block`. Empty if `block` does not descend from the tip."""
        path: list[Block] = []
        while block is not None and block.height > self._height:
            path.append(block)
            below = block.parent.block
            if below == self._tip or block.height == 1:
                return path[::-1]
            block = self._blocks.get(below)
        return []

    def _emit(self, path: list[Block]) -> None:
        """Emit the entries of these blocks, which follow the tip."""
        for block in path:
            if self._end is not None and block.index > self._end.index:
                message = f"entry {block.index} is of epoch {self._epoch}, which has ended at entry {self._end.index}"
                self.emitted.append(Damage(self.segment, "corrupt", message))
            index = block.index - len(block.payload) - (1 if block.mark else 0)
            for digest in block.payload:
                index += 1
                batch = self._batches.get(digest)
                if batch is None:
                    message = f"entry {index}, a batch of the block of height {block.height}, is missing"
                    self.emitted.append(Damage(self.segment, "corrupt", message))
                    continue
                self.emitted.append((raft.ENTRY, encode_entry(index, block.round, *batch)))
                if digest in self._ordered:
                    del self._ordered[digest]
                else:
                    self._ordered_bytes += len(batch[1])
                self._ordered[digest] = None
            if block.mark:  # the block ends with an entry without a batch, at which replicas compare their states
                self.emitted.append((raft.ENTRY, encode_entry(block.index, block.round, block.mark, b"")))
            self._advance(block)

    def _advance(self, block: Block) -> None:
        """Make this block the tip, and forget what is no longer needed."""
        self._tip, self._height, self._index = block.digest, block.height, block.index
        if block.successor is not None:
            self._end = block
        self._blocks = {digest: other for digest, other in self._blocks.items() if other.height > self._height}
        while self._ordered_bytes > KEPT_BYTES:
            oldest = next(iter(self._ordered))
            del self._ordered[oldest]
            self._ordered_bytes -= len(self._batches.pop(oldest)[1])

    def end(self) -> None:
        """Handle the end of the journal: emit the entries that are certified but not committed."""
        self._emit(self._path_from_tip(self._certified))
