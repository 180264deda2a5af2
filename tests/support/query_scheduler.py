"""Short ways to create a `QueryScheduler`, the queue of a replica's queries, and queries for it."""

from node.protocol import Consistency, Query
from node.requests.queries import QueryScheduler

PACE, FRESH = 100_000, 1_000_000
"""In microseconds: the interval at which the scheduler asks a quorum how far the log is committed (a *read barrier*), and the age
of the state up to which answers count as fresh."""
ANY, BOUNDED, LINEARIZABLE = Consistency.ANY, Consistency.BOUNDED, Consistency.LINEARIZABLE


def scheduler(capacity: int = 8, first: int = 0) -> QueryScheduler:
    return QueryScheduler(capacity, PACE, FRESH, first)


def query(
    request: int, consistency: int, max_age: int = 0, timeout_us: int = 500_000, entry: int = 0, min_index: int = 0
) -> Query:
    return Query(request, int(consistency), max_age, timeout_us, b"", entry, min_index)


def ready(one: QueryScheduler, now: int, applied: int = 0) -> list[int]:
    """Take all queries that can be answered now. Returns their request numbers."""
    found = []
    while (item := one.take(applied, now, [])) is not None:
        found.append(item.query.request)
    return found


def ask(one: QueryScheduler, now: int) -> int:
    """Returns the token of the barrier that must be due now."""
    token = one.wants_barrier(now)
    assert token is not None
    return token


def confirm(one: QueryScheduler, now: int) -> QueryScheduler:
    """Let a barrier succeed without delay."""
    one.passed(ask(one, now), 0)
    one.caught_up(0, now)
    return one
