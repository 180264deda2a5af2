"""Load on the key-value store or on a plugin's state machine: several clients, each with one operation at a time."""

from __future__ import annotations

import contextlib
import random
from collections.abc import AsyncIterator, Callable
from typing import Any, Final

import trio

from node.io.client.client import Client
from node.io.client.types import EventHook
from sim.check.history import Operation
from sim.drill.recorder import Recorder
from sim.drill.world import Cluster
from sim.scenario.scenario import Scenario, Workload
from sim.virtual import subjects
from sim.workload import client_operations
from sim.workload.kv import Ask, KvMix, draw_consistency

CONNECT_S: Final = 20.0
"""Longest time for a client to connect and find a leader."""


class PluginMix:
    """Chooses the operations of one client of a plugin's state machine. The plugin defines them (`subjects.Workload`). Has the
    interface of `KvMix`."""

    def __init__(self, plan: Workload, client: str, seed: int) -> None:
        self._plan = plan
        self._rng = random.Random(f"{seed}/plugin/{client}")
        self._workload = subjects.machine(plan.machine).workload(client, random.Random(f"{seed}/workload/{client}"))
        self._count = 0

    def next(self) -> Ask:
        """Return the next operation."""
        if self._rng.random() < self._plan.read:
            return Ask(b"", query=self._workload.query(), consistency=draw_consistency(self._rng, self._plan))
        self._count += 1
        return Ask(b"", self._workload.command(1, self._count))

    def told(self, ask: Ask, result: bytes) -> None:
        """Ignore the result of an operation: later operations do not depend on it."""


class KvLoad:
    """Sends reads and writes from several clients. Implements `sim.drill.load.Load`."""

    def __init__(self, scenario: Scenario, cluster: Cluster, recorder: Recorder, seed: int, events: EventHook) -> None:
        self._plan: Workload = scenario.workload
        self._cluster = cluster
        self._recorder = recorder
        self._seed = seed
        self._events = events
        self._clients: list[Client] = []
        self.writes = 0
        self.acked = 0
        self.unknown = 0
        self.refused = 0
        self.reads = 0
        self.answered = 0

    @contextlib.asynccontextmanager
    async def opened(self) -> AsyncIterator[None]:
        """Connect the clients. Raises NodeUnavailable if one finds no leader within `CONNECT_S`."""
        async with contextlib.AsyncExitStack() as stack:
            for number in range(1, self._plan.clients + 1):
                client = await stack.enter_async_context(self._cluster.open_client(f"c{number}", self._seed, self._events))
                self._clients.append(client)
            for client in self._clients:
                await client.wait_connected(leader=True, timeout_s=CONNECT_S)
            yield

    async def run(self, enough: Callable[[float], bool]) -> None:
        """Send operations until `enough(seconds so far)` returns true. Then wait until every operation has its outcome."""
        async with trio.open_nursery() as nursery:
            for number, client in enumerate(self._clients):
                nursery.start_soon(self._ask, number, client, enough)

    async def settle(self) -> None:
        """Do nothing: no operation is open when `run` returns."""

    def words(self) -> str:
        """Return the numbers of operations so far, in one line."""
        return (
            f"writes {self.acked:,} acknowledged, {self.unknown} unknown, {self.refused} refused   "
            f"reads {self.answered:,} answered of {self.reads:,}"
        )

    def facts(self) -> dict[str, Any]:
        """Return the numbers of writes for run.json, the record of the run."""
        return {
            "writes_begun": self.writes,
            "writes_unsettled": self.writes - self.acked - self.unknown - self.refused,
            "interactions_sent": 0,
        }

    async def _ask(self, number: int, client: Client, enough: Callable[[float], bool]) -> None:
        """Send the operations of one client, one after the other."""
        mix = (KvMix if self._plan.machine == "kv" else PluginMix)(self._plan, client.name, self._seed)
        began = trio.current_time()
        pause = self._plan.clients / self._plan.per_s
        due = began + pause * number / self._plan.clients
        while True:
            # Do not catch up on operations delayed by an outage. A burst of delayed requests would be another load than the
            # planned one.
            due = max(due + pause, trio.current_time())
            await trio.sleep_until(due)
            if enough(trio.current_time() - began):
                return
            ask = mix.next()
            if ask.command is None:
                operation = await self._read(client, ask)
            else:
                operation = await self._write(client, ask.command)
            if operation.outcome == "ok":
                mix.told(ask, operation.result or b"")

    async def _write(self, client: Client, command: bytes) -> Operation:
        self.writes += 1
        operation = await client_operations.write(client, self._recorder, command, self._plan.deadline_s)
        self.acked += operation.outcome == "ok"
        self.unknown += operation.outcome == "unknown"
        self.refused += operation.outcome == "refused"
        return operation

    async def _read(self, client: Client, ask: Ask) -> Operation:
        plan = self._plan
        self.reads += 1
        operation = await client_operations.query(
            client, self._recorder, ask.query, ask.consistency,
            max_age_ms=plan.max_age_ms, patience_ms=plan.patience_ms,
        )  # fmt: skip
        self.answered += operation.outcome == "ok"
        return operation
