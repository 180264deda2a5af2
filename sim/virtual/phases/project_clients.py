"""Simulated runs with the project's own client (`node.io.client`) instead of the simulated one (`sim.virtual.clients.client`).

They find bugs in the project's client: in its sessions, retries and hedged requests (repeated at another node if the first one is
slow). They take several times as long as other runs, and contain no invalid requests, so campaigns give them few seeds.
With the ranking machine, the first client also carries the load of a shared feed (`sim.virtual.phases.shared_feed`).

This module is always interpreted. It must not inherit from the simulator's classes, because those may be compiled.
"""

from typing import Any, Final

import trio

from node.io.client.client import Client
from node.io.client.types import QueryResult
from node.kv import get, put
from node.protocol import Consistency
from node.requests.queries import MAX_TIMEOUT_US
from sim.check.history import Operation
from sim.exception_groups import first
from sim.faults.fault import FaultError
from sim.virtual.base_world import BaseWorld
from sim.virtual.clients.dialling import Dialler
from sim.virtual.determinism.streams import between
from sim.virtual.determinism.trio_clock import TimelineClock
from sim.virtual.oracles.oracle import Violation
from sim.virtual.phases.failover_rounds import STEADY_PAUSES_US, FailoverRounds
from sim.virtual.phases.healing import Healing, Stuck
from sim.virtual.phases.shared_feed import SharedFeed
from sim.virtual.plan import UNSUITED
from sim.virtual.records.result import RunResult
from sim.virtual.subjects import KEYS, STOCK, Workload
from sim.workload import client_operations
from sim.workload.recorded_feed import RecordedFeed

DEADLINE_S: Final = 4.0
QUERY_TIMEOUT_MS: Final = 300
MAX_AGE_MS: Final = 200
"""Time limits of a write and of a query, and the maximum age of the state that answers a query with the consistency `bounded`."""
LAST_PAUSES_US: Final = 100_000
"""The longest pause of a steady load after the faults have ended."""


def endpoints(world: BaseWorld, names: list[str]) -> list[Any]:
    """Returns what takes the place of the simulated clients. Raises FaultError if the plan does not suit the project's client."""
    plan = world.plan
    for fault in plan.schedule:
        if fault.kind in UNSUITED:
            raise FaultError(f"fault {fault.number}: {fault.kind} is impossible with project_client; remove one of them")
    if plan.weather.loss or not plan.weather.ordered:
        raise FaultError("project_client needs links like TCP: set weather.loss to 0 and weather.ordered to true")
    return [Dialler(world, world.hosts, name, repeats_lies=True) for name in names]


def play(world: BaseWorld, result: RunResult) -> bool:
    """Run the clients during the scheduled faults. Then everything is repaired, and every client must make progress, unless more
    nodes are lost than the protocol tolerates. Returns whether the final checks apply. Raises one of `World.verdicts`."""
    _Clients(world).run(result)
    # The final checks need a simulated client to send their requests.
    reader = world.admit("reader")
    reader.active = False
    world.clients = [reader]
    healing = Healing(world)
    if world.has_lost_too_many():
        reader.active = True
        healing.check_lost_quorum()
        return True
    if healing.divergence_has_spread() and healing.heal_and_await_divergence_alarm():
        return False
    if world.members_change():
        if world.lineage is not None:
            healing.wait_for_rejoins()
        healing.make_all_members()
    return healing.check_full_recovery()


def _has_feed(world: BaseWorld) -> bool:
    """Whether a run has the shared feed. A user's own machine or protocol need not keep the feed's promises."""
    plan = world.plan
    return plan.machine in STOCK and plan.machine.startswith("ranking") and plan.protocol in ("raft", "bft")


class _Clients:
    """The clients of one run. Implements `sim.workload.client_operations.Book` for them."""

    def __init__(self, world: BaseWorld) -> None:
        self._world = world
        self._is_hurried = False
        self._feed: SharedFeed | None = None

    def now(self) -> int:
        return self._world.timeline.now

    def asked(self, operation: Operation) -> Operation:
        return self._world.asked(operation)

    def answered(self, operation: Operation) -> None:
        self._world.answered(operation)

    def run(self, result: RunResult) -> None:
        """Raises the first exception of the run without trio's wrapping, so that callers recognize a time limit or Ctrl-C."""
        clock = TimelineClock(self._world.timeline, (BaseException,))
        diallers: list[Dialler] = self._world.any_clients()
        for dialler in diallers:
            dialler.clock = clock
        self._world.count("runs with the project's client")
        clock.run(lambda: self._faults_then_repair(clock, diallers, result), self._world.plan.seed)
        error = clock.verdict
        if isinstance(error, trio.TrioInternalError):  # a signal has interrupted trio's own code
            error = first(error.__cause__ or error)
        if error is not None:
            raise error

    async def _faults_then_repair(self, clock: TimelineClock, diallers: list[Dialler], result: RunResult) -> None:
        plan = self._world.plan
        async with trio.open_nursery() as nursery:
            for number, dialler in enumerate(diallers, 1):
                nursery.start_soon(self._run_steady_client if plan.load.steady_bytes else self._run_client, dialler, number)
            await trio.sleep_until(plan.duration / 1e6)
            Healing(self._world).heal()
            if not self._world.has_lost_too_many():
                await self._check_progress(clock, diallers, result)
                await self._check_failovers(clock, result)
                # After a change of the members, it is not known which nodes have the model.
                if self._feed is not None and not self._world.members_change():
                    await self._feed.check_outage()
            for dialler in diallers:
                dialler.active = False

    async def _check_progress(self, clock: TimelineClock, diallers: list[Dialler], result: RunResult) -> None:
        """Stop the run unless a write of every client is acknowledged. Then wait for the operations that the plan demands."""
        plan = self._world.plan
        self._world.enter_phase("healed", "everything is repaired; every client must make progress")
        began = self._world.timeline.now
        before = [dialler.done for dialler in diallers]
        with trio.move_on_after(plan.patience / 1e6) as limit:
            while any(d.done == count for d, count in zip(diallers, before, strict=True)):
                await trio.sleep(0.005)
        if limit.cancelled_caught and not Healing(self._world).divergence_has_spread():
            stuck = [d.name for d, count in zip(diallers, before, strict=True) if d.done == count]
            clock.stop(
                Stuck(
                    f"{', '.join(stuck)}: no write was acknowledged within {plan.patience / 1e6:g} s after everything was "
                    f"repaired\n{self._world.explain()}"
                )
            )
        result.recovery_us = self._world.timeline.now - began
        with trio.move_on_after(20 * plan.patience / 1e6):
            while len(self._world.history) < plan.operations:
                await trio.sleep(0.05)

    async def _check_failovers(self, clock: TimelineClock, result: RunResult) -> None:
        def hurry(is_hurried: bool) -> None:
            self._is_hurried = is_hurried

        if self._world.members_change():
            return  # a change that is still under way may leave any number of voters
        rounds = FailoverRounds(self._world, hurry)
        try:
            for wait_us in rounds.steps():
                await trio.sleep(wait_us / 1e6)
        except Violation as violation:
            clock.stop(violation)
        result.failovers_us = rounds.outages_us

    async def _run_client(self, dialler: Dialler, number: int) -> None:
        """Run one client, and on the first one the shared feed."""
        world = self._world
        async with dialler.open_client(dialler.name, world.plan.seed) as client, trio.open_nursery() as nursery:
            dialler.client = client
            if number == 1 and _has_feed(world):
                self._feed = SharedFeed(world, RecordedFeed(client, self, self._fill))
                nursery.start_soon(self._feed.run, lambda: dialler.active)
            await self._send_load(dialler, client, number)

    async def _send_load(self, dialler: Dialler, client: Client, number: int) -> None:
        """Send a few commands together, often with a query, await the outcomes, pause, repeat."""
        load = self._world.plan.load
        rng = self._world.streams.of(f"client/{dialler.name}")
        workload: Workload = self._world.machine.workload(dialler.name, rng)
        seq = 0
        while dialler.active:
            async with trio.open_nursery() as nursery:
                for _ in range(rng.randint(1, load.batch)):
                    seq += 1
                    nursery.start_soon(self._write, dialler, client, workload.command(number, seq))
                if rng.random() < load.queries:
                    consistency = rng.choice(tuple(Consistency))
                    nursery.start_soon(self._query, client, workload.query(), consistency)
            pauses_us = STEADY_PAUSES_US if self._is_hurried and number == 1 else load.pause
            await trio.sleep(between(rng, pauses_us) / 1e6)

    async def _run_steady_client(self, dialler: Dialler, number: int) -> None:
        """Run one client whose load does not depend on the answers (`Load.steady_bytes`). It gives no write up during the run."""
        plan = self._world.plan
        rng = self._world.streams.of(f"client/{dialler.name}")
        seq = 0
        async with dialler.open_client(dialler.name, plan.seed) as client, trio.open_nursery() as nursery:
            while dialler.active:
                seq += 1
                value = (b"%d.%d" % (number, seq)).ljust(plan.load.steady_bytes)
                deadline_s = max(plan.duration - self.now(), 0) / 1e6 + plan.patience / 1e6
                nursery.start_soon(self._write, dialler, client, put(b"k%d" % (seq % KEYS), value), deadline_s)
                if rng.random() < plan.load.queries:
                    # Nobody writes this key, so its answers add nothing to the load of the links.
                    nursery.start_soon(self._query, client, get(b"none"), Consistency.LINEARIZABLE, MAX_TIMEOUT_US // 1000)
                # The last part of the run waits for a new write, so a long pause must end with the faults.
                pause_us = min(between(rng, plan.load.pause), max(plan.duration - self.now(), LAST_PAUSES_US))
                await trio.sleep(pause_us / 1e6)

    async def _write(self, dialler: Dialler, client: Client, command: bytes, deadline_s: float = DEADLINE_S) -> None:
        operation = await client_operations.write(client, self, command, deadline_s)
        dialler.done += operation.outcome == "ok"

    async def _query(self, client: Client, query: bytes, consistency: Consistency, patience_ms: int = QUERY_TIMEOUT_MS) -> None:
        await client_operations.query(
            client, self, query, consistency, max_age_ms=MAX_AGE_MS, fill=self._fill, patience_ms=patience_ms
        )

    def _fill(self, operation: Operation, answer: QueryResult, now_us: int) -> None:
        client_operations.query_answered(operation, answer, now_us)
        operation.source = self._world.machine.source_of(answer.result)
