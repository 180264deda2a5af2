"""The reasons that clients get if a query is not answered."""

from __future__ import annotations

from consensus.core import NodeId, Refusal
from node.protocol import Code, Consistency, Query, QueryRefused


def queue_full(query: Query, capacity: int) -> QueryRefused:
    """Return the refusal of a query for which there is no place."""
    return QueryRefused(query.request, Code.BUSY, f"{capacity} queries are waiting already; try again later or elsewhere", None)


def too_late(query: Query) -> QueryRefused:
    """Return the refusal of a query that could have been answered, but was not in time."""
    reason = f"not answered within {query.patience // 1000} ms: too many queries are waiting"
    return QueryRefused(query.request, Code.BUSY, reason, None)


def no_barrier(query: Query, age: int | None, last: Refusal) -> QueryRefused:
    """Return the refusal of a query that has waited too long for a read barrier. `age`: of the state, None if unknown. `last`: of
    the last barrier."""
    if query.consistency == Consistency.BOUNDED and age is not None:
        reason = f"the state here is {age // 1000} ms old; the query allows {query.max_age // 1000} ms"
        return QueryRefused(query.request, Code.TOO_OLD, reason, last.leader)
    reason = f"no read barrier within {query.patience // 1000} ms: {last.reason}"
    return QueryRefused(query.request, Code.NO_QUORUM, reason, last.leader)


def no_entry(query: Query, leader: NodeId | None) -> QueryRefused:
    """Return the refusal of a query for an entry that the state has not reached in time."""
    reason = f"the state here has not reached log entry {query.min_index} within {query.patience // 1000} ms"
    return QueryRefused(query.request, Code.TOO_OLD, reason, leader)
