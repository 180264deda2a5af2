"""Tests of each fault of a simulated disk: what it does, what it never does and what it counts."""

from collections.abc import Callable
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from node.disk import Append, Create, DiskError, NoSpace, Op, Remove, Rename, Sync, SyncDirectory, Truncate
from sim.virtual.hosts.disk.faults import (
    FOREVER,
    FullDisk,
    Latency,
    LostWrite,
    LyingSync,
    MisdirectedWrite,
    ReadError,
    SlowDisk,
    Stall,
    SyncError,
    WriteError,
    make_unreadable,
)
from sim.virtual.hosts.disk.memory_disk import Condition, MemoryDisk
from sim.virtual.hosts.disk.unsynced_bytes import PowerLoss, lose


def written(synced: bytes = b"s" * 700, unsynced: bytes = b"", reserve: int = 0) -> MemoryDisk:
    """Returns a disk with the file `a`, which contains `synced` and then `unsynced` bytes."""
    disk = MemoryDisk()
    disk.perform([Create("a", reserve), Append("a", synced), Sync("a"), SyncDirectory()])
    if unsynced:
        disk.perform([Append("a", unsynced)])
    return disk


def contents(disk: MemoryDisk) -> dict[str, bytes]:
    return {name: disk.contents(name) for name in disk.listing()}


OPS: st.SearchStrategy[Op] = st.one_of(
    st.builds(Create, st.sampled_from("ab"), st.sampled_from([0, 900])),
    st.builds(Append, st.sampled_from("ab"), st.integers(1, 5000).map(lambda size: bytes([size % 255 + 1]) * size)),
    st.builds(Append, st.sampled_from("ab"), st.binary(min_size=1, max_size=30)),
    st.builds(Sync, st.sampled_from("ab")),
    st.builds(SyncDirectory),
    st.builds(Rename, st.sampled_from("ab"), st.sampled_from("ab")),
    st.builds(Remove, st.just("b")),
    st.builds(Truncate, st.sampled_from("ab"), st.integers(0, 50), st.sampled_from([0, 700])),
)


def play(disk: MemoryDisk, ops: list[Op]) -> bool:
    """Perform the operations that are possible. Returns whether none of them failed."""
    for op in ops:
        names = disk.listing()
        name = getattr(op, "old", getattr(op, "name", ""))
        if isinstance(op, Create) == (name in names) and not isinstance(op, SyncDirectory | Remove):
            continue
        if isinstance(op, Truncate) and op.size > disk.file(name).size:
            continue
        try:
            disk.perform([op])
        except DiskError:
            return False
    return True


MAKERS: dict[str, Callable[[Random], Condition]] = {
    "write error": lambda rng: WriteError(rng, 0.2),
    "failed fsync": lambda rng: SyncError(rng, 0.3),
    "full disk": lambda rng: FullDisk(rng, 6000),
    "lost write": lambda rng: LostWrite(rng, 0.3),
    "misdirected write": lambda rng: MisdirectedWrite(rng, 0.3),
    "lying fsync": lambda rng: LyingSync(rng, 0.3),
}
"""Name of a fault, as in `MemoryDisk.effects` -> a function that creates it."""


@pytest.mark.medium
@settings(max_examples=60, deadline=None, derandomize=True)
@given(ops=st.lists(OPS, min_size=3, max_size=25), seed=st.integers(0, 1 << 20), fault=st.sampled_from(sorted(MAKERS)))
def test_the_same_seed_gives_the_same_damage(ops: list[Op], seed: int, fault: str) -> None:
    def run() -> tuple[Any, ...]:
        disk = MemoryDisk()
        disk.perform([Create("a"), Append("a", b"first"), Sync("a"), SyncDirectory()])
        disk.lay(MAKERS[fault](Random(seed)))
        done = play(disk, ops)
        disk.clear()
        loss = disk.cut(Random(seed))
        return done, loss, contents(disk), disk.effects, disk.damaged

    assert run() == run()


@pytest.mark.medium
@settings(max_examples=80, deadline=None, derandomize=True)
@given(ops=st.lists(OPS, max_size=25))
def test_unsynced_bytes_are_counted_only_in_files_that_exist(ops: list[Op]) -> None:
    disk = MemoryDisk()
    for op in ops:
        play(disk, [op])
        files = [disk.file(name) for name in disk.listing()]
        assert disk.unsynced_bytes == sum(max(0, len(file.data) - file.synced) for file in files)
    disk.cut(Random(1))
    assert disk.unsynced_bytes == 0


def test_a_power_cut_may_lose_only_the_last_of_many_unsynced_records() -> None:
    synced, written, last = 700, 3000, 2900
    ends = [len(lose(Random(seed), bytes(written), synced, synced, written, PowerLoss(), ("prefix",))[0]) for seed in range(300)]
    assert synced <= min(ends) <= max(ends) < written
    assert sum(end >= last for end in ends) >= 5
    assert {1024, 1536, 2048, 2560} <= set(ends)


def test_unsynced_bytes_are_still_counted_after_a_rename_but_not_after_a_removal() -> None:
    disk = written(unsynced=b"u" * 30)
    disk.perform([Create("b"), Append("b", b"gone"), Rename("a", "b")])
    assert disk.unsynced_bytes == 30
    disk.perform([Create("a"), Append("a", b"more")])
    assert disk.unsynced_bytes == 34
    disk.perform([Remove("b"), Truncate("a", 1)])
    assert disk.unsynced_bytes == 1


@pytest.mark.medium
@settings(max_examples=60, deadline=None, derandomize=True)
@given(ops=st.lists(OPS, max_size=20), seed=st.integers(0, 1 << 20), fault=st.sampled_from(["write error", "failed fsync"]))
def test_after_an_error_every_call_fails_and_what_was_synced_survives_restart_and_cut(
    ops: list[Op], seed: int, fault: str
) -> None:
    disk = MemoryDisk()
    disk.perform([Create("keep"), Append("keep", b"k" * 900), Sync("keep"), SyncDirectory()])
    disk.lay(MAKERS[fault](Random(seed)))
    if play(disk, ops):
        return
    assert disk.effects[fault] == 1
    for call in (disk.names, lambda: disk.read("keep"), lambda: disk.perform([Sync("keep")])):
        with pytest.raises(DiskError, match="injected"):
            call()
    disk.clear()
    disk.restart()
    assert disk.read("keep") == b"k" * 900
    disk.cut(Random(seed))
    assert disk.read("keep") == b"k" * 900
    assert disk.damaged == []


def test_a_write_error_leaves_whole_sectors_of_the_append_or_nothing() -> None:
    lengths = set()
    for seed in range(40):
        disk = written()
        disk.lay(WriteError(Random(seed)))
        with pytest.raises(DiskError, match=r"a: append failed: EIO"):
            disk.perform([Append("a", b"u" * 2000)])
        found = disk.contents("a")
        assert found == b"s" * 700 + b"u" * (len(found) - 700)
        lengths.add(len(found))
    assert lengths == {700, 1024, 1536, 2048, 2560}


def test_a_full_disk_keeps_its_data_and_accepts_more_when_there_is_space_again() -> None:
    disk = written()
    full = FullDisk(Random(1), 1000)
    disk.lay(full)
    disk.perform([Append("a", b"t" * 200), Sync("a")])
    assert disk.free() == 100
    with pytest.raises(NoSpace, match="no space left"):
        disk.perform([Append("a", b"u" * 200)])
    assert disk.contents("a") == b"s" * 700 + b"t" * 200
    assert disk.effects == {"full disk": 1}
    disk.lift(full)
    disk.perform([Append("a", b"u" * 200)])
    assert disk.contents("a")[900:] == b"u" * 200


def test_on_a_greedy_full_disk_the_space_of_removed_files_is_lost() -> None:
    disk = written()
    disk.perform([Create("b", 500)])
    disk.lay(FullDisk(Random(1), 1200, greedy=True))
    disk.perform([Remove("b")])
    assert disk.free() == 0
    with pytest.raises(NoSpace):
        disk.perform([Append("a", b"u")])


def test_bytes_of_a_failed_fsync_count_as_damaged_when_a_later_fsync_reports_success() -> None:
    """The process is restarted after a failed fsync, without a power cut. docs/explanation/durability.md describes this limit."""
    disk = written(unsynced=b"u" * 100)
    fault = SyncError(Random(1), shows="new")
    disk.lay(fault)
    with pytest.raises(DiskError):
        disk.perform([Sync("a")])
    disk.lift(fault)
    disk.restart()
    assert disk.read("a")[700:] == b"u" * 100
    assert disk.damaged == []
    disk.perform([Sync("a")])
    assert disk.damaged == ["a: bytes 700 to 800: never written: an earlier fsync of them had failed"]
    disk.cut(Random(1))
    assert disk.read("a") == b"s" * 700 + bytes(100)
    assert disk.effects["acknowledged bytes gone after a cut"] == 1


def test_a_failed_fsync_of_the_folder_makes_no_name_durable() -> None:
    names = set()
    for seed in range(20):
        disk = written()
        disk.lay(SyncError(Random(seed)))
        with pytest.raises(DiskError):
            disk.perform([Rename("a", "b"), SyncDirectory()])
        disk.cut(Random(seed))
        names.add(*disk.listing())
    assert names == {"a", "b"}


def test_a_lying_fsync_counts_as_damage_at_once_but_bytes_are_lost_only_at_a_power_cut() -> None:
    disk = written()
    lie = LyingSync(Random(1))
    disk.lay(lie)
    disk.perform([Sync("a")])
    assert not disk.damaged, "there was nothing to lie about"
    disk.perform([Append("a", b"u" * 50), Sync("a")])
    assert len(disk.damaged) == disk.effects["lying fsync"] == 1
    assert disk.read("a") == b"s" * 700 + b"u" * 50
    disk.cut(Random(1))
    assert disk.read("a") == b"s" * 700 + bytes(50)


def test_a_lost_write_counts_as_damage_only_after_a_sync_of_its_file() -> None:
    disk = written(reserve=2000)
    disk.lay(LostWrite(Random(1)))
    disk.perform([Append("a", b"u" * 50)])
    assert disk.damaged == [], "nobody has promised it yet"
    disk.clear()
    disk.perform([Append("a", b"v"), Sync("a")])
    assert disk.damaged == ["a: bytes 700 to 750: a write that never reached the disk"]
    assert disk.read("a").rstrip(b"\0") == b"s" * 700 + bytes(50) + b"v"
    disk.perform([Sync("a")])
    assert len(disk.damaged) == 1


def test_a_lost_write_that_is_truncated_before_a_sync_is_no_damage() -> None:
    disk = written(reserve=2000)
    disk.lay(LostWrite(Random(1)))
    disk.perform([Append("a", b"u" * 50), Truncate("a", 700), Sync("a")])
    assert disk.damaged == []


def test_a_misdirected_write_changes_sectors_elsewhere_and_not_its_own_place() -> None:
    landed = set()
    untouched = 0
    for seed in range(60):
        disk = written(b"s" * 1500, reserve=4096)
        disk.perform([Create("b"), Append("b", b"b" * 3000), Sync("b"), SyncDirectory()])
        before = contents(disk)
        disk.lay(MisdirectedWrite(Random(seed)))
        disk.perform([Append("a", b"u" * 600), Sync("a")])
        after = contents(disk)
        assert after["a"][1500:2100] != b"u" * 600
        untouched += after["a"][1500:2100] == bytes(600)
        assert {name: len(data) for name, data in after.items()} == {name: len(data) for name, data in before.items()}
        changed = [
            (name, place // 512) for name, data in after.items() for place, byte in enumerate(data) if byte != before[name][place]
        ]
        assert changed
        first = min(changed)
        landed.add(first)
        assert any("another place" in words for words in disk.damaged)
        on_synced = first[0] == "b" or first[1] < 2
        assert any("belonged elsewhere" in words for words in disk.damaged) >= on_synced
        assert len({sector for _, sector in changed}) <= 3
    assert {name for name, _ in landed} == {"a", "b"}
    assert len(landed) > 5
    assert untouched > 30, "its own place keeps what it had, unless the stray sectors reach into it"


def test_after_a_misdirected_write_appends_continue_at_the_right_place() -> None:
    for seed in range(30):
        disk = written(b"s" * 512, reserve=4096)
        fault = MisdirectedWrite(Random(seed))
        disk.lay(fault)
        disk.perform([Append("a", b"u" * 512)])
        disk.lift(fault)
        disk.perform([Append("a", b"v" * 100), Sync("a")])
        assert disk.read("a", 1024, 100) == b"v" * 100
        assert disk.file("a").synced == 1124


def test_a_read_error_lasts_until_a_restart_and_a_lasting_one_until_its_sector_is_written_again() -> None:
    disk = written()
    passing = ReadError(Random(1))
    disk.lay(passing)
    with pytest.raises(DiskError, match="pread failed: EIO"):
        disk.read("a")
    with pytest.raises(DiskError):
        disk.names()
    disk.lift(passing)
    disk.restart()
    assert disk.read("a") == b"s" * 700
    assert disk.damaged == []
    disk.lay(ReadError(Random(1), lasting=True))
    with pytest.raises(DiskError):
        disk.read("a")
    assert len(disk.damaged) == 1
    disk.clear()
    for _ in range(2):
        disk.cut(Random(1))
        with pytest.raises(DiskError, match="cannot be read"):
            disk.read("a")
    disk.restart()
    disk.perform([Truncate("a", 0), Append("a", b"anew")])
    assert disk.read("a") == b"anew", "a sector that is written anew can be read again"


def test_only_reads_of_the_bad_sector_fail() -> None:
    disk = written(b"s" * 2000)
    make_unreadable(disk, "a", 600)
    assert disk.read("a", 0, 512) == b"s" * 512
    assert disk.read("a", 1024) == b"s" * 976
    with pytest.raises(DiskError, match="bytes 512 to 1024"):
        disk.read("a", 1000, 100)
    assert disk.damaged == ["a: bytes 512 to 1024: cannot be read any more"]


def test_a_fault_affects_only_its_files_reports_its_effects_and_ends_when_lifted() -> None:
    reported: list[str] = []
    disk = written()
    disk.perform([Create("journal-1"), SyncDirectory()])
    fault = LostWrite(Random(1), files=["journal-"], by=reported.append)
    disk.lay(fault)
    disk.perform([Append("a", b"x"), Append("journal-1", b"y")])
    assert reported == ["lost write"]
    disk.lift(fault)
    disk.lift(fault)
    disk.perform([Append("journal-1", b"z")])
    assert disk.read("journal-1") == b"\0z"
    assert disk.effects == {"lost write": 1}


def test_several_faults_can_affect_one_operation() -> None:
    disk = written()
    disk.lay(FullDisk(Random(1), 10_000))
    disk.lay(LostWrite(Random(2)))
    disk.perform([Append("a", b"u" * 100)])
    assert disk.read("a")[700:] == bytes(100)
    with pytest.raises(NoSpace):
        disk.perform([Append("a", b"u" * 10_000)])


@pytest.mark.parametrize("make", [lambda: WriteError(Random(1), 1.5), lambda: SyncError(Random(1), shows="all")])
def test_invalid_parameters_of_a_fault_are_refused(make: Callable[[], object]) -> None:
    with pytest.raises(ValueError, match="not"):
        make()


def test_a_disk_whose_method_for_losing_bytes_is_replaced_loses_nothing() -> None:
    class NeverLoses(MemoryDisk):
        def _lose(self, rng: Random, file: Any, loss: Any) -> tuple[bytes, int]:
            return bytes(file.data), file.size

    for seed in range(20):
        disk = NeverLoses()
        disk.perform([Create("a"), SyncDirectory(), Append("a", b"u" * 5000)])
        disk.cut(Random(seed))
        assert disk.read("a") == b"u" * 5000


def test_a_simulated_disk_says_how_long_operations_take():
    disk, rng = MemoryDisk(Latency(Random(1), low=100, high=100, tail=0.0, write=5, kib=2)), Random(2)
    operations = (Append("a", bytes(2048)), Sync("a"))
    assert [disk.delay(op) for op in operations] == [9, 100]
    disk.lay(SlowDisk(rng, factor=3, low=1, high=1))
    disk.lay(Stall(rng))
    assert [disk.delay(op) for op in operations] == [28, FOREVER]
    assert disk.effects == {"slow disk": 2, "stalled fsync": 1}


def test_a_condition_of_a_disk_may_leave_out_the_optional_members():
    disk = MemoryDisk()
    free = disk.free()
    disk.lay(SimpleNamespace(ops=(), perform=None, reading=None, delay=lambda disk, op, took: took + 7))
    assert (disk.free(), disk.delay(Sync("a"))) == (free, 7)
    disk.clear()
    assert disk.delay(Sync("a")) == 0
