"""Tests of the power cuts of a real file system. Most of them need no such file system: they check how disks are rebuilt from a
recording, how losses are named, and that the simulated disk has them all."""

import contextlib
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from node.disk import Append, Create, Op, Remove, Rename, Sync, SyncDirectory, Truncate
from sim import system_calls
from sim.foreign.recorded_disk import device
from sim.foreign.recorded_disk.recording import FLUSH, LOSSES, SUPERBLOCK, Cut, Recording, write_head
from sim.virtual.hosts.disk.memory_disk import MemoryDisk
from tests.tools.real_disk.experiment import Experiment, Life
from tests.tools.real_disk.losses import DiskOperation, ExpectedFiles, Loss, ObservedDisk, SyncedDataLost
from tests.tools.real_disk.node_files import BrokenPromise, NodeFiles, Promise

ROOT = Path(__file__).parents[2]


def recorded(*writes: tuple[int, bytes] | None) -> bytes:
    """Returns the log of these writes (offset, data) and flushes (None)."""
    return b"".join(FLUSH if write is None else write_head(write[0], len(write[1])) + write[1] for write in writes)


def test_a_file_in_memory_needs_no_memfd_create_of_python(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(os, "memfd_create", raising=False)
    with open(system_calls.memory_file("image"), "r+b", 0) as file:
        file.write(b"data")
        assert Path(f"/proc/self/fd/{file.fileno()}").read_bytes() == b"data"
        assert os.get_inheritable(file.fileno())
    with pytest.raises(OSError, match="memfd_create: Invalid argument"):
        system_calls.memory_file("x" * 300)


def test_a_power_cut_keeps_flushed_writes_and_may_lose_any_part_of_the_later_ones() -> None:
    log = recorded((8192, b"a" * 4096), None, (12288, b"b" * 8192), (8192, b"c" * 4096))
    recording = Recording(bytes(24576), log)
    disk = memoryview(bytearray(24576))
    seen: dict[str, set[bytes]] = {loss: set() for loss in LOSSES}
    for seed in range(50):
        for _ in recording.disks([Cut(len(log), loss) for loss in LOSSES], Random(seed), disk):
            pass
        for loss in LOSSES:
            assert list(recording.disks([Cut(len(log), loss)], Random(seed), disk)) == [Cut(len(log), loss)]
            seen[loss].add(bytes(disk[8192:20480:512]))
    assert seen["everything"] == {b"a" * 8 + bytes(16)}
    assert seen["nothing"] == {b"c" * 8 + b"b" * 16}
    assert len(seen["writes"]) == 4
    assert len(seen["blocks"]) == 8
    assert len(seen["sectors"]) == 50
    assert all(sectors[0] in b"ac" for sectors in seen["sectors"]), "the first write was flushed"


def test_a_power_cut_between_two_writes_leaves_out_the_second_one() -> None:
    log = recorded((8192, b"a" * 512), (8192, b"b" * 512))
    disk = memoryview(bytearray(16384))
    for end, letter in ((len(log) // 2, b"a"), (len(log), b"b")):
        for _ in Recording(bytes(16384), log).disks([Cut(end, "nothing")], Random(0), disk):
            assert disk[8192:8193] == letter


def test_the_superblock_is_never_torn() -> None:
    log = recorded((0, b"s" * SUPERBLOCK))
    disk = memoryview(bytearray(SUPERBLOCK))
    for seed in range(20):
        for _ in Recording(bytes(SUPERBLOCK), log).disks([Cut(len(log), "sectors")], Random(seed), disk):
            assert bytes(disk) in (bytes(SUPERBLOCK), b"s" * SUPERBLOCK)


def test_cuts_are_drawn_in_the_order_of_time_after_a_given_position_and_equally_for_a_seed() -> None:
    log = recorded(*[(8192, b"x" * 512)] * 40)
    recording = Recording(bytes(16384), log)
    cuts = recording.draw(Random(3), 30, len(log) // 2)
    assert cuts == recording.draw(Random(3), 30, len(log) // 2)
    assert len(cuts) == 30
    assert [cut.position for cut in cuts] == sorted(cut.position for cut in cuts)
    assert len(log) // 2 < cuts[0].position <= cuts[-1].position <= len(log)


def test_the_power_is_cut_at_moments_of_the_whole_recording(monkeypatch: pytest.MonkeyPatch) -> None:
    log, promise = recorded(*[(8192, b"x" * 512)] * 100), Promise()
    first, later = (Life(Recording(bytes(16384), log), {}, {}, [(0, promise), (1, promise)]) for _ in range(2))
    moments = []

    def live(*_: Any, cut: tuple[Life, Cut] | None = None, **__: Any) -> Life:
        if cut is None:
            return first
        if cut[0] is first:
            moments.append(cut[1].position / len(log))
        return later

    disk: Any = SimpleNamespace(content=memoryview(bytearray(16384)))
    experiment = Experiment(disk, 1, 200, True)
    monkeypatch.setattr(experiment, "_live", live)
    result = experiment.run()
    assert (result.cuts, result.cuts - result.again) == (200, len(moments))
    assert 0 < result.again < 100
    assert sum(moment > 2 / 3 for moment in moments) > len(moments) / 5


def steps(*ops: Op) -> list[DiskOperation]:
    """Returns finished operations. Operation i begins at position i."""
    return [DiskOperation(op, place, place + 1, 1 << 30) for place, op in enumerate(ops)]


N, O = b"n" * 3000, b"o" * 20_000  # noqa: E741
OLD = {"a": O}
"""The durable files before each operation below."""


@pytest.mark.parametrize(
    ("loss", "ops", "found"),
    [
        (Loss.CREATION_UNDONE, [Create("b")], OLD),
        (Loss.RENAMING_UNDONE, [Rename("a", "b")], OLD),
        (Loss.REPLACEMENT_UNDONE, [Create("b"), SyncDirectory(), Rename("b", "a")], {**OLD, "b": b""}),
        (Loss.REMOVAL_UNDONE, [Remove("a")], OLD),
        (Loss.GONE, [Append("a", N)], OLD),
        (Loss.ZEROS, [Append("a", N)], {"a": O + bytes(3000)}),
        (Loss.RESERVED, [Truncate("a", 9, 4000), Sync("a"), Append("a", N)], {"a": O[:9] + bytes(len(O) - 9)}),
        (Loss.END_GONE, [Append("a", N)], {"a": O + N[:480]}),
        (Loss.END_GONE_IN_SECTOR, [Append("a", N[:600]), Append("a", N[600:])], {"a": O + N[:600]}),
        (Loss.PAGE_MISSING, [Append("a", N)], {"a": O + bytes(480) + N[480:]}),
        (Loss.SECTOR_MISSING, [Append("a", N)], {"a": O + N[:480] + bytes(512) + N[992:]}),
        (Loss.OLD_BYTES, [Truncate("a", 0)], OLD),
        (Loss.OLD_SECTORS, [Truncate("a", 0, 9)], {"a": O[:512] + bytes(512) + O[1024:]}),
        (Loss.OLD_BETWEEN_NEW, [Truncate("a", 0), Append("a", N[:1024])], {"a": N[:512] + O[512:]}),
        (Loss.OLD_BETWEEN_NEW, [Create("b", 0, "a"), SyncDirectory(), Append("b", N[:1024])], {"b": N[:512] + O[512:]}),
        (Loss.RESERVE_GONE, [Create("b", 99), SyncDirectory()], {**OLD, "b": b""}),
        (Loss.GARBAGE, [Append("a", N)], {"a": O + b"?" * 3000}),
    ],
)
def test_each_loss_has_a_name_and_can_happen_to_the_simulated_disk(loss: Loss, ops: list[Op], found: dict[str, bytes]) -> None:
    expected = ExpectedFiles(OLD, steps(*ops), len(ops))
    assert expected.losses(found) == [loss]
    assert any(loss in expected.simulate(Random(seed)) for seed in range(3000))


def test_an_unsynced_file_that_replaces_a_complete_one_may_be_empty_also_on_the_simulated_disk() -> None:
    ops = steps(Create("b"), Append("b", N), Rename("b", "a"), SyncDirectory())
    expected = ExpectedFiles(OLD, ops, len(ops))
    assert expected.losses({"a": b""}) == [Loss.GONE, Loss.REPLACED_BY_INCOMPLETE]
    assert any(Loss.REPLACED_BY_INCOMPLETE in expected.simulate(Random(seed)) for seed in range(50))


def test_an_operation_counts_from_its_beginning_and_a_sync_from_its_end() -> None:
    ops = steps(Append("a", N), Sync("a"))
    assert ExpectedFiles(OLD, ops, 0).losses(OLD) == []
    assert ExpectedFiles(OLD, ops, 1).losses(OLD) == [Loss.GONE]
    assert ExpectedFiles(OLD, ops, 1).losses({"a": O + N}) == []
    with pytest.raises(SyncedDataLost, match="synced bytes of a are missing"):
        ExpectedFiles(OLD, ops, 2).losses(OLD)


def test_a_file_whose_name_was_synced_must_exist() -> None:
    ops = steps(Create("b"), SyncDirectory())
    with pytest.raises(SyncedDataLost, match="the folder contains a, and not a, b"):
        ExpectedFiles(OLD, ops, 2).losses(OLD)


def cut_in_memory(seed: int, syncs: bool) -> None:
    """Cut the power of a node on the simulated disk several times. Raises BrokenPromise."""
    disk, rng, promise = MemoryDisk(), Random(seed), Promise()
    NodeFiles.create(disk)
    for life in range(1, 5):
        node = NodeFiles(ObservedDisk(disk, lambda: 0, () if syncs else (Sync,)), lambda: 0, rng, promise, life)
        for _ in range(rng.randrange(400)):
            node.step()
        promise = node.promises[-1][1]
        disk.cut(rng)


def test_a_node_keeps_its_promises_and_without_syncs_it_is_noticed_that_it_does_not() -> None:
    broken = 0
    for seed in range(15):
        cut_in_memory(seed, True)
        try:
            cut_in_memory(seed, False)
        except BrokenPromise:
            broken += 1
    assert broken > 10


@pytest.mark.parametrize(
    ("more", "problem"),
    [
        ({"entries": 10_000}, "entry 10000 was acknowledged, but the journal ends after entry"),
        ({"snapshot": 10_000}, "snapshot 10000 is missing"),
        ({"lives": ((1, 7),)}, "in the place of entry"),
    ],
)
def test_an_acknowledged_entry_or_snapshot_that_is_missing_or_different_is_a_broken_promise(
    more: dict[str, Any], problem: str
) -> None:
    disk, rng = MemoryDisk(), Random(1)
    NodeFiles.create(disk)
    node = NodeFiles(disk, lambda: 0, rng, Promise(), 1)
    while node.promises[-1][1].entries < 5:  # before the first snapshot, so all entries are in the journal
        node.step()
    promise = node.promises[-1][1]
    disk.cut(rng)
    with pytest.raises(BrokenPromise, match=problem):
        NodeFiles(disk, lambda: 0, rng, replace(promise, **more), 2)


def test_what_the_machine_lacks_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    with pytest.raises(device.Unsupported, match="sudo"):
        device.mke2fs()
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(os, "access", lambda path, mode: path != "/dev/fuse")
    with pytest.raises(device.Unsupported, match="modprobe fuse"):
        device.mke2fs()
    monkeypatch.setattr(os, "access", lambda path, mode: True)
    monkeypatch.setattr(device.shutil, "which", lambda *_, **__: None)
    with pytest.raises(device.Unsupported, match="apt-get install e2fsprogs"):
        device.mke2fs()


COMMAND = [sys.executable, "-m", "tests.tools", "real-disk", "--jobs", "1", "--json"]


def run(*options: str) -> dict[str, object]:
    """Cut the power of a real disk, and return the JSON output."""
    done = subprocess.run([*COMMAND, *options], cwd=ROOT, capture_output=True, text=True, timeout=120)
    found: dict[str, object] = json.loads(done.stdout)
    assert "error" not in found, found["error"]
    # The exit code may be 1 although no promise was broken: after few power cuts, the simulated disk may not have shown yet that
    # it can lose the same.
    assert done.returncode == found["exit_code"], done.stdout
    return found


@pytest.fixture(scope="module")
def real_disk() -> None:
    """Skips the test if this machine cannot cut the power of a real disk."""
    done = subprocess.run([*COMMAND, "--cuts", "1"], cwd=ROOT, capture_output=True, text=True, timeout=120)
    if done.returncode == 2:
        pytest.skip(json.loads(done.stdout)["error"])


@pytest.mark.slow
@pytest.mark.usefixtures("real_disk")
def test_a_node_on_a_real_file_system_keeps_its_promises_after_every_power_cut() -> None:
    found = run("--cuts", "25")
    assert (found["cuts"], found["broken"]) == (25, [])
    assert found["cuts_during_recovery"]


@pytest.mark.slow
@pytest.mark.usefixtures("real_disk")
def test_without_fdatasync_most_power_cuts_of_a_real_file_system_break_a_promise() -> None:
    found = run("--cuts", "15", "--without-fdatasync")
    assert isinstance(found["broken"], list)
    assert len(found["broken"]) > 7


def recorders(folder: Path) -> list[Path]:
    """Returns the recorders (in /proc) of disks below a folder. A recorder ends when nothing of its disk is mounted any more."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if (
                f"{folder}/".encode() in (process / "cmdline").read_bytes()
                and "recorded_disk" in (process / "cmdline").read_text()
            ):
                found.append(process)
    return found


def at_work(folder: Path) -> bool:
    """Returns whether ext4 has written something to a disk below a folder."""
    return any(int((process / "io").read_text().split()[3]) > 500_000 for process in recorders(folder))


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGINT])
@pytest.mark.usefixtures("real_disk")
def test_nothing_stays_mounted_when_the_command_is_killed(number: signal.Signals, tmp_path: Path) -> None:
    command = subprocess.Popen([*COMMAND, "--cuts", "5000"], cwd=ROOT, env={**os.environ, "TMPDIR": str(tmp_path)})
    wait_until(lambda: at_work(tmp_path))
    command.send_signal(number)
    assert command.wait() == (-number if number == signal.SIGKILL else 130)
    wait_until(lambda: not recorders(tmp_path))
    assert number == signal.SIGKILL or not list(tmp_path.iterdir())


def wait_until(condition: Callable[[], bool]) -> None:
    """Wait for other processes. Fails after 30 s."""
    until = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < until
        time.sleep(0.05)
