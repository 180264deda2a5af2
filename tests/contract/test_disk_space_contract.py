"""Conformance tests for disks without free space (`node.disk.NoSpace`), in memory and with real files."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from node.disk import Append, Create, NoSpace, Remove, Rename, Reserve, Sync, SyncDirectory, Truncate
from sim.conformance.disk_bench import FullBench


@pytest.fixture(params=["memory", "files", "platter"])  # explained at `disk_bench.BUILT_IN`
def bench(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[FullBench]:
    made = FullBench(request.param, tmp_path, monkeypatch)
    yield made
    made.disk.close()


@pytest.mark.parametrize("reserve", [0, 64])
def test_an_append_without_space_writes_nothing_and_can_be_repeated(bench: FullBench, reserve: int) -> None:
    disk = bench.disk
    disk.perform([Create("a", reserve), Append("a", b"x" * 100), Sync("a"), SyncDirectory()])
    before = disk.read("a")
    bench.fill(room=9)
    ops = [Sync("a"), Append("a", b"y" * 100), Sync("a")]
    for _ in range(3):
        with pytest.raises(NoSpace, match="a: no space left on the disk") as caught:
            disk.perform(ops)
        assert caught.value.done == 1
        assert disk.read("a") == before
    disk.perform([Append("a", b"z" * 9), Sync("a"), SyncDirectory()])  # a shorter write still fits
    bench.empty()
    disk.perform(ops[caught.value.done :])
    assert disk.read("a")[:209] == b"x" * 100 + b"z" * 9 + b"y" * 100


def test_within_its_reserve_a_file_can_be_written_on_a_full_disk(bench: FullBench) -> None:
    disk = bench.disk
    disk.perform([Create("a", 500), SyncDirectory()])
    bench.fill()
    for _ in range(5):
        disk.perform([Append("a", b"v" * 100), Sync("a")])
    assert disk.read("a") == b"v" * 500
    with pytest.raises(NoSpace):
        disk.perform([Append("a", b"v")])


def test_space_is_reserved_completely_or_not_at_all_and_neither_is_an_error(bench: FullBench) -> None:
    disk = bench.disk
    disk.perform([Reserve("a", 100)])
    bench.fill(room=50)
    disk.perform([Reserve("a", 200), Create("b", 60), Reserve("c", 60)])
    assert [disk.size(name) for name in ("a", "b", "c", "none")] == [100, 0, 0, 0]
    assert disk.names() == ["a", "b", "c"]
    disk.perform([Reserve("a", 150)])
    assert disk.size("a") == 150
    assert disk.read("a") == bytes(150)
    bench.empty()
    disk.perform([Reserve("a", 200), Append("b", b"1")])
    assert disk.size("a") == 200
    assert disk.read("b") == b"1" + bytes(60)


def test_a_file_takes_over_the_space_of_a_spare_one_on_a_full_disk(bench: FullBench) -> None:
    disk = bench.disk
    disk.perform([Reserve("spare", 300), SyncDirectory()])
    bench.fill()
    disk.perform([Create("a", 400, "spare"), Append("a", b"n" * 200), Sync("a"), SyncDirectory()])
    assert disk.names() == ["a"]
    assert disk.read("a") == b"n" * 200 + bytes(100)
    disk.perform([Truncate("a", 200), Sync("a"), Rename("a", "b"), SyncDirectory(), Remove("b"), SyncDirectory()])
    assert disk.names() == []


def test_a_file_truncated_with_a_reserve_keeps_its_space(bench: FullBench) -> None:
    disk = bench.disk
    disk.perform([Create("a", 300), Append("a", b"old" * 50), Sync("a"), SyncDirectory()])
    bench.fill()
    disk = bench.restart()
    disk.perform([Truncate("a", 60, 300), Append("a", b"new"), Sync("a")])
    assert disk.read("a") == b"old" * 20 + b"new" + bytes(300 - 63)
