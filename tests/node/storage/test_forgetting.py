"""Tests how a BFT member gives up a damaged, lost or restored disk, and that no power cut lets it sign too early."""

import contextlib
from collections.abc import Callable, Sequence
from random import Random

import msgpack
import pytest

from consensus.bft.block import genesis
from consensus.bft.committee import Committee
from consensus.bft.core import BftCore
from consensus.bft.storage import records
from consensus.raft import RaftCore
from node.disk import Append, Create, Op, Sync, SyncDirectory
from node.io.security import keys
from node.storage import forgetting, snapshot
from node.storage.disk_contents import DiskContents, read_disk
from node.storage.journal import Journal, JournalCorrupt, JournalForeign, JournalMissing, segment_name
from node.storage.segment import Identity
from sim.virtual.hosts.disk.faults import overwrite
from sim.virtual.hosts.disk.memory_disk import MemoryDisk

ME = Identity("feed", "n1")
COMMITTEE = Committee("feed", 0, ("n1", "n2", "n3", "n4"), 1, 1)
KEY = keys.SigningKey()
OLD = records.batch("n2", 1, b"from before the loss")


class PowerCut(Exception):
    pass


class CountingDisk(MemoryDisk):
    """Loses power after `left` more operations."""

    left = -1

    def perform(self, ops: Sequence[Op]) -> None:
        for op in ops:
            if self.left == 0:
                raise PowerCut
            self.left -= 1
            super().perform([op])


def start(disk: MemoryDisk, identity: Identity = ME) -> DiskContents:
    core = BftCore("n1", COMMITTEE, keys.MemberKeyring(KEY, dict.fromkeys(COMMITTEE.members, KEY.public)), Random(1))
    return read_disk(disk, identity, core, archive=True, reserve=4096, entropy=Random(1).randbytes)


def used(*first: tuple[int, bytes]) -> CountingDisk:
    disk = CountingDisk()
    disk.perform(Journal.create_ops(ME, 4096))
    journal, _ = Journal.open(disk, ME, archive=True, reserve=4096)
    disk.perform(journal.rotate(first)[0])
    for _ in range(4):
        ops, mark = journal.append([OLD])
        disk.perform(ops)
        journal.note_synced(mark)
    return disk


def with_snapshots(base_index: int, *indexes: int) -> CountingDisk:
    """A disk whose journal begins after `base_index`, and whose last snapshot has rotted."""
    fields = msgpack.unpackb(genesis(COMMITTEE).encoded)
    fields[7] = base_index
    disk = used((records.BASE, msgpack.packb(fields)))
    for index in indexes:
        disk.perform(snapshot.write_ops(snapshot.make_manifest(ME, index, 1, bytes(32), ["n1"], [b"state"]), [b"state"]))
    name = snapshot.snapshot_name(indexes[-1])
    overwrite(disk, name, disk.contents(name).index(b"state"), b"S", "rot")
    return disk


def rotten() -> CountingDisk:
    disk = used()
    overwrite(disk, segment_name(2), disk.contents(segment_name(2)).index(b"from before"), b"F", "rot")
    return disk


def restored() -> CountingDisk:
    disk = used()
    forgetting.declare_lost(disk)
    return disk


def lost() -> CountingDisk:
    disk = CountingDisk()
    forgetting.declare_lost(disk)
    return disk


def rotten_snapshot() -> CountingDisk:
    return with_snapshots(20, 10, 20)


@pytest.mark.medium
@pytest.mark.parametrize("make", [rotten, rotten_snapshot, restored, lost])
def test_after_a_power_cut_at_any_step_the_journal_forbids_signing_and_the_old_files_are_kept(
    make: Callable[[], CountingDisk],
) -> None:
    steps, finished = 0, False
    while not finished:
        for seed in range(8):
            disk, rng = make(), Random(seed)
            old = {name: disk.contents(name).rstrip(b"\0") for name in disk.names() if name.endswith((".seg", ".snap"))}
            for left in (steps, rng.randrange(25)):  # the second cut hits the attempt to repeat the steps
                disk.left = left
                with contextlib.suppress(PowerCut):
                    start(disk)
                    finished = finished or left == steps
                disk.cut(rng)
            disk.left = -1
            found = start(disk)
            assert (found.recovered.records, found.newest) == ([records.forgotten()], None)
            assert not forgetting.is_declared(disk.names())
            assert all(disk.contents(f"aside-1-{name}").startswith(data) for name, data in old.items())
        steps += 1
    assert steps > 10


def test_the_log_says_what_was_damaged_and_where_the_files_are() -> None:
    disk = rotten()
    found = start(disk)
    assert found.forgot
    assert found.notes[-1].startswith(f"{segment_name(2)}, offset ")
    assert "aside-1-*" in found.notes[-1]
    assert "replace" not in found.notes[-1]
    assert not start(disk).forgot


def test_a_second_loss_keeps_the_files_of_the_first() -> None:
    disk = rotten()
    start(disk)
    forgetting.declare_lost(disk)
    forgetting.declare_lost(disk)
    start(disk)
    assert forgetting.generations(disk.names()) == [1, 2]
    assert b"before the loss" in disk.contents(f"aside-1-{segment_name(2)}")


def test_a_file_that_was_set_aside_is_never_overwritten() -> None:
    disk, taken = restored(), f"aside-1-{segment_name(2)}"
    disk.perform([Create(taken), Append(taken, b"evidence"), Sync(taken), SyncDirectory()])
    start(disk)
    assert disk.contents(taken) == b"evidence"
    assert b"before the loss" in disk.contents(f"aside-2-{segment_name(2)}")


def test_a_rotten_snapshot_costs_nothing_if_the_journal_reaches_back_to_an_older_one() -> None:
    found = start(with_snapshots(10, 10, 20))
    assert not found.forgot
    assert found.newest is not None
    assert found.newest[0].index == 10
    assert OLD in found.recovered.records


def test_an_empty_folder_that_nobody_has_declared_is_refused() -> None:
    disk = MemoryDisk()
    with pytest.raises(JournalMissing, match=r"`ridethrough cluster replace n1`.*--declare-lost"):
        start(disk)
    assert disk.names() == []


def test_the_folder_of_another_node_is_not_taken_for_damage() -> None:
    disk = used()
    before = disk.names()
    with pytest.raises(JournalForeign):
        start(disk, Identity("feed", "n2"))
    assert disk.names() == before


def test_a_raft_node_does_not_start_on_a_folder_that_is_declared_lost() -> None:
    with pytest.raises(JournalCorrupt, match="only a BFT member can rejoin"):
        read_disk(restored(), ME, RaftCore("n1", ["n1"], Random(1)), archive=False, reserve=4096, entropy=Random(1).randbytes)
