"""Tests of `FileDisk` beyond the conformance tests: locks, errors of the kernel, threads, durability marks and the power trap."""

import errno
import os
import queue
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from node.disk import Append, Create, DiskError, NoSpace, Remove, Rename, Sync, SyncDirectory, Truncate
from node.io.disk import durability_marks
from node.io.disk import file_disk as module
from node.io.disk.file_disk import FileDisk
from node.storage.journal import Journal, read_segments, segment_name
from node.storage.segment import Identity
from node.storage.snapshot import snapshot_name


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[FileDisk]:
    made = FileDisk(tmp_path / "data")
    made.perform([Create("a", 64), Append("a", b"first"), Sync("a"), SyncDirectory()])
    yield made
    made.close()


def broken(code: int) -> object:
    """Returns a system call that always fails with this error code."""

    def call(*args: object) -> int:
        raise OSError(code, os.strerror(code))

    return call


@pytest.mark.parametrize("marks", [False, True])
def test_archived_segments_hold_neither_reserved_space_nor_descriptors(tmp_path: Path, marks: bool) -> None:
    identity, reserve = Identity("feed", "n1"), 1 << 20
    disk = FileDisk(tmp_path / "data", tmp_path / "platter" if marks else None)
    disk.perform(Journal.create_ops(identity, reserve))
    journal, _ = Journal.open(disk, identity, archive=True, reserve=reserve)
    descriptors = len(os.listdir("/proc/self/fd"))

    for _ in range(20):
        disk.perform([*journal.rotate([(1, b"state")])[0], *journal.reserve(next_segment=True)])

    assert len(os.listdir("/proc/self/fd")) <= descriptors
    assert sum(path.stat().st_blocks * 512 for path in tmp_path.glob("data/archive-*")) < reserve
    assert [view.end for view in read_segments(disk)] == ["clean"] * 21
    disk.close()


def test_a_folder_belongs_to_one_process_at_a_time(tmp_path: Path, disk: FileDisk) -> None:
    with pytest.raises(DiskError, match=rf"{tmp_path / 'data'} is in use by another process"):
        FileDisk(tmp_path / "data")
    disk.close()
    FileDisk(tmp_path / "data").close()
    with pytest.raises(DiskError, match="closed"):
        disk.names()


@pytest.mark.parametrize(
    ("call", "code", "ops"),
    [
        ("fsync", errno.ENOSPC, [SyncDirectory()]),
        ("pwrite", errno.EIO, [Append("a", b"x")]),
        ("posix_fallocate", errno.EIO, [Append("a", bytes(100))]),
        ("ftruncate", errno.EIO, [Truncate("a", 1)]),
        ("fsync", errno.EIO, [SyncDirectory()]),
        ("rename", errno.EIO, [Rename("a", "b")]),
        ("unlink", errno.EIO, [Remove("a")]),
    ],
)
def test_an_error_of_the_kernel_names_file_call_and_error(
    disk: FileDisk, monkeypatch: pytest.MonkeyPatch, call: str, code: int, ops: list[object]
) -> None:
    monkeypatch.setattr(os, call, broken(code))
    with pytest.raises(DiskError) as caught:
        disk.perform(ops)  # type: ignore[arg-type]
    monkeypatch.undo()
    text = str(caught.value)
    assert f"{call} failed: {errno.errorcode[code]}" in text
    assert "data" in text
    with pytest.raises(DiskError, match=f"{call} failed"):
        disk.perform([Sync("a")])


def test_a_failed_fsync_is_never_retried(disk: FileDisk, monkeypatch: pytest.MonkeyPatch) -> None:
    calls = []

    def fail_once(fd: int) -> None:
        calls.append(fd)
        if len(calls) == 1:
            raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(module, "_sync_data", fail_once)
    for _ in range(3):
        with pytest.raises(DiskError, match=r"/a: fdatasync failed: EIO"):
            disk.perform([Append("a", b"lost"), Sync("a")])
    assert len(calls) == 1


@pytest.mark.parametrize("op", [Create("b", 64), Rename("a", "b"), Rename("a", "c")])
def test_a_creation_or_rename_that_failed_for_lack_of_space_can_be_repeated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, op: Create | Rename
) -> None:
    """A full disk must not stop a node, and the durability marks must not mention a file that was never created."""
    data, marks_folder = tmp_path / "data", tmp_path / "platter"
    disk = FileDisk(data, marks_folder)
    disk.perform([Create("a", 64), Create("c", 64), Append("c", b"old"), SyncDirectory()])
    before = durability_marks.read_marks(data, marks_folder).files
    real = os.open

    def open_known(path: str | Path, flags: int, *args: int) -> int:
        if flags & os.O_EXCL:
            raise OSError(errno.ENOSPC, "No space left on device")
        return real(path, flags, *args)

    monkeypatch.setattr(os, "open", open_known)
    monkeypatch.setattr(os, "rename", broken(errno.ENOSPC))
    for _ in range(2):
        with pytest.raises(NoSpace, match="no space left on the disk") as caught:
            disk.perform([Sync("a"), op])
        assert caught.value.done == 1
    monkeypatch.undo()
    found = durability_marks.read_marks(data, marks_folder)
    assert (found.files.keys(), found.kept, found.pending) == (before.keys(), {}, [])
    assert not list(marks_folder.glob("kept-*"))
    disk.perform([op, SyncDirectory()])
    disk.close()
    assert durability_marks.read_marks(data, marks_folder).files.keys() == {path.name for path in data.iterdir()}


def test_short_writes_are_finished(disk: FileDisk, monkeypatch: pytest.MonkeyPatch) -> None:
    real = os.pwrite
    monkeypatch.setattr(os, "pwrite", lambda fd, data, offset: real(fd, bytes(data)[:3], offset))
    disk.perform([Append("a", b"0123456789")])
    assert disk.read("a")[:15] == b"first0123456789"
    monkeypatch.setattr(os, "pwrite", lambda fd, data, offset: 0)
    with pytest.raises(DiskError, match="nothing was written"):
        disk.perform([Append("a", b"0123456789")])


def test_a_file_system_that_cannot_reserve_gets_zeros_written(disk: FileDisk, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "posix_fallocate", broken(errno.EOPNOTSUPP))
    disk.perform([Create("z", 70000), Append("z", b"x"), Append("z", bytes(70000))])
    assert disk.read("z") == b"x" + bytes(140000)


def test_two_threads_write_different_files_at_once(tmp_path: Path) -> None:
    disk = FileDisk(tmp_path / "data", tmp_path / "platter")
    failures: list[BaseException] = []

    def lane(name: str) -> None:
        try:
            for turn in range(40):
                own = f"{name}{turn}"
                disk.perform([Create(own, 100), Append(own, b"%d" % turn), Sync(own), Rename(own, name), SyncDirectory()])
                disk.perform([Append(name, b"!"), Sync(name)])
        except BaseException as error:
            failures.append(error)

    threads = [threading.Thread(target=lane, args=(name,)) for name in ("journal", "snapshot")]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)
    assert failures == []
    assert disk.names() == ["journal", "snapshot"]
    assert disk.read("journal")[:3] == disk.read("snapshot")[:3] == b"39!"
    disk.close()
    state = durability_marks.read_marks(tmp_path / "data", tmp_path / "platter")
    assert state.pending == []
    assert state.files == {name: durability_marks.Extent(3, 100) for name in ("journal", "snapshot")}
    assert sorted(path.name for path in (tmp_path / "platter").iterdir()) == ["marks", "marks.new", "trap"]


def test_marks_survive_a_restart_and_their_file_stays_small(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(durability_marks, "COMPACT_AT_BYTES", 500)
    data, marks_folder = tmp_path / "data", tmp_path / "platter"
    disk = FileDisk(data, marks_folder)
    disk.perform([Create("a"), Create("b"), SyncDirectory()])
    for _ in range(100):
        disk.perform([Append("a", b"12345"), Sync("a")])
    disk.perform([Append("a", b"67890"), Rename("b", "c"), Create("d"), Remove("c")])
    assert (marks_folder / "marks").stat().st_size < 1500
    disk.close()
    before = durability_marks.read_marks(data, marks_folder)
    assert before.files["a"] == durability_marks.Extent(500, 500)
    assert [op.kind for op in before.pending] == ["r", "c", "u"]
    again = FileDisk(data, marks_folder)
    assert durability_marks.read_marks(data, marks_folder) == before
    again.perform([SyncDirectory()])
    again.close()
    assert durability_marks.read_marks(data, marks_folder).pending == []


def test_an_invalid_mark_is_reported_with_its_line(tmp_path: Path) -> None:
    FileDisk(tmp_path / "data", tmp_path / "platter").close()
    with open(tmp_path / "platter" / "marks", "a") as file:
        file.write("s a 1 1\nnonsense\n")
    with pytest.raises(DiskError, match=r"marks, line 3: 'nonsense' is no mark"):
        FileDisk(tmp_path / "data", tmp_path / "platter")
    FileDisk(tmp_path / "data").close()  # the lock was released


def test_an_incomplete_mark_is_ignored(tmp_path: Path) -> None:
    disk = FileDisk(tmp_path / "data", tmp_path / "platter")
    disk.perform([Create("a"), Append("a", b"12345"), Sync("a")])
    disk.close()
    path = tmp_path / "platter" / "marks"
    path.write_bytes(path.read_bytes().rstrip(b"\0")[:-1])
    assert durability_marks.read_marks(tmp_path / "data", tmp_path / "platter").files["a"] == durability_marks.Extent(0, 0)


@pytest.mark.parametrize(("line", "left"), [("c 9 new - -", ["c"]), ("r 9 a other -", ["c"]), ("u 9 a - kept-9", ["c"])])
def test_a_mark_of_an_operation_that_was_never_performed_is_ignored(tmp_path: Path, line: str, left: list[str]) -> None:
    disk = FileDisk(tmp_path / "data", tmp_path / "platter")
    disk.perform([Create("a")])
    disk.close()
    with open(tmp_path / "platter" / "marks", "a") as file:
        file.write(line + "\n")
    state = durability_marks.read_marks(tmp_path / "data", tmp_path / "platter")
    assert [op.kind for op in state.pending] == left
    assert list(state.files) == ["a"]


WRITER = """
import sys
from pathlib import Path
from node.disk import Append, Create, Sync, SyncDirectory
from node.io.disk.file_disk import FileDisk
disk = FileDisk(Path(sys.argv[1]), Path(sys.argv[2]))
disk.perform([Create("a", 1 << 16), SyncDirectory()])
length = 0
while True:
    disk.perform([Append("a", b"x" * 100), Sync("a")])
    length += 100
    print(length, flush=True)
"""


@pytest.mark.process
def test_the_marks_contain_every_sync_that_finished_before_the_process_was_killed(tmp_path: Path) -> None:
    data, marks_folder = tmp_path / "data", tmp_path / "platter"
    root = Path(module.__file__).parents[2]
    process = subprocess.Popen([sys.executable, "-c", WRITER, str(data), str(marks_folder)], stdout=subprocess.PIPE, cwd=root)
    assert process.stdout is not None
    for _ in range(20):
        process.stdout.readline()
    os.kill(process.pid, signal.SIGKILL)
    rest = process.stdout.read().split(b"\n")[:-1]
    process.wait(10)
    process.stdout.close()
    told = int(rest[-1]) if rest else 2000
    synced = durability_marks.read_marks(data, marks_folder).files["a"].synced
    assert told <= synced <= told + 100
    assert (data / "a").read_bytes()[:synced] == b"x" * synced


@pytest.mark.parametrize("marks", [False, True])
@pytest.mark.parametrize("linked", [False, True])
def test_a_large_file_is_freed_in_steps_once_its_removal_is_durable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, marks: bool, linked: bool
) -> None:
    monkeypatch.setattr(module, "LARGE_FILE_BYTES", 100)
    monkeypatch.setattr(module, "FREED_AT_ONCE_BYTES", 40)
    disk = FileDisk(tmp_path / "data", tmp_path / "platter" if marks else None)
    disk.perform([Create("a"), Append("a", b"x" * 100), Sync("a"), SyncDirectory()])
    if linked:
        os.link(tmp_path / "data/a", tmp_path / "backup")
    with (tmp_path / "data/a").open("rb") as file:
        disk.perform([Remove("a")])
        assert os.fstat(file.fileno()).st_size == 100
        disk.perform([SyncDirectory()])
        assert os.fstat(file.fileno()).st_size == (100 if linked else 20)
    disk.close()


@pytest.mark.parametrize(("name", "expected"), [(segment_name(1), [100, 300]), (snapshot_name(1), [])])
def test_only_synced_bytes_of_the_journal_leave_the_page_cache(
    disk: FileDisk, monkeypatch: pytest.MonkeyPatch, name: str, expected: list[int]
) -> None:
    released: list[int] = []
    monkeypatch.setattr(module, "UNCACHE_BYTES", 100)
    monkeypatch.setattr(os, "posix_fadvise", lambda fd, start, size, advice: released.append(size))
    disk.perform([Create(name)])
    for size in (99, 2, 50, 170):
        disk.perform([Append(name, b"x" * size), Sync(name)])
    disk.perform([Append(name, b"x" * 200)])
    assert released == expected


@pytest.mark.parametrize("free", [399, 400])
def test_the_journal_waits_until_a_large_segment_is_freed_only_if_space_is_short(
    disk: FileDisk, monkeypatch: pytest.MonkeyPatch, free: int
) -> None:
    monkeypatch.setattr(module, "LARGE_FILE_BYTES", 100)
    monkeypatch.setattr(module, "FREED_AT_ONCE_BYTES", 60)
    monkeypatch.setattr(FileDisk, "free", lambda disk: free)
    name = segment_name(1)
    disk.perform([Create(name), Append(name, b"x" * 100), Sync(name), SyncDirectory()])
    cuts: queue.SimpleQueue[tuple[threading.Thread, int]] = queue.SimpleQueue()
    monkeypatch.setattr(os, "ftruncate", lambda fd, size: cuts.put((threading.current_thread(), size)))
    disk.perform([Remove(name), SyncDirectory()])
    thread, size = cuts.get(timeout=30)
    assert (thread is threading.current_thread(), size) == (free < 400, 40)
    if free == 400:
        thread.join()
