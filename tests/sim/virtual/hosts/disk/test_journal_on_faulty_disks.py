"""Tests of how a journal recovers from disk faults: a full disk, a failed fsync, a wiped disk."""

from random import Random

import pytest

from consensus.raft import RaftCore
from node.disk import DiskError, Sync
from node.storage.disk_contents import read_disk
from node.storage.journal import SPARE, Identity, Journal, JournalMissing
from sim.virtual.hosts.disk.faults import FullDisk, SyncError
from sim.virtual.hosts.disk.memory_disk import MemoryDisk

ME = Identity("feed", "n1")


def test_a_journal_on_a_full_disk_rotates_once_and_opens_again() -> None:
    disk = MemoryDisk()
    disk.perform(Journal.create_ops(ME, 4096))
    journal, _ = Journal.open(disk, ME, reserve=4096)
    disk.lay(FullDisk(Random(1), 0))
    ops, mark = journal.append([(1, b"x" * 1000)])
    disk.perform(ops)
    journal.note_synced(mark)
    disk.perform(journal.rotate([(1, b"y")])[0])
    for seed in range(20):
        disk.cut(Random(seed))
        journal, recovered = Journal.open(disk, ME, reserve=4096)
        assert recovered.records == [(1, b"y")]
    assert journal.room(disk)[0] > 2000


def test_bytes_of_a_segment_whose_creation_was_undone_are_not_in_the_next_one() -> None:
    undone = 0
    for seed in range(40):
        disk = MemoryDisk()
        disk.perform(Journal.create_ops(ME, 4096))
        journal, _ = Journal.open(disk, ME, reserve=4096)
        # The first four operations end with the sync of the new segment's bytes.
        disk.perform(journal.rotate([(1, b"long" * 500)])[0][:4])
        disk.cut(Random(seed))
        # The new segment is the renamed spare file. If the cut has undone this renaming, the spare file has the segment's bytes.
        undone += any(disk.contents(SPARE)) if SPARE in disk.listing() else 0
        journal, _ = Journal.open(disk, ME, reserve=4096)
        disk.perform(journal.rotate([(1, b"short")])[0])
        newest = disk.contents(disk.listing()[-1])
        assert not any(newest[4096 - journal.room(disk)[0] :])
    assert undone > 5


def test_after_a_failed_fsync_every_call_fails_and_the_unsynced_record_is_lost() -> None:
    shown = set()
    for seed in range(40):
        disk = MemoryDisk()
        disk.perform(Journal.create_ops(ME, 4096))
        journal, _ = Journal.open(disk, ME, reserve=4096)
        first, mark = journal.append([(1, b"synced")])
        disk.perform(first)
        journal.note_synced(mark)
        disk.lay(SyncError(Random(seed)))
        with pytest.raises(DiskError, match="fsync failed"):
            disk.perform(journal.append([(1, b"dirty")])[0])
        assert disk.effects["failed fsync with dirty bytes"] == 1
        with pytest.raises(DiskError, match="fsync failed"):
            disk.perform([Sync("journal-0000000000000001.seg")])
        shown.add(b"dirty" in disk.contents("journal-0000000000000001.seg"))
        disk.clear()
        disk.cut(Random(seed))
        assert Journal.open(disk, ME, reserve=4096)[1].records == [(1, b"synced")], "the lost record is back"
        assert disk.damaged == []
    assert shown == {True, False}, "after the failure, reads return the record in some runs only"


def test_a_wiped_node_refuses_to_start() -> None:
    disk = MemoryDisk()
    disk.perform(Journal.create_ops(ME, 4096))
    disk.wipe()
    assert disk.names() == []
    assert len(disk.damaged) == disk.effects["wiped"] == 1
    with pytest.raises(JournalMissing, match="wiped"):
        Journal.open(disk, ME)
    disk.cut(Random(1))
    assert disk.names() == [], "a power cut brings no wiped file back"


@pytest.mark.parametrize("seed", range(8))
def test_what_is_synced_after_a_failed_fsync_and_a_restart_of_the_process_survives_a_power_cut(seed: int) -> None:
    disk, core = MemoryDisk(), RaftCore("n1", ["n1"], Random(1))
    disk.perform(Journal.create_ops(ME, 4096))
    journal = read_disk(disk, ME, core, False, 4096, Random(1).randbytes).journal
    disk.perform(journal.append([(1, b"before")])[0])
    disk.lay(SyncError(Random(seed), shows="new"))
    with pytest.raises(DiskError):
        disk.perform(journal.append([(1, b"x" * 10_000)])[0])
    disk.clear()
    disk.restart()
    disk.perform(read_disk(disk, ME, core, False, 4096, Random(1).randbytes).journal.append([(1, b"after")])[0])
    disk.cut(Random(seed))
    assert read_disk(disk, ME, core, False, 4096, Random(1).randbytes).recovered.records == [(1, b"before"), (1, b"after")]
    assert disk.effects["unwritten pages dropped"]
