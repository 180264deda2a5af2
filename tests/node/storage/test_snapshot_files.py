"""Tests of snapshot files, of sending them in pieces, and of a start with damaged ones."""

from dataclasses import replace
from hashlib import sha256
from random import Random
from typing import Any

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from consensus.raft import RaftCore
from consensus.raft.records import promise
from node.disk import Append, Create, Remove, Rename, Sync, SyncDirectory, Truncate
from node.storage import snapshot
from node.storage.disk_contents import read_disk
from node.storage.journal import Journal
from node.storage.segment import Identity
from node.storage.snapshot import (
    MAX_CHUNK_BYTES,
    MAX_MANIFEST_BYTES,
    SPARE,
    Assembly,
    Manifest,
    SnapshotCorrupt,
    SnapshotForeign,
    SnapshotVersion,
    clean_ops,
    decode_manifest,
    make_manifest,
    newest,
    pieces,
    read,
    snapshot_indexes,
    snapshot_name,
    write_ops,
)
from sim.virtual.hosts.disk.faults import overwrite
from sim.virtual.hosts.disk.memory_disk import MemoryDisk
from tests.support.replica_bench import ScriptedCore

ME = Identity("feed", "n1")
CHUNKS = [b"weights" * 100, b"", b"history"]


def manifest_at(index: int, chunks: list[bytes] = CHUNKS, identity: Identity = ME) -> Manifest:
    return make_manifest(identity, index, 3, bytes(range(32)), ["n1", "n2", "n3"], chunks)


def disk_with(*indexes: int, damaged: tuple[int, ...] = ()) -> MemoryDisk:
    """Returns a disk with these snapshots. The damaged ones lack their last byte."""
    disk = MemoryDisk()
    for index in (*indexes, *damaged):
        disk.perform(write_ops(manifest_at(index), CHUNKS))
    for name in map(snapshot_name, damaged):
        disk.perform([Truncate(name, disk.size(name) - 1)])
    return disk


def rewritten(disk: MemoryDisk, name: str, data: bytes) -> MemoryDisk:
    disk.perform([Remove(name), Create(name), Append(name, data)])
    return disk


def test_a_snapshot_is_read_as_it_was_written() -> None:
    disk = disk_with(7, 40)
    found = newest(disk, ME)
    assert found == (manifest_at(40).meta, CHUNKS)
    assert found[0].size == sum(map(len, CHUNKS))
    assert read(disk, snapshot_name(7)) == (manifest_at(7), CHUNKS)
    assert newest(MemoryDisk(), ME) is None


def test_manifests_of_the_same_state_are_equal_on_all_replicas() -> None:
    assert manifest_at(7).encode() == manifest_at(7, identity=Identity("feed", "n2")).encode()


def test_a_change_of_any_byte_is_detected_and_the_error_names_the_file() -> None:
    whole = disk_with(7).read(snapshot_name(7))
    for place in range(len(whole)):
        rotten = bytearray(whole)
        rotten[place] ^= 1 << (place % 8)
        disk = rewritten(disk_with(7), snapshot_name(7), bytes(rotten))
        with pytest.raises((SnapshotCorrupt, SnapshotVersion), match=r"snapshot-0000000000000007\.snap"):
            read(disk, snapshot_name(7))


@pytest.mark.parametrize("change", [lambda data: data[:-1], lambda data: data + b"\0", lambda data: data[:30]])
def test_a_file_too_short_or_too_long_is_corrupt(change: object) -> None:
    assert callable(change)
    disk = disk_with(7)
    rewritten(disk, snapshot_name(7), change(disk.read(snapshot_name(7))))
    with pytest.raises(SnapshotCorrupt):
        read(disk, snapshot_name(7))


def test_a_damaged_snapshot_is_skipped_with_a_note_if_there_is_an_older_one() -> None:
    disk = disk_with(7, 40)
    rewritten(disk, snapshot_name(40), disk.read(snapshot_name(40))[:-1] + b"?")
    notes: list[str] = []
    found = newest(disk, ME, notes)
    assert found is not None
    assert found[0].index == 7
    assert len(notes) == 1
    assert "chunk 2 does not match its hash; an older snapshot is used" in notes[0]
    disk.perform([Remove(snapshot_name(7))])
    with pytest.raises(SnapshotCorrupt, match="no undamaged snapshot is left") as caught:
        newest(disk, ME)
    assert "replace" not in caught.value.problem  # the recovery of a whole cluster prints this


def test_a_snapshot_under_the_name_of_another_index_is_corrupt() -> None:
    disk = disk_with(7)
    rewritten(disk, snapshot_name(8), disk.read(snapshot_name(7)))
    with pytest.raises(SnapshotCorrupt, match="says index 7"):
        read(disk, snapshot_name(8))


def test_a_snapshot_of_another_cluster_or_version_is_refused() -> None:
    with pytest.raises(SnapshotForeign, match=r"'feed'.*'food'"):
        newest(disk_with(7), Identity("food", "n1"))
    fields = manifest_at(7).encode()
    assert fields[1] == 1
    with pytest.raises(SnapshotVersion, match="version 2"):
        decode_manifest(fields[:1] + b"\x02" + fields[2:])


@pytest.mark.parametrize("data", [b"", b"\x01", b"\x90", b"\x91\x01", b"\xc1", manifest_at(7).encode()[:-1]])
def test_decoding_an_invalid_manifest_raises_snapshot_corrupt(data: bytes) -> None:
    with pytest.raises(SnapshotCorrupt):
        decode_manifest(data)


def test_chunks_that_no_reader_would_accept_are_refused_when_written() -> None:
    with pytest.raises(ValueError, match="chunk 1 has"):
        manifest_at(7, [b"", bytes(MAX_CHUNK_BYTES + 1)])
    with pytest.raises(ValueError, match="not those of the manifest"):
        write_ops(manifest_at(7), CHUNKS[:2])
    with pytest.raises(ValueError, match="32 bytes"):
        make_manifest(ME, 1, 1, b"", [], [])


@pytest.mark.parametrize("reserved_bytes", [0, 8192], ids=["a new file", "a reserve that is longer than the snapshot"])
def test_a_power_cut_leaves_the_old_snapshot_and_either_a_complete_new_one_or_none(reserved_bytes: int) -> None:
    outcomes = set()
    ops = write_ops(manifest_at(40), CHUNKS)
    for count in range(len(ops) + 1):
        for seed in range(30):
            disk = disk_with(7)
            if reserved_bytes:
                disk.perform([Create(SPARE, reserved_bytes), Sync(SPARE), SyncDirectory()])
            disk.perform(ops[:count])
            disk.cut(Random(seed))
            notes: list[str] = []
            found = newest(disk, ME, notes)
            assert found is not None
            assert found[1] == CHUNKS
            assert notes == []
            assert count < len(ops) or found[0].index == 40
            outcomes.add((count == len(ops), found[0].index))
            disk.perform(write_ops(manifest_at(40), CHUNKS))  # overwrites what the power cut has left
            assert read(disk, snapshot_name(40))[1] == CHUNKS
    assert outcomes == {(False, 7), (False, 40), (True, 40)}


def test_cleaning_removes_old_and_unfinished_files_and_nothing_else() -> None:
    names = [snapshot_name(7), snapshot_name(40), snapshot_name(9) + ".partial", snapshot_name(41) + ".partial"]
    names += ["journal-0000000000000001.seg", "snapshot-notes.txt"]
    assert clean_ops(names, {40, 41}) == [Remove(snapshot_name(7)), Remove(snapshot_name(9) + ".partial"), SyncDirectory()]
    assert clean_ops(names, {7, 9, 40, 41}) == []
    assert snapshot_indexes(names) == [7, 40]


def test_a_snapshot_is_assembled_from_pieces_despite_late_and_repeated_ones() -> None:
    source = pieces(disk_with(7), 7)
    assert len(source) == 4
    assembly = Assembly(source.meta, Identity("feed", "n2"))
    assert (assembly.wanted, assembly.total) == (0, None)
    with pytest.raises(ValueError, match="not arrived yet"):
        _ = assembly.manifest
    asked = []
    while (piece := assembly.wanted) is not None:
        asked.append(piece)
        assert not assembly.add(piece + 1, b"late answer")
        assert assembly.add(piece, source[piece])
        assert not assembly.add(piece, source[piece]), "a repeat changes nothing"
    assert asked == [0, 1, 2, 3]
    assert (assembly.total, assembly.chunks) == (4, CHUNKS)
    disk = MemoryDisk()
    disk.perform(write_ops(assembly.manifest, assembly.chunks))
    assert newest(disk, ME) == (source.meta, CHUNKS)
    with pytest.raises(IndexError):
        _ = source[4]
    with pytest.raises(FileNotFoundError):
        pieces(disk, 8)


def test_a_wrong_piece_is_refused_and_stays_wanted() -> None:
    source = pieces(disk_with(7), 7)
    assembly = Assembly(source.meta, ME)
    with pytest.raises(SnapshotCorrupt, match="does not match the root"):
        assembly.add(0, manifest_at(8).encode())
    assert assembly.wanted == 0
    assembly.add(0, source[0])
    for wrong in (b"", source[1][:-1], source[1][:-1] + b"?", bytes(MAX_CHUNK_BYTES + 1)):
        with pytest.raises(SnapshotCorrupt, match="piece 1"):
            assembly.add(1, wrong)
    assert assembly.wanted == 1
    with pytest.raises(SnapshotForeign):
        Assembly(source.meta, Identity("food", "n1")).add(0, source[0])


@pytest.mark.parametrize("field", ["index", "term", "size", "members", "chain"])
def test_a_manifest_that_contradicts_the_announcement_is_refused(field: str) -> None:
    meta = manifest_at(7).meta
    lies = {"index": 8, "term": 4, "size": 1, "members": ("n1",), "chain": bytes(32)}
    with pytest.raises(SnapshotCorrupt, match="announced"):
        Assembly(replace(meta, **{field: lies[field]}), ME).add(0, manifest_at(7).encode())


def test_a_damaged_chunk_is_not_sent_to_other_nodes() -> None:
    disk = disk_with(7)
    data = disk.read(snapshot_name(7))
    rewritten(disk, snapshot_name(7), data.replace(b"history", b"hlstory"))
    source = pieces(disk, 7)
    assert source[1] == CHUNKS[0]
    with pytest.raises(SnapshotCorrupt, match="chunk 2"):
        _ = source[3]


@settings(max_examples=60, deadline=None)
@given(data=st.binary(max_size=200))
def test_random_bytes_are_refused_as_a_manifest(data: bytes) -> None:
    meta = replace(manifest_at(7).meta, root=sha256(data).digest())
    with pytest.raises((SnapshotCorrupt, SnapshotVersion, SnapshotForeign)):
        Assembly(meta, ME).add(0, data)


def test_a_manifest_above_the_limit_is_neither_made_nor_accepted_from_a_peer(monkeypatch: pytest.MonkeyPatch) -> None:
    manifest = manifest_at(7)
    monkeypatch.setattr("node.storage.snapshot.MAX_MANIFEST_BYTES", len(manifest.encode()))
    assert Assembly(manifest_at(7).meta, ME).add(0, manifest.encode())
    monkeypatch.setattr("node.storage.snapshot.MAX_MANIFEST_BYTES", len(manifest.encode()) - 1)
    with pytest.raises(ValueError, match="use longer chunks"):
        manifest_at(7)
    with pytest.raises(SnapshotCorrupt, match="the limit is"):
        Assembly(manifest.meta, ME).add(0, manifest.encode())


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("cluster", 1),
        ("index", -1),
        ("index", 1 << 63),
        ("term", "3"),
        ("chain", "c" * 32),
        ("chain", bytes(31)),
        ("members", (1,)),
        ("sizes", (-1, 0, 0)),
        ("sizes", (MAX_CHUNK_BYTES + 1, 0, 0)),
        ("hashes", (bytes(32),)),
    ],
)
def test_a_manifest_with_a_field_of_the_wrong_type_or_size_is_corrupt(field: str, value: Any) -> None:
    with pytest.raises(SnapshotCorrupt, match="wrong type or size"):
        decode_manifest(replace(manifest_at(7), **{field: value}).encode())


def test_the_error_about_a_malformed_manifest_that_matches_its_root_names_the_file() -> None:
    disk = MemoryDisk()
    disk.perform(write_ops(replace(manifest_at(7), term=-1), CHUNKS))
    with pytest.raises(SnapshotCorrupt, match=rf"{snapshot_name(7)}, offset \d+: a field of the manifest"):
        read(disk, snapshot_name(7))


def test_a_chunk_of_exactly_the_maximum_length_is_accepted() -> None:
    assert manifest_at(7, chunks=[bytes(MAX_CHUNK_BYTES)]).sizes == (MAX_CHUNK_BYTES,)


def test_a_manifest_of_exactly_the_maximum_length_is_read_and_a_longer_one_is_not() -> None:
    long = replace(manifest_at(7), cluster="c" * (1 << 16))
    longest = replace(long, cluster=long.cluster + "c" * (MAX_MANIFEST_BYTES - len(long.encode())))
    disk = MemoryDisk()
    disk.perform(snapshot.write_ops(longest, CHUNKS))
    assert len(snapshot.pieces(disk, 7)[0]) == MAX_MANIFEST_BYTES
    overwrite(disk, snapshot_name(7), 10, (MAX_MANIFEST_BYTES + 1).to_bytes(4, "little"), "test")
    with pytest.raises(SnapshotCorrupt, match=f"offset 10: a manifest of {MAX_MANIFEST_BYTES + 1} bytes"):
        snapshot.pieces(disk, 7)


@pytest.mark.parametrize(
    ("place", "value"),
    [(0, True), (0, "1"), (5, "n1"), (6, b"\5"), (7, "h" * 32)],
    ids=["true", "text", "members", "sizes", "hashes"],
)
def test_a_manifest_with_a_field_of_a_similar_but_wrong_type_is_corrupt(place: int, value: Any) -> None:
    fields = msgpack.unpackb(manifest_at(7, [b"state"]).encode())
    fields[place] = value
    with pytest.raises(SnapshotCorrupt):
        snapshot.decode_manifest(msgpack.packb(fields))


def test_after_a_start_an_unfinished_snapshot_durably_becomes_the_reserve_for_the_next() -> None:
    partial = snapshot_name(9) + ".partial"
    assert snapshot.tidy_ops([snapshot_name(7), partial, "other"], {7}) == [Rename(partial, SPARE), SyncDirectory()]


def test_a_snapshot_can_be_read_under_any_other_name() -> None:
    disk = disk_with(7)
    disk.perform([Rename(snapshot_name(7), "backup")])
    assert snapshot.read(disk, "backup") == (manifest_at(7), CHUNKS)


@pytest.mark.parametrize("piece", [-1, 4])
def test_the_error_for_a_piece_that_does_not_exist_says_which_ones_do(piece: int) -> None:
    with pytest.raises(IndexError, match=f"has pieces 0 to 3, not {piece}"):
        snapshot.pieces(disk_with(7), 7)[piece]


def test_if_all_snapshots_are_damaged_the_error_says_what_is_wrong_with_the_newest() -> None:
    with pytest.raises(SnapshotCorrupt, match=f"is left: {snapshot_name(9)}.* chunk 2 is not 7 bytes long"):
        snapshot.newest(disk_with(damaged=(7, 9)), ME)


def test_the_error_for_a_fetched_piece_of_the_wrong_length_names_both_lengths() -> None:
    assembly = snapshot.Assembly(manifest_at(7).meta, ME)
    assembly.add(0, manifest_at(7).encode())
    with pytest.raises(SnapshotCorrupt, match="4 bytes instead of 700"):
        assembly.add(1, b"stat")


def add_journal(disk: MemoryDisk) -> None:
    """Write six batches. The one of term 3 has a vote for `the third`."""
    disk.perform(Journal.create_ops(ME, 4096, 77))
    journal, _ = Journal.open(disk, ME, reserve=4096)
    for term in range(1, 7):
        ops, mark = journal.append([promise(term, "the third" if term == 3 else None, (0, 0))])
        disk.perform(ops)
        journal.note_synced(mark)
    disk.restart()


def test_a_core_that_cannot_heal_starts_from_an_older_snapshot_as_from_an_intact_disk() -> None:
    disk = disk_with(7, damaged=(9,))
    add_journal(disk)
    core: Any = ScriptedCore("n1")
    found = read_disk(disk, ME, core, archive=False, reserve=4096, entropy=Random(1).randbytes)
    assert found.newest == (manifest_at(7).meta, CHUNKS)
    assert (len(found.recovered.records), found.recovered.after_damage) == (6, [])


def test_if_journal_and_snapshot_are_both_damaged_the_latest_promise_is_still_found() -> None:
    disk = disk_with(damaged=(9,))
    add_journal(disk)
    name = "journal-0000000000000001.seg"
    overwrite(disk, name, disk.contents(name).index(b"the third"), b"?", "test")
    found = read_disk(
        disk, ME, RaftCore("n1", ("n1", "n2", "n3"), Random(1)), archive=False, reserve=4096, entropy=Random(1).randbytes
    )
    assert found.recovered.after_damage[-1] == promise(6, None, (0, 0))
