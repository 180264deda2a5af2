"""Tests of the cache folder."""

import os
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from node import cache

UNWRITABLE = "/dev/null/folder"
"""Unlike permissions, this also stops root."""


@pytest.fixture(autouse=True)
def empty_folders(monkeypatch, tmp_path):
    monkeypatch.delenv(cache.VARIABLE, raising=False)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "home"))
    (tmp_path / "tmp").mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "tmp"))


def cached(make=lambda: b"made", waiting=pytest.fail, not_kept=pytest.fail):
    return cache.read_or_make("kind.key", make, waiting, not_kept)


def test_a_file_is_made_once_and_again_if_it_is_damaged(tmp_path):
    assert cached() == b"made"
    assert cached(lambda: b"again") == b"made"
    (file,) = (tmp_path / "home" / "ridethrough").iterdir()
    data = file.read_bytes()
    for damaged in (b"", data[:-1], data[:-1] + b"\0", bytes(len(data))):
        file.write_bytes(damaged)
        assert cached(lambda: b"again") == b"again"


def test_the_setting_names_the_folder(monkeypatch, tmp_path):
    monkeypatch.setenv(cache.VARIABLE, str(tmp_path / "named"))
    cached()
    assert [path.parent.name for path in tmp_path.rglob("kind.*")] == ["named"]


def test_without_a_home_a_private_temporary_folder_is_used(monkeypatch, tmp_path):
    monkeypatch.setenv(cache.VARIABLE, UNWRITABLE)
    monkeypatch.setenv("XDG_CACHE_HOME", UNWRITABLE)
    cached()
    assert cached(lambda: b"again") == b"made"
    (folder,) = (tmp_path / "tmp").iterdir()
    assert folder.stat().st_mode & 0o777 == 0o700


@pytest.mark.parametrize("flaw", ["others may write", "another owner", "a link"])
def test_a_temporary_folder_that_another_user_may_have_filled_is_not_used(monkeypatch, tmp_path, flaw):
    monkeypatch.setenv("XDG_CACHE_HOME", UNWRITABLE)
    if flaw == "another owner":
        other = os.geteuid() + 1
        monkeypatch.setattr(os, "geteuid", lambda: other)
    folder = cache._temporary_folder()
    cache.write(folder, "kind.key", b"planted")
    folder.chmod(0o777 if flaw == "others may write" else 0o700)
    if flaw == "a link":
        folder.symlink_to(folder.rename(tmp_path / "elsewhere"))
    reasons = []
    assert cached(not_kept=reasons.append) == b"made"
    assert reasons == ["no cache folder is writable"]


def test_of_five_that_start_together_one_makes_the_file_and_four_wait():
    made, waits = [], threading.Semaphore(0)

    def make():
        made.append(None)
        assert all(waits.acquire(timeout=60) for _ in range(4))
        return b"made"

    # flock tells open files apart, not processes, so threads exclude each other in the same way.
    with ThreadPoolExecutor(5) as pool:
        results = list(pool.map(lambda _: cached(make, waits.release), range(5)))
    assert (results, len(made)) == ([b"made"] * 5, 1)


def test_a_failure_releases_the_lock():
    with pytest.raises(ZeroDivisionError):
        cached(lambda: 1 / 0)
    assert cached() == b"made"


def test_the_files_that_were_not_used_for_longest_are_removed():
    folder = cache.writable_folder()
    for number in range(cache.MAX_FILES):
        cache.write(folder, f"kind.{number}", b"")
        os.utime(folder / f"kind.{number}", (number, number))
    assert cache.read("kind.0") == b""
    cache.write(folder, "kind.new", b"")
    assert [number for number in range(cache.MAX_FILES) if not Path(folder, f"kind.{number}").exists()] == [1]
