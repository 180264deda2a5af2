"""Executes operations with the project's client, and records each as an `Operation` of the history. Drills and simulated runs use
it."""

import contextlib
from collections.abc import Callable
from typing import Any, Final, Protocol

from node.io.client.client import Client
from node.io.client.commands import PendingCommand
from node.io.client.types import ClientError, Declined, NotDone, OutcomeUnknown, QueryFailed, QueryResult, Result
from node.protocol import Consistency
from node.ranking import queries
from sim.check.history import Operation

NAMES: Final = {Consistency.ANY: "any", Consistency.BOUNDED: "bounded", Consistency.LINEARIZABLE: "linearizable"}


def write_settled(operation: Operation, pending: PendingCommand, now_us: int) -> None:
    """Record the outcome of a write: `ok`, `refused` (it took no effect and never will) or `unknown`. A command that was
    applied is `ok` even if the machine has turned it down. It then has an `error`, provided that the client has told its
    caller."""
    operation.session, operation.seq = pending.session, getattr(pending, "seq", None)
    operation.attempts = max(pending.attempts, 1)
    try:
        outcome = pending.outcome()
    except Declined as error:
        _write_applied(operation, error.result, now_us)
        operation.error = str(error)
    except OutcomeUnknown as error:
        operation.outcome, operation.error = "unknown", str(error)
    except ClientError as error:
        write_refused(operation, str(error), now_us)
    else:
        _write_applied(operation, outcome, now_us)
        operation.error = None if outcome.succeeded else "the command has changed nothing"


def _write_applied(operation: Operation, result: Result, now_us: int) -> None:
    operation.outcome, operation.returned = "ok", now_us
    operation.index, operation.place = result.index, result.place
    operation.chain, operation.result = result.chain, result.result


def write_refused(operation: Operation, why: str, now_us: int) -> None:
    """Record that a write took no effect and never will."""
    operation.outcome, operation.returned, operation.error = "refused", now_us, why


def query_of(client: str, query: bytes, consistency: Consistency, max_age_us: int, now_us: int) -> Operation:
    """Create the operation for a query sent at `now_us`, without an answer so far."""
    bounded = consistency == Consistency.BOUNDED
    return Operation(
        "query", client, now_us, None, "failed", query=query, consistency=NAMES[consistency],
        max_age_us=max_age_us if bounded else None,
    )  # fmt: skip


def query_answered(operation: Operation, answer: QueryResult, now_us: int) -> None:
    """Record the answer to a query. If the client fell back to a weaker consistency than requested, the history contains the
    weaker one."""
    operation.outcome, operation.returned = "ok", now_us
    operation.index, operation.chain, operation.age_us = answer.index, answer.chain, answer.age_us
    operation.result, operation.node, operation.hedged = answer.result, answer.node, answer.hedged
    operation.tier, operation.source = answer.tier, "model"
    if NAMES[answer.consistency] != operation.consistency:
        operation.consistency, operation.max_age_us = NAMES[answer.consistency], None


def ranking_answered(operation: Operation, answer: QueryResult, now_us: int) -> None:
    """Record the answer to a rank request. The answer itself says whether it came from a model or from a fallback within the
    node."""
    query_answered(operation, answer, now_us)
    operation.source = queries.decode_ranking(answer.result).source
    operation.tier = answer.tier if operation.source == "model" else operation.source


def query_failed(operation: Operation, why: str, now_us: int) -> None:
    """Record that a query got no answer. `why`: the reason, as text."""
    operation.outcome, operation.returned, operation.error = "failed", now_us, why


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
        write_refused(operation, str(error), book.now())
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
