"""A data folder is read while its node appends, compacts and frees files."""

import os
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from node.disk import written_bytes
from node.io.disk import frozen_disk
from node.io.disk.frozen_disk import FrozenDisk
from node.storage.journal import archive_name, segment_name
from node.storage.snapshot import snapshot_name

FIRST, SECOND = segment_name(1), segment_name(2)


def interfere(monkeypatch: pytest.MonkeyPatch, action: Callable[[], object]) -> None:
    """Let the node act once, when the end of a segment has been found and its content is not read yet."""
    actions = [action]

    def after_the_action(data: bytes) -> int:
        if actions:
            actions.pop()()
        return written_bytes(data)

    monkeypatch.setattr(frozen_disk, "written_bytes", after_the_action)


def test_files_that_the_node_removes_stay_readable(tmp_path: Path) -> None:
    contents = {FIRST: b"batch\0\0\0", snapshot_name(7): b"state"}
    for name, data in contents.items():
        (tmp_path / name).write_bytes(data)
    (tmp_path / "lost+found").mkdir()
    with closing(FrozenDisk(tmp_path)) as disk:
        before = disk.outdated
        for name in contents:
            (tmp_path / name).unlink()
        assert (before, disk.outdated) == (False, True)
        assert {name: disk.read(name) for name in disk.names()} == contents
        assert (disk.read(FIRST, 3, 4), disk.read(FIRST, 9), disk.size(FIRST)) == (b"ch\0\0", b"", 8)


def test_a_segment_that_is_freed_while_it_is_read_does_not_pass_for_a_short_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def compact() -> None:
        (tmp_path / SECOND).write_bytes(b"all writes")
        with (tmp_path / FIRST).open("r+b") as removed:
            os.unlink(tmp_path / FIRST)
            removed.truncate(3)

    (tmp_path / FIRST).write_bytes(b"all writes")
    interfere(monkeypatch, compact)
    with closing(FrozenDisk(tmp_path)) as disk:
        assert [disk.read(name) for name in disk.names()] == [b"all writes"]


def test_an_archived_segment_that_is_freed_while_it_is_read_does_not_pass_for_a_short_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / archive_name(1)
    path.write_bytes(b"all writes")

    def free_and_read(*_: object) -> bytes:
        path.unlink()
        return b"all"

    monkeypatch.setattr(frozen_disk, "_read_part", free_and_read)

    with closing(FrozenDisk(tmp_path)) as disk, pytest.raises(FileNotFoundError):
        disk.read(path.name)


def test_reserved_space_that_the_node_fills_meanwhile_is_not_read(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / FIRST).write_bytes(b"old" + bytes(8))
    interfere(monkeypatch, lambda: (tmp_path / FIRST).write_bytes(b"old" + bytes(3) + b"later"))
    with closing(FrozenDisk(tmp_path)) as disk:
        assert disk.read(FIRST) == b"old" + bytes(8)
