"""Measures several systems in one run: in turn, on the same machine, with the same loads.

Every repetition starts each cluster anew, so no cluster that is idle takes CPU time from another one. Every second
repetition goes through the systems in reverse order. So a machine that becomes slower or faster meanwhile treats them alike.
"""

import gc
import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Final

from node.io.config.config import BFT, RAFT
from node.io.config.plugins import is_plugin
from sim.bench.batches import BATCHED, Trial, can_be_batched, try_sizes
from sim.bench.loads import Load
from sim.bench.machine import HostDescription, describe_machine
from sim.bench.plugins import tolerates_byzantine
from sim.bench.results import Run, Setting, summarise
from sim.bench.systems import cluster, etcd, nats, pysyncobj
from sim.bench.systems.system import BenchError, Missing, NotOffered, RunningCluster, data_folder
from sim.bench.workers import machine_name

Open = Callable[[Path, int, int], AbstractContextManager[RunningCluster]]
"""Runs a cluster during `with`. Arguments: folder for its data, number of nodes, bytes of a value."""
OWN: Final[dict[str, Open]] = {RAFT: partial(cluster.running, protocol=RAFT), BFT: partial(cluster.running, protocol=BFT)}
PEERS: Final[dict[str, Open]] = {"etcd": etcd.running, "nats": nats.running, "pysyncobj": pysyncobj.running}
"""Competitors. `OWN` contains this project's protocols."""
MAX_IN_FLIGHT_BYTES: Final = 16 << 20
"""Maximum total bytes of the values in flight. With twice as many, a node refuses updates, and the benchmark would measure the
client's retries."""


@dataclass(frozen=True, slots=True)
class Contender:
    """A system with the loads to put on it."""

    system: str
    nodes: int
    value_bytes: int
    loads: tuple[Load, ...]
    batched: bool = False
    """Whether this competitor gets its updates in batches, of the size that a trial finds best (`sim.bench.batches`)."""

    @property
    def name(self) -> str:
        """The system's name in results."""
        return self.system + BATCHED if self.batched else self.system


@dataclass(slots=True)
class Results:
    """Results of all loads. A failed load does not discard the results of others."""

    runs: list[Run] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    missing: dict[str, str] = field(default_factory=dict)
    """Competitor that is not installed, or what one does not offer -> a text that says so."""
    machines: dict[str, HostDescription] = field(default_factory=dict)
    """Name of a machine that has measured -> its description (`describe_machine`)."""
    trials: list[Trial] = field(default_factory=list)

    def add(self, other: Results) -> None:
        """Add the results of another repetition."""
        self.runs += other.runs
        self.problems += other.problems
        self.trials += other.trials
        self.missing = other.missing | self.missing
        for name, description in other.machines.items():
            self.machines.setdefault(name, description)


def opener(system: str) -> Open:
    """Returns what runs a competitor, a built-in protocol, or a user's protocol `module:Class`."""
    return partial(cluster.running, protocol=system) if is_plugin(system) else (OWN | PEERS)[system]


def nodes_of(system: str, wanted: int | None) -> int:
    """Returns the number of nodes: `wanted`, or else the fewest with which the system survives the loss of one."""
    return wanted or (4 if tolerates_byzantine(system) else 3)


def with_batches(contenders: Sequence[Contender]) -> list[Contender]:
    """Returns the contenders, and after each competitor the same one with batches, under those loads that can have them."""
    found = []
    for one in contenders:
        found.append(one)
        loads = tuple(filter(can_be_batched, one.loads))
        if one.system in PEERS and loads:
            found.append(replace(one, loads=loads, batched=True))
    return found


def check_bytes(in_flight: int, size: int) -> None:
    """Check that `in_flight` updates of `size` bytes do not exceed `MAX_IN_FLIGHT_BYTES`. Raises BenchError."""
    if in_flight * size > MAX_IN_FLIGHT_BYTES:
        raise BenchError(
            f"{in_flight} updates of {size} bytes are {in_flight * size:,} bytes in flight; "
            f"the limit is {MAX_IN_FLIGHT_BYTES:,}. Use at most {MAX_IN_FLIGHT_BYTES // size} updates of this size, "
            f"or at most {MAX_IN_FLIGHT_BYTES // in_flight} bytes for each of {in_flight} updates"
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
                say(f"{repetition} of {repeat}: {contender.nodes} nodes of {contender.name}, {contender.value_bytes} bytes")
                _measure_one(contender, repetition, seconds, folder, say, results)
    return results


def measure_repetition(contenders: Sequence[Contender], seconds: float, folder: Path | None, repetition: int) -> Results:
    """Like `measure_all`, but only one repetition, for a worker of `--engine`. Problems name this machine."""
    machine = machine_name()
    results = Results(machines={machine: describe_machine(folder)})
    for contender in _in_order(contenders, repetition):
        _measure_one(contender, repetition, seconds, folder, lambda message: None, results)
    results.problems = [f"on {machine}: {problem}" for problem in results.problems]
    results.missing = {f"{name} on {machine}": f"on {machine}: {text}" for name, text in results.missing.items()}
    return results


def _in_order(contenders: Sequence[Contender], repetition: int) -> Sequence[Contender]:
    return contenders if repetition % 2 else contenders[::-1]


def _measure_one(
    contender: Contender, repetition: int, seconds: float, folder: Path | None, say: Callable[[str], None], results: Results
) -> None:
    """Start a cluster, put all loads on it, and stop it."""
    name = contender.name
    try:
        loads = contender.loads
        if contender.batched:
            loads = tuple(replace(load, batch=_best_batch(contender, load, seconds, folder, say, results)) for load in loads)
        with _running(contender, folder) as system:
            setting = Setting(
                system=name,
                version=system.version,
                nodes=contender.nodes,
                value_bytes=contender.value_bytes,
                cores=os.cpu_count() or 1,
                cores_per_server=system.cores_per_server,
                machine=machine_name(),
            )
            for load in loads:
                say(f"    {load}")
                # A garbage collection that visits all objects of this program would stop the load client for 0.1 s.
                gc.collect()
                gc.freeze()
                try:
                    measured = system.measure(load, min(2.0, seconds / 3), seconds)
                    results.runs.append(summarise(setting, load, repetition, seconds, measured))
                except NotOffered as error:
                    results.missing[f"{name}, {load}"] = f"{name} was not run with {load}: {error}"
                except BenchError as error:
                    results.problems.append(f"{name}, {load}: {error}. Last log lines: {system.servers.logs()}")
    except NotOffered as error:
        text = f"{contender.system} was not run with {contender.nodes} nodes: {error}"
        results.missing[f"{contender.system}, {contender.nodes} nodes"] = text
    except Missing as error:
        results.missing[contender.system] = str(error)
        say(f"{error}. The run goes on without it.")
    except BenchError as error:  # one system that does not start must not cost the results of all others
        results.problems.append(f"{name}: {error}")


@contextmanager
def _running(contender: Contender, folder: Path | None) -> Iterator[RunningCluster]:
    with data_folder(folder) as home, opener(contender.system)(home, contender.nodes, contender.value_bytes) as system:
        yield system


def _best_batch(
    contender: Contender, load: Load, seconds: float, folder: Path | None, say: Callable[[str], None], results: Results
) -> int:
    """Returns the size of batch with which a competitor is fastest. It makes a trial unless `results` has one, on a cluster of
    its own, so that the data of the trial does not slow down the measurement. Raises BenchError."""
    for trial in results.trials:
        if trial.group == (contender.name, contender.nodes, contender.value_bytes, str(load)):
            return trial.chosen
    say(f"    {load}: trying sizes of batches")
    with _running(contender, folder) as system:
        speeds = try_sizes(system, load, seconds)
    trial = Trial(
        system=contender.name,
        nodes=contender.nodes,
        value_bytes=contender.value_bytes,
        load=str(load),
        machine=machine_name(),
        per_s=speeds,
        chosen=max(speeds, key=speeds.__getitem__),
    )
    results.trials.append(trial)
    return trial.chosen
