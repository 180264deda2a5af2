"""Records what the clients of a scripted cluster do, so that `verify` can check it."""

import copy
from collections.abc import Callable
from typing import Final

from node.io import fork
from node.io.client.client import Client
from node.io.client.commands import Commands, PendingCommand
from node.io.client.queries import Queries
from node.io.client.query_state import QueryOptions
from node.io.client.types import ClientError, NotDone, QueryResult
from node.ranking.queries import Rank, decode_query
from sim.check.history import Operation
from sim.drill.world import Oracles
from sim.workload import client_operations

MAX_OPERATIONS: Final = 100_000
MAX_BYTES: Final = 64 << 20
"""When the recording has this many operations, or this many bytes of requests and results, later operations are only counted."""


class Recording:
    """The operations of all clients of a cluster. Each client may run in a thread of its own."""

    def __init__(self, now_us: Callable[[], int], *, enabled: bool) -> None:
        self.now_us = now_us
        self.oracles: Oracles | None = None
        """They are told of each recorded operation."""
        self._enabled = enabled
        self._locks = fork.ProcessLocks()
        self.clear()

    def clear(self) -> None:
        """Forget all clients and operations."""
        self.unrecorded = 0
        self._bytes = 0
        self._last_success_us = -1
        self._names: dict[str, int] = {}
        """Name of a client -> the highest number that `unique_name` has appended to it, or 1 if none."""
        self._operations: list[Operation] = []
        self._unsettled: dict[int, tuple[Operation, PendingCommand]] = {}
        """The writes without an outcome, by the `id` of their operation."""

    def unique_name(self, name: str) -> str:
        """Return a name for a new client, with a number if another client has had this one."""
        with self._locks.own():
            unique = name
            while unique in self._names:
                self._names[name] += 1
                unique = f"{name}-{self._names[name]}"
            self._names[unique] = 1
        return unique

    def attach(self, client: Client, name: str, machine: str) -> None:
        """Record the operations of a client under this name."""
        client.recorder = _ClientRecorder(self, name, machine)

    def operations(self) -> list[Operation]:
        """Return a copy of the operations. A write that is under way has the outcome `unknown`."""
        with self._locks.own():
            for operation, pending in self._unsettled.values():
                operation.session, operation.seq = pending.session, pending.seq or None  # 0: it has no number yet
            return [copy.copy(operation) for operation in self._operations]

    def add(self, operation: Operation) -> bool:
        """Add an operation that is about to begin. Returns False if it is only counted."""
        with self._locks.own():
            if not self._enabled or len(self._operations) >= MAX_OPERATIONS or self._bytes >= MAX_BYTES:
                self.unrecorded += 1
                return False
            # No virtual time passes between two calls of a script. The checks treat operations that touch in time as concurrent,
            # and would allow a read to miss the write before it. So the later operation begins a microsecond later.
            if operation.invoke == self._last_success_us:
                operation.invoke += 1
            self._operations.append(operation)
            self._bytes += len(operation.command or operation.query or b"")
        if self.oracles is not None:
            self.oracles.asked(operation)
        return True

    def follow(self, operation: Operation, pending: PendingCommand) -> None:
        """Note the command of a write, by which it can be found in the log before it has an outcome."""
        with self._locks.own():
            self._unsettled[id(operation)] = operation, pending

    def settle[Outcome](self, operation: Operation, fill: Callable[[Operation, Outcome, int], None], outcome: Outcome) -> None:
        """Let `fill` write the outcome into an operation."""
        with self._locks.own():
            self._unsettled.pop(id(operation), None)
            now_us = max(self.now_us(), operation.invoke)
            fill(operation, outcome, now_us)
            if operation.outcome == "ok":
                self._last_success_us = now_us
            self._bytes += len(operation.result or b"")
        if self.oracles is not None:
            self.oracles.answered(operation)


class _ClientRecorder:
    """Implements `node.io.client.client.Recorder`."""

    def __init__(self, recording: Recording, name: str, machine: str) -> None:
        self._recording = recording
        self._name = name
        self._machine = machine

    def write(
        self, writes: Commands, command: bytes, deadline_s: float, callback: Callable[[PendingCommand], None] | None
    ) -> PendingCommand:
        recording = self._recording
        operation = Operation("write", self._name, recording.now_us(), None, "unknown", command=command)
        if not recording.add(operation):
            return writes.begin(command, deadline_s, callback)

        def settled(pending: PendingCommand) -> None:
            recording.settle(operation, client_operations.write_settled, pending)
            if callback is not None:
                callback(pending)

        try:
            pending = writes.begin(command, deadline_s, settled)
        except NotDone as error:
            recording.settle(operation, client_operations.write_refused, str(error))
            raise
        recording.follow(operation, pending)
        return pending

    async def query(self, queries: Queries, options: QueryOptions, prefer: str | None) -> QueryResult:
        recording = self._recording
        max_age_us = options.max_age_ms * 1000
        operation = client_operations.query_of(self._name, options.query, options.consistency, max_age_us, recording.now_us())
        if not recording.add(operation):
            return await queries.query(options, prefer)
        try:
            answer = await queries.query(options, prefer)
        except ClientError as error:
            recording.settle(operation, client_operations.query_failed, str(error))
            raise
        is_ranking = self._machine == "ranking" and isinstance(decode_query(options.query), Rank)
        fill = client_operations.ranking_answered if is_ranking else client_operations.query_answered
        recording.settle(operation, fill, answer)
        return answer
