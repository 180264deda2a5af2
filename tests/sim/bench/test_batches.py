"""Tests that competitors are also measured with batches, of the size that suits them best."""

import json
import shutil
import time
from collections.abc import Callable
from contextlib import nullcontext
from pathlib import Path

import pytest
from click.testing import CliRunner

from sim.bench import throughput, workers
from sim.bench.batches import sizes_to_try, try_sizes
from sim.bench.loads import READ, Load, LoadRecorder, Usage
from sim.bench.systems import etcd
from sim.bench.systems.grpc import Calls, field, parse
from sim.bench.systems.peer import call
from sim.bench.systems.system import BenchError, LoadResults, NotOffered, Servers, batches_of_keys
from sim.bench.throughput import Contender, with_batches
from sim.cli.bench import command
from tests.tools.benchmarks.targets_command import plan, targets


class FakeSystem:
    """Acknowledges `speed(size of a batch)` updates a second."""

    version = "9.9"
    cores_per_server = 1
    servers = Servers(Path(), {})

    def __init__(self, speed: Callable[[int], int]) -> None:
        self._speed = speed
        self.batches: list[int] = []

    def first_write(self) -> None:
        pass

    def measure(self, load: Load, warm_up: float, seconds: float) -> LoadResults:
        self.batches.append(load.batch)
        recorder = LoadRecorder(load, 0.0, 0.0, seconds)
        for _ in range(round(self._speed(load.batch) * seconds / load.batch)):
            recorder.finish(0.0, 0.01)
        return LoadResults(recorder, Usage(0.1, (0.1,), 1.8))


@pytest.fixture
def fake_etcd(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> FakeSystem:
    """Our nodes take 6,000 updates a second. etcd takes 4,000 in transactions of 125, and otherwise 1,000."""
    system = FakeSystem(lambda batch: 4000 if batch == 125 else 1000)
    monkeypatch.setattr(workers, "LOCK", tmp_path / "lock")
    monkeypatch.setitem(throughput.OWN, "raft", lambda *_: nullcontext(FakeSystem(lambda batch: 6000)))
    monkeypatch.setitem(throughput.PEERS, "etcd", lambda *_: nullcontext(system))
    return system


def bench(*words: str) -> str:
    done = CliRunner().invoke(command.main, words, catch_exceptions=False)
    assert done.exit_code == 0, done.output
    return done.stdout


BESIDE_ETCD = ("throughput", "--peer", "etcd", "--in-flight", "1000", "--seconds", "3", "--repeat", "2")


def test_json_has_both_ratios_and_the_best_size(fake_etcd: FakeSystem) -> None:
    result = json.loads(bench(*BESIDE_ETCD, "--json"))

    ratios = [(one["beside"], one["batch_sizes"], one["per_s"]["mean"]) for one in result["ratios"]]
    assert ratios == [("etcd", [], 6.0), ("etcd-batched", [125], 1.5)]


def test_one_trial_serves_all_repetitions(fake_etcd: FakeSystem) -> None:
    result = json.loads(bench(*BESIDE_ETCD, "--json"))

    assert [trial["chosen"] for trial in result["batch_trials"]] == [125]
    assert fake_etcd.batches.count(500) == 2  # once on the way up, and once on the way down


def test_the_text_and_the_page_name_the_size(fake_etcd: FakeSystem, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tests.tools.benchmarks.targets_command.plot", lambda *_: None)  # drawing takes seconds
    for folder in ("reference", "images"):
        (tmp_path / folder).mkdir()
    page, saved = tmp_path / "reference/page.md", tmp_path / "saved.json"

    text = bench(*BESIDE_ETCD, "--out", str(saved))
    assert CliRunner().invoke(targets, ["--from", str(saved), "--page", str(page)]).exit_code == 0

    assert "etcd, transactions of 125" in text
    rows = [line.split(" | ") for line in page.read_text().splitlines() if " | etcd, " in line]
    assert [(row[1], row[3]) for row in rows] == [
        ("etcd, transactions of 125", "1.5 (1.5 to 1.5)"),
        ("etcd, one update in each request", "6 (6 to 6)"),
    ]


def test_targets_give_every_competitor_batches_of_small_and_of_large_values() -> None:
    batched = {(one.system, one.value_bytes) for one in plan(long=False) if one.batched}

    assert batched == {(system, size) for system in throughput.PEERS for size in (256, 4096)}


def test_only_closed_loops_of_several_updates_on_competitors_get_batches() -> None:
    loads = (Load(1), Load(100), Load(rate=100), Load(100, operation=READ))

    planned = with_batches([Contender("raft", 3, 256, loads), Contender("etcd", 3, 256, loads)])

    assert [(one.name, one.loads) for one in planned] == [("raft", loads), ("etcd", loads), ("etcd-batched", (Load(100),))]


@pytest.mark.parametrize(("in_flight", "sizes"), [(2, [2]), (10, [2, 5, 10]), (1000, [10, 25, 50, 125, 250, 500, 1000])])
def test_the_sizes_reach_up_to_all_updates_in_flight(in_flight: int, sizes: list[int]) -> None:
    assert sizes_to_try(in_flight) == sizes


def test_batches_keep_as_many_updates_in_flight_and_count_each() -> None:
    recorder = LoadRecorder(Load(1000, batch=125), 0.0, 0.0, 1.0)

    started = recorder.due(0.0)
    recorder.finish(0.0, 0.5)
    recorder.finish(0.0, 0.5, "refused")
    recorder.give_up()

    assert (len(started), recorder.acknowledged) == (8, 125)
    assert recorder.errors == {"refused": 125, "no answer": 1000}


def test_batches_write_all_keys_and_none_names_a_key_twice() -> None:
    assert batches_of_keys(5, 3) == [[0, 1, 2], [3, 4, 0]]


@pytest.mark.parametrize(("error", "speeds"), [(NotOffered, {2: 100, 5: 100}), (BenchError, {2: 100, 5: 100, 10: 0})])
def test_a_size_that_the_system_cannot_take_does_not_cost_the_others(error: type[Exception], speeds: dict[int, int]) -> None:
    def speed(batch: int) -> int:
        if batch == 10:
            raise error("too large")
        return 100

    assert try_sizes(FakeSystem(speed), Load(10), seconds=3) == speeds


def test_a_trial_without_any_acknowledgement_is_an_error() -> None:
    with pytest.raises(BenchError, match="--seconds"):
        try_sizes(FakeSystem(lambda batch: 0), Load(10), seconds=3)


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.skipif(shutil.which("etcd") is None, reason="etcd is not installed")
def test_etcd_stores_every_put_of_a_transaction_beyond_its_default_limits(tmp_path: Path) -> None:
    # 500 puts of 4 KiB are more operations and more bytes than etcd takes by default, and more than one window of HTTP/2.
    with etcd.running(tmp_path, 1, 4096) as system:
        leader, load = system.leader(), Load(1000, batch=500)
        recorder = LoadRecorder(load, time.perf_counter(), 0, 0)  # it starts only the first two transactions

        system.run([leader], system.prepare(load, leader), recorder)

        ranges = Calls("localhost", etcd.RANGE)
        call(leader.port, ranges, field(1, b"key") + field(2, b"kez") + b"\x48\x01")  # field 9 is `count_only`
    assert not recorder.errors
    assert parse(ranges.last_message)[4] == 1000
