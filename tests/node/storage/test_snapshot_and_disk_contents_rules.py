"""Tests of the limits of snapshot files, of the errors for damaged ones, and of a start with such files."""

from __future__ import annotations

from dataclasses import replace
from random import Random
from typing import Any

import msgpack
import pytest

from consensus.raft import RaftCore
from consensus.raft.records import promise
from node.disk import Rename, SyncDirectory, Truncate
from node.storage import snapshot
from node.storage.disk_contents import read_disk
from node.storage.journal import Journal
from node.storage.segment import Identity
from node.storage.snapshot import MAX_CHUNK, MAX_MANIFEST, SPARE, Manifest, SnapshotCorrupt, snapshot_name
from sim.virtual.disk.faults import overwrite
from sim.virtual.disk.memory_disk import MemoryDisk
from tests.support.replica_bench import ScriptedCore

ME = Identity("c", "n1")
CHUNKS = [b"state"]


def manifest(index: int = 7, chunks: list[bytes] = CHUNKS) -> Manifest:
    return snapshot.make_manifest(ME, index, 1, bytes(32), ["n1"], chunks)


def disk_with(*indexes: int, damaged: tuple[int, ...] = ()) -> MemoryDisk:
    """Returns a disk with these snapshots. The damaged ones lack their last byte."""
    disk = MemoryDisk()
    for index in (*indexes, *damaged):
        disk.perform(snapshot.write_ops(manifest(index), CHUNKS))
    for name in map(snapshot_name, damaged):
        disk.perform([Truncate(name, disk.size(name) - 1)])
    return disk


def test_a_chunk_of_exactly_the_maximum_length_is_accepted() -> None:
    assert manifest(chunks=[bytes(MAX_CHUNK)]).sizes == (MAX_CHUNK,)


def test_a_manifest_of_exactly_the_maximum_length_is_read_and_a_longer_one_is_not() -> None:
    long = replace(manifest(), cluster="c" * (1 << 16))
    longest = replace(long, cluster=long.cluster + "c" * (MAX_MANIFEST - len(long.encode())))
    disk = MemoryDisk()
    disk.perform(snapshot.write_ops(longest, CHUNKS))
    assert len(snapshot.pieces(disk, 7)[0]) == MAX_MANIFEST
    overwrite(disk, snapshot_name(7), 10, (MAX_MANIFEST + 1).to_bytes(4, "little"), "test")
    with pytest.raises(SnapshotCorrupt, match=f"offset 10: a manifest of {MAX_MANIFEST + 1} bytes"):
        snapshot.pieces(disk, 7)


@pytest.mark.parametrize(
    ("place", "value"),
    [(0, True), (0, "1"), (5, "n1"), (6, b"\5"), (7, "h" * 32)],
    ids=["true", "text", "members", "sizes", "hashes"],
)
def test_a_manifest_with_a_field_of_a_similar_but_wrong_type_is_corrupt(place: int, value: Any) -> None:
    fields = msgpack.unpackb(manifest().encode())
    fields[place] = value
    with pytest.raises(SnapshotCorrupt):
        snapshot.decode_manifest(msgpack.packb(fields))


def test_after_a_start_an_unfinished_snapshot_durably_becomes_the_reserve_for_the_next() -> None:
    partial = snapshot_name(9) + ".partial"
    assert snapshot.tidy_ops([snapshot_name(7), partial, "other"], {7}) == [Rename(partial, SPARE), SyncDirectory()]


def test_a_snapshot_can_be_read_under_any_other_name() -> None:
    disk = disk_with(7)
    disk.perform([Rename(snapshot_name(7), "backup")])
    assert snapshot.read(disk, "backup") == (manifest(), CHUNKS)


@pytest.mark.parametrize("piece", [-1, 2])
def test_the_error_for_a_piece_that_does_not_exist_says_which_ones_do(piece: int) -> None:
    with pytest.raises(IndexError, match=f"has pieces 0 to 1, not {piece}"):
        snapshot.pieces(disk_with(7), 7)[piece]


def test_if_all_snapshots_are_damaged_the_error_says_what_is_wrong_with_the_newest() -> None:
    with pytest.raises(SnapshotCorrupt, match=f"is left: {snapshot_name(9)}.* chunk 0 is not 5 bytes long"):
        snapshot.newest(disk_with(damaged=(7, 9)), ME)


def test_the_error_for_a_fetched_piece_of_the_wrong_length_names_both_lengths() -> None:
    assembly = snapshot.Assembly(manifest().meta, ME)
    assembly.add(0, manifest().encode())
    with pytest.raises(SnapshotCorrupt, match="4 bytes instead of 5"):
        assembly.add(1, b"stat")


def add_journal(disk: MemoryDisk) -> None:
    """Write six batches. The one of term 3 has a vote for `the third`."""
    disk.perform(Journal.create_ops(ME, 4096, 77))
    journal, _ = Journal.open(disk, ME, reserve=4096)
    for term in range(1, 7):
        ops, mark = journal.append([promise(term, "the third" if term == 3 else None, (0, 0))])
        disk.perform(ops)
        journal.mark_synced(mark)
    disk.restart()


def test_a_core_that_cannot_heal_starts_from_an_older_snapshot_as_from_an_intact_disk() -> None:
    disk = disk_with(7, damaged=(9,))
    add_journal(disk)
    core: Any = ScriptedCore("n1")
    found = read_disk(disk, ME, core, archive=False, reserve=4096)
    assert found.newest == (manifest(7).meta, CHUNKS)
    assert (len(found.recovered.records), found.recovered.after_damage) == (6, [])


def test_if_journal_and_snapshot_are_both_damaged_the_latest_promise_is_still_found() -> None:
    disk = disk_with(damaged=(9,))
    add_journal(disk)
    name = "journal-0000000000000001.seg"
    overwrite(disk, name, disk.contents(name).index(b"the third"), b"?", "test")
    found = read_disk(disk, ME, RaftCore("n1", ("n1", "n2", "n3"), Random(1)), archive=False, reserve=4096)
    assert found.recovered.after_damage[-1] == promise(6, None, (0, 0))
