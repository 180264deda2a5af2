"""Bit rot: damage to synced data, in a chosen part of a journal or snapshot.

`regions` finds the parts of the files, so that short parts such as headers are damaged as often as long ones. `in_window` tells
whether a single node would mistake damage for a torn write (docs/explanation/durability.md, "Damage that a single node cannot
recognise"). The idea is from Alagappan et al., "Protocol-Aware Recovery for Consensus-Based Storage", FAST 2018.
"""

import re
from collections.abc import Collection
from dataclasses import dataclass
from random import Random
from typing import Final

from node.storage.segment import BATCH_HEADER_SIZE, Segment, SegmentVersionError, parse_segment
from node.storage.snapshot import SnapshotError, decode_manifest
from sim.virtual.hosts.disk.faults import overwrite
from sim.virtual.hosts.disk.memory_disk import MemoryDisk
from sim.virtual.hosts.disk.unsynced_bytes import SECTOR

PARTS: Final = (
    "segment header",
    "segment state",
    "batch header",
    "batch records",
    "older segment",
    "archived segment",
    "snapshot head",
    "manifest",
    "chunk length",
    "chunk",
    "older snapshot",
)
"""The parts that rot can damage. Segments are divided into batches of records that were written together. A snapshot has a
manifest, which describes it, and chunks of the state. Parts without "older" or "archived" in their name belong to the newest
segment or snapshot."""

_SEGMENT: Final = re.compile(r"(journal|archive)-(\d{16})\.seg")
_SNAPSHOT: Final = re.compile(r"snapshot-(\d{16})\.snap")
_SNAPSHOT_HEAD_BYTES: Final = 46
"""Bytes of the head of a snapshot, which comes before the manifest."""
_MANIFEST_LENGTH: Final = 10
"""Offset of the field in the head of a snapshot that contains the length of the manifest. The field is four bytes long."""


@dataclass(slots=True, frozen=True)
class FileRegion:
    """Synced bytes [start, stop) of a file that form one of its parts."""

    name: str
    part: str
    start: int
    stop: int


@dataclass(slots=True, frozen=True)
class Rot:
    """The damage done by `rot`: bytes [start, stop) of a file. `window`: whether it looks like a torn write."""

    name: str
    part: str
    start: int
    stop: int
    window: bool


def regions(disk: MemoryDisk, parts: Collection[str] = PARTS) -> list[FileRegion]:
    """Returns every region of the files that is one of `parts`. Raises ValueError for an unknown part."""
    unknown = [part for part in parts if part not in PARTS]
    if unknown:
        raise ValueError(f"unknown part of a file {unknown[0]!r}; known: {', '.join(PARTS)}")
    names = disk.listing()
    segments = [name for name in names if name.startswith("journal-") and _SEGMENT.fullmatch(name)]
    snapshots = [name for name in names if _SNAPSHOT.fullmatch(name)]
    found: list[FileRegion] = []
    for name in names:
        if name.startswith("archive-") and _SEGMENT.fullmatch(name):
            found.append(FileRegion(name, "archived segment", 0, disk.file(name).promised))
        elif name in segments:
            found += _of_segment(disk, name, name == segments[-1])
        elif name in snapshots:
            found += _of_snapshot(disk, name, name == snapshots[-1])
    wanted = []
    for region in found:
        stop = min(region.stop, disk.file(region.name).promised)
        if region.part in parts and region.start < stop:
            wanted.append(FileRegion(region.name, region.part, region.start, stop))
    return wanted


def rot(disk: MemoryDisk, rng: Random, parts: Collection[str] = PARTS, bits: int = 1, sector: bool = False) -> Rot | None:
    """Damage one region of the disk: flip bits within 32 bytes (`bits`: how many), or with `sector` replace a whole sector by
    random bytes. All `parts` that exist are equally likely. Returns None if none exists."""
    found = regions(disk, parts)
    if not found:
        return None
    part = rng.choice(sorted({region.part for region in found}))
    region = rng.choice([region for region in found if region.part == part])
    at = rng.randrange(region.start, region.stop)
    promised = disk.file(region.name).promised
    if sector:
        start, stop = at // SECTOR * SECTOR, min(at // SECTOR * SECTOR + SECTOR, promised)
        data = bytearray(rng.randbytes(stop - start))
        # Make sure that byte `at` changes.
        data[at - start] ^= data[at - start] == disk.file(region.name).data[at]
    else:
        start, stop = at, min(at + 32, region.stop)
        data = bytearray(disk.file(region.name).data[start:stop])
        for bit in rng.sample(range(8 * len(data)), min(bits, 8 * len(data))):
            data[bit // 8] ^= 1 << bit % 8
    window = in_window(disk, region.name, start, stop)
    overwrite(disk, region.name, start, bytes(data), f"rot ({part})")
    disk.effects[f"rot: {part}"] += 1
    return Rot(region.name, part, start, stop, window)


def in_window(disk: MemoryDisk, name: str, start: int, stop: int, before_cut: bool = False) -> bool:
    """Returns whether damage to bytes [start, stop) of a file looks like a write that was torn before its sync returned. Only
    damage in the newest segment can look like that, and only behind its first batch (which repeats the state from older
    segments). If a later batch proves that the damaged bytes had been synced, the result is False.

    `before_cut`: the power may still be cut. Then only a synced batch of the same segment counts as a proof, because a cut may
    destroy later batches and a newer segment."""
    match = _SEGMENT.fullmatch(name)
    if match is None or match[1] == "archive":
        return False
    segment = _parse(disk, name)
    if segment is None or not segment.batches or start < segment.batches[0].end:
        return False
    if not before_cut and any(other > name for other in disk.listing() if other.startswith("journal-")):
        return False
    damaged_from = next((batch.offset for batch in segment.batches if batch.end > start), segment.end)
    proofs = [batch for batch in segment.batches if not before_cut or batch.end <= disk.file(name).promised]
    return not any(batch.offset >= stop and batch.synced_upto > damaged_from for batch in proofs)


def _parse(disk: MemoryDisk, name: str) -> Segment | None:
    match = _SEGMENT.fullmatch(name)
    assert match is not None
    try:
        return parse_segment(name, int(match[2]), disk.contents(name), None)
    except SegmentVersionError:
        return None


def _of_segment(disk: MemoryDisk, name: str, newest: bool) -> list[FileRegion]:
    if not newest:
        return [FileRegion(name, "older segment", 0, disk.file(name).promised)]
    segment = _parse(disk, name)
    if segment is None or segment.header is None:
        return []
    found = [FileRegion(name, "segment header", 0, segment.header_size)]
    for number, batch in enumerate(segment.batches):
        if number == 0:
            found.append(FileRegion(name, "segment state", batch.offset, batch.end))
            continue
        inner = batch.offset + BATCH_HEADER_SIZE
        found.append(FileRegion(name, "batch header", batch.offset, inner))
        found.append(FileRegion(name, "batch records", inner, batch.end))
    return found


def _of_snapshot(disk: MemoryDisk, name: str, newest: bool) -> list[FileRegion]:
    if not newest:
        return [FileRegion(name, "older snapshot", 0, disk.file(name).promised)]
    data = disk.contents(name)
    end = _SNAPSHOT_HEAD_BYTES + int.from_bytes(data[_MANIFEST_LENGTH : _MANIFEST_LENGTH + 4], "little")
    found = [FileRegion(name, "snapshot head", 0, _SNAPSHOT_HEAD_BYTES), FileRegion(name, "manifest", _SNAPSHOT_HEAD_BYTES, end)]
    try:
        sizes = decode_manifest(data[_SNAPSHOT_HEAD_BYTES:end]).sizes
    except SnapshotError:
        return found
    for size in sizes:
        found.append(FileRegion(name, "chunk length", end, end + 4))
        found.append(FileRegion(name, "chunk", end + 4, end + 4 + size))
        end += 4 + size
    return found
