"""The binary format of a journal segment (a file of the journal): encodes and decodes it, and distinguishes a torn tail from
corruption.

A segment consists of a header, consecutive batches of records, and zeros (reserved space) up to the end of the file.
docs/reference/journal-format.md describes the layout byte by byte. All functions are pure: bytes in, bytes out.

Damaged bytes are a *torn tail* if a crash may have interrupted their write. They are *corruption* if a later batch shows that
they had been durable before. The batches after them can then still be read.

CRC-32 (as in zlib) detects torn and damaged sectors, not forgery. It is fast (0.2 us per KiB), and only the node itself writes
these files. Data that could be forged (snapshots from a peer, the log itself) is protected by a cryptographic hash elsewhere.

A client's command might contain bytes that look like a batch header. The node would not accept them: the checksum of every header
depends on a random number that only this node's disk contains.

A batch has two checks because they serve different purposes. The chain value can be verified only together with all earlier
batches, so a batch never counts if one before it is missing. The CRC of its header can be verified alone, so after damage,
recovery can still trust the *synced up to* of a later batch.
"""

import struct
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from zlib_ng.zlib_ng import crc32

from consensus.core import Record
from consensus.marks import sometimes
from node.disk import written_bytes

VERSION: Final = 3
"""Version of the segment format. In every version, the header begins with the same three fields and ends with a CRC. So a newer
format can be distinguished from a damaged header. Segments of older versions can still be read and continued. Version 3 has
the layout of version 2. It keeps away older programs, which would skip log entries of the kind BLAKE3_BLOCK."""

MAGIC: Final = b"RTjournl"
BATCH_MAGIC: Final = b"\xb5RTb"

_PREFIX: Final = struct.Struct("<8sHH")
_HEADER: Final = struct.Struct("<8sHHQQQIHH")
_CRC: Final = struct.Struct("<I")
_FIELDS: Final = struct.Struct("<4sIIQQ")
_BATCH: Final = struct.Struct("<4sIIQQII")
_RECORD: Final = struct.Struct("<BI")
BATCH_HEADER_SIZE: Final = _BATCH.size
MAX_INIT_BYTES: Final = _HEADER.size + 2 * 255 + _CRC.size + BATCH_HEADER_SIZE
"""Largest size of what `init` writes to the first segment of a new node: a header, and a batch without records."""
MAX_PAYLOAD_BYTES: Final = (1 << 32) - 1
OWN_KIND: Final = 255
OWN_PREFIX: Final = b"RTcheck1"
"""A batch may end with records of the node's own, which no core sees (`node.storage.replay_checks`). They have this kind, and
their data begins with this prefix, because the core of a plugin may use every kind."""
MAX_KIND: Final = 255


@dataclass(slots=True, frozen=True)
class Identity:
    """The owner of a journal. Both names are stored in every segment, to detect that a node was started with the data folder of
    another one."""

    cluster: str
    node: str

    def __post_init__(self) -> None:
        for what, text in (("cluster", self.cluster), ("node", self.node)):
            if not 0 < len(text.encode()) <= 255:
                raise ValueError(f"a {what} name has 1 to 255 bytes; {text!r:.80} has {len(text.encode())}")

    def seed(self, number: int) -> int:
        """Return the start value for the header CRC of every batch in segment `number`, if the segment has format version 1."""
        return crc32(b"\0".join((self.cluster.encode(), self.node.encode(), b"%d" % number)))


@dataclass(slots=True, frozen=True)
class Header:
    """The first bytes of a segment. `previous_end` and `previous_chain`: size of segment `number - 1` and CRC over its batches.
    That segment was completely durable before this file was created. In the first segment, `previous_chain` is random."""

    identity: Identity
    number: int
    incarnation: int
    previous_end: int
    previous_chain: int
    version: int = VERSION

    def encode(self) -> bytes:
        """Return the encoded header. It ends with a CRC, which is also the start value of the batches' chain of CRCs."""
        cluster, node = self.identity.cluster.encode(), self.identity.node.encode()
        size = _HEADER.size + len(cluster) + len(node) + _CRC.size
        fixed = _HEADER.pack(
            MAGIC, self.version, size, self.number, self.incarnation, self.previous_end, self.previous_chain,
            len(cluster), len(node),
        )  # fmt: skip
        body = fixed + cluster + node
        return body + _CRC.pack(crc32(body))


class SegmentVersionError(Exception):
    """The segment is undamaged, but has a format version that this program cannot read."""


def decode_header(data: bytes) -> tuple[Header, int] | None:
    """Return (header, its size), or None if there is no intact header. Raises SegmentVersionError for an intact header of a newer
    format version."""
    if len(data) < _PREFIX.size:
        return None
    magic, version, size = _PREFIX.unpack_from(data)
    if magic != MAGIC or not _PREFIX.size + _CRC.size <= size <= len(data):
        return None
    if crc32(data[: size - _CRC.size]) != _CRC.unpack_from(data, size - _CRC.size)[0]:
        return None
    if not 0 < version <= VERSION:
        raise SegmentVersionError(f"format version {version}; this program reads up to version {VERSION}")
    start = _HEADER.size
    try:
        _, _, _, number, incarnation, previous_end, previous_chain, cluster, node = _HEADER.unpack_from(data)
        if start + cluster + node + _CRC.size != size:
            return None
        identity = Identity(data[start : start + cluster].decode(), data[start + cluster : start + cluster + node].decode())
    except struct.error, ValueError:
        return None
    return Header(identity, number, incarnation, previous_end, previous_chain, version), size


def encode_batch(records: Sequence[Record], incarnation: int, synced_upto: int, chain: int, seed: int) -> tuple[bytes, int]:
    """Return (bytes of the batch, its chained CRC: `Batch.chain`). `incarnation`: number of this start of the node.
    `synced_upto`: everything below this offset is known to be durable. `chain`: chained CRC of the previous batch. `seed`: see
    `Segment.seed`. Raises ValueError if a kind is outside 0..255, or if the batch is too long (4 GiB)."""
    try:
        pieces = [_RECORD.pack(kind, len(data)) for kind, data in records]
    except struct.error:
        bad = next(kind for kind, data in records if not 0 <= kind <= MAX_KIND or len(data) > MAX_PAYLOAD_BYTES)
        raise ValueError(f"a record of kind {bad} does not fit: kinds are 0 to {MAX_KIND}, data below 4 GiB") from None
    pieces = [b"".join(pieces), *[data for _, data in records]]
    size = sum([len(piece) for piece in pieces])
    if size > MAX_PAYLOAD_BYTES:
        raise ValueError(f"a batch of {size} bytes does not fit; its limit is {MAX_PAYLOAD_BYTES}")
    fields = _FIELDS.pack(BATCH_MAGIC, size, len(records), incarnation, synced_upto)
    chain = crc32(fields, chain)
    for piece in pieces:
        chain = crc32(piece, chain)
    head = fields + _CRC.pack(chain)
    return b"".join([head, _CRC.pack(crc32(head, seed)), *pieces]), chain


@dataclass(slots=True)
class Batch:
    """An intact batch. It occupies the bytes from `offset` up to `end` of its segment."""

    offset: int
    end: int
    incarnation: int
    synced_upto: int
    """Everything below this offset was known to be durable when the batch was made."""
    chain: int
    """The chained CRC: it covers this batch and all earlier ones in the segment."""
    records: list[Record]
    """The records of the core."""
    own: list[bytes] = field(default_factory=list)
    """The data of the node's own records, without `OWN_PREFIX`."""


@dataclass(slots=True)
class Segment:
    """The decoded content of a segment."""

    name: str
    header: Header | None = None
    header_size: int = 0
    seed: int = 0
    """Start value for the header CRC of every batch. From version 2 on, it depends on all earlier segments. So a batch is
    rejected if a faulty file system returns it in the wrong file, and a client cannot send a command that contains a valid
    batch."""
    batches: list[Batch] = field(default_factory=list)
    end: int = 0
    """Offset at which the intact part ends."""
    later: list[Batch] = field(default_factory=list)
    """The last unbroken run of intact batches after damaged bytes that had been durable. Empty if there is none, or if the
    segment has format version 1."""
    damage: str = ""
    """What is wrong at `end`. Empty if the segment ends cleanly there."""
    proof: str = ""
    """The reason why the damaged bytes at `end` must have been durable before. Empty if there is none; they then count as a torn
    tail."""
    torn_bytes: int = 0
    """Number of bytes from `end` to the last non-zero byte."""

    @property
    def last(self) -> Batch:
        """The last intact batch, after which the next one is written."""
        return (self.later or self.batches)[-1]


def _decode_records(data: bytes, start: int, end: int, count: int) -> list[Record] | None:
    """Return the `count` records in the batch payload at [start, end), or None if the payload is shorter or longer than these
    records."""
    position = start + count * _RECORD.size
    if position > end:
        return None
    records: list[Record] = []
    for kind, size in _RECORD.iter_unpack(data[start:position]):
        stop = position + size
        records.append((kind, data[position:stop]))
        position = stop
    return records if position == end else None


def _take_own(records: list[Record]) -> list[bytes]:
    """Remove the node's own records from the end of a batch's records, and return their data."""
    own: list[bytes] = []
    while records and records[-1][0] == OWN_KIND and records[-1][1].startswith(OWN_PREFIX):
        own.append(records.pop()[1][len(OWN_PREFIX) :])
    own.reverse()
    return own


def _fields_at(data: bytes, offset: int, seed: int) -> tuple[int, int, int, int, int] | None:
    """Return (payload length, count, incarnation, synced_upto, chain) of the batch header at `offset`, or None if it is not
    intact."""
    if len(data) < offset + BATCH_HEADER_SIZE:
        return None
    magic, length, count, incarnation, synced_upto, chain, check = _BATCH.unpack_from(data, offset)
    if magic != BATCH_MAGIC or crc32(data[offset : offset + BATCH_HEADER_SIZE - 4], seed) != check:
        return None
    if synced_upto > offset:  # a batch can only confirm bytes before itself
        return None
    return length, count, incarnation, synced_upto, chain


def _find_proof(data: bytes, start: int, damage: int, incarnation: int, seed: int) -> str:
    """Look for a batch header at or after `start` which shows that the bytes at `damage` were durable. `incarnation`: headers of
    earlier incarnations (starts of the node) do not count. Returns the reason as text, empty if there is none."""
    offset = data.find(BATCH_MAGIC, start)
    while offset >= 0:
        fields = _fields_at(data, offset, seed)
        if fields is not None and fields[2] >= incarnation and fields[3] > damage:
            sometimes("a batch behind damage says that the damaged part had been synced")
            return f"the batch at offset {offset} says that everything below {fields[3]} had been synced"
        offset = data.find(BATCH_MAGIC, offset + 1)
    return ""


def _possible_seeds(data: bytes, number: int, identity: Identity) -> list[int]:
    """Return the values that `Segment.seed` may have if the header is damaged in one place."""
    size = len(Header(identity, number, 0, 0, 0).encode())
    if len(data) < size:
        return []
    written, calculated = _CRC.unpack_from(data, size - _CRC.size)[0], crc32(data[: size - _CRC.size])
    return [written, calculated, identity.seed(number)]


def parse_segment(name: str, number: int, data: bytes, identity: Identity | None) -> Segment:
    """Decode the bytes of segment file `name`. Damage is reported in the result. `number`: the number in the file name.
    `identity`: the owner to assume if the header is damaged, or None if unknown. Raises SegmentVersionError."""
    segment = Segment(name)
    found = decode_header(data)
    if found is None:
        segment.damage = "the segment header is damaged or was never written completely"
        segment.torn_bytes = written_bytes(data)
        for seed in _possible_seeds(data, number, identity) if identity is not None else ():
            segment.proof = segment.proof or _find_proof(data, 0, 0, 0, seed)
        return segment
    header, size = found
    segment.header, segment.header_size, segment.end = header, size, size
    if header.number != number:
        segment.damage = segment.proof = f"the header says that this is segment {header.number}, not {number}"
        return segment
    start = _CRC.unpack_from(data, size - _CRC.size)[0]
    segment.seed = header.identity.seed(number) if header.version == 1 else start
    _decode_batches(segment, data, start)
    return segment


@dataclass(slots=True)
class _Run:
    """Consecutive intact batches, and what ends them."""

    batches: list[Batch]
    end: int
    """Offset after the last batch."""
    damage: str = ""
    proof: str = ""
    """As in `Segment`."""
    search_from: int = 0
    """Offset from which a later batch may begin."""
    chain: int | None = None
    """Chained CRC of the batch that ends at `search_from`, if it is known."""


def _decode_run(data: bytes, offset: int, incarnation: int, chain: int, seed: int) -> _Run:
    """Decode batches from `offset` on, up to the first one that is not intact. `incarnation` and `chain`: those of the batch
    before."""
    view = memoryview(data)
    run = _Run([], offset)
    while True:
        run.end = run.search_from = offset
        fields = _fields_at(data, offset, seed)
        if fields is None:
            run.damage = "no intact batch header"
            return run
        length, count, batch_incarnation, synced_upto, batch_chain = fields
        start, end = offset + BATCH_HEADER_SIZE, offset + BATCH_HEADER_SIZE + length
        if batch_incarnation < incarnation:
            # An older incarnation cannot follow a newer one. So this batch is a remainder of former file content. Newer batches
            # may begin anywhere after this offset.
            run.damage = f"a batch of incarnation {batch_incarnation} after one of {incarnation}"
            run.search_from = offset + 1
            return run
        # The header is intact, so its length is correct. Search for later batches only after this one, not inside its records.
        run.search_from = end
        if end > len(data):
            sometimes("a batch is cut short by the end of its file")
            run.damage = f"a batch of {length} bytes, of which the file contains only {len(data) - start}"
            return run
        if crc32(view[start:end], crc32(view[offset : offset + _FIELDS.size], chain)) != batch_chain:
            sometimes("a batch does not match its chained checksum")
            run.damage = "a batch whose bytes do not match its chained CRC"
            run.chain = batch_chain
            return run
        records = _decode_records(data, start, end, count)
        if records is None:
            run.damage = run.proof = "a batch whose CRC is correct, but whose record lengths do not match its size"
            return run
        own = _take_own(records)
        run.batches.append(Batch(offset, end, batch_incarnation, synced_upto, batch_chain, records, own))
        offset, chain, incarnation = end, batch_chain, batch_incarnation


def _decode_batches(segment: Segment, data: bytes, chain: int) -> None:
    """Decode the batches after the header into `segment`, and describe the damage after them, if there is any."""
    assert segment.header is not None
    seed = segment.seed
    run = _decode_run(data, segment.end, segment.header.incarnation, chain, seed)
    segment.batches, segment.end = run.batches, run.end
    used = written_bytes(data)
    if used <= run.end:
        return  # only zeros follow: reserved space, or nothing was ever written
    segment.damage, segment.proof = run.damage, run.proof
    segment.torn_bytes = used - run.end
    if segment.proof:
        return
    incarnation = run.batches[-1].incarnation if run.batches else segment.header.incarnation
    segment.proof = _find_proof(data, run.search_from, run.end, incarnation, seed)
    if segment.proof and segment.header.version > 1:
        segment.later = _find_later(data, run, incarnation, seed)


def _find_later(data: bytes, run: _Run, incarnation: int, seed: int) -> list[Batch]:
    """Return the last unbroken run of intact batches after damage to synced bytes. `run`: the batches before the damage. Returns
    an empty list if none of them can be checked. A batch can be checked if the header of the batch before it is intact."""
    later: list[Batch] = []
    while True:
        offset, chain = run.search_from, run.chain
        if chain is None:
            offset = data.find(BATCH_MAGIC, offset)
            if offset < 0:
                break
            fields = _fields_at(data, offset, seed)
            if fields is None or fields[2] < incarnation:
                run = _Run([], offset, search_from=offset + 1)
                continue
            offset, chain = offset + BATCH_HEADER_SIZE + fields[0], fields[4]
        run = _decode_run(data, offset, incarnation, chain, seed)
        if run.batches:
            later, incarnation = run.batches, run.batches[-1].incarnation
    if not later or _find_proof(data, later[-1].end, later[-1].end, incarnation, seed):
        return []
    return later
