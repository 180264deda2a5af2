"""Measures three nodes with a trained model under a closed loop of interactions.

The timed span begins and ends when nothing is in flight and every node has applied all that was acknowledged. So no node can
make the figure look better by falling behind."""

from __future__ import annotations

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
WARM_UP_S: Final = 2.0
MAX_OVERTIME_S: Final = 300.0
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
    """Train the model once, and measure each repetition of each load on a new cluster that begins with it. Returns the runs, and
    a text for each that failed. Raises BenchError, NoPorts and OSError."""
    runs, problems = [], []
    with data_folder(plan.folder) as home:
        say(f"training a model of {plan.site.users:,} users and {plan.site.items:,} items")
        model = SavedModel(home / "model")
        model.save(trained.train(plan.site.settings, plan.site.training()))
        for repetition in range(1, plan.repeat + 1):
            for batch in plan.batches:
                what = f"{repetition} of {plan.repeat}: commands of {batch}"
                say(what)
                try:
                    with data_folder(home) as folder, trained.running(model, NODES, folder) as (cluster, _):
                        runs.append(reactor.run_hosted(_run, cluster, plan, batch, repetition))
                except (BenchError, ClientError) as error:  # one failure must not cost the results of the other runs
                    problems.append(f"{what}: {error}")
    return runs, problems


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
    """The snapshots that each node has finished, and the digests on which it has agreed with a majority, of entries after
    `begin_index`. Each is known by the index of its entry."""

    def __init__(self, nodes: Sequence[str], begin_index: int) -> None:
        self._begin_index = begin_index
        self._snapshots: dict[str, set[int]] = {node: set() for node in nodes}
        self._digests: dict[str, set[int]] = {node: set() for node in nodes}

    def note(self, statuses: Sequence[StatusFields]) -> None:
        for status in statuses:
            if status["snapshot_index"] > self._begin_index:
                self._snapshots[status["node"]].add(status["snapshot_index"])
            if status["digest_agreed_index"] > self._begin_index:
                self._digests[status["node"]].add(status["digest_agreed_index"])

    @property
    def fewest_snapshots(self) -> int:
        return min(map(len, self._snapshots.values()))

    @property
    def fewest_digests(self) -> int:
        return min(map(len, self._digests.values()))

    @property
    def was_included(self) -> bool:
        return self.fewest_snapshots > 0 and self.fewest_digests > 0


async def _run(cluster: OwnCluster, plan: Plan, batch: int, repetition: int) -> Run:
    """Raises BenchError and ClientError."""
    async with cluster.client(Settings()) as client:
        nodes, writer = list(cluster.servers.processes), Writer(client, plan.site.interactions(batch, seed=repetition), batch)
        writer.start()
        await trio.sleep(min(WARM_UP_S, plan.seconds))
        await writer.stop()
        before = await applied_by_all(client, nodes, writer.last_index)
        stats = await Feed(client).stats()
        if (stats["users"], stats["items"]) != (plan.site.users, plan.site.items):
            raise BenchError(f"the model has {stats['users']:,} users and {stats['items']:,} items, which is not what was asked")

        maintenance, warm_up = Maintenance(nodes, max(status["applied_index"] for status in before)), writer.learned
        meter, began = Meter(os.getpid(), cluster.servers.pids), time.perf_counter()
        writer.start()
        while _goes_on(time.perf_counter() - began - plan.seconds, maintenance):
            await trio.sleep(_POLL_S)
            maintenance.note(await _statuses(client, nodes))
        await writer.stop()
        after = await applied_by_all(client, nodes, writer.last_index)
        seconds, usage = time.perf_counter() - began, meter.read()

    no_maintenance = "" if maintenance.was_included else f"a node finished no snapshot or no digest in {seconds:.0f} s"
    return Run(
        users=stats["users"],
        items=stats["items"],
        state_bytes=stats["bytes"],
        batch=batch,
        repetition=repetition,
        compiled=any(status["compiled"] for status in after),
        seconds=round(seconds, 3),
        learned=writer.learned - warm_up,
        per_s=round((writer.learned - warm_up) / seconds, 1),
        snapshots=maintenance.fewest_snapshots,
        digests=maintenance.fewest_digests,
        elections=max(status["term"] for status in after) - max(status["term"] for status in before),
        failed=writer.errors.total(),
        error=max(writer.errors, key=writer.errors.__getitem__, default=""),
        client_cores=round(usage.client, 3),
        server_cores=round(sum(usage.servers), 3),
        other_cores=round(max(0.0, (os.cpu_count() or 1) - usage.client - sum(usage.servers) - usage.idle), 3),
        void=no_maintenance or why_void(usage, cluster.cores_per_server),
    )


def _goes_on(overtime_s: float, maintenance: Maintenance) -> bool:
    return overtime_s < (0 if maintenance.was_included else MAX_OVERTIME_S)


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
