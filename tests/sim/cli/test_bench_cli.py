"""Tests of the benchmarks' command line: invalid options are refused before anything starts."""

import json
import shutil
from contextlib import nullcontext
from pathlib import Path
from typing import NoReturn

import pytest
from click.testing import CliRunner
from script_inside import run_inside

from sim.bench import throughput, workers
from sim.bench.loads import READ, Load, LoadRecorder, Usage
from sim.bench.systems import system as systems
from sim.bench.systems.system import BenchError, LoadResults, Missing, Servers
from sim.bench.throughput import Contender
from sim.cli.bench import command, measurement
from sim.cli.bench import throughput as throughput_command
from sim.cli.bench.throughput import contender

pytestmark = pytest.mark.process


@pytest.fixture(autouse=True)
def own_lock(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> None:
    """The tests must not wait for a real benchmark on this machine."""
    monkeypatch.setattr(workers, "LOCK", tmp_path_factory.mktemp("lock") / "lock")


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (["throughput", "--size", "60000", "--in-flight", "4096"], "Use at most 279 updates of this size"),
        (["throughput", "--size", "60000"], "16777 bytes"),
        (["throughput", "--folder", __file__], "is a file"),
        (["throughput", "--folder", "/nonexistent/x"], "does not exist"),
        (["throughput", "--peer", "etcd,x"], "'x' is not one of etcd"),
        (["throughput", "--out", "x.png"], "must end in .json, .csv, .parquet, .svg or .pdf"),
        (["throughput", "--out", "/nonexistent/x.json"], "the folder of /nonexistent/x.json does not exist"),
        (["timeouts", "--plot", "/nonexistent/x.svg"], "the folder of /nonexistent/x.svg does not exist"),
        (["throughput", "--protocol", "bft", "--simulated-nodes", "9"], "tolerates only crashes"),
    ],
)
def test_invalid_options_are_reported_and_the_exit_status_is_two(arguments: list[str], words: str) -> None:
    done = CliRunner().invoke(command.main, arguments)
    assert done.exit_code == 2, done.output
    assert words in " ".join(done.stderr.split())


def test_with_json_an_invalid_option_is_reported_as_a_json_object() -> None:
    done = run_inside("bench.py", "reproduce", "--seed", "x", "--json")
    assert done.returncode == 2
    assert "'x' is not a valid integer" in json.loads(done.stdout)["error"]
    assert "Traceback" not in done.stderr


def test_an_error_of_the_file_system_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*rest: object, **asked: object) -> None:
        raise OSError(28, "No space left on device", str(tmp_path))

    monkeypatch.setattr(measurement, "measure_all", refuse)
    done = CliRunner().invoke(command.main, ["throughput", "--folder", str(tmp_path), "--json"])
    assert done.exit_code == 1
    assert "No space left on device" in json.loads(done.stdout)["error"]


def test_each_system_gets_only_the_loads_that_it_supports() -> None:
    loads = throughput_command.chosen_loads((10,), (5,), (100.0,))
    chosen = {
        (system, nodes): [str(load) for load in contender(system, nodes, 256, loads, (1, 32), True).loads]
        for system, nodes in (("raft", 3), ("raft", 5), ("bft", None), ("etcd", 5))
    }
    assert [len(found) for found in chosen.values()] == [3, 6, 10, 3]
    assert chosen["bft", None][:2] == ["10 updates in flight, 1 per signature", "10 updates in flight, 32 per signature"]
    assert chosen["bft", None][-1] == "5 linearizable reads in flight, one node stopped"


def test_the_results_of_other_loads_are_kept_if_one_load_has_none(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(throughput.OWN, "raft", fake_system(fails_at=1000))
    monkeypatch.setitem(throughput.PEERS, "etcd", missing)
    done = CliRunner().invoke(command.main, ["throughput", "--peer", "etcd", "--seconds", "1", "--repeat", "2", "--json"])
    assert done.exit_code == 1
    found = json.loads(done.stdout)
    assert [run["load"] for run in found["runs"]] == ["1 update in flight"] * 2
    assert found["missing"] == {"etcd": "not installed; the package etcd-server provides it"}
    problem = "nothing was acknowledged within 1 s; 1000 times: no answer. Last log lines: "
    assert found["problems"] == [f"raft, 1,000 updates in flight: {problem}"] * 2


@pytest.mark.simulation
def test_simulated_clusters_are_measured_beside_the_real_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(throughput.OWN, "raft", fake_system(fails_at=0))
    words = ["throughput", "--simulated-nodes", "9", "--simulated-nodes", "3", "--seconds", "1", "--repeat", "1"]

    found = json.loads(CliRunner().invoke(command.main, [*words, "--json"]).stdout)

    assert found["runs"]
    assert [(one["protocol"], one["nodes"]) for one in found["simulated"]] == [("raft", 3), ("raft", 9)]
    assert "messages/entry" in CliRunner().invoke(command.main, words).stdout


def fake_system(fails_at: int) -> throughput.Open:
    """Returns a system that acknowledges every update after 10 ms, but none with `fails_at` in flight."""

    class FakeSystem:
        version = "1"
        cores_per_server = 1
        servers = Servers(Path(), {})

        def first_write(self) -> None:
            pass

        def measure(self, load: Load, warm_up: float, seconds: float) -> LoadResults:
            recorder = LoadRecorder(load, 0.0, 0.0, seconds)
            recorder.due(0.0)
            if load.in_flight != fails_at:
                recorder.finish(0.0, 0.01)
            recorder.give_up()
            return LoadResults(recorder, Usage(0.1, (0.1,), 1.8))

    return lambda folder, nodes, size: nullcontext(FakeSystem())


def missing(folder: Path, nodes: int, size: int) -> NoReturn:
    raise Missing("not installed; the package etcd-server provides it")


def test_there_are_fewer_large_values_so_that_they_fit_into_memory() -> None:
    assert systems.keys_for(1) == systems.keys_for(256) == systems.KEYS
    assert systems.keys_for(60_000) * 60_000 <= systems.MAX_READY_BYTES
    throughput.check_bytes(279, 60_000)
    with pytest.raises(BenchError, match="280 updates of 60000 bytes"):
        throughput.check_bytes(280, 60_000)


@pytest.mark.parametrize("system", ["raft", pytest.param("etcd", marks=pytest.mark.slow)])
def test_a_short_run_of_a_real_node(system: str, tmp_path: Path) -> None:
    if system == "etcd" and shutil.which("etcd") is None:
        pytest.skip("etcd is not installed")
    contenders = [Contender(system, 1, 256, (Load(10), Load(rate=100), Load(10, operation=READ)))]
    results = throughput.measure_all(contenders, repeat=1, seconds=1.5, folder=tmp_path, say=lambda words: None)
    assert results.problems == []
    assert len(results.runs) == 3
    assert all(run.acknowledged > 0 and run.failed == 0 for run in results.runs)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
def test_a_short_run_of_nats_names_what_it_does_not_offer(tmp_path: Path) -> None:
    contenders = [Contender("nats", 7, 256, (Load(1),)), Contender("nats", 3, 256, (Load(10), Load(10, operation=READ)))]
    results = throughput.measure_all(contenders, repeat=1, seconds=1.0, folder=tmp_path, say=lambda words: None)
    if "nats" in results.missing:
        pytest.skip(results.missing["nats"])
    assert results.problems == []
    assert [(run.load, run.failed) for run in results.runs] == [("10 updates in flight", 0)]
    assert list(results.missing) == ["nats, 7 nodes", "nats, 10 linearizable reads in flight"]
