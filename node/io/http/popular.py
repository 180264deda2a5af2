"""Popular items: an overloaded node answers rank requests with them instead of computing a ranking.

Refused clients retry, at this node or at another, so refusals would make the overload worse. The node fetches the list from its
replica once a second. Sending it takes as little time as refusing the request.
"""

from __future__ import annotations

import json
import time
from dataclasses import replace
from typing import Any, Final

import trio

from node.io.http.calls import Backend, HttpError
from node.io.http.coding import unpack_body
from node.io.http.infer import INFER_PATH, Inference, read_inference, response_to
from node.io.http.tensors import HEADER_LENGTH, split_body
from node.io.http.wire import Head, Response
from node.protocol import Answer, Code, Consistency
from node.ranking import queries
from node.ranking.queries import Ranking
from node.requests.queries import OWN

FETCH_INTERVAL_S: Final = 1.0
"""Time between two fetches of the list."""
LIST_SIZE: Final = 100
"""Number of items in the list."""
MOST_CELLS: Final = 1000
"""Maximum number of items in one response: the number of users times `k`, the number of items for each."""
LONGEST_BODY: Final = 2048
"""Longest request body that is parsed here. Parsing a longer one would take an overloaded node too much time."""
REUSE_S: Final = 0.1
"""How long a rendered response is reused. It reports the age that the state will have at the end of this time. So the age is
never too low."""
MOST_CACHED: Final = 64
"""Maximum number of rendered responses that are cached."""


class PopularItems:
    """The most popular items, as fetched from this node's replica."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._latest: tuple[Answer, Ranking] | None = None
        """The replica's latest answer with the list. None before the first answer, and after `fetch` has discarded the list."""
        self._fetched_at = 0.0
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
        query, asked = queries.rank(None, LIST_SIZE), time.monotonic()
        with trio.move_on_after(FETCH_INTERVAL_S):
            answer = await self._backend.query(query, Consistency.ANY, 0, int(FETCH_INTERVAL_S * 1e6), OWN)
            if isinstance(answer, Answer):
                self._latest, self._fetched_at = (answer, queries.decode_ranking(answer.result)), asked
            elif answer.code != Code.BUSY:
                self._latest = None
            self._rendered.clear()

    def response(self, head: Head, body: bytes) -> Response | None:
        """Returns a response with popular items to a rank request. Returns None if they do not fit the request: it forbids this
        fallback, requires a recent state, restricts the items, asks for too many, or is invalid. Also returns None if this node
        has no list."""
        if self._latest is None or head.path != INFER_PATH or len(body) > LONGEST_BODY:
            return None
        try:
            wanted = read_inference(*split_body(head.headers, unpack_body(head.headers, body, LONGEST_BODY)))
        except HttpError:
            return None
        users, k = len(wanted.users), wanted.parameters.k
        if not _accepts_popular_items(wanted) or k > LIST_SIZE or users * k > MOST_CELLS:
            return None
        now = time.monotonic()
        if now - self._rendered_since > REUSE_S or len(self._rendered) >= MOST_CACHED:
            self._rendered.clear()
            self._rendered_since = now
        key = (users, k, wanted.parameters.ids, wanted.ignored, wanted.outputs)
        rendered = self._rendered.get(key)
        if rendered is None:
            rendered = self._rendered[key] = self._render(wanted, self._latest, now)
        return _with_identity(rendered, wanted.identity)

    def _render(self, wanted: Inference, latest: tuple[Answer, Ranking], now: float) -> Response:
        answer, ranking = latest
        if answer.age is not None:
            age = answer.age + int((now + REUSE_S - self._fetched_at) * 1e6)
            answer = replace(answer, age=age, tier=answer.tier if age <= self._backend.fresh_us else "stale")
        k = wanted.parameters.k
        ranking = replace(ranking, items=ranking.items[:k], scores=ranking.scores[:k])
        rows = [(answer, ranking)] * len(wanted.users)
        return response_to(replace(wanted, identity=None), rows, self._backend)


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
        and not parameters.exclude_seen
        and not parameters.strict
        and not parameters.min_index
    )
