"""Tests of `--engine` with a scheduler and workers that were started as on other machines: in other environments, in an empty
folder. The scheduler's environment lacks the project."""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
import sysconfig
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from installing import ROOT, attempt, copy_sources, environment, run
from real_node import wait_until

from sim.engine import WorkerDied, connected
from sim.local.folder.layout import find_ports
from sim.local.process import tie_to_this_process

distributed = pytest.importorskip("distributed", reason="the optional extra `cluster` is not installed")
pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("default")]

RIDETHROUGH = Path(sys.executable).with_name("ridethrough")
EXPLORE = ("partition", "explore", "--seeds", "2", "--nodes", "3", "--clients", "2")
WAN = ("bench", "wan", "--client", "us-east-1", "--seconds", "1", "--rate", "4", "--repeat", "2")
THROUGHPUT = ("bench", "throughput", "--nodes", "1", "--in-flight", "1", "--seconds", "0.5", "--repeat", "1")
ORACLE = """
from sim.virtual.oracles.oracle import Oracle

class Own(Oracle):
    name = "own"

    def applied(self, host, index, chain):
        {}
"""


def new_environment(folder: Path) -> Path:
    """Make an environment that shares the libraries of this one, but not the project. Returns its Python."""
    run(folder, sys.executable, "-m", "venv", "--without-pip", "environment")
    [packages] = folder.glob("environment/lib/*/site-packages")
    (folder / "libraries").mkdir()
    for library in Path(sysconfig.get_path("purelib")).iterdir():
        if library.name not in ("consensus", "node", "sim") and "ridethrough" not in library.name:
            (folder / "libraries" / library.name).symlink_to(library)
    (packages / "libraries.pth").write_text(f"{folder / 'libraries'}\n")
    return folder / "environment/bin/python"


@pytest.fixture(scope="module")
def bare(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return new_environment(tmp_path_factory.mktemp("bare"))


@pytest.fixture(scope="module")
def installed(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("installed")
    python, sources = new_environment(folder), copy_sources(folder / "sources")
    run(folder, sys.executable, "-m", "pip", "wheel", "--quiet", "--no-deps", sources)
    run(folder, python, "-m", "pip", "install", "--quiet", "--no-deps", "--no-compile", *folder.glob("*.whl"))
    shutil.rmtree(sources)
    return python


class Dask:
    """A scheduler with one worker."""

    def __init__(self, folder: Path, stack: contextlib.ExitStack, of_scheduler: Path, of_worker: Path) -> None:
        port = str(find_ports(1))
        self.address, self._folder, self._stack = f"tcp://127.0.0.1:{port}", folder, stack
        self.scheduler = self._start(of_scheduler, "scheduler", "--port", port)
        self.worker = self._start(of_worker, "worker", self.address, "--nthreads", "1", "--no-nanny")
        with distributed.Client(self.address, timeout=60) as client:
            client.wait_for_workers(1, timeout=60)
            [self.worker_address] = client.nthreads()

    def _start(self, python: Path, *words: str) -> subprocess.Popen[bytes]:
        process = subprocess.Popen(
            [python, "-m", "dask", *words, "--host", "127.0.0.1", "--no-dashboard", "--dashboard-address", "127.0.0.1:0"],
            cwd=self._folder,
            env={**environment(), "XDG_CACHE_HOME": str(self._folder.with_name(f"{self._folder.name}-cache"))},
            preexec_fn=tie_to_this_process(),
        )
        self._stack.callback(process.wait)
        self._stack.callback(process.kill)
        return process

    def command(self, folder: Path, *words: str) -> subprocess.CompletedProcess[str]:
        return attempt(folder, "timeout", "120", RIDETHROUGH, *words, "--engine", self.address)


@pytest.fixture(scope="module")
def dask(bare: Path, installed: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Dask]:
    with contextlib.ExitStack() as stack:
        yield Dask(tmp_path_factory.mktemp("empty"), stack, bare, installed)


def test_a_worker_runs_a_protocol_machine_oracle_and_fault_that_only_the_caller_has(dask: Dask, tmp_path: Path) -> None:
    (tmp_path / "mine").mkdir()
    shutil.copy(ROOT / "sim/examples/fixed_leader.py", tmp_path)
    shutil.copy(ROOT / "sim/examples/brown_out.py", tmp_path)
    for name in ("bank.py", "bank_total.py"):
        (tmp_path / "mine" / name).write_text((ROOT / "sim/examples" / name).read_text().replace("sim.examples", "mine"))
    own = "--protocol fixed_leader:FixedLeader --machine mine.bank:Bank --oracle mine.bank_total:BankTotal"
    words = (*EXPLORE, *own.split(), "--plugin-fault", "brown_out:BROWN_OUT", "--fault", "brown-out")
    there = dask.command(tmp_path, *words, "--out", "there")
    assert there.returncode == 0, there.stdout + there.stderr
    run(tmp_path, RIDETHROUGH, *words, "--jobs", "1", "--out", "here")
    assert (tmp_path / "there/hashes.txt").read_text() == (tmp_path / "here/hashes.txt").read_text()


def test_the_next_campaign_runs_the_changed_module(dask: Dask, tmp_path: Path) -> None:
    (tmp_path / "own.py").write_text(ORACLE.format("import helper; helper.check(self, host)"))
    for body, code in (("pass", 0), ("oracle.violated('the second version', host.name)", 1)):
        (tmp_path / "helper.py").write_text(f"print('output is harmless')\ndef check(oracle, host): {body}\n")
        done = dask.command(tmp_path, *EXPLORE, "--oracle", "own:Own")
        assert (done.returncode, "the second version" in done.stdout) == (code, bool(code)), done.stdout + done.stderr


def test_a_library_that_the_worker_lacks_is_named(dask: Dask, tmp_path: Path) -> None:
    (tmp_path / "site-packages").mkdir()
    (tmp_path / "site-packages/rare_library.py").touch()
    (tmp_path / "own.py").write_text("import rare_library\n" + ORACLE.format("pass"))
    words = (*EXPLORE, "--oracle", "own:Own", "--engine", dask.address)
    done = attempt(tmp_path, "env", "PYTHONPATH=site-packages", RIDETHROUGH, *words)
    assert done.returncode == 2, done.stdout + done.stderr
    assert all(words in done.stderr for words in (dask.worker_address, "'rare_library'", "install them there"))


def test_a_run_that_kills_its_process_ends_the_campaign_but_not_the_worker(dask: Dask, tmp_path: Path) -> None:
    (tmp_path / "own.py").write_text(ORACLE.format("import os; os._exit(9)"))
    done = dask.command(tmp_path, *EXPLORE, "--seeds", "1", "--oracle", "own:Own")
    assert "FAILED: a worker process died" in done.stdout, done.stderr
    assert all(words in done.stdout for words in (dask.worker_address, "exit code 9"))
    assert dask.worker.poll() is None


@pytest.mark.parametrize("words", [WAN, THROUGHPUT], ids=["wan", "throughput"])
def test_a_worker_with_only_the_package_runs_benchmarks(words: tuple[str, ...], dask: Dask, tmp_path: Path) -> None:
    done = dask.command(tmp_path, *words, "--json")
    assert done.returncode == 0, done.stdout + done.stderr
    assert json.loads(done.stdout)["runs"]


def test_a_process_is_kept_between_tasks_and_ends_when_none_comes(dask: Dask) -> None:
    with connected(dask.address) as engine:
        [process] = {engine.executor.submit(os.getpid).result(60) for _ in range(3)}
    assert process != dask.worker.pid
    wait_until(lambda: not Path(f"/proc/{process}").exists(), "the idle process ends", 40)


def test_a_worker_without_the_package_is_named(bare: Path, tmp_path: Path) -> None:
    with contextlib.ExitStack() as stack:
        dask = Dask(tmp_path, stack, bare, bare)
        for words in (EXPLORE, WAN, THROUGHPUT):
            done = dask.command(tmp_path, *words)
            assert done.returncode == 2, done.stdout + done.stderr
            assert dask.worker_address in done.stderr
            assert f"(No module named 'sim'); install this version of it for {bare}" in done.stderr


@pytest.mark.parametrize(("lost", "words"), [("worker", "has had no worker for 2 s"), ("scheduler", "the scheduler at")])
def test_tasks_fail_when_the_last_worker_or_the_scheduler_is_gone(
    lost: str, words: str, bare: Path, installed: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sim.engine.client.NO_WORKERS_S", 2)
    monkeypatch.setattr("sim.engine.client.TIMEOUT", "2s")
    with contextlib.ExitStack() as stack:
        dask = Dask(tmp_path, stack, bare, installed)
        with connected(dask.address) as engine:
            process = engine.executor.submit(os.getpid).result(60)
            task = engine.executor.submit(time.sleep, 100)
            getattr(dask, lost).send_signal(signal.SIGKILL)
            with pytest.raises(WorkerDied, match=words):
                task.result(60)
    wait_until(lambda: has_ended(process), "the process ends with its worker")


def has_ended(process: int) -> bool:
    try:
        return Path(f"/proc/{process}/stat").read_text().rpartition(") ")[2].startswith("Z")
    except OSError:
        return True
