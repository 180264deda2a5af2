"""The load on a system.

Every client stays with one node, also while that is isolated or dark. Each node has a writer of unique keys, a writer that
overwrites keys and then leaves them alone, a reader of a few registers, and clients that read and change these registers.
Operations are recorded as those of the key-value store (`node.kv`), so that the same tools read the history.
"""

import contextlib
import itertools
import random
from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from typing import Final

import msgpack
import trio

from node import kv
from node.kv.machine import OK
from sim.check.history import OVERWRITER, READER, SYSTEM, WRITER, Operation
from sim.check.records import LoadRecord
from sim.drill.load import OperationRecorder
from sim.drill.systems.connection import CallFailed, NodeConnection
from sim.drill.systems.observer import Observer
from sim.drill.systems.read_back import Agreement, FinalReader, ReadBack, value_of
from sim.scenario.scenario import Workload
from sim.systems.system import Node, offers

OVERLAP_S: Final = 0.1
"""A writer whose write takes longer begins another one. Otherwise a measured outage would be the client's timeout. Open and slow
writes make it wait longer, because new connections cost CPU time that an overloaded machine lacks."""
MAX_OPEN: Final = 12
"""Most writes that one writer waits for."""
RETRY_S: Final = 0.3
"""The pause of a client of the registers after a failure."""
OPEN_KEYS: Final = 3
"""How many keys a client overwrites in turns."""
RETIRED_SHARE: Final = 0.5
"""The share of overwrites after which the key is left alone. A later write would hide the loss of an earlier one."""


def key_of(operation: Operation) -> str:
    """Return the key that an operation of this load reads or changes."""
    return str(msgpack.unpackb(operation.command or operation.query or b"")[1].decode())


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
        self._overwritten: list[str] = []
        self._agreement = Agreement()
        self._recovery_left_s = 0.0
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
            # Half of the operations write unique keys, and a quarter is for the clients that change registers.
            for node in nodes:
                nursery.start_soon(self._write_unique_keys, node, 2 * len(nodes) / plan.per_s)
                nursery.start_soon(self._overwrite_keys, node, 8 * len(nodes) / plan.per_s)
                nursery.start_soon(self._use_registers, READER + node.name, node, 8 * len(nodes) / plan.per_s, 1.0)
            for number, node in zip(range(1, clients + 1), itertools.cycle(nodes)):
                nursery.start_soon(self._use_registers, f"c{number}", node, 4 * clients / plan.per_s, plan.read)
            while not enough(trio.current_time() - began):
                await trio.sleep(0.05)
            deadline_s = trio.current_time() + self._observer.recovery_s
            with trio.move_on_at(deadline_s):
                while not self._observer.recovered:
                    await trio.sleep(0.05)
            self._recovery_left_s = deadline_s - trio.current_time()
            self._ending = True

    async def _turns(self, period_s: float, rng: random.Random) -> AsyncGenerator[None]:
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
            connection, value = idle.pop() if idle else self._observer.connect(node), value_of(key)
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

    async def _overwrite_keys(self, node: Node, period_s: float) -> None:
        client = OVERWRITER + node.name
        rng, numbers = random.Random(f"{self._seed}/{client}"), itertools.count(1)
        open_keys: list[str] = []
        with contextlib.closing(self._observer.connect(node)) as connection:
            async with contextlib.aclosing(self._turns(period_s, rng)) as turns:
                async for _ in turns:
                    number, is_new = next(numbers), len(open_keys) < OPEN_KEYS
                    key = f"overwritten-{node.name}-{number}" if is_new else rng.choice(open_keys)
                    value = f"{client}-{number}"
                    command = kv.put(key.encode(), value.encode())
                    if (await self._change(client, node, command, connection.write(key, value))).outcome != "ok":
                        open_keys.clear()  # they keep the values that the failure has left
                        await trio.sleep(RETRY_S)
                    elif is_new:
                        open_keys.append(key)
                        self._overwritten.append(key)
                    elif rng.random() < RETIRED_SHARE:
                        open_keys.remove(key)

    async def _use_registers(self, client: str, node: Node, period_s: float, read_share: float) -> None:
        rng, numbers = random.Random(f"{self._seed}/{client}"), itertools.count(1)
        cas_share = self._plan.cas if offers(self._system, "compare_and_set") else 0.0
        seen: tuple[str, str] | None = None
        # Each write with an unknown outcome makes the check of the history harder. So after a failure, a read must succeed first.
        failed = False
        with contextlib.closing(self._observer.connect(node)) as connection:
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
                operation.result = msgpack.packb([OK])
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
            operation.outcome, operation.error = "refused" if error.refused and error.sent else "failed", str(error)
            operation.attempts = int(error.sent)
        self._record(operation)
        return operation.outcome != "ok", value

    def _record(self, operation: Operation) -> None:
        operation.returned = self._world.now()
        self._outcomes[operation.op, operation.outcome] += 1
        self._recorder.answered(operation)

    # After the load

    async def settle(self) -> None:
        """Read the keys back from every node."""
        if not self._acknowledged:
            return
        overwritten = [*self._overwritten, *self._registers]
        reader = FinalReader(self._observer, acknowledged=self._acknowledged, refused=self._refused, overwritten=overwritten)
        await reader.run(self._recovery_left_s)
        self._read_back, self._agreement = reader.readings, reader.agreement

    def progress_text(self) -> str:
        """Return the numbers of operations so far, in one line."""
        count = self._outcomes
        return (
            f"writes {count['write', 'ok']:,} acknowledged, {count['write', 'unknown']} unknown, {count['write', 'refused']} "
            f"refused   reads {count['query', 'ok']:,} answered, {count['query', 'failed'] + count['query', 'refused']} failed"
        )

    def facts(self) -> LoadRecord:
        """Return the numbers of writes, and what was read back, for run.json."""
        return {
            "writes_begun": self._begun,
            "writes_unsettled": self._begun - sum(count for (op, _), count in self._outcomes.items() if op == "write"),
            "interactions_sent": 0,
            "read_back": {node: found.record() for node, found in self._read_back.items()},
            "agreement": self._agreement.record(),
            "adapter_errors": self._observer.adapter_errors.records(),
        }

    def behind(self) -> list[str]:
        """Return a description of each node that has not come back. Call `settle` first."""
        return [*self._agreement.failures, *self._agreement.late]
