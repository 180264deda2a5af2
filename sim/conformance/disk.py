"""Conformance tests for all implementations of `node.disk.Disk`.

For a disk of your own: `ridethrough partition conform --disk module:Class`. `disk_bench.Bench` describes how the
tests create it, restart it and cut its power.
"""

import shutil
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from node.disk import Append, Create, DiskError, Op, Reload, Remove, Rename, Sync, SyncDirectory, Truncate
from sim.conformance.disk_bench import Bench
from sim.conformance.disk_operations import OPERATIONS, DurabilityModel, possible
from sim.conformance.options import chosen
from sim.virtual.hosts.disk.unsynced_bytes import PowerLoss


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    own = chosen(metafunc.config, "disk")
    for fixture, kinds in (("bench", ["memory", "files", "platter"]), ("powered", ["memory", "platter"])):
        if fixture in metafunc.fixturenames:
            metafunc.parametrize(fixture, kinds if own is None else ["chosen"], indirect=True)


@pytest.fixture
def bench(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Bench]:
    made = Bench(request.param, tmp_path, chosen(request.config, "disk"))
    yield made
    made.disk.close()


@pytest.fixture
def powered(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Callable[[], Bench]]:
    """Returns a function that creates disks whose power can be cut."""
    made: list[Bench] = []

    def make() -> Bench:
        home = tmp_path / str(len(made))
        home.mkdir()
        made.append(Bench(request.param, home, chosen(request.config, "disk")))
        if not made[-1].has_power:
            pytest.skip("this disk has no `cut`")
        return made[-1]

    yield make
    for one in made:
        one.disk.close()


@pytest.fixture(scope="session")
def other_disks(request: pytest.FixtureRequest) -> list[Callable[[Path], Bench]]:
    """Returns functions that create the disks to compare with the disk in memory."""
    own = chosen(request.config, "disk")
    if own is not None:
        return [lambda home: Bench("chosen", home, own)]
    return [lambda home: Bench("files", home), lambda home: Bench("platter", home)]


def test_appended_bytes_follow_each_other_and_can_be_read_in_parts(bench: Bench) -> None:
    bench.disk.perform([Create("a"), Append("a", b"one"), Append("a", b""), Append("a", b"two"), Sync("a")])
    assert bench.disk.read("a") == b"onetwo"
    assert bench.disk.read("a", 2, 2) == b"et"
    assert bench.disk.read("a", 5, 100) == b"o"
    assert bench.disk.read("a", 100) == b""


def test_reserved_space_reads_as_zeros_and_appends_go_into_it(bench: Bench) -> None:
    bench.disk.perform([Create("a", 8), Append("a", b"12345")])
    assert bench.disk.read("a") == b"12345\0\0\0"
    bench.disk.perform([Append("a", b"6789")])
    # The file became longer than the reserved space, so 8 more bytes are reserved after its end.
    assert bench.disk.read("a") == b"123456789" + bytes(8)


def test_truncate_moves_the_end_back_and_reserves_space_again(bench: Bench) -> None:
    bench.disk.perform([Create("a", 8), Append("a", b"12345"), Truncate("a", 2), Append("a", b"xy")])
    assert bench.disk.read("a") == b"12xy"
    bench.disk.perform([Truncate("a", 3, 4), Append("a", b"z")])
    assert bench.disk.read("a") == b"12xz\0\0\0"


def test_after_a_restart_appends_follow_the_reserved_space_until_the_file_is_truncated(bench: Bench) -> None:
    bench.disk.perform([Create("a", 4), Append("a", b"12"), Sync("a"), SyncDirectory()])
    disk = bench.restart()
    assert disk.read("a") == b"12\0\0"
    disk.perform([Append("a", b"3"), Truncate("a", 2, 4), Append("a", b"4"), Sync("a")])
    assert disk.read("a") == b"124\0\0\0"


def test_names_are_sorted_and_follow_rename_and_remove(bench: Bench) -> None:
    disk = bench.disk
    disk.perform([Create("b"), Create("a"), Append("a", b"A"), Append("b", b"B"), Rename("a", "b"), Create("c")])
    assert disk.names() == ["b", "c"]
    disk.perform([Append("b", b"2"), Remove("c"), Remove("c"), Remove("never"), SyncDirectory()])
    assert disk.names() == ["b"]
    assert disk.read("b") == b"A2"
    disk.perform([Create("a"), Rename("b", "b")])
    assert disk.read("a") == b""


def test_after_an_attempt_to_read_a_missing_file_the_disk_still_works(bench: Bench) -> None:
    with pytest.raises(FileNotFoundError):
        bench.disk.read("nothing")
    assert bench.disk.names() == []


@pytest.mark.parametrize(
    "bad", [Create("a"), Append("no", b"x"), Sync("no"), Rename("no", "b"), Truncate("a", 4), Truncate("no", 0)], ids=repr
)
def test_after_an_impossible_operation_every_call_fails(bench: Bench, bad: Op) -> None:
    bench.disk.perform([Create("a"), Append("a", b"123")])
    with pytest.raises(DiskError, match=r"failed"):
        bench.disk.perform([bad])
    for call in (lambda: bench.disk.perform([Sync("a")]), bench.disk.names, lambda: bench.disk.read("a")):
        with pytest.raises(DiskError, match=r"failed"):
            call()


@pytest.mark.parametrize("name", ["", ".", "..", "a/b", "/a", ".hidden", "a b", "a\n", "ä"])
def test_a_name_with_a_path_or_unusual_characters_is_refused(bench: Bench, name: str) -> None:
    with pytest.raises(ValueError, match="no plain file name"):
        bench.disk.perform([Create(name)])


def test_synced_bytes_survive_every_power_cut(powered: Callable[[], Bench]) -> None:
    for seed in range(40):
        one = powered()
        one.disk.perform([Create("a", 3000), Append("a", b"s" * 700), Sync("a"), SyncDirectory()])
        one.disk.perform([Append("a", b"u" * 9000), Create("b"), Append("b", b"x")])
        one.cut(Random(seed))
        assert one.disk.read("a")[:700] == b"s" * 700
        assert len(one.disk.read("a")) >= 3000
        one.disk.close()


def test_a_power_cut_may_keep_drop_shorten_or_tear_unsynced_bytes(powered: Callable[[], Bench]) -> None:
    seen = set()
    for seed in range(60):
        one = powered()
        one.disk.perform([Create("a"), Append("a", b"s" * 100), Sync("a"), SyncDirectory()])
        one.disk.perform([Append("a", b"u" * 10000)])
        loss = one.cut(Random(seed))
        assert loss.unsynced_bytes == 10000
        tail = one.disk.read("a")[100:]
        if tail == b"u" * 10000:
            seen.add("kept")
            assert loss.dropped_bytes == loss.torn_bytes == 0
        elif loss.torn_bytes:
            seen.add("torn")
            assert loss.torn_bytes >= sum(1 for byte in tail if byte != ord("u"))
            if any(byte not in b"u\0" for byte in tail):
                seen.add("garbage")
        else:
            tail = tail.rstrip(b"\0")  # the new length may be durable while the bytes are not
            assert tail == b"u" * len(tail)
            assert loss.dropped_bytes == 10000 - len(tail)
            if not tail:
                seen.add("dropped")
            elif (len(tail) + 100) % 512:
                seen.add("prefix")
            else:
                seen.add("prefix of whole sectors")
        one.disk.close()
    assert seen == {"kept", "torn", "garbage", "prefix", "prefix of whole sectors", "dropped"}


def test_unsynced_changes_of_names_may_be_undone_and_synced_ones_never(powered: Callable[[], Bench]) -> None:
    seen = set()
    for seed in range(60):
        one = powered()
        disk = one.disk
        for name in "abc":
            disk.perform([Create(name), Append(name, name.encode()), Sync(name)])
        disk.perform([Create("gone"), SyncDirectory(), Remove("gone"), SyncDirectory()])
        disk.perform([Rename("a", "b"), Remove("c"), Create("d"), Rename("d", "e"), Create("c")])
        loss = one.cut(Random(seed))
        disk = one.disk
        names = disk.names()
        assert "gone" not in names
        renamed = disk.read("b") == b"a"
        assert ("a" in names) == (not renamed), "a rename is undone completely or not at all"
        if not renamed:
            assert disk.read("a") == b"a"
            assert disk.read("b") == b"b"
        c = disk.read("c") if "c" in names else None
        assert c in (None, b"", b"c")
        assert not ("d" in names and "e" in names)
        seen.add((renamed, c, "d" in names, "e" in names))
        assert (loss.entries_undone == 0) == ((renamed, c, "e" in names) == (True, b"", True))
        disk.close()
    assert {entry[0] for entry in seen} == {True, False}
    assert {entry[1] for entry in seen} == {None, b"", b"c"}
    assert {entry[2:] for entry in seen} == {(False, False), (True, False), (False, True)}


def test_an_unsynced_truncation_may_be_undone(powered: Callable[[], Bench]) -> None:
    seen = set()
    for seed in range(40):
        one = powered()
        one.disk.perform([Create("a"), Append("a", b"old-tail"), Sync("a"), SyncDirectory()])
        one.disk.perform([Truncate("a", 3)])
        one.cut(Random(seed))
        seen.add(one.disk.read("a"))
        one.disk.perform([Truncate("a", 3), Sync("a")])
        one.cut(Random(seed))
        assert one.disk.read("a") == b"old"
        one.disk.close()
    assert seen == {b"old", b"old-tail"}


def test_the_same_seed_gives_the_same_loss(powered: Callable[[], Bench]) -> None:
    def run() -> tuple[PowerLoss, dict[str, bytes]]:
        one = powered()
        one.disk.perform([Create("a", 99), Append("a", b"q" * 5000), Sync("a"), Create("b"), Append("b", b"w" * 5000)])
        one.disk.perform([Rename("b", "c"), Append("a", b"z" * 5000)])
        loss = one.cut(Random(7))
        found = {name: one.disk.read(name) for name in one.disk.names()}
        one.disk.close()
        return loss, found

    assert run() == run()


def test_everything_that_survived_a_power_cut_is_durable(powered: Callable[[], Bench]) -> None:
    for seed in range(10):
        one = powered()
        one.disk.perform([Create("a"), Append("a", b"u" * 5000), Create("b"), Rename("b", "c")])
        one.cut(Random(seed))
        found = {name: one.disk.read(name) for name in one.disk.names()}
        again = one.cut(Random(seed + 1))
        assert again == PowerLoss()
        assert {name: one.disk.read(name) for name in one.disk.names()} == found
        one.disk.close()


def test_a_new_process_can_use_a_disk_that_had_failed(bench: Bench) -> None:
    bench.disk.perform([Create("a"), Append("a", b"123"), Sync("a"), SyncDirectory()])
    with pytest.raises(DiskError):
        bench.disk.perform([Sync("no")])
    disk = bench.restart()
    assert disk.read("a") == b"123"
    disk.perform([Append("a", b"4"), Sync("a")])
    assert disk.read("a") == b"1234"


def test_operations_after_one_that_failed_are_not_performed(bench: Bench) -> None:
    bench.disk.perform([Create("a")])
    with pytest.raises(DiskError):
        bench.disk.perform([Append("a", b"1"), Sync("no"), Append("a", b"2"), Create("b")])
    disk = bench.restart()
    assert disk.names() == ["a"]
    assert disk.read("a") == b"1"


def test_a_name_and_the_bytes_of_its_file_survive_a_power_cut_independently(powered: Callable[[], Bench]) -> None:
    """After a power cut, a new name can exist without the file's bytes, and a file with synced bytes can be without its new
    name."""
    seen = set()
    for seed in range(60):
        one = powered()
        one.disk.perform([Create("a"), SyncDirectory()])
        one.disk.perform([Append("a", b"unsynced"), Rename("a", "b"), Create("c"), Append("c", b"c"), Sync("c")])
        one.cut(Random(seed))
        names = one.disk.names()
        seen.add(("b" in names, one.disk.read("b" if "b" in names else "a") == b"unsynced", "c" in names))
        one.disk.close()
    assert {entry[:2] for entry in seen} == {(True, True), (True, False), (False, True), (False, False)}
    assert {entry[2] for entry in seen} == {True, False}


def test_bytes_written_after_an_unsynced_truncation_may_be_mixed_with_the_old_ones(powered: Callable[[], Bench]) -> None:
    mixed = 0
    for seed in range(40):
        one = powered()
        one.disk.perform([Create("a"), Append("a", b"o" * 3000), Sync("a"), SyncDirectory()])
        one.disk.perform([Truncate("a", 300), Append("a", b"n" * 2000)])
        loss = one.cut(Random(seed))
        found = one.disk.read("a")
        assert found[:300] == b"o" * 300
        if loss.mixed_bytes:
            mixed += 1
            assert len(found) == 3000
            assert found[2300:] == b"o" * 700
            for start in range(512, 2048, 512):
                assert found[start : start + 512] in (b"o" * 512, b"n" * 512)
            assert found.count(b"n") == loss.mixed_bytes
        one.disk.perform([Truncate("a", 300), Sync("a"), Append("a", b"n" * 2000)])
        one.cut(Random(seed))
        assert b"o" * 50 not in one.disk.read("a")[300:], "a truncation that was synced stays"
        one.disk.close()
    assert 3 < mixed < 35


def test_synced_reserved_space_reads_as_zeros_but_unsynced_may_contain_old_data(powered: Callable[[], Bench]) -> None:
    stale = 0
    for seed in range(50):
        one = powered()
        one.disk.perform([Create("a", 4000), Sync("a"), Create("b", 4000), SyncDirectory()])
        one.disk.perform([Append("a", b"u" * 600), Append("b", b"u" * 600)])
        one.cut(Random(seed))
        assert not any(one.disk.read("a")[600:])
        stale += any(one.disk.read("b")[600:])
        one.disk.close()
    assert 2 < stale < 30


@settings(max_examples=70, deadline=None, derandomize=True)
@given(steps=st.lists(OPERATIONS, max_size=25))
def test_any_operations_leave_the_same_names_and_bytes_on_every_disk(
    other_disks: list[Callable[[Path], Bench]], steps: list[Op | str]
) -> None:
    home = Path(tempfile.mkdtemp())
    benches = [Bench("memory", home)]
    for number, make in enumerate(other_disks):
        (home / str(number)).mkdir()
        benches.append(make(home / str(number)))
    try:
        for step in steps:
            if isinstance(step, str):
                for one in benches:
                    one.restart()
                continue
            if step is not steps[-1] and not possible(step, benches[0].disk):
                continue  # a failed step ends the run, so it must be the last one
            failures = []
            for one in benches:
                try:
                    one.disk.perform([step])
                    failures.append(False)
                except DiskError:
                    failures.append(True)
            assert len(set(failures)) == 1, f"{step}: {failures}"
            if failures[0]:
                return
            states = [{name: one.disk.read(name) for name in one.disk.names()} for one in benches]
            assert all(state == states[0] for state in states), step
    finally:
        for one in benches:
            one.disk.close()
        shutil.rmtree(home)


@pytest.mark.simulation
@settings(max_examples=60, deadline=None, derandomize=True, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(steps=st.lists(OPERATIONS.filter(lambda op: op != "restart"), max_size=25), seed=st.integers(0, 1 << 30))
def test_after_any_operations_synced_bytes_of_files_with_synced_names_survive_a_power_cut(
    powered: Callable[[], Bench], steps: list[Op], seed: int
) -> None:
    one = powered()
    promised = DurabilityModel()
    for step in steps:
        if possible(step, one.disk):
            one.disk.perform([step])
            if not (isinstance(step, Rename) and step.old == step.new):
                promised.note(step)
    one.cut(Random(seed))
    for name, data in promised.kept().items():
        assert one.disk.read(name)[: len(data)] == data
    one.disk.close()


@settings(max_examples=60, deadline=None, derandomize=True)
@given(steps=st.lists(OPERATIONS.filter(lambda op: op != "restart"), max_size=25), seed=st.integers(0, 1 << 30))
def test_a_power_cut_leaves_the_same_files_in_memory_and_on_a_real_disk(steps: list[Op], seed: int) -> None:
    """The same names survive. The same bytes survive, too, except for zeros at the end of the written part: in a real file they
    look like reserved space."""
    home = Path(tempfile.mkdtemp())
    benches = [Bench("memory", home), Bench("platter", home)]
    try:
        for step in steps:
            if possible(step, benches[0].disk):
                for one in benches:
                    one.disk.perform([step])
        losses = [one.cut(Random(seed)) for one in benches]
        assert losses[0].entries_undone == losses[1].entries_undone
        assert benches[0].disk.names() == benches[1].disk.names()
        for name in benches[0].disk.names():
            if not any(isinstance(step, Append | Truncate) and _may_end_in_zeros(step) for step in steps):
                assert benches[0].disk.read(name) == benches[1].disk.read(name)
    finally:
        for one in benches:
            one.disk.close()
        shutil.rmtree(home)


def _may_end_in_zeros(step: Append | Truncate) -> bool:
    return isinstance(step, Truncate) or step.data.endswith(b"\0")


def test_a_reload_keeps_what_a_killed_process_had_written(bench: Bench) -> None:
    bench.disk.perform([Create("empty"), Create("a"), Append("a", b"synced"), Sync("a"), Append("a", b" and not")])
    bench.restart()
    bench.disk.perform([Reload("a"), Reload("empty")])
    assert (bench.disk.read("a"), bench.disk.read("empty")) == (b"synced and not", b"")
