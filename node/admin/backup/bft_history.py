"""The history of a BFT cluster in a form that needs no trust in whoever has supplied it: a checkpoint that a quorum has signed,
and the certified blocks after it. A backup consists of this history and the checkpoint's snapshot.

A block is final if it, or a later block, has a certified child in the next round (`node.replica.finality`). So the last block of
a history is never final. It is there to prove that the earlier ones are."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

import msgpack

from consensus.bft.block import Block, batch_digest, decode_block
from consensus.bft.certificates import CheckpointCertificate, QuorumCertificate, decode_checkpoint, decode_qc
from consensus.bft.checkpoints import read_header
from consensus.bft.committee import Committee
from consensus.core import NodeId, encode_entry
from node.io.security import keys
from node.replica.finality import first_index

VERSION: Final = 1


@dataclass(frozen=True, slots=True)
class PublicKeys:
    """A committee and its members' public keys. A `consensus.bft.signing.Keyring` that cannot sign."""

    committee: Committee
    keys: Mapping[NodeId, bytes]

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
        read_header(certificate)
        certificate.verify(self.committee, self)
        return certificate


class History:
    """See the module docstring. Everything is verified when it is added; ValueError says what is wrong."""

    def __init__(self, signers: PublicKeys, checkpoint: bytes) -> None:
        """`checkpoint`: an encoded checkpoint certificate. If it is empty, the history begins with the first block."""
        self._signers = signers
        self.checkpoint = signers.checkpoint(checkpoint) if checkpoint else None
        self._base = read_header(self.checkpoint) if self.checkpoint else None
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

    def _last_of(self, count: int) -> Block | None:
        return self._blocks[count - 1][0] if count else self._base

    def add(self, encoded: bytes, batches: Sequence[bytes]) -> None:
        """Add a child of the last block. `batches`: those of the block, each as its kind (one byte) and its payload."""
        block = decode_block(encoded)
        if block.height != self.height + 1:
            raise ValueError(f"a block of height {block.height} follows one of height {self.height}")
        if not all(batches) or tuple(batch_digest(batch[0], batch[1:]) for batch in batches) != block.payload:
            raise ValueError(f"the batches of the block of height {block.height} are not those that it names")
        # The first block of all has no parent to check. Its own certificate shows that it belongs to this cluster.
        if self.height:
            self.certify(block.justify)
        self._blocks.append((block, batches))

    def certify(self, encoded: bytes) -> None:
        """Add the quorum certificate of the last block."""
        certificate, last = decode_qc(encoded), self._last_of(len(self._blocks))
        if last is None or not last.round or (certificate.round, certificate.block) != (last.round, last.digest):
            raise ValueError(f"the certificate after the block of height {self.height} is that of another block")
        self._signers.certified_round(certificate)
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
        checkpoint = self.checkpoint.encode() if self.checkpoint else b""
        packed: bytes = msgpack.packb([VERSION, checkpoint, blocks, self._proof])
        return packed


def decode(data: bytes, signers: PublicKeys) -> History:
    """Read and verify what `History.encode` has returned. Raises ValueError."""
    try:
        version, checkpoint, blocks, proof = msgpack.unpackb(data)
        parts = [checkpoint, proof, *(part for block, batches in blocks for part in (block, *batches))]
    except (ValueError, TypeError, msgpack.UnpackException):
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
