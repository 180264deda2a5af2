"""Tests of benchmarks on a dask.distributed cluster (`--engine`), and of the lock with which a measurement reserves a machine."""

import json
import socket
import threading
import warnings
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from sim.bench import workers
from sim.bench.throughput import Results
from sim.cli.bench import command, measurement

pytestmark = pytest.mark.filterwarnings("default")
WAN = ("wan", "--client", "us-east-1", "--seconds", "1", "--rate", "4", "--repeat", "3")
THROUGHPUT = ("throughput", "--nodes", "1", "--in-flight", "1", "--seconds", "0.5")


@pytest.fixture(autouse=True)
def own_lock(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(workers, "LOCK", tmp_path_factory.mktemp("lock") / "lock")


@pytest.fixture(scope="module")
def scheduler() -> Iterator[str]:
    distributed = pytest.importorskip("distributed", reason="the optional extra `cluster` is not installed")
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # warnings of other projects
        with distributed.LocalCluster(
            n_workers=1, threads_per_worker=2, processes=True, dashboard_address=None, silence_logs=50
        ) as cluster:
            yield cluster.scheduler_address


def bench(*arguments: str) -> Result:
    return CliRunner().invoke(command.main, [*arguments, "--json"])


@pytest.mark.process
def test_workers_simulate_the_same_runs_as_this_process(scheduler: str) -> None:
    there, here = bench(*WAN, "--engine", scheduler), bench(*WAN)
    assert there.exit_code == 0, there.output
    assert "3 of 3: repetition" in there.stderr
    assert json.loads(there.stdout)["runs"] == json.loads(here.stdout)["runs"]


@pytest.mark.slow
def test_two_threads_of_a_worker_measure_one_after_the_other_and_name_their_machine(scheduler: str, tmp_path: Path) -> None:
    clusters: set[int] = set()
    finished = threading.Event()

    def count_clusters() -> None:
        while not finished.wait(0.02):
            clusters.add(len(list(tmp_path.glob("ridethrough-bench-*"))))

    watcher = threading.Thread(target=count_clusters)
    watcher.start()
    try:
        done = bench(*THROUGHPUT, "--repeat", "2", "--folder", str(tmp_path), "--engine", scheduler)
    finally:
        finished.set()
        watcher.join()
    found = json.loads(done.stdout)
    assert found.get("problems") == [], done.output
    assert max(clusters) == 1
    name = socket.gethostname()
    assert [(run["repetition"], run["machine"]) for run in found["runs"]] == [(1, name), (2, name)]
    assert list(found["machines"]) == [name]
    assert name in found["settings"]["machines"]


@pytest.mark.medium
@pytest.mark.parametrize("arguments", [WAN, THROUGHPUT])
def test_workers_with_other_sources_are_refused(
    arguments: tuple[str, ...], scheduler: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sim.engine.sources.LOADED", "other")
    done = bench(*arguments, "--engine", scheduler)
    assert done.exit_code == 2, done.output
    assert "bring it to the same commit" in done.stderr


@pytest.mark.medium
def test_a_repetition_that_fails_does_not_cost_the_others(scheduler: str) -> None:
    results, problems = workers.on_workers(scheduler, "-ab".__getitem__, 3, None, lambda words: None)
    assert (results, problems) == (["a", "b"], ["repetition 3 failed: string index out of range"])


def test_the_output_lists_all_machines(monkeypatch: pytest.MonkeyPatch) -> None:
    machines: dict[str, dict[str, Any]] = {"one": {"cpu": "fast", "cores": 8}, "two": {"cpu": "slow", "cores": 2}}
    repetitions = [Results(machines={name: description}) for name, description in machines.items()]
    monkeypatch.setattr(workers, "on_workers", lambda *rest: (repetitions, []))
    done = CliRunner().invoke(command.main, ["failover", "--engine", "anywhere"])
    assert "machine one, cpu fast, cores 8\nmachine two, cpu slow, cores 2\n" in done.stdout


def test_a_measurement_without_an_engine_waits_for_the_machine_too(monkeypatch: pytest.MonkeyPatch) -> None:
    def give_up(words: str) -> None:
        raise OSError(words)

    monkeypatch.setattr(measurement, "say", give_up)
    with workers.machine_reserved(workers.LOCK, print):
        assert "waiting until another benchmark on this machine has ended" in bench(*THROUGHPUT).stderr
