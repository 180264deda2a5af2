"""The options of a query, and the steps that a query's state machine (`RaftQuery`, `BftQuery`) returns to its caller."""

from __future__ import annotations

from dataclasses import dataclass

from node.protocol import Consistency, Query


@dataclass(slots=True)
class QueryOptions:
    """The arguments of `Client.query`, which explains them."""

    query: bytes
    """The encoded query for the replicated state machine on the nodes."""
    consistency: Consistency
    max_age_ms: int
    patience_ms: int
    hedge_ms: int | None
    fallback: Consistency | None
    fallback_after_ms: int
    min_index: int = 0


@dataclass(slots=True)
class Ask:
    """Send a request to one more node: the best (`Queries._pick`) of those that are connected and not in `tried`.

    `message`: the request; the caller must set its number. `hedge`: whether it is sent because the answer to an earlier
    request is late."""

    message: Query
    tried: dict[str, None]
    hedge: bool


@dataclass(slots=True)
class Wait:
    """Wait until there is a reply or a new connection, but not longer than `until`."""

    until: float


@dataclass(slots=True)
class Fail:
    """Give up, because there was no answer in time. `reasons` maps nodes to their latest error."""

    reasons: dict[str, str]


Step = Ask | Wait | Fail
"""What the caller must do next."""
