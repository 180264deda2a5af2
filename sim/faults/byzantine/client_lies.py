"""Strategies of Byzantine nodes that lie about the replicated state: in snapshots, in digests (hashes of the state), in
checkpoints (signed descriptions of the state), and to nodes that ask how far the log is committed before they answer a read.

`STRATEGIES` at the end lists all strategies against the built-in protocol by name.
"""

import dataclasses
from hashlib import sha256
from typing import Any, Final

from consensus.bft.certificates import CertificateError, read_checkpoint
from consensus.bft.messages import Certificates, CheckpointVote, ReadReply, ReadRequest
from consensus.bft.signing import checkpoint_statement
from consensus.core import NodeId
from node.protocol import Chunk, DigestReport
from node.storage.snapshot import SnapshotError, decode_manifest
from sim.faults.byzantine.base import ByzantineContext, ByzantineStrategy, Send
from sim.faults.byzantine.general import LiesToClients
from sim.faults.byzantine.limping import Limping
from sim.faults.byzantine.rewind import Rewind
from sim.faults.byzantine.scheming import Schemer
from sim.faults.byzantine.slander import Slander
from sim.faults.byzantine.strategies import ORDERING, ForgeTimeouts, Whimsical
from sim.faults.byzantine.strategy import Strategy
from sim.faults.byzantine.trickle import Trickle

_STATES: Final = 64
"""How many snapshot transfers are remembered."""
_NEAR_BYTES: Final = 4096
"""How many bytes of a snapshot chunk are searched for a digit to change."""


def _other_manifest(data: bytes) -> bytes:
    """Returns a forged manifest: that of a snapshot with chunks of the same sizes, but full of zeros. A manifest contains the
    hashes of all chunks. `data`: the true manifest."""
    try:
        true = decode_manifest(data)
    except SnapshotError:
        return data
    return dataclasses.replace(true, hashes=tuple(sha256(bytes(size)).digest() for size in true.sizes)).encode()


class LiesAboutState(Strategy):
    """Reports digests and checkpoints of wrong states, votes for two checkpoints at once, and sends corrupt snapshot chunks and
    checkpoint certificates (checkpoints that a quorum has signed)."""

    name = "state liar"

    def __init__(self, own: ByzantineContext) -> None:
        super().__init__(own)
        self._signs_correctly = self.rng.random() < 0.5
        """Whether it signs correct checkpoints, so that other nodes fetch snapshots from it."""
        self._forged: dict[tuple[NodeId, int], bool] = {}
        """(receiver, snapshot index) -> whether this receiver gets a complete forged snapshot."""

    def outgoing(self, dest: NodeId, message: Any, now: int) -> list[Send]:
        rng, own = self.rng, self.own
        kind = type(message)
        if kind is DigestReport:
            how = rng.randrange(3)
            if how == 0:
                return [(dest, DigestReport(message.index, rng.randbytes(32), message.chain))]
            if how == 1:
                return [(dest, DigestReport(message.index + rng.randint(0, 3), message.digest, rng.randbytes(32)))]
            return []
        if kind is CheckpointVote and self._signs_correctly:
            return [(dest, message)]
        if kind is CheckpointVote:
            forged = self._forged_vote(message)
            return [(dest, forged), (dest, message)] if rng.random() < 0.3 else [(dest, forged)]
        if kind is Chunk:
            return self._corrupt_chunk(dest, message)
        if kind is Certificates and message.checkpoint and not self._signs_correctly:
            data = bytearray(message.checkpoint)
            data[rng.randrange(len(data))] ^= 1 << rng.randrange(8)
            return [(dest, Certificates(own.committee.epoch, message.high_qc, message.high_tc, bytes(data)))]
        return [(dest, message)]

    def _corrupt_chunk(self, dest: NodeId, message: Chunk) -> list[Send]:
        """Returns a corrupt snapshot chunk, or none. Often only one bit of a digit is flipped, so that the state still parses. A
        forged snapshot has chunks that match its forged manifest."""
        rng = self.rng
        index, piece, pieces, data = message.index, message.piece, message.pieces, message.data
        if pieces and piece == 0:
            if len(self._forged) >= _STATES:
                self._forged.clear()
            self._forged[dest, index] = rng.random() < 0.4
            if self._forged[dest, index]:
                return [(dest, Chunk(index, 0, pieces, _other_manifest(data)))]
        elif pieces and self._forged.get((dest, index)):
            return [(dest, Chunk(index, piece, pieces, bytes(len(data))))]
        how = rng.randrange(8)
        if how == 0:
            return [(dest, Chunk(index, piece, pieces, rng.randbytes(len(data))))]
        if how == 1:
            return [(dest, Chunk(index, piece, 0, b""))]
        if how == 2:
            return [(dest, Chunk(index, piece + 1, pieces, data))]
        if how == 3:
            return [(dest, Chunk(index, piece, 1 << 40, data))]
        if how == 4 or not data:
            return []
        spoilt = bytearray(data)
        start = rng.randrange(len(spoilt))
        digits = [place for place, byte in enumerate(data[start : start + _NEAR_BYTES], start) if byte in b"0123456789"]
        if digits and rng.random() < 0.8:
            spoilt[rng.choice(digits)] ^= 1
        else:
            spoilt[start] ^= 1 << rng.randrange(8)
        return [(dest, Chunk(index, piece, pieces, bytes(spoilt) if piece else data))]

    def _forged_vote(self, message: CheckpointVote) -> CheckpointVote:
        try:
            checkpoint = read_checkpoint(message.checkpoint)
        except CertificateError:
            return message
        rng = self.rng
        change: dict[str, Any] = rng.choice((
            {"root": rng.randbytes(32)}, {"digest": rng.randbytes(32)}, {"chain": rng.randbytes(32)},
            {"index": checkpoint.index + 1}, {"block": rng.randbytes(32)}, {"height": checkpoint.height + 7},
        ))  # fmt: skip
        body = dataclasses.replace(checkpoint, **change).body()
        signature = self.own.sign(checkpoint_statement(self.own.committee, body))
        return CheckpointVote(message.epoch, body, signature)


class LiesAboutReads(Strategy):
    """Answers read barriers wrongly: with an old quorum certificate or none, with a wrong nonce, several times, or not at all.
    With a read barrier, a node asks the others for their highest quorum certificate, to find out how far the log is committed."""

    name = "lies about reads"

    def outgoing(self, dest: NodeId, message: Any, now: int) -> list[Send]:
        if type(message) is not ReadReply:
            return [(dest, message)]
        known = list(self.known.qcs)
        draw = self.rng.random()
        old = known[0] if known and draw >= 0.3 else b""  # without a certificate, it claims to know no more than the asker
        if draw < 0.6:
            return [(dest, ReadReply(message.nonce, old))] * self.rng.choice((1, 3))
        if draw < 0.8:
            return [(dest, ReadReply(message.nonce + 1, message.high_qc))]
        return []

    def incoming(self, sender: NodeId, message: Any, now: int) -> list[Send]:
        if type(message) is ReadRequest and self.rng.random() < 0.2:
            return []
        return [(sender, message)]


class AnyLie(Whimsical):
    """Switches at random between the strategies in `of`. With more of them, saved plans would run differently."""

    of = (*ORDERING, LiesToClients, LiesAboutState, LiesAboutReads, ForgeTimeouts)


_KINDS: Final[tuple[type[ByzantineStrategy], ...]] = (*AnyLie.of, AnyLie, Schemer, Rewind, Limping, Trickle, Slander)
STRATEGIES: Final[dict[str, type[ByzantineStrategy]]] = {kind.name: kind for kind in _KINDS}
"""Name -> strategy, for all strategies."""
