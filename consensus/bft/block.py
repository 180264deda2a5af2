"""Blocks of the BFT log, and how they are encoded.

A block contains the digests of its batches; a batch is the payload of one log entry. Each block extends an earlier one, its
parent, and contains the parent's certificate: the signed votes of a quorum for the parent.

After its batches, a block may have a *mark*: a log entry of kind DIGEST or CHECKPOINT. All replicas compare their state digests
there. At a CHECKPOINT they also take a snapshot.

The other fields summarize the chain up to this block: the log index, when the next mark is due, and the next leaders. So a
replica needs only the parent to verify or create a block. Every voter computes these fields again (see `chain`).

A leader has little to choose. It picks the batches of its block, and which votes it shows in the parent's certificate.
"""

from dataclasses import dataclass, field
from hashlib import sha256
from typing import Any, Final

import msgpack

from consensus.bft.certificates import CertificateError, QuorumCertificate, decode_qc
from consensus.bft.committee import MAX_MEMBERS, Committee, CommitteeError
from consensus.bft.roster import Roster, decode_roster
from consensus.bft.signing import DOMAIN
from consensus.core import NodeId
from consensus.formats import NewerFormat, newer
from consensus.hashing import hash_of
from consensus.wire import pack, unpack_arrays

VERSION: Final = 1
ROTATION_VERSION: Final = 2
"""Version of a block that has a `Rotation`. All other blocks keep the bytes of version 1."""
PROBATION_VERSION: Final = 3
"""Version of a block with `Rotation.probation`. Its fields are those of version 2."""
ENDING_VERSION: Final = 4
"""Version of a block with an `Ending`. Its roster and its consents come first, and then a whole block of an earlier version."""
ON_DEMAND_VERSION: Final = 5
"""Version of a block with `OnDemand`. Its two fields come first, and then a whole block of version 1, 2 or 3."""
MAX_BATCHES: Final = 256
"""Maximum number of batches in a block."""
_MAX_ARRAYS: Final = 512
"""Maximum number of MessagePack arrays in an encoded block. A block has up to three for each member, and a few more."""
_DIGEST: Final = 32
_MAX_INT: Final = (1 << 63) - 1


class BlockError(ValueError):
    """The bytes are not a well-formed block. The text gives the reason."""


@dataclass(slots=True, frozen=True)
class Rotation:
    """What a block carries for the schedule that follows the power domains (`rotation`). Each tuple is in the order of
    `Committee.members`."""

    domains: tuple[int, ...]
    """The number of each member's power domain. It never changes after the switch to this schedule."""
    exile: int
    """`Timing.exile` at the switch."""
    failures: tuple[int, ...]
    """How many turns of each member were skipped since its record was last cleared."""
    consents: tuple[bytes, ...] = ()
    """Only in a block that switches a running cluster: each member's signature of what it switches to (`switch`)."""
    probation: bool = False
    """Whether the chain has switched to the rules under which one good block does not clear a member's record."""


@dataclass(slots=True, frozen=True)
class SignedConsent:
    """A member's consent to the next committee (`signing.change_statement`)."""

    member: NodeId
    last_index: int
    last_height: int
    signature: bytes

    def covers(self, index: int, height: int) -> bool:
        """Whether it has not expired for a block with this log index and this height."""
        return index <= self.last_index and height <= self.last_height


@dataclass(slots=True, frozen=True)
class Ending:
    """What the block carries that ends an epoch (`lineage`). Its descendants have an `Ending` without roster and consents."""

    successor: Roster | None = None
    consents: tuple[SignedConsent, ...] = ()


@dataclass(slots=True, frozen=True)
class SignedNumber:
    """A member's consent to blocks on demand up to a height, or its request for a checkpoint after a log index (`demand`)."""

    member: NodeId
    number: int
    signature: bytes


@dataclass(slots=True, frozen=True)
class OnDemand:
    """What a block carries once its chain has switched to blocks and checkpoints on demand (`policy.on_demand`)."""

    checkpoint_index: int
    """Log index of the newest checkpoint from the switch up to this block. If there is none: that at which the epoch began."""
    signatures: tuple[SignedNumber, ...] = ()
    """In the block that switches, the consents of all members. In a later one, the requests for its checkpoint, if any."""


@dataclass(slots=True, frozen=True)
class Block:
    """A block. It has one log entry for each of its batches, in order, and then the mark if it has one."""

    epoch: int
    """Serial number of the committee, which consists of the members that vote on the blocks."""
    round: int
    """The round in which it was proposed. One member, the leader, may propose a block in each round."""
    height: int
    """Number of blocks below it; 0 for the genesis block."""
    author: NodeId
    justify: bytes
    """The encoded quorum certificate of its parent."""
    payload: tuple[bytes, ...]
    """Digests of its batches."""
    index: int
    """Log index of its last entry. If the block has no entries: that of its parent."""
    weight: int
    """Approximate size in bytes of the blocks and their batches since the last CHECKPOINT mark. When this sum reaches
    `Timing.snapshot_bytes`, the block gets a CHECKPOINT mark, and the sum starts again at 0. Each block adds the bytes of its
    batches. Each mark adds `chain.BLOCK_OVERHEAD_BYTES` bytes for every block since the previous mark."""
    mark: int
    """`EntryKind.DIGEST` or `EntryKind.CHECKPOINT` if the last entry is a mark, else 0."""
    marked: tuple[int, int]
    """(height, index) of the newest block with a mark, up to and including this one."""
    standing: tuple[tuple[int, int], ...]
    """Two heights for each member: (last active, last skipped); 0 for never. A member is active in a block if it proposed the
    block, or if the certificate in it contains the member's vote. A member is skipped if it led a round between the parent's
    round and the block's."""
    schedule: tuple[int, ...]
    """The members that lead the rounds after this block, as positions in `Committee.members`. Round r is led by the member at
    `schedule[r % len(schedule)]`, unless it is reserved (`rotation`)."""
    encoded: bytes = field(compare=False)
    digest: bytes = field(compare=False)
    rotation: Rotation | None = None
    """None until the chain has switched to the schedule that follows the power domains."""
    ending: Ending | None = None
    """None until a block has ended the epoch."""
    on_demand: OnDemand | None = None
    """None until the chain has switched to blocks on demand, and in a block with an `ending`."""

    @property
    def successor(self) -> Roster | None:
        """The roster of the next committee, if this is the block that ends the epoch."""
        return None if self.ending is None else self.ending.successor

    @property
    def parent(self) -> QuorumCertificate:
        """The decoded certificate of the parent."""
        return decode_qc(self.justify)


def make_block(
    epoch: int,
    round: int,
    height: int,
    author: NodeId,
    justify: bytes,
    payload: tuple[bytes, ...],
    index: int,
    weight: int,
    mark: int,
    marked: tuple[int, int],
    standing: tuple[tuple[int, int], ...],
    schedule: tuple[int, ...],
    rotation: Rotation | None = None,
    ending: Ending | None = None,
    on_demand: OnDemand | None = None,
) -> Block:
    """Return a block with its encoding and its digest, which covers every field."""
    fields = [epoch, round, height, author, justify, payload, index, weight, mark, marked, standing, schedule]
    if rotation is None:
        values = [VERSION, *fields]
    else:
        version = PROBATION_VERSION if rotation.probation else ROTATION_VERSION
        values = [version, *fields, (rotation.domains, rotation.exile, rotation.failures, rotation.consents)]
    if on_demand is not None:
        signatures = [(one.member, one.number, one.signature) for one in on_demand.signatures]
        values = [ON_DEMAND_VERSION, on_demand.checkpoint_index, signatures, *values]
    if ending is not None:
        roster = b"" if ending.successor is None else ending.successor.encode()
        consents = [(one.member, one.last_index, one.last_height, one.signature) for one in ending.consents]
        values = [ENDING_VERSION, roster, consents, *values]
    encoded = pack(values)
    return Block(
        epoch, round, height, author, justify, payload, index, weight, mark, marked, standing, schedule,
        encoded, block_digest(encoded), rotation, ending, on_demand,
    )  # fmt: skip


def block_digest(encoded: bytes) -> bytes:
    """Return the 32-byte digest of an encoded block."""
    return sha256(DOMAIN + b"/block" + encoded).digest()


def batch_digest(kind: int, payload: bytes) -> bytes:
    """Return the 32-byte digest of a batch: the payload of one log entry of that kind."""
    return hash_of(kind, DOMAIN + b"/batch" + bytes((kind,)), payload)


MAX_ENCODED_BYTES: Final = 64 << 10
"""Longest block that is decoded, in bytes. Decoding comes before any signature check, so it must be cheap. With a committee of 64
members a block has at most about 24 KiB, besides the roster of the next committee."""


def decode_stored_block(data: bytes) -> Block:
    """Like `decode_block`, for a block from a journal. Raises NewerFormat for a later version, whatever its other fields are."""
    try:
        return decode_block(data)
    except BlockError:
        version = _stated_version(data)
        if version > ON_DEMAND_VERSION:
            raise NewerFormat(newer("a block", version, ON_DEMAND_VERSION)) from None
        raise


def _stated_version(data: bytes) -> int:
    """Return the first element of an encoded block, or 0 if that is no number."""
    try:
        fields = msgpack.unpackb(data, strict_map_key=False)
    except ValueError, TypeError, msgpack.UnpackException:
        return 0
    return fields[0] if type(fields) is list and fields and type(fields[0]) is int else 0


def decode_block(data: bytes) -> Block:
    """Decode a block and check only its format. Raises BlockError if it is malformed."""
    if len(data) > MAX_ENCODED_BYTES:
        raise BlockError(f"a block of {len(data)} bytes; at most {MAX_ENCODED_BYTES} are allowed")
    try:
        value = unpack_arrays(data, _MAX_ARRAYS)
        ending, on_demand = None, None
        if value[0] == ENDING_VERSION:
            ending, value = _decode_ending(value[1], value[2]), value[3:]
        elif value[0] == ON_DEMAND_VERSION:
            on_demand, value = _decode_on_demand(value[1], value[2]), value[3:]
        (version, epoch, round, height, author, justify, payload, index, weight, mark, marked, standing, schedule) = value[:13]
        numbers = [epoch, round, height, index, weight, mark, *marked, *schedule]
        numbers += [number for row in standing for number in row]
        if version not in (VERSION, ROTATION_VERSION, PROBATION_VERSION):
            raise BlockError(f"a block of version {version}; this program reads versions {VERSION} to {ON_DEMAND_VERSION}")
        rotation = None if version == VERSION else _decode_rotation(value[13], len(standing), version == PROBATION_VERSION)
        if any(type(number) is not int or not 0 <= number <= _MAX_INT for number in numbers):
            raise BlockError("a number has the wrong type or is out of range")
        if any(type(item) is not bytes or len(item) != _DIGEST for item in payload) or len(payload) > MAX_BATCHES:
            raise BlockError(f"its payload is not a list of at most {MAX_BATCHES} digests")
        if len(marked) != 2 or any(len(row) != 2 for row in standing) or type(author) is not str:
            raise BlockError("a field has the wrong type or length")
        if type(justify) is not bytes:
            raise BlockError("its certificate is not of type bytes")
        if ending is not None and ending.successor is not None and ending.successor.epoch != epoch + 1:
            raise BlockError("its roster is not that of the next epoch")
        decode_qc(justify)
    except BlockError:
        raise
    except CommitteeError as invalid:
        raise BlockError(str(invalid)) from None
    except CertificateError as flaw:  # mypyc needs a different name for each type of exception
        raise BlockError(str(flaw)) from None
    except Exception as error:
        raise BlockError(f"malformed block: {type(error).__name__}") from None
    made = make_block(
        epoch, round, height, author, justify, tuple(payload), index, weight, mark, (marked[0], marked[1]),
        tuple((row[0], row[1]) for row in standing), tuple(schedule), rotation, ending, on_demand,
    )  # fmt: skip
    if made.encoded != data:
        # A block must have exactly one encoding, or it would have several digests.
        raise BlockError("the bytes are not the canonical encoding of this block")
    return made


def _decode_rotation(value: Any, members: int, probation: bool) -> Rotation:
    domains, exile, failures, consents = value
    if len(domains) != members or len(failures) != members:
        raise BlockError("its domains or failures are not one for each member")
    if any(type(number) is not int or not 0 <= number <= _MAX_INT for number in [exile, *domains, *failures]):
        raise BlockError("a number has the wrong type or is out of range")
    if exile == 0 or any(domain >= MAX_MEMBERS for domain in domains):
        raise BlockError("its exile or a domain is out of range")
    if any(type(signature) is not bytes for signature in consents):
        raise BlockError("a consent is not of type bytes")
    return Rotation(tuple(domains), exile, tuple(failures), tuple(consents), probation)


def _decode_ending(roster: Any, rows: Any) -> Ending:
    consents = []
    for member, last_index, last_height, signature in rows:
        if any(type(number) is not int or not 0 <= number <= _MAX_INT for number in (last_index, last_height)):
            raise BlockError("a number has the wrong type or is out of range")
        if type(member) is not str or type(signature) is not bytes:
            raise BlockError("a field of a consent has the wrong type")
        consents.append(SignedConsent(member, last_index, last_height, signature))
    if type(roster) is not bytes:
        raise BlockError("its roster is not of type bytes")
    return Ending(decode_roster(roster) if roster else None, tuple(consents))


def _decode_on_demand(checkpoint_index: Any, rows: Any) -> OnDemand:
    numbers = [checkpoint_index] + [row[1] for row in rows]
    if any(type(value) is not int or not 0 <= value <= _MAX_INT for value in numbers):
        raise BlockError("a number has the wrong type or is out of range")
    signatures = []
    for member, number, signature in rows:
        if type(member) is not str or type(signature) is not bytes:
            raise BlockError("a field of a consent or a request has the wrong type")
        signatures.append(SignedNumber(member, number, signature))
    return OnDemand(checkpoint_index, tuple(signatures))


def genesis(committee: Committee) -> Block:
    """Return the block of height 0, which counts as certified without votes. Its digest covers cluster, epoch, committee and
    the state at which the epoch begins, but not the power domains: they come with a later block (`switch`)."""
    identity = pack([committee.cluster, list(committee.members), committee.stop, committee.lie]) + committee.origin
    justify = QuorumCertificate(0, sha256(DOMAIN + b"/genesis" + identity).digest(), ()).encode()
    standing = tuple((0, 0) for _ in committee.members)
    schedule = tuple(range(len(committee.members)))
    return make_block(
        epoch=committee.epoch,
        round=0,
        height=0,
        author="",
        justify=justify,
        payload=(),
        index=committee.start_index,
        weight=0,
        mark=0,
        marked=(0, committee.start_index),
        standing=standing,
        schedule=schedule,
    )


def genesis_qc(committee: Committee) -> QuorumCertificate:
    """Return the certificate of the genesis block."""
    return QuorumCertificate(0, genesis(committee).digest, ())
