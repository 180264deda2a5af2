"""A new folder is absent or complete, and durable once it is there."""

import contextlib
import os
import stat
from pathlib import Path

import pytest
from kills import killed_at_each_step

from node.io.durable_file import is_vacant, new_files, new_folder

CONTENT = {"a-manifest": "all", "data/one": "1", "two": "2"}


def write(target: Path) -> None:
    with new_folder(target, last="a-manifest", keeps_mode=True) as folder:
        (folder / "data").mkdir()
        for name, text in CONTENT.items():
            (folder / name).write_text(text)


def content(folder: Path) -> dict[str, str]:
    return {str(path.relative_to(folder)): path.read_text() for path in folder.rglob("*") if path.is_file()}


def test_a_killed_new_folder_is_absent_or_complete_and_the_next_attempt_removes_the_remains(tmp_path: Path) -> None:
    outcomes = set()
    for folder in killed_at_each_step(lambda folder: write(folder / "above" / "new"), tmp_path):
        target = folder / "above" / "new"
        outcomes.add(target.exists())
        if not target.exists():
            write(target)
        assert content(target) == CONTENT
        assert os.listdir(target.parent) == ["new"]
    assert outcomes == {False, True}


def test_the_current_folder_is_filled_in_place_and_gets_its_last_name_last(tmp_path: Path) -> None:
    def write_here(folder: Path) -> None:
        with contextlib.chdir(folder):
            write(Path())
            assert "two" in os.listdir()

    half_moved = 0
    for folder in killed_at_each_step(write_here, tmp_path):
        if (folder / "a-manifest").exists():
            assert not is_vacant(folder)
            assert CONTENT.items() <= content(folder).items()
        else:
            half_moved += (folder / "data").exists()
            write_here(folder)
            assert content(folder) == CONTENT
    assert half_moved


def test_everything_is_synced_before_the_rename_and_the_parents_after_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    target = tmp_path / "above" / "new"
    synced: dict[bool, set[int]] = {False: set(), True: set()}
    monkeypatch.setattr(os, "fsync", lambda descriptor: synced[target.exists()].add(os.fstat(descriptor).st_ino))
    write(target)
    assert synced[False] >= {path.stat().st_ino for path in [target, *target.rglob("*")]}
    assert synced[True] >= {target.parent.stat().st_ino, tmp_path.stat().st_ino}


def test_an_exception_leaves_nothing(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError), new_folder(tmp_path / "new") as folder:
        (folder / "missing" / "file").touch()
    assert os.listdir(tmp_path) == []


def test_a_link_stays_and_an_empty_folder_keeps_its_permissions(tmp_path: Path) -> None:
    (tmp_path / "real").mkdir(0o710)
    (tmp_path / "link").symlink_to("real")
    write(tmp_path / "link")
    assert (tmp_path / "link").is_symlink()
    assert content(tmp_path / "real") == CONTENT
    assert stat.S_IMODE((tmp_path / "real").stat().st_mode) == 0o710


def test_a_new_volume_is_empty_keeps_its_lost_and_found_and_is_closed_to_others(tmp_path: Path) -> None:
    (tmp_path / "volume" / "lost+found").mkdir(parents=True)
    (tmp_path / "volume").chmod(0o755)
    with new_folder(tmp_path / "volume") as folder:
        (folder / "file").touch()
    assert sorted(os.listdir(tmp_path / "volume")) == ["file", "lost+found"]
    assert stat.S_IMODE((tmp_path / "volume").stat().st_mode) == 0o700


def test_a_folder_with_content_is_refused(tmp_path: Path) -> None:
    (tmp_path / "two").write_text("mine")
    with pytest.raises(FileExistsError):
        write(tmp_path)
    assert content(tmp_path) == {"two": "mine"}


def test_a_second_writer_is_refused_and_does_not_disturb_the_first(tmp_path: Path) -> None:
    with new_folder(tmp_path / "new") as folder:
        (folder / "first").write_text("1")
        with pytest.raises(OSError, match="Another command is writing"):
            write(tmp_path / "new")
    assert content(tmp_path) == {"new/first": "1"}


def test_a_new_folder_can_be_filled_by_another_call(tmp_path: Path) -> None:
    with new_folder(tmp_path / "new") as folder:
        write(folder)
        with pytest.raises(OSError, match="Another command is writing"):
            write(tmp_path / "new")
    assert content(tmp_path / "new") == CONTENT


def test_new_files_that_fail_leave_the_old_ones(tmp_path: Path) -> None:
    def fail(folder: Path) -> None:
        (folder / "two").write_text("half")
        raise KeyboardInterrupt

    write(tmp_path)
    with pytest.raises(KeyboardInterrupt), new_files(tmp_path) as folder:
        fail(folder)
    assert content(tmp_path) == CONTENT
