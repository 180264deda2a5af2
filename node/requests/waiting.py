"""Queries that wait for their answer, and the read barriers that some of them wait for (`node.requests.queries`)."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from node.protocol import Query

Connection = Any
"""Identifies a client's connection. Any hashable value, chosen by the I/O code."""


@dataclass(slots=True, eq=False)
class Waiting:
    """A query that waits for its answer. `owner`: the client's name. `since`: its arrival time. `until`: when it must have been
    answered or refused. `pinned_until`: until when it may wait for the log entry from whose state it should be answered
    (`Query.entry`); 0 if it has not waited for that entry yet."""

    connection: Connection
    query: Query
    until: int
    owner: str
    since: int
    pinned_until: int = 0
    taken: bool = False
    """Whether the query has been removed from the queue `QueryDesk.ready`."""


@dataclass(slots=True, eq=False)
class Barrier:
    """A read barrier, which asks a quorum how far the log is committed, and the queries that wait for it. `index`: the answer, a
    log index; None until it arrives."""

    asked_at: int
    queries: list[Waiting]
    lazy: bool
    """Whether the barrier was requested at a regular interval, not for a query."""
    index: int | None = None
