"""Gets one ranking for a feed: with the feed's own writes if they come soon, and otherwise without them
(`node.io.client.own_writes`)."""

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Final

import trio

from node.io.client.client import HEDGE_MS, Client
from node.io.client.own_writes import OwnWrites, Wait
from node.io.client.query_state import QueryOptions
from node.io.client.types import BadQuery, QueryFailed, QueryResult
from node.pickles import loads_old_pickles
from node.protocol import Consistency
from node.ranking import queries
from node.ranking.ids import Id
from node.requests.pinned_queries import HOLD_US
from node.requests.queries import MAX_QUERY_BYTES

_RESERVED_SHARE: Final = 0.25
_RESERVED_ROUND_TRIPS: Final = 1.5
"""This share of the caller's patience is left for an answer without the writes, but at least so many round trips."""
_AGREEMENT_S: Final = 2 * HOLD_US / 1e6
"""The members of a BFT cluster may need this much longer to answer from one and the same state."""
_NODES_A_WAIT: Final = 3
"""Even a short wait asks so many nodes, one after the other."""
_BYTES_AN_ID: Final = 9
"""An id in a query takes at most this many bytes more than its text."""


@loads_old_pickles
@dataclass(frozen=True, slots=True)
class Ranking:
    """Items for a user, the best first, and how good this answer is.

    `items`: their ids. A text such as "42" is the same id as that integer, and comes back as one; "007" stays a text.
    `scores`: one for each item. They are comparable only within one ranking.
    `source`: `model` for a personal ranking. `popularity` for the most popular items, which an unknown user gets, and everybody
    from an overloaded node. `static` if nothing was observed yet.
    `version`: that of the model, such as `live`.
    `age_ms`: how long ago a majority last confirmed that the answering node is up to date. A node asks for that four times a
    second. None if it has had no confirmation yet, as in the first moments after its start.
    `tier`: `fresh` up to an age of one second. `stale` beyond that, or without an age.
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
            ranking = await self._best_available()
        finally:
            # A client without connections has learned nothing about its writes.
            if self._in_vain is not None and self._client.connected:
                self._own.give_up(self._in_vain, self._latest, trio.current_time())
        self._own.answered(ranking.index, trio.current_time())
        return ranking

    async def _best_available(self) -> Ranking:
        # One round trip leads to the node, and in another it learns from the leader what is committed.
        asking_s = 2 * max(self._client.round_trips_s, default=0.0) + (_AGREEMENT_S if self._client.signs else 0.0)
        try:
            return await self._after(self._own.waits(self._request.user, self._began, asking_s)) or await self._from_any_state()
        except BadQuery:
            # The query may name an item or a version that only this node does not have yet.
            ranking = await self._after(self._own.waits_for_all())
            if ranking is None:
                raise
            return ranking

    async def _after(self, waits: list[Wait]) -> Ranking | None:
        """Return the answer of the first wait that succeeds, or None."""
        if self._request.read_own_writes is False:
            return None
        for wait in waits:
            until_ms = int(min(1000 * wait.seconds, self._longest_wait_ms()))
            try:
                return self._ranking_of(await self._ask(self._request.options.query, wait.index, until_ms))
            except BadQuery:
                raise
            except QueryFailed:
                self._in_vain = wait
        return None

    def _longest_wait_ms(self) -> float:
        patience_ms = self._request.options.timeout_ms
        answer_ms = _RESERVED_ROUND_TRIPS * 1000 * min(self._client.round_trips_s, default=0.0)
        if patience_ms < 2 * answer_ms:
            return patience_ms  # there is time for only one query, and the writes are nearly always there
        return patience_ms - max(_RESERVED_SHARE * patience_ms, answer_ms)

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

    async def _ask(self, query: bytes, min_index: int, until_ms: int | None = None) -> QueryResult:
        """Send one query. `until_ms`: the end of a wait, counted from the beginning of the ranking."""
        given = self._request.options
        options = QueryOptions(
            query=query,
            consistency=given.consistency,
            max_age_ms=given.max_age_ms,
            timeout_ms=given.timeout_ms if until_ms is None else until_ms,
            hedge_ms=HEDGE_MS if until_ms is None else min(HEDGE_MS, until_ms // _NODES_A_WAIT),
            min_index=max(min_index, given.min_index),
            began=self._began,
        )
        # The preferred node may lack the writes for good. Only the others can show that they are back.
        prefer = None if self._own.has_given_up else self._request.prefer
        return await self._client.run_query(options, prefer)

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
