"""Tests of rebuilding a state from the disk of a stopped node."""

import pytest

from consensus.core import EntryKind, Record, encode_entry
from consensus.raft import records
from node.disk import Create
from node.kv import KvMachine
from node.replica import repair, salvage
from node.state.state import ReplicatedState
from node.storage import snapshot
from node.storage.journal import Journal
from node.storage.segment import Identity
from sim.virtual.hosts.disk.memory_disk import MemoryDisk

ME = Identity("feed", "n1")
ENTRIES = [encode_entry(index, 1, EntryKind.NOOP, b"") for index in (1, 2, 3)]


def state_after(count: int) -> ReplicatedState:
    state = ReplicatedState(KvMachine())
    for entry in ENTRIES[:count]:
        state.apply(entry)
    return state


def disk_with(*more: Record) -> MemoryDisk:
    """Returns a disk whose journal has ENTRIES, and then these records."""
    disk = MemoryDisk()
    disk.perform(Journal.create_ops(ME, 0))
    journal, _ = Journal.open(disk, ME, reserve=0)
    disk.perform(journal.append([records.hard_state(1, None), *((records.ENTRY, entry) for entry in ENTRIES), *more])[0])
    return disk


def test_without_a_snapshot_the_state_is_rebuilt_from_the_whole_log() -> None:
    state = salvage.rebuild(salvage.read(disk_with(), ME), KvMachine())
    assert (state.applied_index, state.chain) == (3, state_after(3).chain)


def test_the_state_is_rebuilt_from_the_snapshot_and_the_entries_after_it() -> None:
    disk = disk_with(records.base(2, 1))
    disk.perform(snapshot.write_ops(*salvage.snapshot_of(state_after(2), ME, ["n1"])))
    state = salvage.rebuild(salvage.read(disk, ME), KvMachine())
    assert (state.applied_index, state.chain) == (3, state_after(3).chain)


def test_the_disk_of_a_node_in_quarantine_is_refused() -> None:
    disk = disk_with()
    disk.perform([Create(repair.FILE)])
    with pytest.raises(ValueError, match="in quarantine"):
        salvage.read(disk, ME)


def test_a_disk_that_lacks_entries_that_its_node_had_confirmed_is_refused() -> None:
    with pytest.raises(ValueError, match="entries up to 4 were lost"):
        salvage.read(disk_with(records.promise(1, None, (1, 4))), ME)
