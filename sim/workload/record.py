"""Fills the history of a run with what the project's client returns: one `Operation` for each write and each query. Real and
simulated runs use it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from node.io.client.types import ClientError, OutcomeUnknown, QueryResult
from node.protocol import Consistency
from node.ranking import queries
from sim.check.history import Operation

if TYPE_CHECKING:
    from node.io.client.commands import Pending

NAMES: Final = {Consistency.ANY: "any", Consistency.BOUNDED: "bounded", Consistency.LINEARIZABLE: "linearizable"}


def write_settled(operation: Operation, pending: Pending, now_us: int) -> None:
    """Record the outcome of a write: `ok`, `refused` (it took no effect and never will) or `unknown`."""
    operation.session, operation.seq = pending.session, getattr(pending, "seq", None)
    operation.attempts = max(pending.attempts, 1)
    try:
        outcome = pending.outcome()
    except OutcomeUnknown as error:
        operation.outcome, operation.error = "unknown", str(error)
    except ClientError as error:
        operation.outcome, operation.returned, operation.error = "refused", now_us, str(error)
    else:
        operation.outcome, operation.returned = "ok", now_us
        operation.index, operation.place = outcome.index, outcome.place
        operation.chain, operation.result = outcome.chain, outcome.result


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
