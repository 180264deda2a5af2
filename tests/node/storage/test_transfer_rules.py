"""Tests of the times and limits that apply when snapshots are fetched and sent."""

from __future__ import annotations

import pytest

from consensus.core import SnapshotMeta
from node.disk import Truncate
from node.protocol import Chunk, ChunkRequest
from node.storage.segment import Identity
from node.storage.snapshot import Manifest, make_manifest, snapshot_name, write_ops
from node.storage.transfer import FETCHING, OPENING, PIECE_TIME, PIECE_TIMEOUT, SERVED_BYTES, STALLED, Transfer
from sim.virtual.disk.memory_disk import MemoryDisk

ME = Identity("c", "me")
CHUNKS = [b"", bytes(1 << 20)]
EMPTY, LARGE = 1, 2  # the pieces that hold these chunks


def manifest(index: int) -> Manifest:
    return make_manifest(ME, index, 1, bytes(32), ["me", "you"], [b"state"])


def meta(index: int) -> SnapshotMeta:
    return manifest(index).meta


def disk_with(*indexes: int, chunks: list[bytes] = CHUNKS[:1]) -> MemoryDisk:
    disk = MemoryDisk()
    for index in indexes:
        disk.perform(write_ops(make_manifest(ME, index, 1, bytes(32), ["me", "you"], chunks), chunks))
    return disk


@pytest.mark.parametrize(("gap", "asked"), [(STALLED, []), (STALLED + 1, [("you", ChunkRequest(9, 0))])])
def test_a_repeated_offer_renews_the_request_only_after_a_long_gap(gap: int, asked: list[tuple[str, ChunkRequest]]) -> None:
    here = Transfer(MemoryDisk(), ME)
    here.fetch("you", meta(9), 0)
    assert here.fetch("you", meta(9), gap) == asked


def test_repeated_offers_do_not_shorten_the_growing_wait_for_a_piece() -> None:
    here = Transfer(MemoryDisk(), ME)
    here.fetch("you", meta(9), 0)
    here.timeout(PIECE_TIMEOUT)
    here.fetch("you", meta(9), 2 * PIECE_TIMEOUT)
    here.timeout(3 * PIECE_TIMEOUT)
    assert here.deadline == (3 + 4) * PIECE_TIMEOUT


def test_each_piece_of_the_first_snapshot_protects_it_from_newer_ones_for_one_more_piece_time() -> None:
    here = Transfer(MemoryDisk(), ME, distrust=True)
    here.fetch("you", meta(9), 0)
    here.receive("you", Chunk(9, 0, 2, manifest(9).encode()), PIECE_TIMEOUT)
    assert here.fetch("you", meta(9), PIECE_TIMEOUT) == []
    assert here.fetch("you", meta(12), STALLED + PIECE_TIME - 1) == []
    assert here.fetch("you", meta(12), STALLED + PIECE_TIME) == [("you", ChunkRequest(12, 0))]


def test_a_piece_that_arrives_after_the_transfer_was_given_up_is_ignored() -> None:
    here = Transfer(MemoryDisk(), ME)
    here.fetch("you", meta(9), 0)
    here.stop()
    assert here.receive("you", Chunk(9, 0, 2, manifest(9).encode()), 1) == []


def test_a_trusted_peer_gets_pieces_without_a_limit() -> None:
    far = Transfer(disk_with(9, chunks=CHUNKS), ME)
    assert all(far.serve("you", ChunkRequest(9, LARGE), 0) is not None for _ in range(SERVED_BYTES // len(CHUNKS[1]) + 1))


@pytest.mark.parametrize(("indexes", "answered"), [((8, 9), SERVED_BYTES // OPENING), ((9, 9), 100)])
def test_opening_another_snapshot_counts_towards_the_limit_of_a_peer(indexes: tuple[int, int], answered: int) -> None:
    far = Transfer(disk_with(8, 9), ME, distrust=True)
    assert sum(far.serve("you", ChunkRequest(index, EMPTY), 0) is not None for index in indexes * 50) == answered


def test_a_clock_that_goes_back_does_not_keep_a_peer_at_its_limit() -> None:
    far = Transfer(disk_with(8, 9), ME, distrust=True)
    answers = [far.serve("you", ChunkRequest(index, EMPTY), 5) for index in (8, 9) * 50]
    assert answers[-1] is None
    assert far.serve("you", ChunkRequest(9, EMPTY), 4) is not None


@pytest.mark.parametrize("bft", [False, True])
def test_a_peer_counts_as_fetching_for_a_while_after_it_got_a_piece(bft: bool) -> None:
    far = Transfer(disk_with(9), ME, distrust=bft)
    far.serve("you", ChunkRequest(9, 0), 5)
    far.serve("you", ChunkRequest(7, 0), 6)  # does not exist
    assert far.fetched_by_peers(4 + FETCHING) == {9}
    assert far.fetched_by_peers(5 + FETCHING) == set()


def test_a_corrupt_snapshot_is_noted_as_damage_and_a_missing_one_changes_nothing() -> None:
    disk = disk_with(9)
    disk.perform([Truncate(snapshot_name(9), 10)])
    far = Transfer(disk, ME)
    noted = []
    for index in (7, 9, 7):
        far.serve("you", ChunkRequest(index, 0), 0)
        noted.append(far.damaged)
    assert noted == [False, True, True]
