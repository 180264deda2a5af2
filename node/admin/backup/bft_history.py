"""The history of a BFT cluster in a form that needs no trust in whoever has supplied it: a checkpoint that a quorum has signed,
and the certified blocks after it. A backup consists of this history and the checkpoint's snapshot.

A block is final if it, or a later block, has a certified child in the next round (`node.replica.finality`). So the last block of
a history is never final. It is there to prove that the earlier ones are.

A history is of one epoch. If that epoch has no checkpoint yet, the handover with which it began takes the place of one."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

import msgpack

from consensus.bft.block import Block, batch_digest, decode_block, genesis
from consensus.bft.certificates import CheckpointCertificate, QuorumCertificate, decode_checkpoint, decode_qc
from consensus.bft.committee import Committee
from consensus.bft.epochs.lineage import Lineage
from consensus.bft.roster import Roster
from consensus.bft.storage.checkpoints import read_header
from consensus.core import NodeId, encode_entry
from node.admin.known_committees import known_lineage
from node.formats import NewerFormat, newer
from node.io.security import keys
from node.replica.finality import first_index

VERSION: Final = 1


@dataclass(frozen=True, slots=True)
class PublicKeys:
    """A committee and its members' public keys. A `consensus.bft.signing.Keyring` that cannot sign."""

    committee: Committee
    keys: Mapping[NodeId, bytes]
    known: Lineage | None = field(default=None, compare=False)
    """All known committees, of which this is one. It is never extended. None: only this one is known."""

    @classmethod
    def of(cls, lineage: Lineage, epoch: int | None = None) -> PublicKeys:
        """Return the committee of an epoch, by default the newest. Raises KeyError."""
        epoch = lineage.epoch if epoch is None else epoch
        return cls(lineage.committee(epoch), {member.name: member.key for member in lineage.roster(epoch).members}, lineage)

    @property
    def lineage(self) -> Lineage:
        """All known committees."""
        return self.known or known_lineage(None, self.committee, self.keys)

    @property
    def beginning(self) -> CheckpointCertificate | None:
        """The handover with which this committee has begun; None for the first one."""
        return None if self.known is None else self.known.beginning(self.committee.epoch)

    @property
    def ended_at(self) -> int | None:
        """The last log entry of this committee, if it is known to have ended."""
        if self.known is None or self.known.epoch == self.committee.epoch:
            return None
        return self.known.committee(self.committee.epoch + 1).start_index

    def after(self, handovers: Sequence[bytes]) -> PublicKeys:
        """Return the committee to which these handovers lead from this one. Raises ValueError if one is invalid, or if it ends an
        epoch in another way than is known."""
        known = self.lineage
        lineage = Lineage(known.cluster, known.rosters[0], known.verify)
        for handover in known.handovers:
            lineage.extend(handover)
        for epoch, handover in enumerate(handovers, self.committee.epoch):
            if epoch == lineage.epoch:
                lineage.extend(handover)
            elif decode_checkpoint(handover).checkpoint != decode_checkpoint(lineage.handovers_from(epoch)[0]).checkpoint:
                raise ValueError(f"it has another end of epoch {epoch} than the one that is known")
        return PublicKeys.of(lineage, self.committee.epoch + len(handovers))

    def check_epoch_of(self, block: Block) -> None:
        """Raise ValueError unless this committee can have ordered the block."""
        epoch, ended_at = self.committee.epoch, self.ended_at
        if block.epoch != epoch:
            raise ValueError(f"a block is of epoch {block.epoch}, not of epoch {epoch}")
        if ended_at is not None and block.index > ended_at:
            raise ValueError(f"the committee of epoch {epoch} has signed entry {block.index}, but has ended at entry {ended_at}")

    def sign(self, data: bytes) -> bytes:
        """Raises TypeError."""
        raise TypeError("public keys cannot sign")

    def verify(self, node: NodeId, data: bytes, signature: bytes) -> bool:
        """Whether `signature` is the signature of `data` by the member `node`."""
        return node in self.keys and keys.verify(self.keys[node], data, signature)

    def certified_round(self, certificate: QuorumCertificate) -> int:
        """Return the round of a quorum certificate. Raises ValueError if it is invalid. One of round 0 claims nothing."""
        if certificate.round:
            certificate.verify(self.committee, self, b"")
        return certificate.round

    def checkpoint(self, encoded: bytes) -> CheckpointCertificate:
        """Decode a checkpoint certificate. Raises ValueError if it is invalid."""
        certificate = decode_checkpoint(encoded)
        self.check_epoch_of(read_header(certificate))
        certificate.verify(self.committee, self)
        return certificate


class History:
    """See the module docstring. Everything is verified when it is added; ValueError says what is wrong."""

    def __init__(self, signers: PublicKeys, checkpoint: bytes) -> None:
        """`checkpoint`: an encoded checkpoint certificate. If it is empty, the history begins with the epoch."""
        self.signers = signers
        self.checkpoint = signers.beginning
        """The certificate of the state before the first block. None if the log begins there."""
        self._base = genesis(signers.committee) if self.checkpoint else None
        self._encoded_checkpoint = b""
        if checkpoint:
            self.checkpoint = signers.checkpoint(checkpoint)
            self._base = read_header(self.checkpoint)
            self._encoded_checkpoint = self.checkpoint.encode()
        self._blocks: list[tuple[Block, Sequence[bytes]]] = []
        self._certified = 0  # how many of the blocks are certified: all, or all but the last
        self._certificate = b""  # that of the last certified block
        self._final = 0  # how many of the blocks are final
        self._proof = b""  # the certificate of the block after the final ones

    @property
    def height(self) -> int:
        """Height of the last block."""
        last = self._last_of(len(self._blocks))
        return last.height if last else 0

    @property
    def final_round(self) -> int:
        """Round of the last final block."""
        last = self._last_of(self._final)
        return last.round if last else 0

    @property
    def final_index(self) -> int:
        """Index of the last final log entry."""
        last = self._last_of(self._final)
        return last.index if last else 0

    @property
    def has_ended(self) -> bool:
        """Whether the block that ends the epoch is final."""
        last = self._last_of(self._final)
        return last is not None and last.ending is not None

    @property
    def successor(self) -> Roster | None:
        """The next committee, if a block of this history ends the epoch. It may have acknowledged later writes."""
        blocks = [*([self._base] if self._base else []), *(block for block, _ in self._blocks)]
        return next((block.successor for block in blocks if block.successor is not None), None)

    def _last_of(self, count: int) -> Block | None:
        return self._blocks[count - 1][0] if count else self._base

    def add(self, encoded: bytes, batches: Sequence[bytes]) -> None:
        """Add a child of the last block. `batches`: those of the block, each as its kind (one byte) and its payload."""
        block = decode_block(encoded)
        if block.height != self.height + 1:
            raise ValueError(f"a block of height {block.height} follows one of height {self.height}")
        if not all(batches) or tuple(batch_digest(batch[0], batch[1:]) for batch in batches) != block.payload:
            raise ValueError(f"the batches of the block of height {block.height} are not those that it names")
        self.signers.check_epoch_of(block)
        # The first block of all has no parent to check. Its own certificate shows that it belongs to this cluster.
        if self.height:
            self.certify(block.justify)
        elif self._base is not None and block.parent.block != self._base.digest:
            raise ValueError(f"the first block of epoch {block.epoch} does not follow the handover")
        self._blocks.append((block, batches))

    def certify(self, encoded: bytes) -> None:
        """Add the quorum certificate of the last block."""
        certificate, last = decode_qc(encoded), self._last_of(len(self._blocks))
        if last is None or not last.round or (certificate.round, certificate.block) != (last.round, last.digest):
            raise ValueError(f"the certificate after the block of height {self.height} is that of another block")
        self.signers.certified_round(certificate)
        self._certified, self._certificate = len(self._blocks), encoded
        if self._certified > 1 and last.round == last.parent.round + 1:
            self._final, self._proof = self._certified - 1, encoded

    def entries(self, *, also_certified: bool = False) -> Iterator[bytes]:
        """Yield the encoded log entries of the final blocks. `also_certified`: and of the certified blocks after them."""
        for block, batches in self._blocks[: self._certified if also_certified else self._final]:
            for index, batch in enumerate(batches, first_index(block)):
                yield encode_entry(index, block.round, batch[0], batch[1:])
            if block.mark:
                yield encode_entry(block.index, block.round, block.mark, b"")

    def encode(self) -> bytes:
        """Return the checkpoint, the final blocks and the proof that they are final."""
        kept = self._blocks[: self._final + 1] if self._final else []
        blocks = [[block.encoded, list(batches)] for block, batches in kept]
        packed: bytes = msgpack.packb([VERSION, self._encoded_checkpoint, blocks, self._proof])
        return packed


def decode(data: bytes, signers: PublicKeys) -> History:
    """Read and verify what `History.encode` has returned. Raises ValueError, or NewerFormat."""
    try:
        version, *fields = msgpack.unpackb(data)
        if type(version) is int and version > VERSION:
            raise NewerFormat(newer("the list of blocks", version, VERSION))
        checkpoint, blocks, proof = fields
        parts = [checkpoint, proof, *(part for block, batches in blocks for part in (block, *batches))]
    except NewerFormat:
        raise
    except ValueError, TypeError, msgpack.UnpackException:
        raise ValueError("the list of blocks is malformed or cut off") from None
    if version != VERSION or any(type(part) is not bytes for part in parts):
        raise ValueError("the list of blocks is malformed")
    history = History(signers, checkpoint)
    for block, batches in blocks:
        history.add(block, batches)
    if blocks:
        history.certify(proof)
    if history.encode() != data:
        raise ValueError("the last blocks are not proven to be final")
    return history
