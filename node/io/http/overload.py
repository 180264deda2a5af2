"""Decides when a node is overloaded, and then answers rank requests with popular items, or refuses them.

Both happen before the request is handled, and take less time than a computed ranking. A node is overloaded if the number
of requests in progress reaches a limit. The limit falls when new requests have to wait in the kernel before the node reads them.

Refused clients retry, at this node or at another, so refusals would make the overload worse. That is why the node prefers popular
items. It fetches their list from its replica once a second. Sending it takes as little time as refusing the request.

Items that were hidden or deleted since then are left out, and so are those that the user dislikes
(`node.ranking.answering.fallback`). No places are reserved for new items, because each user would need a draw of their own.

The HTTP server also follows these rules:

- It admits fewer requests when requests have to wait. If a request has waited 10 ms to be read, the node lowers the number of
  requests that it admits at once, until none waits. It makes an exception if no more than 24 connections have a request, because
  it can work off so few.
- While its queue overflows, the newest request goes first. The server has to queue requests before it has parsed their time
  limits. In the order of arrival, every request would wait until it is just too late.
- The node does no work for clients that have left. It first asks the kernel whether the client has closed the connection.
- It stops listening for a moment when too many connections are silent. The kernel then refuses new ones, which costs almost
  nothing. A client that merely opens a pool of connections does not trigger this, because its burst soon ends.
- Otherwise it accepts up to 256 connections at once. If it accepted them one at a time, health checks would wait behind thousands
  of rank requests.
"""

import json
import time
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final

import trio

from node.io.http.calls import Backend, ServerState, mark_unverified
from node.io.http.ignored import report_unused
from node.io.http.origin import Foreign, Origins
from node.io.http.routes.ranking import INFER_PATH, Inference, read_inference, response_to
from node.io.http.tensors import HEADER_LENGTH, split_body
from node.io.http.wire import Head, HttpError, Response, unavailable, unpack_body
from node.protocol import Answer, Code, Consistency
from node.ranking import queries
from node.ranking.ids import Id
from node.ranking.queries import SPARE_ITEMS, Ranking
from node.requests.queries import OWN
lazy from node.ranking.answering.fallback import Fallback

type Places = tuple[int, ...]
"""Positions in the list of popular items."""

FETCH_INTERVAL_S: Final = 1.0
"""Time between two fetches of the list."""
LIST_SIZE: Final = 100
"""Most items that a user can get from the list. It has `SPARE_ITEMS` more."""
MAX_POPULAR_CELLS: Final = 1000
"""Maximum number of items in one response: the number of users times `k`, the number of items for each."""
MAX_PARSED_BODY_BYTES: Final = 2048
"""Longest request body that is parsed here. Parsing a longer one would take an overloaded node too much time."""
REUSE_S: Final = 0.1
"""How long a rendered response is reused. It reports the age that the state will have at the end of this time. So the age is
never too low."""
MAX_CACHED: Final = 64
"""Maximum number of rendered responses that are cached."""

BEHIND_S: Final = 0.01
"""If a request had to wait for longer than this before it was read, the limit on requests in progress is reduced."""
REDUCTION: Final = 0.7
"""While requests wait for longer than `BEHIND_S`, the limit is multiplied by this factor again and again."""
REDUCTION_INTERVAL_S: Final = 0.01
"""Shortest time between two such reductions, because a reduction shows its effect only after some time."""
GROWTH: Final = 50.0
"""Increase of the limit per second while no request waits for longer than `BEHIND_S`."""


class PopularItems:
    """The most popular items, as fetched from this node's replica."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._latest: tuple[Answer, Ranking] | None = None
        """The replica's latest answer with the list. None before the first answer, and after `fetch` has discarded the list."""
        self._fetched_at = 0.0
        self._available: Places = ()
        """The items of the list that were neither hidden nor deleted at `_revision` (`Fallback.revision`)."""
        self._revision: object = None
        self._rendered: dict[tuple[Any, ...], Response] = {}
        """Cached responses without `id`. The key is everything in a request that changes the response."""
        self._rendered_since = 0.0

    async def run(self) -> None:
        """Keep the list up to date until cancelled."""
        while True:
            await self.fetch()
            await trio.sleep(FETCH_INTERVAL_S)

    async def fetch(self) -> None:
        """Fetch the list from the replica. If the replica does not answer in time or is busy, the old list stays. If it refuses
        for another reason, the list is discarded."""
        query, asked = queries.rank(None, LIST_SIZE + SPARE_ITEMS), time.monotonic()
        # Read before the query, so that an item that is hidden meanwhile is noticed.
        fallback = self._fallback()
        revision = None if fallback is None else fallback.revision
        with trio.move_on_after(FETCH_INTERVAL_S):
            answer = await self._backend.query(query, Consistency.ANY, 0, int(FETCH_INTERVAL_S * 1e6), OWN)
            if isinstance(answer, Answer):
                self._latest, self._fetched_at = (answer, queries.decode_ranking(answer.result)), asked
                self._available, self._revision = tuple(range(len(self._latest[1].items))), revision
            elif answer.code != Code.BUSY:
                self._latest = None
            self._rendered.clear()

    def response(self, head: Head, body: bytes) -> Response | None:
        """Returns a response with popular items to a rank request. Returns None if they do not fit the request: it forbids this
        fallback, requires a recent state, restricts the items, asks for too many, or is invalid. Also returns None if this node
        has no list, or cannot fit it to the users (`_places_for`)."""
        if self._latest is None or head.path != INFER_PATH or len(body) > MAX_PARSED_BODY_BYTES:
            return None
        try:
            unpacked = unpack_body(head.headers, body, MAX_PARSED_BODY_BYTES)
            wanted = read_inference(*split_body(head.headers, unpacked), query_string=head.query)
        except HttpError:
            return None
        users, k = len(wanted.users), wanted.parameters.k
        if not _accepts_popular_items(wanted) or k > LIST_SIZE or users * k > MAX_POPULAR_CELLS:
            return None
        latest = self._latest
        rows = self._places_for(wanted.users, k, latest[1].items)
        if rows is None:
            return None
        now = time.monotonic()
        if now - self._rendered_since > REUSE_S or len(self._rendered) >= MAX_CACHED:
            self._rendered.clear()
            self._rendered_since = now
        key = (rows, k, wanted.parameters.ids, wanted.ignored, wanted.outputs)
        rendered = self._rendered.get(key)
        if rendered is None:
            rendered = self._rendered[key] = self._render(wanted, latest, rows, now)
        return _with_identity(rendered, wanted.identity)

    def _fallback(self) -> Fallback | None:
        """Returns None at a witness, which has no model."""
        return getattr(self._backend.current_machine(), "fallback", None)

    def _places_for(self, users: Sequence[Id | None], k: int, items: list[Id]) -> tuple[Places, ...] | None:
        """Returns for each user which `k` of the list's `items` to send. Returns None if too few are left for one of them, or if
        the state must be read and the replica's turn does not end soon."""
        fallback = self._fallback()
        if fallback is None:
            return None
        if fallback.revision is self._revision and not fallback.has_dislikes:
            rows: tuple[Places, ...] | None = (self._available[:k],) * len(users)
        else:
            rows = self._backend.between_turns(lambda: self._read_places(users, k, items))
        if rows is None:
            return None
        is_whole_catalogue = len(items) < LIST_SIZE + SPARE_ITEMS
        needed = min(1, len(items)) if is_whole_catalogue else k
        return rows if all(len(places) >= needed for places in rows) else None

    def _read_places(self, users: Sequence[Id | None], k: int, items: list[Id]) -> tuple[Places, ...] | None:
        """The part of `_places_for` that reads the state."""
        fallback = self._fallback()  # the turn that has just ended may have installed a snapshot
        if fallback is None:
            return None
        if fallback.revision is not self._revision:
            withdrawn = fallback.withdrawn(items)
            self._available = tuple(place for place, item in enumerate(items) if item not in withdrawn)
            self._revision = fallback.revision
        rows = []
        for user in users:
            places = self._available
            if disliked := fallback.disliked(user, items):
                places = tuple(place for place in places if items[place] not in disliked)
            rows.append(places[:k])
        return tuple(rows)

    def _render(self, wanted: Inference, latest: tuple[Answer, Ranking], rows: tuple[Places, ...], now: float) -> Response:
        answer, ranking = latest
        if answer.age is not None:
            age = answer.age + int((now + REUSE_S - self._fetched_at) * 1e6)
            answer = replace(answer, age=age, tier=answer.tier if age <= self._backend.fresh_us else "stale")
        rankings = {places: _part(ranking, places) for places in dict.fromkeys(rows)}
        return response_to(replace(wanted, identity=None), [(answer, rankings[places]) for places in rows], self._backend)


def _part(ranking: Ranking, places: Places) -> Ranking:
    return replace(ranking, items=[ranking.items[place] for place in places], scores=[ranking.scores[place] for place in places])


def _with_identity(rendered: Response, identity: str | None) -> Response:
    """Returns a copy of a response with this `id`, if it is not None."""
    body, headers = rendered.body, dict(rendered.headers)
    if identity is not None:
        first = b'{"id":%b,' % json.dumps(identity).encode()
        body = first + body[1:]
        if HEADER_LENGTH in headers:
            headers[HEADER_LENGTH] = str(int(headers[HEADER_LENGTH]) + len(first) - 1)
    return Response(body, rendered.status, headers, rendered.media_type)


def _accepts_popular_items(wanted: Inference) -> bool:
    """Whether a valid request allows the fallback to popular items, accepts a state of any age, and does not restrict the
    items."""
    parameters = wanted.parameters
    return (
        parameters.fallback
        and parameters.consistency[0] == Consistency.ANY
        and wanted.candidates is None
        and not wanted.exclude
        and not wanted.similar
        and not parameters.exclude_seen
        and not parameters.strict
        and not parameters.min_index
    )


class AdaptiveLimit:
    """A limit on the number of requests in progress. It falls while new requests wait for too long before they are read, and
    grows again afterwards."""

    def __init__(self, highest: int) -> None:
        """`highest`: the initial and highest value of the limit."""
        self._highest = highest
        self._limit = float(highest)
        self._reduced_at = 0.0
        self._updated_at = 0.0

    def allows(self, in_progress: int, waited: float) -> bool:
        """Adjust the limit, and return whether a new request may be handled. `in_progress`: number of other requests in progress
        or queued. `waited`: seconds that the new request waited before it was read.

        A request that waited for longer than `BEHIND_S` is allowed only if there are no others. If there are none, this node's
        requests did not cause the delay, and refusing this one would not help."""
        now = time.monotonic()
        if waited > BEHIND_S:
            if now - self._reduced_at > REDUCTION_INTERVAL_S:
                self._limit = max(1.0, self._limit * REDUCTION)
                self._reduced_at = now
        else:
            self._limit = min(self._highest, self._limit + (now - self._updated_at) * GROWTH)
        self._updated_at = now
        return in_progress < (self._limit if waited <= BEHIND_S else 1)


class Overload:
    """Answers rank requests without computing a ranking while the node is overloaded."""

    def __init__(self, state: ServerState, origins: Origins) -> None:
        self.popular = PopularItems(state.backend) if state.backend.machine == "ranking" else None
        """The most popular items. None if this cluster does not run the ranking model."""
        self._state = state
        self._origins = origins
        self._adaptive_limit = AdaptiveLimit(state.limits.reads + state.limits.queue)
        busy = unavailable(str(state.reads.busy_error()), "busy").response()
        if state.is_distrusted:
            mark_unverified(busy)
        self._refusal = busy.render(keep_alive=True)

    def response(self, head: Head, body: bytes, waited: float, caller: str) -> bytes:
        """Returns a complete response to a rank request if the node is overloaded, and b"" if the request must be handled
        normally. `waited`: seconds that the request waited in the kernel before it was read, or 0 if the node has few
        requests. `caller`: see `RequestSlots`.

        The node is overloaded if its queue of requests is full, or if `AdaptiveLimit` allows no further request. The response
        then contains popular items. Some requests cannot be answered with these. They are refused with status 503 while the queue
        is full, and handled normally otherwise."""
        if head.method != "POST" or not head.path.endswith("/infer"):
            return b""
        reads = self._state.reads
        in_progress = reads.taken + reads.waiting
        if waited > BEHIND_S > time.monotonic() - self._state.ranked_directly_at:
            in_progress += 1  # direct rankings need no slot, but they are what this request has waited for
        if self._adaptive_limit.allows(in_progress, waited) and reads.free > 0:
            return b""
        if caller and reads.owes(caller):
            return b""  # it gets the place of a client that has more
        try:
            self._origins.check(head.headers)
            popular = self.popular_items(head, body)
            if popular is not None:
                if head.query:
                    report_unused(popular, head.query)
                if self._state.is_distrusted:
                    mark_unverified(popular)
                return popular.render(keep_alive=True)
        except Foreign:
            pass  # another site's web page sent the request; it must not get any data
        if reads.free > 0:
            return b""
        self._state.turned_away += 1
        return self._refusal

    def popular_items(self, head: Head, body: bytes) -> Response | None:
        """Returns a response with the most popular items. Returns None if they do not fit the request; see
        `PopularItems.response`."""
        response = None if self.popular is None else self.popular.response(head, body)
        self._state.given_popular += response is not None
        return response
