"""Measures several systems in one run: in turn, on the same machine, with the same loads.

Every repetition starts each cluster anew, so no cluster that is idle takes processor time from another one. Every second
repetition goes through the systems in reverse order. So a machine that becomes slower or faster meanwhile treats them alike.
"""

from __future__ import annotations

import gc
import os
import shutil
import statistics
import sys
import sysconfig
import tempfile
import time
import timeit
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from functools import partial
from importlib import metadata
from pathlib import Path
from typing import Any, Final

from node.io.config.config import BFT, RAFT
from node.io.security import keys
from sim.bench import cluster, etcd, pysyncobj
from sim.bench.apply import environment
from sim.bench.loads import Load
from sim.bench.results import Run, Setting, summarise
from sim.bench.systems import BenchError, Missing, System
from sim.bench.workers import machine_name
from sim.native import node_program

Open = Callable[[Path, int, int], AbstractContextManager[System]]
"""Runs a cluster during `with`. Arguments: folder for its data, number of nodes, bytes of a value."""
OWN: Final[dict[str, Open]] = {RAFT: partial(cluster.running, protocol=RAFT), BFT: partial(cluster.running, protocol=BFT)}
PEERS: Final[dict[str, Open]] = {"etcd": etcd.running, "pysyncobj": pysyncobj.running}
"""Competitors. `OWN` contains this project's protocols."""
MOST_IN_FLIGHT: Final = 16 << 20
"""Maximum total bytes of the values in flight. With twice as many, a node refuses updates, and the benchmark would measure the
client's retries."""


@dataclass(frozen=True, slots=True)
class Contender:
    """A system with the loads to put on it."""

    system: str
    nodes: int
    value_bytes: int
    loads: tuple[Load, ...]


@dataclass(slots=True)
class Results:
    """Results of all loads. A failed load does not discard the results of others."""

    runs: list[Run] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    missing: dict[str, str] = field(default_factory=dict)
    """Competitor that is not installed -> a text that names its package."""
    machines: dict[str, dict[str, Any]] = field(default_factory=dict)
    """Name of a machine that has measured -> its description (`describe_machine`)."""
    stopped: dict[tuple[str, int, int, str], str] = field(default_factory=dict)
    """`Run.group` -> the node that was stopped during its latest repetition; empty if none was."""

    def add(self, other: Results) -> None:
        """Add the results of another repetition."""
        self.runs += other.runs
        self.problems += other.problems
        self.stopped |= other.stopped
        self.missing = other.missing | self.missing
        for name, description in other.machines.items():
            self.machines.setdefault(name, description)


def check_bytes(in_flight: int, size: int) -> None:
    """Check that `in_flight` updates of `size` bytes do not exceed `MOST_IN_FLIGHT`. Raises BenchError."""
    if in_flight * size > MOST_IN_FLIGHT:
        raise BenchError(
            f"{in_flight} updates of {size} bytes are {in_flight * size:,} bytes in flight; the limit is {MOST_IN_FLIGHT:,}. Use "
            f"at most {MOST_IN_FLIGHT // size} updates of this size, or at most {MOST_IN_FLIGHT // in_flight} bytes for each of "
            f"{in_flight} updates"
        )


def measure_all(
    contenders: Sequence[Contender], *, repeat: int, seconds: float, folder: Path | None, say: Callable[[str], None]
) -> Results:
    """Put all loads on all systems, `repeat` times. `seconds`: the measured time of each load. `folder`: where the nodes' data is
    stored; None: the temp folder. `say` receives progress messages."""
    results = Results(machines={machine_name(): describe_machine(folder)})
    for repetition in range(1, repeat + 1):
        for contender in _in_order(contenders, repetition):
            if contender.system not in results.missing:
                say(f"{repetition} of {repeat}: {contender.nodes} nodes of {contender.system}, {contender.value_bytes} bytes")
                _measure_one(contender, repetition, seconds, folder, say, results)
    return results


def measure_repetition(contenders: Sequence[Contender], seconds: float, folder: Path | None, repetition: int) -> Results:
    """Like `measure_all`, but only one repetition, for a worker of `--engine`. Problems name this machine."""
    machine = machine_name()
    results = Results(machines={machine: describe_machine(folder)})
    for contender in _in_order(contenders, repetition):
        _measure_one(contender, repetition, seconds, folder, lambda words: None, results)
    results.problems = [f"on {machine}: {problem}" for problem in results.problems]
    results.missing = {f"{name} on {machine}": f"on {machine}: {text}" for name, text in results.missing.items()}
    return results


def _in_order(contenders: Sequence[Contender], repetition: int) -> Sequence[Contender]:
    return contenders if repetition % 2 else contenders[::-1]


def _measure_one(
    contender: Contender, repetition: int, seconds: float, folder: Path | None, say: Callable[[str], None], results: Results
) -> None:
    """Start a cluster, put all loads on it, and stop it."""
    name = contender.system
    home = Path(tempfile.mkdtemp(prefix="ridethrough-bench-", dir=folder))
    try:
        with (OWN | PEERS)[name](home, contender.nodes, contender.value_bytes) as system:
            setting = Setting(
                name, system.version, contender.nodes, contender.value_bytes, os.cpu_count() or 1, system.cores_per_server,
                machine_name(),
            )  # fmt: skip
            for load in contender.loads:
                say(f"    {load}")
                # A garbage collection that visits all objects of this program would stop the load client for 0.1 s.
                gc.collect()
                gc.freeze()
                try:
                    measured = system.measure(load, min(2.0, seconds / 3), seconds)
                    results.runs.append(summarise(setting, load, repetition, seconds, measured))
                    results.stopped[results.runs[-1].group] = measured.stopped
                except BenchError as error:
                    results.problems.append(f"{name}, {load}: {error}. Last log lines: {system.servers.logs()}")
    except Missing as error:
        results.missing[name] = str(error)
        say(f"{error}. The run goes on without it.")
    except BenchError as error:  # one system that does not start must not cost the results of all others
        results.problems.append(f"{name}: {error}")
    finally:
        shutil.rmtree(home, ignore_errors=True)


def describe_machine(folder: Path | None) -> dict[str, Any]:
    """Returns the machine, the versions, the processor load before the measurement, and how long a write to disk takes in
    `folder` (None: the temp folder)."""
    return {
        **environment(),
        "python_build": _python_build(),
        "trio": metadata.version("trio"),
        "nodes": "compiled" if "sim.native.node" in node_program() else "interpreted",
        "cores": os.cpu_count(),
        "load_average": round(os.getloadavg()[0], 2),
        "fdatasync_us": sync_cost_us(folder),
        "verify_us": _verify_cost_us(),
        "date": time.strftime("%Y-%m-%d"),
    }


def _python_build() -> str:
    """Returns how this Python was built. Without optimisation, nodes are slower (`scripts/fastest_python.py`)."""
    if "--enable-optimizations" in (sysconfig.get_config_var("CONFIG_ARGS") or ""):
        return "optimised"
    return "by the distribution" if sys.base_prefix == "/usr" else "not optimised"


def _verify_cost_us() -> float:
    """Returns the median time in microseconds that a node needs to verify a signature."""
    key = keys.SigningKey()
    signature = key.sign(b"")
    times = timeit.repeat(lambda: keys.verify(key.public, b"", signature), number=1, repeat=100)
    return round(1e6 * statistics.median(times))


def sync_cost_us(folder: Path | None, count: int = 50) -> float:
    """Returns the median time in microseconds of `count` writes of 4 KiB, each with fdatasync, in the folder of the nodes'
    data."""
    times = []
    with tempfile.TemporaryFile(dir=folder) as file:
        for _ in range(count):
            began = time.perf_counter()
            os.write(file.fileno(), bytes(4096))
            os.fdatasync(file.fileno())
            times.append((time.perf_counter() - began) * 1e6)
    return round(statistics.median(times), 1)
