"""Gets one ranking for a feed: with the feed's own writes if they come soon, and otherwise without them
(`node.io.client.own_writes`)."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Final

import trio

from node.io.client.client import Client
from node.io.client.own_writes import OwnWrites, Wait
from node.io.client.query_state import QueryOptions
from node.io.client.types import BadQuery, QueryFailed, QueryResult
from node.pickles import loads_old_pickles
from node.protocol import Consistency
from node.ranking import queries
from node.ranking.ids import Id
from node.requests.pinned_queries import HOLD_US
from node.requests.queries import MAX_QUERY_BYTES

_ROUND_TRIPS: Final = 3
"""A wait is longer by so many round trips: one to the node, and two in which it learns from the leader what is committed."""
_AGREEMENT_S: Final = 2 * HOLD_US / 1e6
"""The members of a BFT cluster may need this much longer to answer from one and the same state."""
_SHORT_HEDGE_MS: Final = 20
"""So that even the short wait reaches three nodes."""
_BYTES_AN_ID: Final = 9
"""An id in a query takes at most this many bytes more than its text."""


@loads_old_pickles
@dataclass(frozen=True, slots=True)
class Ranking:
    """Items for a user, the best first, and how good this answer is.

    `items`: their ids. An id that looks like an integer, such as "42", comes back as one.
    `scores`: one for each item. They are comparable only within one ranking.
    `source`: `model` for a personal ranking. `popularity` for the most popular items, which an unknown user gets, and everybody
    from an overloaded node. `static` if nothing was observed yet.
    `version`: that of the model, such as `live`.
    `age_ms`: how long ago a majority last confirmed that the answering node is up to date. None if none has since it started.
    `tier`: `fresh` up to an age of one second, then `stale`.
    `index`: the ranking includes all writes up to this log entry.
    `node`: the node that answered.
    `new`: the items that hold the places reserved with `new_items`. They are the last ones of `items`.
    `lacks_own_writes`: whether the answer had to do without some write that this feed had completed before, for any user."""

    items: list[Id]
    scores: list[int]
    source: str
    version: str
    tier: str
    age_ms: float | None
    index: int
    node: str
    new: list[Id] = field(default_factory=list)
    lacks_own_writes: bool = False


@dataclass(slots=True, kw_only=True)
class RankRequest:
    """What a caller wants."""

    user: Id | None
    """In its stored form. None for a visitor without an id, and for similar items."""
    exclude: list[Id]
    encode: Callable[[Id | None, list[Id]], bytes]
    """Returns the query for another user, and with other items to leave out."""
    options: QueryOptions
    prefer: str | None
    read_own_writes: bool | None


class RunningRanking:
    """One ranking in progress. It must be made and run in the client's own loop."""

    def __init__(self, client: Client, own: OwnWrites, request: RankRequest) -> None:
        self._client = client
        self._own = own
        self._request = request
        self._began = trio.current_time()
        self._latest = own.latest
        """The feed's latest write when the ranking began."""
        self._in_vain: Wait | None = None

    async def run(self) -> Ranking:
        """Raises BadQuery or QueryFailed."""
        request, options = self._request, self._request.options
        if request.read_own_writes or options.consistency == Consistency.LINEARIZABLE or options.min_index >= self._latest:
            return self._ranking_of(await self._ask(options.query, self._latest))

        try:
            ranking = await self._after(self._own.waits(request.user, self._began)) or await self._from_any_state()
        except BadQuery:
            # The query may name an item or a version that only this node does not have yet.
            retried = await self._after(self._own.waits_for_all())
            if retried is None:
                self._give_up()
                raise
            ranking = retried
        self._give_up()
        self._own.answered(ranking.index, trio.current_time())
        return ranking

    def _give_up(self) -> None:
        """Spare later rankings a wait that was in vain. Not called if no node has answered, which says nothing about writes."""
        if self._in_vain is not None:
            self._own.give_up(self._in_vain, self._latest, trio.current_time())

    async def _after(self, waits: list[Wait]) -> Ranking | None:
        """Return the answer of the first wait that succeeds, or None."""
        if self._request.read_own_writes is False:
            return None
        options = self._request.options
        slack_s = _ROUND_TRIPS * self._client.round_trip_s + (_AGREEMENT_S if self._client.signs else 0.0)
        for wait in waits:
            # Half of the caller's patience is left for an answer without the writes.
            until_ms = min(1000 * (wait.seconds + slack_s), options.timeout_ms / 2)
            hedge_ms = _SHORT_HEDGE_MS if wait.is_for_others else None
            try:
                return self._ranking_of(await self._ask(options.query, wait.index, until_ms, hedge_ms))
            except BadQuery:
                raise
            except QueryFailed:
                self._in_vain = wait
        return None

    async def _from_any_state(self) -> Ranking:
        """Ask whoever answers, but show nothing that the feed has removed."""
        own, user = self._own, self._request.user
        # Mostly the state has all removals. If the last one did not, this one probably lacks the same.
        assumed_index = self._latest if own.lagging_index is None else own.lagging_index
        min_index = 0
        while True:
            answer = await self._ask(self._query_for_state(assumed_index), min_index)
            ranking = self._ranking_of(answer)
            if answer.index < own.oldest_usable:
                min_index = own.oldest_usable
                continue
            withdrawn = [item for item in ranking.items if own.is_withdrawn_after(item, answer.index)]
            if answer.index >= assumed_index or not (withdrawn or own.is_forgotten_after(user, answer.index)):
                break
            own.lagging_index = assumed_index = answer.index

        if withdrawn:  # the query had no room for all of them
            ranking = _without(ranking, withdrawn)
        if ranking.source == queries.POPULARITY and own.has_observed(user):  # the node is overloaded
            ranking = replace(ranking, lacks_own_writes=True)
        return ranking

    def _query_for_state(self, index: int) -> bytes:
        """Return a query that makes up for the removals after this log entry."""
        request = self._request
        if index >= self._own.latest:
            return request.options.query

        exclude = list(request.exclude)
        room = MAX_QUERY_BYTES - len(request.options.query) - _BYTES_AN_ID
        for item in self._own.withdrawn_after(index):
            room -= len(str(item).encode()) + _BYTES_AN_ID
            if room < 0 or len(exclude) >= queries.MAX_EXCLUDED:
                break
            exclude.append(item)
        return request.encode(None if self._own.is_forgotten_after(request.user, index) else request.user, exclude)

    async def _ask(self, query: bytes, min_index: int, until_ms: float | None = None, hedge_ms: int | None = None) -> QueryResult:
        """Send one query. `until_ms` counts from the beginning of the ranking. It and `hedge_ms` replace the caller's."""
        given = self._request.options
        options = QueryOptions(
            query=query,
            consistency=given.consistency,
            max_age_ms=given.max_age_ms,
            timeout_ms=given.timeout_ms if until_ms is None else int(until_ms),
            hedge_ms=hedge_ms or given.hedge_ms,
            min_index=max(min_index, given.min_index),
            began=self._began,
        )
        return await self._client.run_query(options, self._request.prefer)

    def _ranking_of(self, answer: QueryResult) -> Ranking:
        found = queries.decode_ranking(answer.result)
        return Ranking(
            items=found.items,
            scores=found.scores,
            source=found.source,
            version=found.version,
            tier=answer.tier,
            age_ms=None if answer.age_us is None else answer.age_us / 1000,
            index=answer.index,
            node=answer.node,
            new=found.new,
            lacks_own_writes=answer.index < self._latest,
        )


def _without(ranking: Ranking, items: list[Id]) -> Ranking:
    kept = [place for place, item in enumerate(ranking.items) if item not in items]
    return replace(
        ranking,
        items=[ranking.items[place] for place in kept],
        scores=[ranking.scores[place] for place in kept],
        new=[item for item in ranking.new if item not in items],
    )
