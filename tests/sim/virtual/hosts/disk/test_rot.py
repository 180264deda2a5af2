"""Tests of rot, which is damage to synced bytes: recovery detects it, except in the *window*, the newest batches of the journal
(docs/explanation/durability.md)."""

import struct
from collections import Counter
from random import Random
from zlib import crc32

import pytest

from node.disk import Append, Create, Remove, Sync, SyncDirectory
from node.storage.journal import Identity, Journal, JournalCorrupt
from node.storage.snapshot import SnapshotCorrupt, make_manifest, newest, snapshot_name, write_ops
from sim.faults.fault import Fault
from sim.virtual.hosts.disk.faults import LostWrite, LyingSync, MisdirectedWrite, overwrite
from sim.virtual.hosts.disk.memory_disk import Condition, MemoryDisk
from sim.virtual.hosts.disk.rot import PARTS, in_window, regions, rot
from sim.virtual.plan import Plan
from sim.virtual.world import observed

ME = Identity("feed", "n1")
NEWEST = "journal-0000000000000002.seg"


class Node:
    """A journal of numbered records that were all reported as durable. Its state is the list of these records."""

    def __init__(self, seed: int = 0) -> None:
        self.rng = Random(seed)
        self.archive = self.rng.random() < 0.5
        self.disk = MemoryDisk()
        self.disk.perform(Journal.create_ops(ME, 4096))
        self.promised: list[bytes] = []
        self.open()

    def open(self) -> list[bytes]:
        self.disk.restart()
        self.journal, recovered = Journal.open(self.disk, ME, self.archive, 4096)
        return [data for _, data in recovered.records]

    def append(self, size: int) -> None:
        self.promised.append(b"%d:" % len(self.promised) + b"#" * size)
        ops, mark = self.journal.append([(3, self.promised[-1])])
        self.disk.perform(ops)
        self.journal.note_synced(mark)

    def rotate(self) -> None:
        ops, mark = self.journal.rotate([(3, data) for data in self.promised])
        self.disk.perform(ops)
        self.journal.note_synced(mark)

    def run(self, steps: int) -> None:
        for _ in range(steps):
            if self.rng.random() < 0.1:
                self.rotate()
            else:
                self.append(self.rng.choice([0, 3, 100, 600, 2000]))


def snapshots(disk: MemoryDisk, *indexes: int) -> None:
    """Write snapshots that end at these indexes."""
    for index in indexes:
        chunks = [bytes([index]) * 900, b"c" * 300]
        disk.perform(write_ops(make_manifest(ME, index, 1, bytes(32), ["n1"], chunks), chunks))


@pytest.mark.medium
@pytest.mark.parametrize("sector", [False, True])
def test_rot_in_a_journal_is_corruption_or_lies_in_the_documented_window(sector: bool) -> None:
    parts = ("segment header", "segment state", "batch header", "batch records")
    seen: Counter[str] = Counter()
    for seed in range(300):
        node = Node(seed)
        node.run(seed % 20)
        done = rot(node.disk, node.rng, parts, bits=node.rng.choice([1, 2, 8]), sector=sector)
        assert done is not None
        assert node.disk.damaged == [f"{done.name}: bytes {_span(node.disk.damaged[0])}: rot ({done.part})"]
        assert node.disk.effects == {f"rot: {done.part}": 1}
        try:
            found = node.open()
        except JournalCorrupt:
            assert not done.window, "`in_window` says that this damage cannot be detected, but it was"
            seen[f"corrupt: {done.part}"] += 1
            continue
        assert done.window, f"seed {seed}: records that were reported as durable were lost silently"
        assert found == node.promised[: len(found)]
        seen["window"] += 1
    assert {f"corrupt: {part}" for part in parts} | {"window"} == set(seen)
    assert seen["window"] < 90, "the window is a few batches, not the journal"


def _span(words: str) -> str:
    return words.split("bytes ")[1].split(":")[0]


def test_rot_can_damage_every_part_and_flips_as_many_bits_as_requested() -> None:
    node = Node()
    node.archive = True
    node.open()
    node.append(50)
    older = node.disk.contents("journal-0000000000000001.seg")
    node.rotate()
    node.append(50)
    node.disk.perform([Create("journal-0000000000000001.seg"), Append("journal-0000000000000001.seg", older)])
    node.disk.perform([Sync("journal-0000000000000001.seg"), SyncDirectory()])
    snapshots(node.disk, 4, 7)
    for part in PARTS:
        before = {name: node.disk.contents(name) for name in node.disk.listing()}
        done = rot(node.disk, Random(3), [part], bits=3)
        assert done is not None, part
        assert done.part == part
        flipped = 0
        for name, data in before.items():
            after = node.disk.contents(name)
            flipped += sum((x ^ y).bit_count() for x, y in zip(data, after, strict=True))
            assert name == done.name or data == after
            changed = [at for at, (x, y) in enumerate(zip(data, after, strict=True)) if x != y]
            assert all(done.start <= at < done.stop for at in changed)
        assert flipped == 3
        node.disk.file(done.name).data[:] = before[done.name][: len(node.disk.file(done.name).data)]


def test_rot_damages_nothing_on_a_disk_without_synced_journals_and_snapshots() -> None:
    disk = MemoryDisk()
    assert rot(disk, Random(1)) is None
    disk.perform([*Journal.create_ops(ME, 4096)[:2], Create("other"), Append("other", b"x"), Sync("other")])
    assert rot(disk, Random(1)) is None
    assert regions(disk) == []
    assert disk.effects == {}
    with pytest.raises(ValueError, match="unknown part of a file 'cable'"):
        regions(disk, ["cable"])


@pytest.mark.parametrize("part", ["snapshot head", "manifest", "chunk length", "chunk"])
@pytest.mark.parametrize("sector", [False, True])
def test_if_the_newest_snapshot_has_rot_an_older_one_is_used(part: str, sector: bool) -> None:
    for seed in range(15):
        disk = MemoryDisk()
        snapshots(disk, 4, 7)
        assert rot(disk, Random(seed), [part], sector=sector)
        notes: list[str] = []
        found = newest(disk, ME, notes)
        assert found is not None
        assert found[0].index == 4
        assert "snapshot-0000000000000007.snap" in notes[0]
        disk.perform([Append(snapshot_name(4), b"x")])
        with pytest.raises(SnapshotCorrupt, match="no undamaged snapshot"):
            newest(disk, ME)


@pytest.mark.medium
@pytest.mark.parametrize("make", [MisdirectedWrite, LostWrite, LyingSync])
def test_writes_that_never_arrived_are_noticed_unless_they_were_the_newest(make: type) -> None:
    """Recovery refuses, restores everything, or misses a tail if nothing on the disk proves that the tail had been synced."""
    seen: Counter[str] = Counter()
    for seed in range(250):
        node = Node(seed)
        node.run(seed % 7)
        fault: Condition = make(Random(seed), 0.3)
        node.disk.lay(fault)
        node.run(4)
        node.disk.lift(fault)
        node.run(seed % 3)
        if seed % 2 or make is LyingSync:
            node.disk.cut(Random(seed))
        name = [name for name in node.disk.listing() if name.startswith("journal-")][-1]
        before = node.disk.contents(name)
        try:
            found = node.open()
        except JournalCorrupt:
            assert node.disk.damaged, f"seed {seed}: recovery refuses an undamaged disk"
            seen["corrupt"] += 1
            continue
        if found == node.promised:
            seen["whole"] += 1
            continue
        assert found == node.promised[: len(found)]
        assert node.disk.damaged
        opening = regions(node.disk, ["batch header"])[-1]  # written by recovery at the end of the intact part
        assert not proven(before, opening.start, int(name[8:24])), f"seed {seed}: a silent loss"
        seen["short"] += 1
    assert seen["corrupt"] > 40
    assert seen["whole"] > 10
    assert 0 < seen["short"] < seen["corrupt"]


def proven(data: bytes, end: int, number: int) -> bool:
    """Returns whether a batch header after `end` proves that the bytes at `end` had been synced. Parses the format by hand, as
    documented. Record data of an intact batch at `end` is ignored, because a client may have written it."""
    size = struct.unpack_from("<H", data, 10)[0]
    seed = struct.unpack_from("<I", data, size - 4)[0] if data[12] == number else 0

    def header(at: int) -> tuple[int, int] | None:
        if data[at : at + 4] != b"\xb5RTb" or len(data) < at + 36:
            return None
        length, _, _, synced, _, check = struct.unpack_from("<IIQQII", data, at + 4)
        return (length, synced) if check == crc32(data[at : at + 32], seed) else None

    own = header(end)
    start = end if own is None else end + 36 + own[0]
    return any((found := header(at)) and found[1] > end for at in range(start, len(data)))


def test_proven_finds_the_batch_header_that_proves_a_sync() -> None:
    node = Node()
    for _ in range(3):
        node.append(100)
    name, data = "journal-0000000000000001.seg", node.disk.contents("journal-0000000000000001.seg")
    *_, before, last = regions(node.disk, ["batch header"])
    assert proven(data, before.start, 1)
    assert not proven(data, last.start, 1)
    assert not proven(data, before.start, 2), f"a batch of {name} proves nothing elsewhere"


def test_a_misdirected_write_over_durable_records_is_noticed_on_recovery() -> None:
    corrupt = 0
    for seed in range(80):
        node = Node(seed)
        for _ in range(12):
            node.append(200)
        fault = MisdirectedWrite(Random(seed))
        node.disk.lay(fault)
        node.append(200)
        node.disk.lift(fault)
        node.append(200)
        with pytest.raises(JournalCorrupt):
            node.open()
        corrupt += 1
    assert corrupt == 80


@pytest.mark.medium
def test_the_fault_that_misdirects_parts_of_snapshots_never_makes_a_node_forget_synced_entries_unnoticed() -> None:
    """The oracle of the Raft log raises a Violation if a node starts with fewer entries than it had synced."""
    damaged = 0
    for seed in range(14):
        world = observed(Plan(seed, nodes=3, clients=2))
        world.begin()
        world.timeline.run(900_000)
        world.inject(Fault(0, "misdirected write", 0, 0, {"node": "n2", "rate": 1.0}))
        host = world.hosts["n2"]
        # Without the free space in these files, most writes hit the journal.
        host.disk.perform([Remove("for-next-segment"), Remove("for-next-snapshot")])
        host.disk.perform([Create("snapshot-x"), *[Append("snapshot-x", b"x" * 100)] * 5])
        damaged += any(words.startswith("journal-") for words in host.disk.damaged)
        host.cut_power()
        host.boot()
    assert damaged > 1


@pytest.mark.parametrize("inside", [True, False])
def test_one_misdirected_write_can_destroy_the_last_two_batches_unnoticed(inside: bool) -> None:
    """The last batch is written to a wrong place: `inside` the batch before it, or else into free space."""
    node = Node()
    node.append(0)
    node.append(2000)
    name = node.disk.listing()[-1]
    before = node.disk.file(name).end
    node.append(40)
    end = node.disk.file(name).end
    first = before // 512 * 512
    moved = node.disk.contents(name)[first:end].ljust(512, b"\0")
    node.disk.file(name).blank(before, end)
    overwrite(node.disk, name, 1024 if inside else 4096 - 512, moved, "overwritten by a stray write")
    assert node.open() == node.promised[: 1 if inside else 2]
    assert len(node.disk.damaged) == inside


def test_the_window_is_what_no_later_batch_header_covers() -> None:
    node = Node(1)
    node.append(100)
    node.rotate()
    for _ in range(3):
        node.append(100)
    *_, before, last = [region for region in regions(node.disk, ["batch records"]) if region.name == NEWEST]
    assert in_window(node.disk, NEWEST, last.start, last.start + 1)
    assert not in_window(node.disk, NEWEST, before.start, before.start + 1)
    assert in_window(node.disk, NEWEST, before.start, last.stop), "this damage also destroys the header that would prove it"
    assert not in_window(node.disk, NEWEST, 0, 1)
    assert not in_window(node.disk, "other", 0, 1)


def test_before_a_power_cut_only_a_synced_batch_of_the_same_segment_takes_damage_out_of_the_window() -> None:
    node = Node(1)
    for _ in range(3):
        node.append(100)
    older = "journal-0000000000000001.seg"
    *_, before, last = [region for region in regions(node.disk, ["batch records"]) if region.name == older]
    assert not in_window(node.disk, older, before.start, before.stop, before_cut=True)
    node.disk.file(older).synced = last.start
    assert not in_window(node.disk, older, before.start, before.stop)
    assert in_window(node.disk, older, before.start, before.stop, before_cut=True)
    node.disk.perform([Create(NEWEST)])
    assert not in_window(node.disk, older, last.start, last.stop)
    assert in_window(node.disk, older, last.start, last.stop, before_cut=True)
