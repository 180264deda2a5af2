"""Simulated runs with the project's own client (`node.io.client`) instead of the simulated one (`sim.virtual.clients.client`).

They find bugs in the project's client: in its sessions, retries and hedged requests (repeated at another node if the first one is
slow). Campaigns normally use the simulated client. Runs with the project's client take several times as
long, and contain no invalid requests.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Final, cast

import trio

from node.io.client.client import Client
from node.protocol import Consistency
from sim.virtual.clients.client import Client as SimulatedClient
from sim.virtual.clients.dialling import Dialler
from sim.virtual.clients.trio_clock import WorldClock
from sim.virtual.healing import Healing, Stuck
from sim.virtual.plan import Plan
from sim.virtual.result import RunResult
from sim.virtual.streams import between
from sim.virtual.subjects import Workload
from sim.virtual.world import World
from sim.workload import client_operations

UNSUITED: Final = ("loss", "duplicate", "reorder", "corrupt", "storm", "deaf client", "hostile client")
"""Kinds of faults that these runs cannot have. The first four affect single messages, but a connection of the project's client
delivers every message once and in order, or breaks. The other kinds are written for simulated clients."""
DEADLINE_S: Final = 4.0
QUERY_TIMEOUT_MS: Final = 300
MAX_AGE_MS: Final = 200
"""Time limits of a write and of a query, and the maximum age of the state that answers a query with the consistency `bounded`."""


def suited(plan: Plan) -> Plan:
    """Returns a copy of the plan with links that behave like TCP connections: ordered and
    without loss."""
    return replace(plan, weather=replace(plan.weather, ordered=True, loss=0.0))


class ProjectClientsWorld(World):
    """A simulated cluster with the project's own clients. After the scheduled faults everything is repaired, and every client
    must make progress, unless more nodes are lost than the protocol tolerates."""

    def make_client(self, name: str) -> Any:
        """Returns the network endpoint for one of the project's own clients."""
        return Dialler(self, name)

    def now(self) -> int:
        """Returns the virtual time in microseconds."""
        return self.timeline.now

    def _play(self, result: RunResult) -> None:
        clock = WorldClock(self.timeline, self.verdicts)
        diallers = cast("list[Dialler]", list(self.clients))
        for dialler in diallers:
            dialler.clock = clock
        self.begin()
        clock.run(lambda: self._faults_then_repair(clock, diallers, result), self.plan.seed)
        if clock.verdict is not None:
            raise clock.verdict
        # The final checks need a simulated client to send their requests.
        self.connect("reader")
        reader: SimulatedClient = World.make_client(self, "reader")
        reader.active = False
        self.clients = [reader]
        healing = Healing(self)
        if self.has_lost_too_many():
            reader.active = True
            healing.check_lost_quorum()
            self._check_run()
            return
        if healing.divergence_has_spread() and healing.divergence_is_detected():
            return
        self._make_all_members()
        if not healing.check_full_recovery():
            return
        self._check_run()

    async def _faults_then_repair(self, clock: WorldClock, diallers: list[Dialler], result: RunResult) -> None:
        plan = self.plan
        async with trio.open_nursery() as nursery:
            for number, dialler in enumerate(diallers, 1):
                nursery.start_soon(self._run_client, dialler, number)
            await trio.sleep_until(plan.duration / 1e6)
            Healing(self).heal()
            if not self.has_lost_too_many():
                await self._check_progress(clock, diallers, result)
            for dialler in diallers:
                dialler.active = False

    async def _check_progress(self, clock: WorldClock, diallers: list[Dialler], result: RunResult) -> None:
        """Stop the run unless a write of every client is acknowledged. Then wait for the operations that the plan demands."""
        plan = self.plan
        self.tell_phase("healed", "everything is repaired; every client must make progress")
        began = self.timeline.now
        before = [dialler.done for dialler in diallers]
        with trio.move_on_after(plan.patience / 1e6) as limit:
            while any(d.done == count for d, count in zip(diallers, before, strict=True)):
                await trio.sleep(0.005)
        if limit.cancelled_caught and not Healing(self).divergence_has_spread():
            stuck = [d.name for d, count in zip(diallers, before, strict=True) if d.done == count]
            clock.stop(
                Stuck(
                    f"{', '.join(stuck)}: no write was acknowledged within {plan.patience / 1e6:g} s after everything was "
                    f"repaired\n{self.explain()}"
                )
            )
        result.recovery_us = self.timeline.now - began
        with trio.move_on_after(20 * plan.patience / 1e6):
            while len(self.history) < plan.operations:
                await trio.sleep(0.05)

    async def _run_client(self, dialler: Dialler, number: int) -> None:
        """Run one client: send a few commands together, often with a query, await the outcomes, pause, repeat."""
        load = self.plan.load
        rng = self.streams.of(f"client/{dialler.name}")
        workload: Workload = self.machine.workload(dialler.name, rng)
        seq = 0
        async with dialler.open_client(dialler.name, self.plan.seed) as client:
            while dialler.active:
                async with trio.open_nursery() as nursery:
                    for _ in range(rng.randint(1, load.batch)):
                        seq += 1
                        nursery.start_soon(self._write, dialler, client, workload.command(number, seq))
                    if rng.random() < load.queries:
                        consistency = rng.choice(tuple(Consistency))
                        nursery.start_soon(self._query, client, workload.query(), consistency)
                await trio.sleep(between(rng, load.pause) / 1e6)

    async def _write(self, dialler: Dialler, client: Client, command: bytes) -> None:
        operation = await client_operations.write(client, self, command, DEADLINE_S)
        dialler.done += operation.outcome == "ok"

    async def _query(self, client: Client, query: bytes, consistency: Consistency) -> None:
        await client_operations.query(client, self, query, consistency, max_age_ms=MAX_AGE_MS, patience_ms=QUERY_TIMEOUT_MS)
