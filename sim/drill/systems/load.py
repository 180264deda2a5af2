"""The load on a system, and the reading back of what it has acknowledged.

Every client stays with one node, also while that is isolated or dark. Each node has a writer of unique keys, a reader of a few
registers, and clients that read and change these registers. Operations are recorded as those of the key-value store (`node.kv`),
so that the same tools read the history.
"""

from __future__ import annotations

import contextlib
import itertools
import random
from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Final

import msgpack
import trio

from node.kv import machine as kv
from sim.check.history import SYSTEM, Operation
from sim.check.records import LoadRecord, ReadBackRecord
from sim.drill.load import OperationRecorder
from sim.drill.systems.connection import CallFailed, NodeConnection
from sim.drill.systems.observer import Observer
from sim.scenario.scenario import Workload
from sim.systems.system import Node, offers

WRITER: Final = "writer-"
"""The beginning of the names of the clients that write unique keys."""
OVERLAP_S: Final = 0.1
"""A writer whose write takes longer begins another one. Otherwise a measured outage would be the client's timeout. Open and slow
writes make it wait longer, because new connections cost CPU time that an overloaded machine lacks."""
MAX_OPEN: Final = 12
"""Most writes that one writer waits for."""
RETRY_S: Final = 0.3
"""The pause of a client of the registers after a failure."""
RECOVERY_S: Final = 20.0
"""Longest time for which the load goes on after its planned end, until the system has recovered."""
CATCH_UP_S: Final = 30.0
"""The reading back from a node ends after this time without progress."""
QUIET_S: Final = 3.0
"""It ends after this time without progress if the node has the last write, because not every system applies writes in order."""
KEYS_AT_ONCE: Final = 200
LAST_KEY: Final = "last"


@dataclass(slots=True, kw_only=True)
class ReadBack:
    """What one node has of the unique keys at the end."""

    missing: list[str]
    """Acknowledged keys that were not found with their values."""
    complete: bool = False
    """Whether every key was asked for. Otherwise `missing` means nothing."""
    current: bool = False
    """Whether the node has a key that was written after all others."""
    wrong: dict[str, str] = field(default_factory=dict)
    """Those of `missing` that have another value."""
    refused_found: list[str] = field(default_factory=list)
    """Keys that exist although their writes were refused."""
    error: str = ""
    refuses: bool = False
    """Whether the node is ready but refuses reads, as a standby may."""

    def record(self) -> ReadBackRecord:
        """Return it for run.json."""
        return ReadBackRecord(
            missing=self.missing,
            complete=self.complete,
            current=self.current,
            wrong=self.wrong,
            refused_found=self.refused_found,
            error=self.error,
            refuses=self.refuses,
        )


def value_of(key: str) -> str:
    """Return the value that is written under a unique key."""
    return f"value-of-{key}"


class SystemLoad:
    """Implements `sim.drill.load.Load`."""

    def __init__(self, plan: Workload, observer: Observer, recorder: OperationRecorder, seed: int) -> None:
        self._plan = plan
        self._observer = observer
        self._world = observer.world
        self._system = observer.world.subject.system
        self._recorder = recorder
        self._seed = seed
        self._registers = [f"register-{number}" for number in range(plan.keys)]
        self._outcomes: Counter[tuple[str, str]] = Counter()
        self._begun = 0
        self._acknowledged: list[str] = []
        self._refused: list[str] = []
        self._read_back: dict[str, ReadBack] = {}
        self._last_error = ""
        """Why no write succeeded after the load; empty if one did."""
        self._ending = False

    @contextlib.asynccontextmanager
    async def opened(self) -> AsyncIterator[None]:
        """Do nothing: clients connect when they need to."""
        yield

    async def run(self, enough: Callable[[float], bool]) -> None:
        """Send operations until `enough(seconds so far)` returns true and the system has recovered."""
        nodes, plan, began = self._world.places, self._plan, trio.current_time()
        clients = max(plan.clients, len(nodes))
        async with trio.open_nursery() as nursery:
            # Half of the operations write unique keys, and the two kinds of clients of the registers have a quarter each.
            for node in nodes:
                nursery.start_soon(self._write_unique_keys, node, 2 * len(nodes) / plan.per_s)
                nursery.start_soon(self._use_registers, f"reader-{node.name}", node, 4 * len(nodes) / plan.per_s, 1.0)
            for number, node in zip(range(1, clients + 1), itertools.cycle(nodes)):
                nursery.start_soon(self._use_registers, f"c{number}", node, 4 * clients / plan.per_s, plan.read)
            while not enough(trio.current_time() - began):
                await trio.sleep(0.05)
            with trio.move_on_after(RECOVERY_S):
                while not self._observer.recovered:
                    await trio.sleep(0.05)
            self._ending = True

    async def _turns(self, period_s: float, rng: random.Random) -> AsyncGenerator[None, None]:
        """Yield once in each period until the load ends. Turns that were missed are left out."""
        due = trio.current_time() + rng.random() * period_s
        while not self._ending:
            await trio.sleep_until(min(due, trio.current_time() + 0.5))
            if trio.current_time() >= due:
                yield
                due = max(due + period_s, trio.current_time())

    async def _write_unique_keys(self, node: Node, period_s: float) -> None:
        client, numbers = WRITER + node.name, itertools.count(1)
        idle: list[NodeConnection] = []
        waiting, next_s, latency_s = 0, 0.0, 0.0

        def close_idle() -> None:
            while idle:
                idle.pop().close()

        async def write(key: str) -> None:
            nonlocal waiting, next_s, latency_s
            connection, value = idle.pop() if idle else NodeConnection(self._system, node), value_of(key)
            operation = await self._change(client, node, kv.put(key.encode(), value.encode()), connection.write(key, value))
            waiting -= 1
            if operation.outcome == "ok":
                self._acknowledged.append(key)
                self._observer.acknowledged(operation.invoke)
                next_s, latency_s = 0.0, min((self._world.now() - operation.invoke) / 1e6, 1.0)
                idle.append(connection)
                return
            if operation.outcome == "refused" and operation.attempts:
                self._refused.append(key)
            close_idle()  # they may be broken too

        try:
            async with (
                trio.open_nursery() as nursery,
                contextlib.aclosing(self._turns(period_s, random.Random(f"{self._seed}/{client}"))) as turns,
            ):
                async for _ in turns:
                    if waiting < MAX_OPEN and trio.current_time() >= next_s:
                        waiting, next_s = waiting + 1, trio.current_time() + max(OVERLAP_S, 2 * latency_s) * (1 + waiting / 4)
                        nursery.start_soon(write, f"key-{node.name}-{next(numbers)}")
        finally:
            close_idle()

    async def _use_registers(self, client: str, node: Node, period_s: float, read_share: float) -> None:
        rng, numbers = random.Random(f"{self._seed}/{client}"), itertools.count(1)
        cas_share = self._plan.cas if offers(self._system, "compare_and_set") else 0.0
        seen: tuple[str, str] | None = None
        # Each write with an unknown outcome makes the check of the history harder. So after a failure, a read must succeed first.
        failed = False
        with contextlib.closing(NodeConnection(self._system, node)) as connection:
            async with contextlib.aclosing(self._turns(period_s, rng)) as turns:
                async for _ in turns:
                    if failed:
                        await trio.sleep(RETRY_S)
                    key, value = rng.choice(self._registers), f"{client}-{next(numbers)}"
                    if failed or rng.random() < read_share:
                        failed, found = await self._read(client, connection, key)
                        seen = None if found is None else (key, found)
                        continue
                    if seen is not None and rng.random() < cas_share:
                        key, expected = seen
                        command = kv.cas(key.encode(), expected.encode(errors="replace"), value.encode())
                        call = connection.compare_and_set(key, expected, value)
                    else:
                        command, call = kv.put(key.encode(), value.encode()), connection.write(key, value)
                    failed, seen = (await self._change(client, node, command, call)).outcome != "ok", (key, value)

    async def _change(self, client: str, node: Node, command: bytes, call: Awaitable[bool]) -> Operation:
        self._begun += 1
        operation = Operation("write", client, self._world.now(), None, "ok", command=command, source=SYSTEM, node=node.name)
        try:
            if await call:
                operation.result = msgpack.packb([kv.OK])
            else:
                operation.outcome, operation.error = "refused", "the key had another value"
        except CallFailed as error:
            operation.outcome, operation.error = "refused" if error.refused else "unknown", str(error)
            operation.attempts = int(error.sent)
        self._record(operation)
        return operation

    async def _read(self, client: str, connection: NodeConnection, key: str) -> tuple[bool, str | None]:
        """Return whether the read has failed, and the value."""
        operation = Operation(
            "query", client, self._world.now(), None, "ok", query=kv.get(key.encode()), consistency="linearizable",
            node=connection.node.name,
        )  # fmt: skip
        value = None
        try:
            value = await connection.read(key)
            operation.result = msgpack.packb([None if value is None else value.encode(errors="replace")])
            operation.source = operation.tier = SYSTEM
        except CallFailed as error:
            operation.outcome, operation.error = "failed", str(error)
        self._record(operation)
        return operation.outcome != "ok", value

    def _record(self, operation: Operation) -> None:
        operation.returned = self._world.now()
        self._outcomes[operation.op, operation.outcome] += 1
        self._recorder.answered(operation)

    # After the load

    async def settle(self) -> None:
        """Read the unique keys back from every node."""
        if not self._acknowledged:
            return
        await self._write_last_key()
        async with trio.open_nursery() as nursery:
            for node in self._world.places:
                self._read_back[node.name] = ReadBack(missing=list(self._acknowledged))
                nursery.start_soon(self._read_back_from, node)

    async def _write_last_key(self) -> None:
        self._last_error = "no answer"
        with trio.move_on_after(QUIET_S if self._world.ended else CATCH_UP_S):
            for node in itertools.cycle(self._world.places):
                with contextlib.closing(NodeConnection(self._system, node)) as connection:
                    try:
                        await connection.write(LAST_KEY, value_of(LAST_KEY))
                    except CallFailed as error:
                        self._last_error = f"{node.name}: {error}"
                    else:
                        self._last_error = ""
                        return
                await trio.sleep(0.1)

    async def _read_back_from(self, node: Node) -> None:
        """Ask for the missing keys again until there is no hope: a replica that is still catching up has lost nothing."""
        found, progress_s = self._read_back[node.name], trio.current_time()
        with contextlib.closing(NodeConnection(self._system, node)) as connection:
            while node.name not in self._world.ended:
                before = len(found.missing), found.current
                try:
                    await self._read_missing(connection, found)
                except CallFailed as error:
                    found.error = str(error)
                    found.refuses = error.refused and error.sent and self._observer.serves(node.name)
                if (len(found.missing), found.current) != before:
                    progress_s = trio.current_time()
                if not found.error and not found.missing:
                    return
                settled = (found.current and not found.error) or self._last_error
                if trio.current_time() - progress_s > (QUIET_S if settled else CATCH_UP_S):
                    return
                await trio.sleep(0.3)

    async def _read_missing(self, connection: NodeConnection, found: ReadBack) -> None:
        found.current = await connection.read(LAST_KEY) == value_of(LAST_KEY) or found.current
        for keys in _batches(found.missing):
            values = await connection.read_many(keys)
            right = {key for key in keys if values.get(key) == value_of(key)}
            found.missing = [key for key in found.missing if key not in right]
            found.wrong |= {key: values[key][:80] for key in keys if key in values and key not in right}
        found.wrong = {key: found.wrong[key] for key in found.missing if key in found.wrong}
        found.refused_found = [key for keys in _batches(self._refused) for key in await connection.read_many(keys)]
        found.complete, found.error, found.refuses = True, "", False

    def progress_text(self) -> str:
        """Return the numbers of operations so far, in one line."""
        count = self._outcomes
        return (
            f"writes {count['write', 'ok']:,} acknowledged, {count['write', 'unknown']} unknown, {count['write', 'refused']} "
            f"refused   reads {count['query', 'ok']:,} answered, {count['query', 'failed']} failed"
        )

    def facts(self) -> LoadRecord:
        """Return the numbers of writes, and what was read back, for run.json."""
        return {
            "writes_begun": self._begun,
            "writes_unsettled": self._begun - sum(count for (op, _), count in self._outcomes.items() if op == "write"),
            "interactions_sent": 0,
            "read_back": {node: found.record() for node, found in self._read_back.items()},
        }

    def behind(self) -> list[str]:
        """Return a description of each node that has not come back. Call `settle` first."""
        world, problems = self._world, []
        for node, found in self._read_back.items():
            if node in world.ended:
                problems.append(f"{node} {world.ended[node]}; {world.log_end(node)}")
            elif not found.complete and not found.refuses:
                problems.append(f"{node} could not be read ({found.error}); {world.log_end(node)}")
            elif found.complete and found.missing and not found.current and not self._last_error:
                problems.append(f"{node} has not caught up, and made no progress for {CATCH_UP_S:g} s; {world.log_end(node)}")
        if self._last_error:
            problems.append(f"no node takes a write ({self._last_error})")
        return problems


def _batches(keys: Sequence[str]) -> list[Sequence[str]]:
    return [keys[start : start + KEYS_AT_ONCE] for start in range(0, len(keys), KEYS_AT_ONCE)]
