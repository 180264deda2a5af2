"""Executes one operation with the project's client and records it in the history. Used by drills (rehearsals of outages) and by
simulated runs."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import Any, Protocol

from node.io.client.client import Client
from node.io.client.types import ClientError, NotDone, QueryFailed, QueryResult
from node.protocol import Consistency
from sim.check.history import Operation
from sim.workload.record import query_answered, query_failed, query_of, write_settled


class Book(Protocol):
    """Receives the start and the outcome of operations, for the history."""

    def now(self) -> int:
        """Return the current time of the history (us)."""

    def asked(self, operation: Operation) -> Operation:
        """Called when an operation starts. Returns the operation."""

    def answered(self, operation: Operation) -> None:
        """Called when an operation has its outcome."""


async def write(client: Client, book: Book, command: bytes, deadline_s: float) -> Operation:
    """Submit a command and wait for its outcome. Client errors are recorded in the returned operation, not raised."""
    operation = book.asked(Operation("write", client.name, book.now(), None, "unknown", command=command))
    try:
        pending = client.begin(command, deadline_s=deadline_s)
    except NotDone as error:
        operation.outcome, operation.returned, operation.error = "refused", book.now(), str(error)
    else:
        with contextlib.suppress(ClientError):  # `write_settled` reads the error from `pending`
            await pending.wait()
        write_settled(operation, pending, book.now())
    book.answered(operation)
    return operation


async def query(
    client: Client,
    book: Book,
    query: bytes,
    consistency: Consistency,
    *,
    max_age_ms: int,
    fill: Callable[[Operation, QueryResult, int], None] = query_answered,
    again: Callable[[int], bool] = lambda attempts: False,
    **how: Any,
) -> Operation:
    """Send a query and wait for its answer or failure.

    Failures are recorded in the returned operation, not raised. `fill` records an answer in the operation. `again(attempts so
    far)` returns whether to retry after a failure. `how`: further arguments for `Client.query`.
    """
    operation = book.asked(query_of(client.name, query, consistency, max_age_ms * 1000, book.now()))
    while True:
        try:
            answer = await client.query(query, consistency, max_age_ms=max_age_ms, **how)
        except QueryFailed as error:
            if again(operation.attempts):
                operation.attempts += 1
                continue
            query_failed(operation, str(error), book.now())
        else:
            fill(operation, answer, book.now())
        book.answered(operation)
        return operation
