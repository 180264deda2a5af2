"""Tests of simulated power cuts on real folders whose process has ended.

The marks folder has marks, which say which data is synced. The trap in it makes a process wait between a write and its fsync,
so that the power can be cut there.
"""

import os
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path
from random import Random

import pytest

import sim.local.power_loss
from node.disk import Append, Create, Remove, Rename, Sync, SyncDirectory
from node.io.disk.durability_marks import read_marks
from node.io.disk.file_disk import FileDisk
from node.storage.journal import Identity, Journal
from sim.local.power_loss import arm_trap, cut_power, damage_journal, erase_disk, hang, trap_state

ME = Identity("feed", "n1")
ROOT = Path(sim.local.power_loss.__file__).parents[2]

NODE = """
import sys
from pathlib import Path
from node.io.disk.file_disk import FileDisk
from node.storage.journal import Identity, Journal
disk = FileDisk(Path(sys.argv[1]), Path(sys.argv[2]))
journal, recovered = Journal.open(disk, Identity("feed", "n1"), archive=True, reserve=1 << 16)
records = [record for record in recovered.records]
print(len(records), flush=True)
while True:
    ops, mark = journal.append([(1, b"%d" % (len(records) + i) + b"#" * 1500) for i in range(3)])
    disk.perform(ops)
    journal.note_synced(mark)
    records += [(1, b"%d" % (len(records) + i) + b"#" * 1500) for i in range(3)]
    print(len(records), flush=True)
    if len(records) % 30 == 0:
        ops, mark = journal.rotate(records)
        disk.perform(ops)
        journal.note_synced(mark)
"""
"""A program that appends records forever, and prints how many are durable."""


def wait_for(marks_folder: Path, state: str) -> bool:
    deadline = time.monotonic() + 10
    while time.monotonic() < deadline:
        if trap_state(marks_folder) == state:
            return True
        time.sleep(0.001)
    return False


@pytest.mark.process
def test_a_power_cut_between_a_write_and_its_fsync_loses_no_record_that_was_reported_as_durable(tmp_path: Path) -> None:
    data, marks_folder = tmp_path / "data", tmp_path / "platter"
    first = FileDisk(data, marks_folder)
    first.perform(Journal.create_ops(ME, 1 << 16))
    first.close()
    reported = lost = 0
    for turn in range(6):
        process = subprocess.Popen([sys.executable, "-c", NODE, str(data), str(marks_folder)], stdout=subprocess.PIPE, cwd=ROOT)
        assert process.stdout is not None
        found = int(process.stdout.readline())
        assert found >= reported, "a promised record was lost"
        for _ in range(3 + turn):
            process.stdout.readline()
        arm_trap(marks_folder)
        assert wait_for(marks_folder, "holding")
        os.kill(process.pid, signal.SIGKILL)
        lines = process.stdout.read().split(b"\n")[:-1]
        process.wait(10)
        process.stdout.close()
        reported = int(lines[-1]) if lines else found + 3 * (3 + turn)
        loss = cut_power(data, marks_folder, Random(turn))
        assert loss.in_trap
        assert loss.unsynced_bytes > 4000, "the bytes of the write whose fsync never came"
        assert trap_state(marks_folder) == "off"
        lost += loss.dropped_bytes + loss.torn_bytes
    assert lost > 0
    disk = FileDisk(data, marks_folder)
    records = Journal.open(disk, ME, archive=True)[1].records
    disk.close()
    assert len(records) >= reported
    assert [int(record.split(b"#")[0]) for _, record in records] == list(range(len(records)))


def test_a_trap_releases_the_process_if_the_power_is_not_cut(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.io.disk.durability_marks.TRAP_TIMEOUT_MS", 20)
    disk = FileDisk(tmp_path / "data", tmp_path / "platter")
    disk.perform([Create("a"), SyncDirectory()])
    arm_trap(tmp_path / "platter")
    disk.perform([Sync("a")])
    assert trap_state(tmp_path / "platter") == "armed", "nothing unsynced: a cut here would prove nothing"
    disk.perform([Append("a", b"x"), Sync("a")])
    assert trap_state(tmp_path / "platter") == "off"
    disk.close()


def test_a_folder_without_marks_loses_nothing(tmp_path: Path) -> None:
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / "a").write_bytes(b"kept")
    (tmp_path / "platter").mkdir()
    loss = cut_power(tmp_path / "data", tmp_path / "platter", Random(1))
    assert loss.unsynced_bytes == loss.entries_undone == 0
    assert (tmp_path / "data" / "a").read_bytes() == b"kept"
    assert trap_state(tmp_path / "nowhere") == "off"
    with pytest.raises(FileNotFoundError):
        arm_trap(tmp_path / "nowhere")


def test_after_a_cut_no_undo_file_remains_and_the_marks_match_the_files(tmp_path: Path) -> None:
    data, marks_folder = tmp_path / "data", tmp_path / "platter"
    for seed in range(20):
        disk = FileDisk(data, marks_folder)
        for name in disk.names():
            disk.perform([Remove(name)])
        disk.perform([SyncDirectory(), Create("a"), Create("b"), Append("b", b"b" * 999), SyncDirectory()])
        disk.perform([Rename("a", "b"), Create("c"), Remove("c"), Create("c"), Append("c", b"c")])
        disk.close()
        cut_power(data, marks_folder, Random(seed))
        assert sorted(path.name for path in marks_folder.iterdir()) == ["marks", "marks.new", "trap"]
        state = read_marks(data, marks_folder)
        assert state.pending == []
        assert {name: extent.synced for name, extent in state.files.items()} == {
            path.name: path.stat().st_size for path in data.iterdir()
        }


def test_no_write_becomes_durable_while_the_disk_hangs(tmp_path: Path) -> None:
    disk = FileDisk(tmp_path / "data", tmp_path / "platter")
    disk.perform([Create("file"), Sync("file"), SyncDirectory()])
    hang(tmp_path / "platter", True)
    writer = threading.Thread(target=disk.perform, args=([Append("file", b"x"), Sync("file")],))
    writer.start()
    writer.join(0.05)
    assert writer.is_alive()
    hang(tmp_path / "platter", False)
    writer.join(10)
    assert not writer.is_alive()


def test_a_damaged_journal_is_one_from_which_a_node_can_start(tmp_path: Path) -> None:
    disk = FileDisk(tmp_path / "data")
    disk.perform(Journal.create_ops(ME, 0))
    journal, _ = Journal.open(disk, ME, reserve=0)
    with pytest.raises(ValueError, match="too short"):
        damage_journal(tmp_path / "data", Random(1))
    for number in range(9):
        ops, mark = journal.append([(1, b"%d" % number)])
        disk.perform(ops)
        journal.note_synced(mark)
    disk.close()
    damage_journal(tmp_path / "data", Random(1))
    found = Journal.open(FileDisk(tmp_path / "data"), ME, reserve=0, heal=True)[1]
    assert found.after_damage[-1] == (1, b"8")
    assert len(found.records) + len(found.after_damage) == 8


def test_the_power_can_be_cut_after_a_disk_with_unsynced_changes_was_erased(tmp_path: Path) -> None:
    data, marks_folder = tmp_path / "data", tmp_path / "platter"
    disk = FileDisk(data, marks_folder)
    disk.perform([Create("old.seg"), Append("old.seg", b"old"), Sync("old.seg"), SyncDirectory()])
    disk.perform([Remove("old.seg"), Create("new.seg")])
    disk.close()
    erase_disk(data, marks_folder)
    for seed in range(8):
        cut_power(data, marks_folder, Random(seed))
    assert list(data.iterdir()) == []
    arm_trap(marks_folder)
