"""Tests of starts from damaged disks: after which damage a Raft node starts, and what it then knows."""

import random

import pytest

from consensus.core import EntryKind, Record, encode_entry
from consensus.raft import RaftCore, records
from consensus.raft.membership import read_texts
from consensus.raft.records import ENTRY, promise
from node.disk import Append, Create, Sync, SyncDirectory
from node.effects import Effects
from node.kv import KvMachine
from node.replica.replica import Replica
from node.state.state import ReplicatedState
from node.storage.compaction import Compaction
from node.storage.disk_contents import DiskContents, read_disk
from node.storage.journal import Journal, JournalCorrupt
from node.storage.segment import Identity
from node.storage.snapshot import SnapshotCorrupt, make_manifest, snapshot_name, write_ops
from sim.virtual.hosts.disk.faults import overwrite
from sim.virtual.hosts.disk.memory_disk import MemoryDisk

ME = Identity("feed", "n1")
FIRST = "journal-0000000000000001.seg"


def core() -> RaftCore:
    return RaftCore("n1", ("n1", "n2", "n3"), random.Random(1))


def batch(index: int) -> list[Record]:
    """Returns what a server writes for one entry."""
    return [(ENTRY, encode_entry(index, 1, EntryKind.BLOCK, b"payload %d" % index)), promise(1, "n2", (1, index))]


class Written:
    """A disk whose journal has these entries, each in a batch of its own, and a place for each."""

    def __init__(self, last: int = 9) -> None:
        self.disk = MemoryDisk()
        self.disk.perform(Journal.create_ops(ME, 4096, 77))
        journal, _ = Journal.open(self.disk, ME, reserve=4096)
        self._add(journal, [records.hard_state(1, "n2"), promise(1, "n2", (0, 0))])
        for index in range(1, last + 1):
            self._add(journal, batch(index))

    def _add(self, journal: Journal, new: list[Record]) -> None:
        ops, mark = journal.append(new)
        self.disk.perform(ops)
        journal.note_synced(mark)

    def place(self, index: int) -> int:
        return self.disk.contents(FIRST).index(b"payload %d" % index)

    def damage(self, start: int, size: int = 1) -> None:
        old = self.disk.contents(FIRST)[start : start + size]
        overwrite(self.disk, FIRST, start, bytes(byte ^ 0x55 for byte in old), "test")

    def start(self) -> DiskContents:
        self.disk.restart()
        return read_disk(self.disk, ME, core(), archive=False, reserve=4096, entropy=random.Random(1).randbytes)


def entries_in(found: list[Record]) -> int:
    return sum(kind == ENTRY for kind, _ in found)


@pytest.mark.parametrize("size", [1, 30, 200])
def test_records_before_and_after_the_damage_are_found(size: int) -> None:
    written = Written()
    written.damage(written.place(4), size)
    found = written.start()
    assert entries_in(found.recovered.records) == 3
    assert records.last_promise(found.recovered.after_damage) == (1, "n2", (1, 9))
    assert "damaged from offset" in found.notes[0]


def test_the_journal_goes_on_after_the_damage_and_a_new_segment_ends_it() -> None:
    written = Written()
    written.damage(written.place(4))
    journal = written.start().journal
    ops, mark = journal.append(batch(10))
    written.disk.perform(ops)
    journal.note_synced(mark)
    again = written.start()
    assert entries_in(again.recovered.records) == 3
    assert records.last_promise(again.recovered.after_damage) == (1, "n2", (1, 10))
    written.disk.perform(again.journal.rotate([records.hard_state(1, "n2"), *batch(1)])[0])
    healed = written.start()
    assert (entries_in(healed.recovered.records), healed.recovered.after_damage, healed.notes) == (1, [], [])


def test_two_damaged_places_are_one_damage() -> None:
    written = Written(12)
    written.damage(written.place(2))
    written.damage(written.place(6), 150)
    found = written.start()
    assert entries_in(found.recovered.records) == 1
    assert records.last_promise(found.recovered.after_damage) == (1, "n2", (1, 12))


def test_a_node_does_not_start_if_no_record_after_the_damage_can_be_read() -> None:
    written = Written()
    written.damage(written.place(8) - 60, 90)  # the last batch is intact, but only the one before it could confirm that
    with pytest.raises(JournalCorrupt, match="had been synced"):
        written.start()


def test_a_client_cannot_send_a_command_that_looks_like_a_later_batch() -> None:
    """Otherwise it could make a node with a damaged disk forget its vote."""
    theirs = MemoryDisk()
    theirs.perform(Journal.create_ops(ME, 0, 5))  # a client can guess everything but the random number
    journal, _ = Journal.open(theirs, ME, reserve=0)
    for _ in range(3):
        ops, mark = journal.append([promise(1, None, (0, 0))])
        theirs.perform(ops)
        journal.note_synced(mark)
    forged = theirs.contents(FIRST)[50:]
    written = Written(3)
    journal = written.start().journal
    written._add(journal, [(ENTRY, encode_entry(4, 1, EntryKind.BLOCK, b"payload 4" + forged)), promise(1, "n2", (1, 4))])
    written._add(journal, batch(5))
    written._add(journal, batch(6))
    written.damage(written.place(4) - 80, 85)
    found = written.start()
    assert entries_in(found.recovered.records) == 3
    assert records.last_promise(found.recovered.after_damage) == (1, "n2", (1, 6))


def test_the_node_starts_without_damaged_snapshots() -> None:
    written = Written()
    disk = written.disk
    disk.perform(write_ops(make_manifest(ME, 5, 1, bytes(32), ["n1"], [b"state"]), [b"state"]))
    overwrite(disk, snapshot_name(5), 60, b"\xff\xff", "test")
    found = written.start()
    assert found.newest is None
    assert found.recovered.after_damage == found.recovered.records
    assert "snapshot" in found.notes[0]


def test_other_protocols_do_not_start_from_damaged_disks() -> None:
    class Plain:
        """A core that cannot use damaged journals."""

    for spoil, error in ((True, JournalCorrupt), (False, SnapshotCorrupt)):
        written = Written()
        if spoil:
            written.damage(written.place(4))
        else:
            name = snapshot_name(5)
            written.disk.perform([Create(name), Append(name, b"nonsense"), Sync(name), SyncDirectory()])
        written.disk.restart()
        with pytest.raises(error):
            read_disk(written.disk, ME, Plain(), archive=False, reserve=4096, entropy=random.Random(1).randbytes)  # type: ignore[arg-type]


def test_after_a_restart_states_are_compared_by_the_voters_in_the_log() -> None:
    members = read_texts(["n1", "n2", "n3 learner"]).encode()
    written = Written(0)
    journal = written.start().journal
    written._add(journal, [(ENTRY, encode_entry(1, 1, EntryKind.MEMBERS, members)), promise(1, "n2", (1, 1))])
    found, state = written.start(), ReplicatedState(KvMachine())
    replica = Replica(
        node="n1",
        identity=ME,
        core=core(),
        journal=found.journal,
        recovered=found.recovered,
        state=state,
        disk=written.disk,
        newest=found.newest,
    )
    assert replica.digests.quorums == (("n1", "n2"),)


def test_the_first_batch_after_a_start_says_nothing_about_earlier_promises() -> None:
    """It is empty. If it is the only intact batch after the damage, nothing tells whom the node has voted for."""
    written = Written()
    written.start()  # writes an empty batch, and dies
    written.damage(written.place(9))
    with pytest.raises(JournalCorrupt, match="had been synced"):
        written.start()


def test_a_new_segment_of_which_nothing_was_written_does_not_stop_a_damaged_node() -> None:
    written = Written()
    written.damage(written.place(4))
    written.disk.perform([Create("journal-0000000000000002.seg", 4096)])
    found = written.start()
    assert entries_in(found.recovered.records) == 3
    assert records.last_promise(found.recovered.after_damage) == (1, "n2", (1, 9))


def test_damage_at_the_end_of_a_complete_segment_is_no_torn_tail() -> None:
    """A newer file proves that the last batch, which may hold a vote, had been durable."""
    written = Written()
    written.damage(written.place(4))
    written.damage(written.place(9))
    written.disk.perform([Create("journal-0000000000000002.seg", 4096)])
    with pytest.raises(JournalCorrupt):
        written.start()


def test_a_damaged_snapshot_stays_until_the_next_one_is_durable() -> None:
    """The record which says that the log begins again may not be durable yet when the power fails again."""
    disk = Written().disk
    disk.perform(write_ops(make_manifest(ME, 5, 1, bytes(32), ["n1"], [b"state"]), [b"state"]))
    effects = Effects()
    Compaction(identity=ME, disk=disk, newest=None, growth=0).start(0, effects)
    for job in effects.jobs:
        disk.perform(job.ops)
    assert snapshot_name(5) in disk.names()
