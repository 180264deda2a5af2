"""Certificates: statements that a quorum of members has signed (not TLS certificates). In each round, one leader proposes a
block. A *quorum certificate* contains votes for the block. A *timeout certificate* contains timeouts: signed messages that give
the round up, because its leader takes too long. A *checkpoint certificate* contains signatures of the members' common state.

Certificates are sent and stored as bytes. `CertificateVerifier` caches the verified ones by these bytes.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, Final

from consensus.bft.committee import MAX_MEMBERS, Committee
from consensus.bft.signing import Keyring, checkpoint_statement, timeout_statement, vote_statement
from consensus.core import NodeId, SnapshotMeta
from consensus.wire import pack, unpack_arrays

MAX_ENCODED_BYTES: Final = 128 << 10
"""Longest certificate that is decoded, in bytes. Checkpoint certificates are the longest, because they contain a block."""
MAX_CERTIFICATES: Final = 1 << 9
"""Number of quorum certificates that are cached. The same number of timeout certificates is cached, too."""
_SIGNATURE: Final = 64
_DIGEST: Final = 32
_MAX_INT: Final = (1 << 63) - 1


class CertificateError(ValueError):
    """The bytes are not a well-formed certificate, or the certificate is invalid. The text gives the reason."""


Signatures = tuple[tuple[NodeId, bytes], ...]
"""(signer, signature) pairs."""


@dataclass(slots=True, frozen=True)
class QuorumCertificate:
    """A quorum has voted in `round` for the block with digest `block`. The certificate of the genesis block, the first one (round
    0), needs no votes."""

    round: int
    block: bytes
    votes: Signatures

    def encode(self) -> bytes:
        """Return the certificate as bytes."""
        return pack((self.round, self.block, self.votes))

    def verify(self, committee: Committee, keyring: Keyring, genesis: bytes) -> None:
        """Raise CertificateError unless a quorum of distinct members have signed, each with a valid signature. In round 0 the
        certificate must instead have no votes, and name the first block, whose digest is `genesis`."""
        if self.round == 0:
            if self.block != genesis or self.votes:
                raise CertificateError("a certificate of round 0 names another genesis block, or has votes")
            return
        _check_signers(committee, [signer for signer, _ in self.votes], "votes")
        statement = vote_statement(committee, self.round, self.block)
        for signer, signature in self.votes:
            if not keyring.verify(signer, statement, signature):
                raise CertificateError(f"{signer}'s vote in round {self.round} has an invalid signature")


@dataclass(slots=True, frozen=True)
class TimeoutCertificate:
    """A quorum has given up `round`.

    `timeouts` has a row for each signer: (signer, round of the highest quorum certificate that it knows, signature). `high_qc` is
    the encoded quorum certificate of the highest of these rounds. The next leader proposes a child of the block of `high_qc`, or
    of a block with a higher certificate.
    """

    round: int
    timeouts: tuple[tuple[NodeId, int, bytes], ...]
    high_qc: bytes

    @property
    def high_round(self) -> int:
        """Round of the highest quorum certificate that any of the signers knows."""
        return max((high for _, high, _ in self.timeouts), default=0)

    def encode(self) -> bytes:
        """Return the certificate as bytes."""
        return pack((self.round, self.timeouts, self.high_qc))

    def verify(self, committee: Committee, keyring: Keyring, genesis: bytes) -> None:
        """Raise CertificateError unless this certificate and its `high_qc` are valid."""
        _check_signers(committee, [signer for signer, _, _ in self.timeouts], "timeouts")
        for signer, high, signature in self.timeouts:
            if high >= self.round:
                raise CertificateError(
                    f"{signer} gives up round {self.round} with a certificate of round {high}, which is not an earlier one"
                )
            if not keyring.verify(signer, timeout_statement(committee, self.round, high), signature):
                raise CertificateError(f"{signer}'s timeout of round {self.round} has an invalid signature")
        carried = decode_qc(self.high_qc)
        if carried.round != self.high_round:
            raise CertificateError(
                f"the signers know a certificate of round {self.high_round}, but the timeout certificate contains one of round "
                f"{carried.round}"
            )
        carried.verify(committee, keyring, genesis)


@dataclass(slots=True, frozen=True)
class Checkpoint:
    """Describes the members' common state after log entry `index`, the last entry of the block with digest `block`."""

    height: int
    round: int
    block: bytes
    index: int
    chain: bytes
    """Hash of all log entries up to `index`."""
    digest: bytes
    """Hash of the replicated state after `index` (`node.state.state.ReplicatedState.digest`)."""
    root: bytes
    """Hash that identifies the snapshot taken at `index` (`SnapshotMeta.root`)."""
    size: int
    """Bytes of that snapshot."""

    def body(self) -> bytes:
        """Return the bytes that members sign."""
        return pack((self.height, self.round, self.block, self.index, self.chain, self.digest, self.root, self.size))

    def meta(self, members: tuple[NodeId, ...]) -> SnapshotMeta:
        """Return the description that a node needs to fetch the snapshot."""
        return SnapshotMeta(self.index, self.round, self.chain, tuple(sorted(members)), self.root, self.size)


@dataclass(slots=True, frozen=True)
class CheckpointCertificate:
    """A quorum has signed the same state. `header` is the encoded block of the checkpoint. A node that starts from this state
    needs the block to verify the next ones."""

    checkpoint: Checkpoint
    header: bytes
    signatures: Signatures

    def encode(self) -> bytes:
        """Return the certificate as bytes."""
        return pack((self.checkpoint.body(), self.header, self.signatures))

    def verify(self, committee: Committee, keyring: Keyring) -> None:
        """Raise CertificateError unless a quorum has signed. Does not check that `header` is the block of the checkpoint;
        see `checkpoints.read_header`."""
        _check_signers(committee, [signer for signer, _ in self.signatures], "checkpoints")
        statement = checkpoint_statement(committee, self.checkpoint.body())
        for signer, signature in self.signatures:
            if not keyring.verify(signer, statement, signature):
                raise CertificateError(f"{signer}'s checkpoint at {self.checkpoint.index} has an invalid signature")


class CertificateVerifier:
    """Decodes and verifies certificates. Valid ones are cached by their bytes. `genesis` is the digest of the first block."""

    def __init__(self, committee: Committee, keyring: Keyring, genesis: bytes) -> None:
        self._committee = committee
        self._keyring = keyring
        self._genesis = genesis
        self._qcs: dict[bytes, QuorumCertificate] = {}
        self._tcs: dict[bytes, TimeoutCertificate] = {}

    def qc(self, encoded: bytes) -> QuorumCertificate:
        """Decode and verify a quorum certificate. Raises CertificateError if it is invalid."""
        found = self._qcs.get(encoded)
        if found is None:
            found = decode_qc(encoded)
            found.verify(self._committee, self._keyring, self._genesis)
            self.cache_qc(encoded, found)
        return found

    def tc(self, encoded: bytes) -> TimeoutCertificate:
        """Decode and verify a timeout certificate and the quorum certificate in it. Raises CertificateError if one is
        invalid."""
        found = self._tcs.get(encoded)
        if found is None:
            found = decode_tc(encoded)
            found.verify(self._committee, self._keyring, self._genesis)
            self.cache_tc(encoded, found)
        return found

    def cache_qc(self, encoded: bytes, qc: QuorumCertificate) -> None:
        """Cache a valid quorum certificate, for example one that this node has made."""
        _cache(self._qcs, encoded, qc)

    def cache_tc(self, encoded: bytes, tc: TimeoutCertificate) -> None:
        """Cache a valid timeout certificate, for example one that this node has made."""
        _cache(self._tcs, encoded, tc)


def _cache(table: dict[bytes, Any], key: bytes, value: Any) -> None:
    if len(table) >= MAX_CERTIFICATES:
        del table[next(iter(table))]
    table[key] = value


def _check_signers(committee: Committee, signers: list[NodeId], what: str) -> None:
    """Raise CertificateError unless the signers are distinct members and a quorum. `what` names what they have signed, for the
    error message."""
    distinct = set(signers)
    if len(distinct) != len(signers):
        raise CertificateError(f"{what} of the same member are counted twice: {sorted(signers)}")
    strangers = distinct.difference(committee.members)
    if strangers:
        raise CertificateError(f"{what} of {min(strangers)}, which is not a member")
    if len(signers) < committee.quorum:
        raise CertificateError(f"{len(signers)} {what}; a quorum is {committee.quorum}")


def _decode(data: bytes, what: str, read: Callable[[Any], Any]) -> Any:
    if len(data) > MAX_ENCODED_BYTES:
        raise CertificateError(f"a {what} of {len(data)} bytes; at most {MAX_ENCODED_BYTES} are allowed")
    try:
        return read(unpack_arrays(data, MAX_MEMBERS + 2))
    except CertificateError:
        raise
    except Exception as error:
        raise CertificateError(f"malformed {what}: {type(error).__name__}") from None


def _int(value: Any) -> int:
    if type(value) is not int or not 0 <= value <= _MAX_INT:
        raise CertificateError("a number has the wrong type or is out of range")
    return value


def _bytes(value: Any, size: int) -> bytes:
    if type(value) is not bytes or len(value) != size:
        raise CertificateError(f"a field is not {size} bytes long")
    return value


def _name(value: Any) -> str:
    if type(value) is not str or not 0 < len(value) <= 255:
        raise CertificateError("a member's name has the wrong type or length")
    return value


def _signatures(value: Any) -> Signatures:
    if type(value) is not list or len(value) > MAX_MEMBERS:
        raise CertificateError(f"the signatures are not a list of at most {MAX_MEMBERS}")
    return tuple((_name(signer), _bytes(signature, _SIGNATURE)) for signer, signature in value)


@lru_cache(maxsize=256)
def decode_qc(data: bytes) -> QuorumCertificate:
    """Decode a quorum certificate without verifying it. Raises CertificateError if it is malformed. The latest results are
    cached, because the certificate in a block is needed to decode the block, to verify it, and to compute its fields."""

    def read(value: Any) -> QuorumCertificate:
        round, block, votes = value
        return QuorumCertificate(_int(round), _bytes(block, _DIGEST), _signatures(votes))

    found: QuorumCertificate = _decode(data, "quorum certificate", read)
    return found


def decode_tc(data: bytes) -> TimeoutCertificate:
    """Decode a timeout certificate without verifying it. Raises CertificateError if it is malformed."""

    def read(value: Any) -> TimeoutCertificate:
        round, timeouts, high_qc = value
        if type(timeouts) is not list or len(timeouts) > MAX_MEMBERS or type(high_qc) is not bytes:
            raise CertificateError(
                f"the timeouts are not a list of at most {MAX_MEMBERS}, or the quorum certificate is not of type bytes"
            )
        rows = tuple((_name(who), _int(high), _bytes(sig, _SIGNATURE)) for who, high, sig in timeouts)
        return TimeoutCertificate(_int(round), rows, high_qc)

    found: TimeoutCertificate = _decode(data, "timeout certificate", read)
    return found


def decode_checkpoint(data: bytes) -> CheckpointCertificate:
    """Decode a checkpoint certificate without verifying it. Raises CertificateError if it is malformed."""

    def read(value: Any) -> CheckpointCertificate:
        body, header, signatures = value
        if type(header) is not bytes:
            raise CertificateError("the header is not of type bytes")
        return CheckpointCertificate(read_checkpoint(body), header, _signatures(signatures))

    found: CheckpointCertificate = _decode(data, "checkpoint certificate", read)
    return found


def read_checkpoint(body: bytes) -> Checkpoint:
    """Decode the bytes of `Checkpoint.body`. Raises CertificateError if they are malformed."""

    def read(value: Any) -> Checkpoint:
        height, round, block, index, chain, digest, root, size = value
        hashes = (_bytes(item, _DIGEST) for item in (block, chain, digest, root))
        block, chain, digest, root = hashes
        return Checkpoint(
            height=_int(height),
            round=_int(round),
            block=block,
            index=_int(index),
            chain=chain,
            digest=digest,
            root=root,
            size=_int(size),
        )

    found: Checkpoint = _decode(body, "checkpoint", read)
    return found
