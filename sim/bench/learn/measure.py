"""Measures three nodes with a trained model under a closed loop of interactions.

A timed span begins and ends when nothing is in flight and every node has applied all that was acknowledged. So no node can make
the figure look better by falling behind.

A large model takes so long to write that a busy node is writing a snapshot for most of the time, but a node that has just started
is not. So the warm-up and each span end when every node has just finished a snapshot, and a span covers whole periods between
snapshots. All spans use one cluster, because such a warm-up takes longer than a span."""

import gc
import os
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import trio

from node.io.client.client import Client
from node.io.client.commands import PendingCommand
from node.io.client.feed import Feed
from node.io.client.types import ClientError, Settings
from node.io.net import reactor
from node.ranking import commands
from node.replica.status import StatusFields
from sim.bench import trained
from sim.bench.learn.results import Run
from sim.bench.learn.workload import Site
from sim.bench.loads import why_void
from sim.bench.systems.cluster import OwnCluster
from sim.bench.systems.system import BenchError, Meter, data_folder
from sim.bench.trained import SavedModel

NODES: Final = 3
IN_FLIGHT: Final = 2048
"""Interactions that the client has sent and that are not acknowledged yet."""
MAX_OVERTIME_S: Final = 600.0
"""So much longer than planned may a load go on, until every node has finished a snapshot and a digest."""
_POLL_S: Final = 0.25
"""How often the nodes are asked about these. A node finishes at most one of each in a second."""
_CATCH_UP_S: Final = 120.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """`batches`: interactions in a command, one number for each load. `seconds`: the shortest time for which a load is measured.
    `folder`: where the nodes' data is stored; None: the temp folder."""

    site: Site
    batches: Sequence[int]
    seconds: float
    repeat: int
    folder: Path | None


def measure(plan: Plan, say: Callable[[str], None]) -> tuple[list[Run], list[str]]:
    """Train the model, start a cluster with it, and measure each repetition of each load. Returns the runs, and why the others
    could not be measured, if so. Raises BenchError, ClientError, NoPorts and OSError."""
    runs: list[Run] = []
    with data_folder(plan.folder) as folder:
        say(f"training a model of {plan.site.users:,} users and {plan.site.items:,} items")
        model = SavedModel(folder / "model")
        model.save(trained.train(plan.site.settings, plan.site.training()))
        gc.collect()  # the trained model has reference cycles, and the nodes need its memory
        say("starting the nodes")
        with trained.running(model, NODES, folder / "cluster") as (cluster, _):
            try:
                reactor.run_hosted(_run_all, cluster, plan, runs.append, say)
            except (BenchError, ClientError) as error:  # a late failure must not cost the earlier results
                return runs, [f"{error}. Last log lines: {cluster.servers.logs()}"]
    return runs, []


async def _run_all(cluster: OwnCluster, plan: Plan, add: Callable[[Run], None], say: Callable[[str], None]) -> None:
    async with cluster.client(Settings()) as client:
        say("warming up, until every node has finished a snapshot")
        warm_up = await _run(cluster, client, plan.site, batch=max(plan.batches), repetition=0, least_s=0)
        if warm_up.failed:
            raise BenchError(f"{warm_up.failed:,} interactions of the warm-up failed: {warm_up.error}")
        for repetition in range(1, plan.repeat + 1):
            for batch in plan.batches:
                say(f"{repetition} of {plan.repeat}: commands of {batch}")
                add(await _run(cluster, client, plan.site, batch=batch, repetition=repetition, least_s=plan.seconds))


class Writer:
    """Keeps `IN_FLIGHT` interactions in flight, and counts those that the model reports as learned."""

    def __init__(self, client: Client, interactions: Iterator[bytes], batch: int) -> None:
        """`interactions`: commands with `batch` interactions each."""
        self._client = client
        self._interactions = interactions
        self._batch = batch
        self._open = 0
        self._running = False
        self.learned = 0
        self.errors: Counter[str] = Counter()
        self.last_index = 0
        """The latest log entry with an acknowledged command."""

    def start(self) -> None:
        self._running = True
        for _ in range(IN_FLIGHT // self._batch):
            self._begin()

    async def stop(self) -> None:
        """Begin no more commands, and wait for the outcomes of those in flight."""
        self._running = False
        while self._open:
            await trio.sleep(0.005)

    def _begin(self) -> None:
        try:
            self._client.begin(next(self._interactions), callback=self._settled)
            self._open += 1
        except ClientError as error:
            self.errors[str(error)] += self._batch

    def _settled(self, command: PendingCommand) -> None:
        self._open -= 1
        if command.error is not None:
            self.errors[str(command.error)] += self._batch
        elif (result := commands.decode_result(command.result)).ok:
            self.learned += result.fields[1]
            self.last_index = max(self.last_index, command.index)
        else:
            self.errors[result.text] += self._batch
        if self._running:
            self._begin()


class Maintenance:
    """Counts the snapshots that each node finishes during a span, and the digests on which it agrees with a majority."""

    def __init__(self, statuses: Sequence[StatusFields]) -> None:
        """`statuses`: of all nodes, at the beginning of the span."""
        self._snapshots = {status["node"]: {status["snapshot_index"]} for status in statuses}
        self._digests = {status["node"]: {status["digest_agreed_index"]} for status in statuses}

    def note(self, statuses: Sequence[StatusFields]) -> bool:
        """Returns whether the span may end now: the last of the nodes has just finished a snapshot, and all have had a digest."""
        before = self.fewest_snapshots
        for status in statuses:
            self._snapshots[status["node"]].add(status["snapshot_index"])
            self._digests[status["node"]].add(status["digest_agreed_index"])
        return self.fewest_snapshots > before and self.fewest_digests > 0

    @property
    def fewest_snapshots(self) -> int:
        return min(map(len, self._snapshots.values())) - 1

    @property
    def fewest_digests(self) -> int:
        return min(map(len, self._digests.values())) - 1


async def _run(cluster: OwnCluster, client: Client, site: Site, *, batch: int, repetition: int, least_s: float) -> Run:
    """Measure one span of at least `least_s` seconds. Raises BenchError and ClientError."""
    nodes, stats = list(cluster.servers.processes), await Feed(client).stats()
    if (stats["users"], stats["items"]) != (site.users, site.items):
        raise BenchError(f"the model has {stats['users']:,} users and {stats['items']:,} items, which is not what was asked")
    before = await applied_by_all(client, nodes, 0)
    writer, maintenance = Writer(client, site.interactions(batch, repetition), batch), Maintenance(before)

    meter, began, complete = Meter(os.getpid(), cluster.servers.pids), time.perf_counter(), False
    writer.start()
    while not complete and time.perf_counter() < began + least_s + MAX_OVERTIME_S:
        await trio.sleep(_POLL_S)
        if not all(process.alive for process in cluster.servers.processes.values()):
            raise BenchError("a node has ended")
        complete = maintenance.note(await _statuses(client, nodes)) and time.perf_counter() >= began + least_s
    await writer.stop()
    after = await applied_by_all(client, nodes, writer.last_index)
    seconds, usage = time.perf_counter() - began, meter.read()

    no_maintenance = "" if complete else f"a node finished no snapshot or no digest in the last {MAX_OVERTIME_S:g} s"
    return Run(
        users=stats["users"],
        items=stats["items"],
        state_bytes=stats["bytes"],
        batch=batch,
        repetition=repetition,
        compiled=any(status["compiled"] for status in after),
        seconds=round(seconds, 3),
        learned=writer.learned,
        per_s=round(writer.learned / seconds, 1),
        snapshots=maintenance.fewest_snapshots,
        digests=maintenance.fewest_digests,
        elections=max(status["term"] for status in after) - max(status["term"] for status in before),
        failed=writer.errors.total(),
        error=max(writer.errors, key=writer.errors.__getitem__, default=""),
        client_cores=round(usage.client, 3),
        server_cores=round(sum(usage.servers), 3),
        other_cores=round(usage.others(os.cpu_count() or 1), 3),
        void=no_maintenance or why_void(usage, cluster.cores_per_server),
    )


async def applied_by_all(client: Client, nodes: Sequence[str], index: int) -> list[StatusFields]:
    """Wait until every node has applied the log entry `index` and has it on disk, and return their statuses. Raises
    BenchError."""
    with trio.move_on_after(_CATCH_UP_S):
        while True:
            statuses = await _statuses(client, nodes)
            if len(statuses) == len(nodes) and all(min(one["applied_index"], one["durable_index"]) >= index for one in statuses):
                return statuses
            await trio.sleep(0.01)
    raise BenchError(f"not all nodes had applied the acknowledged interactions {_CATCH_UP_S:g} s after the end of the load")


async def _statuses(client: Client, nodes: Sequence[str]) -> list[StatusFields]:
    """Returns those of the nodes that answer. The client may be connecting anew to a node that was busy for a while."""
    found = []
    for node in nodes:
        with suppress(ClientError):
            found.append(await client.status(node))
    return found
