"""Decides when a node is overloaded, and then answers rank requests with popular items, or refuses them.

Both happen before the request is handled, and take a tenth of the time of a computed ranking. A node is overloaded if the number
of requests in progress reaches a limit. The limit falls when new requests have to wait in the kernel before the node reads
them."""

from __future__ import annotations

import time
from typing import Final

from node.io.config.config import BFT
from node.io.http.calls import ServerState, mark_unverified, unavailable
from node.io.http.origin import Foreign, Origins
from node.io.http.popular import PopularItems
from node.io.http.wire import Head, Response

BEHIND_S: Final = 0.01
"""If a request had to wait for longer than this before it was read, the limit on requests in progress is reduced."""
REDUCTION: Final = 0.7
"""While requests wait for longer than `BEHIND_S`, the limit is multiplied by this factor again and again."""
REDUCTION_INTERVAL_S: Final = 0.01
"""Shortest time between two such reductions, because a reduction shows its effect only after some time."""
GROWTH: Final = 50.0
"""Increase of the limit per second while no request waits for longer than `BEHIND_S`."""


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
        if state.backend.protocol == BFT:
            mark_unverified(busy)
        self._refusal = busy.render(keep_alive=True)

    def response(self, head: Head, body: bytes, waited: float, caller: str) -> bytes:
        """Returns a complete response to a rank request if the node is overloaded, and b"" if the request must be handled
        normally. `waited`: seconds that the request waited in the kernel before it was read. `caller`: see `RequestSlots`.

        The node is overloaded if its queue of requests is full, or if `AdaptiveLimit` allows no further request. The response
        then contains popular items. Some requests cannot be answered with these. They are refused with status 503 while the queue
        is full, and handled normally otherwise."""
        if head.method != "POST" or not head.path.endswith("/infer"):
            return b""
        reads = self._state.reads
        if self._adaptive_limit.allows(reads.taken + reads.waiting, waited) and reads.free > 0:
            return b""
        if caller and reads.owes(caller):
            return b""  # it gets the place of a client that has more
        try:
            self._origins.check(head.headers)
            popular = self.popular_items(head, body)
            if popular is not None:
                if self._state.backend.protocol == BFT:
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
