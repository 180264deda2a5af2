"""Snapshot files. A file consists of a manifest, which contains the hash of every chunk, and the chunks of the state.

A snapshot is transferred in *pieces*: piece 0 is the manifest, piece i is chunk i - 1. `SnapshotMeta.root` is the SHA-256 of the
manifest's bytes. Whoever knows the root can check each piece separately, whichever peer sends it. All replicas that take a
snapshot at the same index produce the same bytes.

A file is written under a `.partial` name, synced and renamed, and then the folder is synced. So a file with its final name is
complete, unless it was damaged later. docs/reference/journal-format.md describes the layout. This module writes no files: it
makes lists of `node.disk` operations."""

import functools
import re
import struct
import zlib
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Any, Final

import msgpack

from consensus.core import NodeId, SnapshotMeta
from consensus.marks import sometimes
from node.chunks import ChunkBuffer, Lazy, joined
from node.disk import Append, Create, Disk, Op, Remove, Rename, Sync, SyncDirectory, Truncate, UnusableData
from node.storage.segment import Identity

VERSION: Final = 1
MAX_CHUNK_BYTES: Final = 1 << 20
"""Maximum bytes of a chunk."""
MAX_MANIFEST_BYTES: Final = 4 << 20
"""Maximum bytes of a manifest: enough for about 100,000 chunks."""

SYNC_CHUNKS: Final = 4
"""A large file is synced after every so many chunks. Otherwise a sync of the journal could wait behind the whole file."""

SPARE: Final = "for-next-snapshot"
"""The file that reserves the space of the next snapshot."""

_MAGIC: Final = b"RTsnapsh"
_FILE: Final = struct.Struct("<8sHI32s")
_LENGTH: Final = struct.Struct("<I")
_NAME: Final = re.compile(r"snapshot-(\d{16})\.snap(\.partial)?")


class SnapshotError(UnusableData):
    """The snapshot cannot be used. The text says which one, where and what is wrong."""


class SnapshotCorrupt(SnapshotError):
    """The bytes do not match the manifest, or the manifest does not match its root."""


class SnapshotForeign(SnapshotError):
    """The snapshot belongs to another cluster."""


class SnapshotVersion(SnapshotError):
    """The snapshot has a format version that this program cannot read."""


@dataclass(slots=True, frozen=True)
class Manifest:
    """The description of a snapshot. Chunk i has `sizes[i]` bytes and the SHA-256 `hashes[i]`. `chain`: a hash of the
    whole log up to `index`."""

    cluster: str
    index: int
    term: int
    chain: bytes
    members: tuple[NodeId, ...]
    sizes: tuple[int, ...]
    hashes: tuple[bytes, ...]
    checksums: tuple[int, ...] = field(default=(), compare=False)
    """The CRC-32 of each chunk, if this node has hashed them. They are not stored, and only make `write_ops` quicker."""

    def matches(self, number: int, chunk: bytes) -> bool:
        """Return whether a chunk from this node's own memory is still the one that was hashed."""
        if self.checksums:
            return zlib.crc32(chunk) == self.checksums[number]
        return sha256(chunk).digest() == self.hashes[number]

    def encode(self) -> bytes:
        """Return piece 0. Equal manifests give equal bytes."""
        fields = [
            VERSION,
            self.cluster,
            self.index,
            self.term,
            self.chain,
            list(self.members),
            list(self.sizes),
            b"".join(self.hashes),
        ]
        packed: bytes = msgpack.packb(fields, use_bin_type=True)
        return packed

    @property
    def root(self) -> bytes:
        """SHA-256 of the encoded manifest."""
        return sha256(self.encode()).digest()

    @property
    def meta(self) -> SnapshotMeta:
        """The snapshot's description for the core."""
        return SnapshotMeta(self.index, self.term, self.chain, self.members, self.root, sum(self.sizes))


def make_manifest(
    identity: Identity, index: int, term: int, chain: bytes, members: Sequence[NodeId], chunks: Sequence[bytes]
) -> Manifest:
    """Return the manifest of a snapshot of the state after entry `index`. Raises ValueError if a chunk or the manifest exceeds
    its limit, or if `chain` has the wrong length."""
    if len(chain) != 32:
        raise ValueError(f"the hash of the log up to the snapshot must have 32 bytes, not {len(chain)}")
    sizes, hashes, checksums = [], [], []
    for number, chunk in enumerate(chunks):
        if len(chunk) > MAX_CHUNK_BYTES:
            raise ValueError(f"chunk {number} has {len(chunk)} bytes; the limit is {MAX_CHUNK_BYTES}")
        sizes.append(len(chunk))
        hashes.append(sha256(chunk).digest())
        if isinstance(chunks, Lazy):
            checksums.append(zlib.crc32(chunk))
    manifest = Manifest(
        cluster=identity.cluster,
        index=index,
        term=term,
        chain=chain,
        members=tuple(members),
        sizes=tuple(sizes),
        hashes=tuple(hashes),
        checksums=tuple(checksums),
    )
    if len(manifest.encode()) > MAX_MANIFEST_BYTES:
        raise ValueError(f"{len(chunks)} chunks make a manifest above {MAX_MANIFEST_BYTES} bytes; use longer chunks")
    return manifest


def decode_manifest(data: bytes) -> Manifest:
    """Decode piece 0, the manifest. Raises SnapshotCorrupt, SnapshotVersion."""
    try:
        fields = msgpack.unpackb(data, raw=False, use_list=True)
    except Exception as error:
        raise SnapshotCorrupt(f"the manifest is not valid msgpack: {str(error) or type(error).__name__}") from None
    if type(fields) is not list or not fields or type(fields[0]) is not int:
        raise SnapshotCorrupt("the manifest is not an array that begins with a version")
    if fields[0] != VERSION:
        raise SnapshotVersion(f"snapshot format version {fields[0]}; this program reads version {VERSION}")
    if len(fields) != 8:
        raise SnapshotCorrupt(f"the manifest has {len(fields)} fields instead of 8")
    _, cluster, index, term, chain, members, sizes, hashes = fields
    good = (
        type(cluster) is str
        and _count(index)
        and _count(term)
        and type(chain) is bytes
        and len(chain) == 32
        and type(members) is list
        and all(type(member) is str for member in members)
        and type(sizes) is list
        and all(_count(size) and size <= MAX_CHUNK_BYTES for size in sizes)
        and type(hashes) is bytes
        and len(hashes) == 32 * len(sizes)
    )
    if not good:
        raise SnapshotCorrupt("a field of the manifest has the wrong type or size")
    digests = tuple(hashes[place : place + 32] for place in range(0, len(hashes), 32))
    return Manifest(
        cluster=cluster, index=index, term=term, chain=chain, members=tuple(members), sizes=tuple(sizes), hashes=digests
    )


def _count(value: Any) -> bool:
    return type(value) is int and 0 <= value < 1 << 63


def snapshot_name(index: int) -> str:
    """File name of the snapshot at `index`."""
    return f"snapshot-{index:016d}.snap"


def snapshot_indexes(names: Iterable[str]) -> list[int]:
    """Return the indexes of the complete snapshot files among `names`, ascending."""
    found = (_NAME.fullmatch(name) for name in names)
    return sorted(int(match[1]) for match in found if match and match[2] is None)


def write_ops(manifest: Manifest, chunks: Sequence[bytes]) -> Sequence[Op]:
    """Return the operations that write a snapshot file. It is durable when the last one is done. A file of an interrupted earlier
    attempt is replaced. Raises ValueError if the sizes of the chunks differ from those in the manifest. If the chunks are
    `Lazy`, so are the operations, and each checks its chunk when it is made."""
    lazy = isinstance(chunks, Lazy)
    if len(chunks) != len(manifest.sizes) or not (lazy or tuple(map(len, chunks)) == manifest.sizes):
        raise ValueError("the chunks are not those of the manifest")
    name = snapshot_name(manifest.index)
    partial = name + ".partial"
    piece = manifest.encode()
    head = _FILE.pack(_MAGIC, VERSION, len(piece), sha256(piece).digest())
    size = len(head) + len(piece) + _LENGTH.size * len(chunks) + sum(manifest.sizes)
    ops: list[Op] = [Remove(partial), Create(partial, size, SPARE), Append(partial, head + piece)]
    end: list[Op] = [Truncate(partial, size), Sync(partial), Rename(partial, name), SyncDirectory()]

    if not lazy:
        return [*ops, *[_append_chunk(partial, chunk) for chunk in chunks], *end]
    # No nested functions here: mypyc would make a reference cycle of them, which keeps the chunks, and so a copy of the state.
    make_op = functools.partial(_lazy_op, partial, manifest, chunks)
    body: Sequence[Op] = Lazy(len(chunks) + len(chunks) // SYNC_CHUNKS, make_op)
    return joined(joined(ops, body), end)


def _append_chunk(name: str, chunk: bytes) -> Op:
    return Append(name, _LENGTH.pack(len(chunk)) + chunk)


def _lazy_op(name: str, manifest: Manifest, chunks: Sequence[bytes], step: int) -> Op:
    """Return one of the operations that write lazy chunks: `SYNC_CHUNKS` appends, then a sync, and so on."""
    group, place = divmod(step, SYNC_CHUNKS + 1)
    if place == SYNC_CHUNKS:
        return Sync(name)
    number = group * SYNC_CHUNKS + place
    chunk = chunks[number]
    # This chunk was made anew. If it differed, the file would replace a part of the journal, and fail at the next start.
    if not manifest.matches(number, chunk):
        raise ValueError(f"chunk {number} of snapshot {manifest.index} has changed since it was hashed")
    return _append_chunk(name, chunk)


def clean_ops(names: Iterable[str], keep: Collection[int]) -> list[Op]:
    """Return the operations that remove every snapshot file whose index is not in `keep`, including `.partial` files. Returns an
    empty list if there are none. `keep` must include snapshots that are being written or sent."""
    stale = [name for name in sorted(names) if (match := _NAME.fullmatch(name)) is not None and int(match[1]) not in keep]
    if not stale:
        return []
    return [*(Remove(name) for name in stale), SyncDirectory()]


def tidy_ops(names: Collection[str], keep: Collection[int]) -> list[Op]:
    """Return the operations that clean up after a start of the node. They remove every complete snapshot whose index is not in
    `keep`, and turn unfinished ones into reserved space for the next snapshot. Returns an empty list if there is nothing to
    do."""
    unfinished = [name for name in names if (match := _NAME.fullmatch(name)) is not None and match[2]]
    # Rename them instead of removing them, because another program could take the freed space.
    ops: list[Op] = [Rename(name, SPARE) for name in unfinished]
    if ops:
        ops.append(SyncDirectory())
    return ops + clean_ops(set(names).difference(unfinished), keep)


class Pieces:
    """Reads the pieces of a snapshot file: `pieces[0]` is the manifest, `pieces[i]` is chunk i - 1. Each piece is checked when it
    is read, so damaged bytes are never sent."""

    __slots__ = ("_disk", "_offsets", "manifest", "meta", "name")

    def __init__(self, disk: Disk, name: str) -> None:
        """Read and check the manifest. Raises SnapshotCorrupt, SnapshotVersion, FileNotFoundError, DiskError."""
        self._disk = disk
        self.name = name
        head = disk.read(name, 0, _FILE.size)
        if len(head) < _FILE.size:
            raise SnapshotCorrupt(f"{name}: {len(head)} bytes are too few for a snapshot")
        magic, version, length, root = _FILE.unpack(head)
        if magic != _MAGIC:
            raise SnapshotCorrupt(f"{name}, offset 0: not a snapshot file (magic {magic!r})")
        if length > MAX_MANIFEST_BYTES:
            raise SnapshotCorrupt(f"{name}, offset 10: a manifest of {length} bytes; the limit is {MAX_MANIFEST_BYTES}")
        piece = disk.read(name, _FILE.size, length)
        if sha256(piece).digest() != root:
            raise SnapshotCorrupt(f"{name}, offset {_FILE.size}: the manifest does not match its root")
        if version != VERSION:
            raise SnapshotVersion(f"{name}: snapshot format version {version}; this program reads {VERSION}")
        try:
            self.manifest = decode_manifest(piece)
        except SnapshotError as error:
            raise type(error)(f"{name}, offset {_FILE.size}: {error}") from None
        match = _NAME.fullmatch(name)
        if match is not None and int(match[1]) != self.manifest.index:
            raise SnapshotCorrupt(f"{name}: the manifest says index {self.manifest.index}")
        self.meta = self.manifest.meta
        self._offsets: list[int] = []
        offset = _FILE.size + length
        for size in self.manifest.sizes:
            self._offsets.append(offset)
            offset += _LENGTH.size + size
        self._offsets.append(offset)

    def __len__(self) -> int:
        """Number of pieces, including the manifest."""
        return len(self._offsets)

    @property
    def end(self) -> int:
        """Size that the file must have, in bytes."""
        return self._offsets[-1]

    def __getitem__(self, piece: int) -> bytes:
        """Return piece 0 (the manifest) or chunk `piece - 1`. Raises IndexError, SnapshotCorrupt, FileNotFoundError,
        DiskError."""
        if not 0 <= piece < len(self):
            raise IndexError(f"{self.name} has pieces 0 to {len(self) - 1}, not {piece}")
        if piece == 0:
            return self.manifest.encode()
        offset, size = self._offsets[piece - 1], self.manifest.sizes[piece - 1]
        data = self._disk.read(self.name, offset, _LENGTH.size + size)
        if data[: _LENGTH.size] != _LENGTH.pack(size) or len(data) != _LENGTH.size + size:
            raise SnapshotCorrupt(f"{self.name}, offset {offset}: chunk {piece - 1} is not {size} bytes long")
        chunk = data[_LENGTH.size :]
        if sha256(chunk).digest() != self.manifest.hashes[piece - 1]:
            sometimes("a chunk of a snapshot file has rotted")
            raise SnapshotCorrupt(f"{self.name}, offset {offset}: chunk {piece - 1} does not match its hash")
        return chunk


def pieces(disk: Disk, index: int) -> Pieces:
    """Open the snapshot at `index`, to send it. Raises FileNotFoundError if it does not exist (any more), SnapshotCorrupt,
    SnapshotVersion, DiskError."""
    return Pieces(disk, snapshot_name(index))


def chunks_on_disk(disk: Disk, index: int) -> Sequence[bytes]:
    """Return the chunks of the snapshot at `index`. Each is read when it is asked for. Raises as `pieces` does, also later."""
    source = pieces(disk, index)
    return Lazy(len(source) - 1, lambda number: source[number + 1])


def read(disk: Disk, name: str) -> tuple[Manifest, list[bytes]]:
    """Return the manifest and the chunks of a snapshot file, after checking every byte. Raises SnapshotCorrupt, SnapshotVersion,
    FileNotFoundError, DiskError."""
    source = Pieces(disk, name)
    chunks = [source[piece] for piece in range(1, len(source))]
    if disk.read(name, source.end, 1):
        raise SnapshotCorrupt(f"{name}, offset {source.end}: there are bytes after the last chunk")
    return source.manifest, chunks


def newest(disk: Disk, identity: Identity, notes: list[str] | None = None) -> tuple[SnapshotMeta, list[bytes]] | None:
    """Read the newest undamaged snapshot. Returns (description, chunks), or None if there is no snapshot file at all.

    If a snapshot is damaged, an older one is used, and a sentence for the log is added to `notes`. `Core.recover` then checks
    whether the journal reaches back to the older one. Raises SnapshotCorrupt if all are damaged, SnapshotForeign,
    SnapshotVersion, DiskError."""
    problem: SnapshotCorrupt | None = None
    for index in reversed(snapshot_indexes(disk.names())):
        name = snapshot_name(index)
        try:
            manifest, chunks = read(disk, name)
        except SnapshotCorrupt as error:
            sometimes("recovery: a damaged snapshot is passed over for an older one")
            problem = problem or error
            if notes is not None:
                notes.append(f"{error}; an older snapshot is used if there is one")
            continue
        if manifest.cluster != identity.cluster:
            raise SnapshotForeign(
                f"{name} belongs to cluster {manifest.cluster!r}, this node to {identity.cluster!r}; "
                "give this node its own data folder"
            )
        return manifest.meta, chunks
    if problem is not None:
        raise SnapshotCorrupt(
            f"no undamaged snapshot is left: {problem}",
            f"Keep the folder for inspection; replace the node by a new one (`replace {identity.node}`)",
        )
    return None


class Assembly:
    """A snapshot that is being received, piece by piece. The pieces may come from different peers."""

    __slots__ = ("_cluster", "_collected", "_manifest", "chunks", "meta")

    def __init__(self, meta: SnapshotMeta, identity: Identity, lazy: bool = False) -> None:
        """`meta`: the announced description. Its `root` must be trusted, because all pieces are checked against it. `lazy`: the
        snapshot may be large, so keep the chunks in `ChunkBuffer`."""
        self.meta = meta
        self._cluster = identity.cluster
        self._manifest: Manifest | None = None
        self._collected: ChunkBuffer | list[bytes] | None = None if lazy else []
        self.chunks: Sequence[bytes] = []
        """The chunks received so far, in order. Their hashes are correct."""

    @property
    def wanted(self) -> int | None:
        """The next piece to request. None if the snapshot is complete."""
        if self._manifest is None:
            return 0
        return None if len(self.chunks) == len(self._manifest.sizes) else len(self.chunks) + 1

    @property
    def total(self) -> int | None:
        """Number of pieces, including the manifest. None until the manifest has arrived."""
        return None if self._manifest is None else len(self._manifest.sizes) + 1

    @property
    def manifest(self) -> Manifest:
        """The manifest. Raises ValueError if it has not arrived yet."""
        if self._manifest is None:
            raise ValueError("the manifest has not arrived yet")
        return self._manifest

    def add(self, piece: int, data: bytes) -> bool:
        """Add a piece, and return True. If it is not the wanted one (a duplicate or a late answer), change nothing and return
        False. Raises SnapshotCorrupt, SnapshotForeign or SnapshotVersion if the piece does not match the root or the manifest; it
        can then be requested again."""
        if piece != self.wanted:
            sometimes("a piece of a snapshot comes that is not the one asked for last")
            return False
        if self._manifest is None:
            self._manifest = self._check_manifest(data)
            return True
        place = piece - 1
        size = self._manifest.sizes[place]
        if len(data) != size:
            raise SnapshotCorrupt(f"snapshot {self.meta.index}, piece {piece}: {len(data)} bytes instead of {size}")
        if sha256(data).digest() != self._manifest.hashes[place]:
            raise SnapshotCorrupt(f"snapshot {self.meta.index}, piece {piece}: the chunk does not match its hash")
        if self._collected is None:
            self._collected = ChunkBuffer(self.meta.size)
        self._collected.append(data)
        self.chunks = self._collected.chunks() if isinstance(self._collected, ChunkBuffer) else self._collected
        return True

    def _check_manifest(self, data: bytes) -> Manifest:
        where = f"snapshot {self.meta.index}, piece 0"
        if len(data) > MAX_MANIFEST_BYTES:
            raise SnapshotCorrupt(f"{where}: a manifest of {len(data)} bytes; the limit is {MAX_MANIFEST_BYTES}")
        if sha256(data).digest() != self.meta.root:
            raise SnapshotCorrupt(f"{where}: the manifest does not match the root that was announced")
        manifest = decode_manifest(data)
        if manifest.cluster != self._cluster:
            raise SnapshotForeign(f"{where}: it belongs to cluster {manifest.cluster!r}, not {self._cluster!r}")
        if manifest.encode() != data or manifest.meta != self.meta:
            raise SnapshotCorrupt(f"{where}: the manifest differs from the announced description ({self.meta})")
        return manifest
