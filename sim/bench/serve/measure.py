"""Measures one and three nodes, the baselines behind uvicorn, and the scoring loop alone, with the same model and requests.

The nodes are no `LocalCluster`, whose relay would take as long for each request as a node does."""

import gc
import importlib.util
import json
import os
import signal
import socket
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from itertools import cycle
from pathlib import Path
from typing import Final

import trio

from node.io.client.types import Settings
from node.io.config.config import Member
from node.ranking import commands, queries
from node.ranking.machine import RankingMachine
from sim.bench import trained
from sim.bench.loads import Load, LoadRecorder, why_void
from sim.bench.serve import workload
from sim.bench.serve.baseline import PACKAGES
from sim.bench.serve.generator import DEGRADED, WARM_UP, Stream, drive, exchange
from sim.bench.serve.results import DARK, NUMPY, OWN, SAME, SINGLE, Limit, Run, ServingResults
from sim.bench.statistics import percentile
from sim.bench.systems.cluster import OwnCluster, http_port
from sim.bench.systems.system import START_S, BenchError, Meter, Servers, data_folder
from sim.bench.trained import SavedModel
from sim.installation import ROOT
from sim.local.folder.ports import HOST, find_row

NODES: Final = 3
SHARES: Final = (0.1, 0.25, 0.5, 0.75, 1.0)
"""The offered loads, as shares of what the scoring loop alone does on one core."""
CONNECTIONS: Final = (1, 16)
"""Of the closed loops. An open loop has the larger number to each server."""
_WRITE_CONNECTIONS: Final = 4
_FRESH: Final = b'"tier":"fresh"'
"""A node says this only of an answer from the model, from a state that is known to be current."""
_FROM_MODEL: Final = b'"source":"model"'


@dataclass(frozen=True, slots=True)
class Plan:
    """`seconds`: measured time of each load. `repeat`: repetitions of the closed loops. `rates`: empty for those of `SHARES`."""

    seconds: float
    repeat: int
    rates: Sequence[float]
    folder: Path | None


@dataclass(slots=True)
class _System:
    """Running servers. A closed loop asks only the first."""

    name: str
    ports: list[int]
    pids: list[int]
    mark: bytes
    write_ports: list[int] = field(default_factory=list)
    """Where interactions are sent. A baseline makes its own."""


def measure(sizes: Sequence[int], plan: Plan, say: Callable[[str], None]) -> ServingResults:
    """Measure with each number of items in `sizes`. Raises BenchError, ClientError, NoPorts and OSError."""
    result = ServingResults()
    if lacking := [name for name in PACKAGES if importlib.util.find_spec(name) is None]:
        result.missing.append(f"uvicorn was not run, for lack of {', '.join(lacking)}; the extra `baselines` installs them")
    for items in sizes:
        with data_folder(plan.folder) as folder:
            _measure_size(items, plan, folder, result, say)
    return result


def _measure_size(items: int, plan: Plan, folder: Path, result: ServingResults, say: Callable[[str], None]) -> None:
    def run(system: _System, load: Load) -> None:
        what = f"{load.rate:,.0f} requests a second" if load.rate else f"closed loop of {load.in_flight}"
        say(f"{items:,} items, {system.name}: {what}")
        result.runs.append(_run(system, items, load, plan.seconds))

    say(f"{items:,} items: training the model, then the scoring loop alone")
    model = SavedModel(folder / "model")
    limit, scores = _prepare(model, items, plan.seconds)
    gc.collect()  # the trained model has reference cycles, and the servers need its memory
    result.limits.append(limit)
    loads = [Load(rate=rate) for rate in plan.rates or [float(f"{share * limit.per_s:.2g}") for share in SHARES]]
    say(f"{items:,} items: starting the servers")
    with ExitStack() as stack:
        three = stack.enter_context(_cluster(NODES, model, folder / "three"))
        same = [] if result.missing else [stack.enter_context(_baseline(SAME, "same", NODES, items, model, folder))]
        single = stack.enter_context(_cluster(1, model, folder / "one")).system(SINGLE)
        numpy = [] if result.missing else [stack.enter_context(_baseline(NUMPY, "numpy", 1, items, model, folder))]
        for system in (three.system(OWN), *same, single):
            _check_scoring(system, scores)
        # With a large model, the start of the other servers or a node's first ranking may have caused an election.
        three.find_leader()
        replicated = [three.system(OWN), *same]
        systems = [*replicated, single, *numpy]
        for repetition in range(plan.repeat):
            for connections in CONNECTIONS:
                for system in systems[:: -1 if repetition % 2 else 1]:
                    run(system, Load(in_flight=connections))
        for load in loads:
            for system in replicated:
                run(system, load)
        three.find_leader()
        three.stop_leader()
        three.find_leader()
        for load in loads:
            run(three.system(DARK), load)


def _prepare(model: SavedModel, items: int, seconds: float) -> tuple[Limit, list[int]]:
    """Train and save the model. Returns the speed of the scoring loop, and the scores of user 0."""
    machine = workload.model(items)
    model.save(machine)
    # The first ranking builds an index of a large catalogue, so it must come before the timed ones.
    scores = queries.decode_ranking(machine.query(queries.rank(0, workload.K))).scores
    return _limit(machine, items, seconds), scores


class _Nodes:
    """A running cluster of the ranking model."""

    def __init__(self, cluster: OwnCluster, members: tuple[Member, ...]) -> None:
        self.ports = {member.id: http_port(member, len(members)) for member in members}
        """Of the nodes that run."""
        self._cluster = cluster
        self._leader = ""

    def find_leader(self) -> None:
        """Wait for a leader that commits, and note who it is. The model stays as it is. Raises ClientError."""

        async def find() -> None:
            async with self._cluster.client(Settings(), connected=False) as client:
                await client.submit(commands.unfreeze(), deadline_s=2 * START_S)  # it is not frozen
                self._leader = client.leader or next(iter(self.ports))

        trio.run(find)

    def stop_leader(self) -> None:
        """Like a machine without power, a stopped process closes no connection."""
        self._cluster.servers.processes[self._leader].signal_group(signal.SIGSTOP)
        del self.ports[self._leader]

    def system(self, name: str) -> _System:
        """Returns the nodes that run, the leader first. Writes go to a follower, if there is one."""
        nodes = sorted(self.ports, key=lambda node: node != self._leader)
        ports, processes = [self.ports[node] for node in nodes], self._cluster.servers.processes
        return _System(name, ports, [processes[node].pid for node in nodes], _FRESH, ports[-1:] * _WRITE_CONNECTIONS)


@contextmanager
def _cluster(nodes: int, model: SavedModel, folder: Path) -> Iterator[_Nodes]:
    """Run nodes with the benchmark's model during `with`."""
    with trained.running(model, nodes, folder) as (cluster, members):
        started = _Nodes(cluster, members)
        _wait_for_ports(OWN, list(started.ports.values()), cluster.servers, START_S)
        started.find_leader()
        yield started


@contextmanager
def _baseline(name: str, scoring: str, processes: int, items: int, model: SavedModel, folder: Path) -> Iterator[_System]:
    """Run processes of `sim.bench.serve.baseline` during `with`. Raises BenchError if one does not answer in time."""
    base = find_row(processes)
    ports = list(range(base, base + processes))
    # Threads would only slow down so small a product.
    program = ["env", f"PYTHONPATH={ROOT}", "OPENBLAS_NUM_THREADS=1", sys.executable, "-m", "sim.bench.serve.baseline"]
    programs = {f"{scoring}-{port}": [*program, scoring, str(items), str(port), str(model.folder)] for port in ports}
    with Servers(folder, programs) as servers:
        _wait_for_ports(name, ports, servers, model.start_s)
        yield _System(name, ports, servers.pids, _FROM_MODEL)


def _wait_for_ports(name: str, ports: Sequence[int], servers: Servers, timeout_s: float) -> None:
    deadline = time.monotonic() + timeout_s
    for port in ports:
        while not _listens(port):
            if time.monotonic() > deadline:
                raise BenchError(f"{name} did not start; {servers.logs()}")
            time.sleep(0.1)


def _listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) == 0


def _check_scoring(system: _System, scores: Sequence[int]) -> None:
    """Raises BenchError unless each server's first answer, for user 0, has these scores."""
    request = workload.rank_request(0, fallback=False, consistency="linearizable", patience_ms=10_000)
    for port in system.ports:
        answer = exchange(port, request, START_S)
        if json.dumps(scores, separators=(",", ":")).encode() not in answer:
            raise BenchError(f"{system.name} does not rank with the benchmark's model; it answered {answer[:1000]!r}")


def _limit(machine: RankingMachine, items: int, seconds: float) -> Limit:
    rankings = machine.rank_each(workload.query(None), cycle(range(workload.USERS)))
    began, count = time.perf_counter(), 0
    while (took := time.perf_counter() - began) < seconds:
        next(rankings)
        count += 1
    return Limit(items, round(count / took, 1))


def _run(system: _System, items: int, load: Load, seconds: float) -> Run:
    """Put one load on a system, together with the writes."""
    ranks = cycle([workload.rank_request(user) for user in range(workload.USERS)])
    writes = map(workload.write_request, workload.writes(items))
    ports = system.ports * max(CONNECTIONS) if load.rate else system.ports[:1] * load.in_flight
    meter, began, warm_up = Meter(os.getpid(), system.pids), time.perf_counter(), min(0.5, seconds)
    ranking = LoadRecorder(load, began, warm_up, seconds)
    learning = LoadRecorder(Load(rate=workload.WRITES_PER_S), began, warm_up, seconds)
    streams = [Stream(ranking, ports, ranks, system.mark)]
    if system.write_ports:
        streams.append(Stream(learning, system.write_ports, writes, b'"learned"'))
    drive(streams)
    usage, latencies = meter.read(), sorted(ranking.latencies)
    p50, p99 = (round(1000 * percentile(latencies, share), 3) if latencies else None for share in (0.5, 0.99))
    errors = {text: count for text, count in ranking.errors.items() if text not in (DEGRADED, WARM_UP)}
    learned = round(learning.acknowledged * workload.ROWS_A_WRITE / seconds) if system.write_ports else None
    return Run(
        system=system.name,
        items=items,
        connections=load.in_flight,
        offered_per_s=load.rate,
        answers_per_s=round(ranking.acknowledged / seconds, 1),
        p50_ms=p50,
        p99_ms=p99,
        counted=len(latencies),
        degraded=ranking.errors[DEGRADED],
        errors=errors,
        learned_per_s=learned,
        server_cores=round(sum(usage.servers), 2),
        generator_cores=round(usage.client, 2),
        void=why_void(usage, 1),
    )
