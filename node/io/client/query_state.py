"""The state of one query to a Raft cluster: which node to ask, when to ask a second one, and which answer to accept.

A slow or unreachable node must not make a query miss its deadline. After `hedge_ms` without an answer the client also asks a node
in another power domain (nodes that lose power together), and uses the first answer (Dean, Barroso: The Tail at Scale, 2013). A
budget limits these hedged requests. A further request does not count against the budget if all nodes asked so far have refused,
are disconnected, or have not answered this client's last heartbeat.

This module does no I/O and reads no clock. `node.io.client.queries` sends the requests and reports the replies.
"""

from __future__ import annotations

import random
from collections.abc import Collection
from typing import Final

from node.io.client.query_types import Ask, Fail, QueryOptions, Step, Wait
from node.io.client.types import BadQuery, Budget, Event, EventHook, QueryResult, code_name
from node.protocol import Answer, Code, Consistency, Query, QueryRefused

_PAUSE_MIN_S: Final = 0.01
_PAUSE_MAX_S: Final = 0.1
"""When all nodes have refused, the client waits for a random time before it asks them again. The longest possible wait is first
`_PAUSE_MIN_S`. It doubles each time, up to `_PAUSE_MAX_S`."""
_NEVER: Final = float("inf")


class RaftQuery:
    """One query to a Raft cluster, as a state machine.

    Call `on_time` at the start, after replies and new connections, and when a `Wait` is over. Execute the step that it returns.
    After an `Ask`, report the result with `on_sent`, `on_full` or `on_all_tried`; each returns the next step. Report replies with
    `on_answer`, `on_refusal` and `on_lost`. All times are in seconds, by one clock."""

    def __init__(self, options: QueryOptions, now: float, budget: Budget, rng: random.Random, events: EventHook) -> None:
        """`budget` limits hedged requests. `rng` draws the waits before nodes are asked again. `events` is called for hedged
        requests and for the fallback to a weaker consistency."""
        self._options = options
        self._budget = budget
        self._rng = rng
        self._events = events
        self._consistency = options.consistency
        """The consistency that the next request asks for. It changes at the fallback."""
        self._deadline = now + options.patience_ms / 1000
        self._fallback_at = _NEVER if options.fallback is None else now + options.fallback_after_ms / 1000
        self._hedge_s = _NEVER if options.hedge_ms is None else max(1, options.hedge_ms) / 1000
        self._hedge_at = _NEVER
        """When the answers that the query waits for count as late."""
        self._hedge_reason: str | None = None
        """Why the next request is a hedged one; None if it is not."""

        self._requests: dict[int, tuple[str, Consistency]] = {}
        """Request number -> node and consistency, for requests in flight."""
        self._first: str | None = None
        """The node that was asked first. An answer from another node is marked as hedged."""
        self._reasons: dict[str, str] = {}
        # In each round, every node is asked at most once.
        self._tried: dict[str, None] = {}
        self._next_round = now
        self._pause = _PAUSE_MIN_S

    # ------------------------------------------------------------------------------------------- replies

    def on_answer(self, number: int, answer: Answer) -> QueryResult | None:
        """Request `number` was answered. Returns the result of the query, or None if the answer comes from too old a state."""
        node, consistency = self._requests.pop(number)
        limit = self._options.max_age_ms * 1000
        if consistency == Consistency.BOUNDED and (answer.age is None or answer.age > limit):
            # The node should have refused. Keep looking for an answer that is recent enough.
            self._reasons[node] = f"the answer has age {answer.age} us; at most {limit} us are allowed"
            return None
        if answer.index < self._options.min_index:
            self._reasons[node] = f"the answer comes from log entry {answer.index}, before {self._options.min_index}"
            return None
        hedged = node != self._first
        return QueryResult(answer.index, answer.chain, answer.age, answer.tier, answer.result, node, hedged, consistency)

    def on_refusal(self, number: int, refusal: QueryRefused) -> None:
        """Request `number` was refused. Raises BadQuery if the query is malformed."""
        node, _ = self._requests.pop(number)
        self._reasons[node] = f"{code_name(refusal.code)}: {refusal.reason}"
        if refusal.code == Code.BAD_QUERY:
            raise BadQuery(refusal.reason, {})

    def on_lost(self, number: int, reason: str) -> None:
        """The connection over which request `number` was sent was lost."""
        node, _ = self._requests.pop(number)
        self._reasons[node] = reason

    # ---------------------------------------------------------------------------------------- next steps

    def on_time(self, now: float, silent: Collection[str]) -> Step:
        """Returns the next step at the time `now`. `silent`: the nodes that are unlikely to answer."""
        fallback = self._options.fallback
        self._hedge_reason = None
        if now >= self._deadline:
            return Fail(self._reasons)
        if fallback is not None and now >= self._fallback_at:
            change = f"{self._consistency.name} -> {fallback.name}"
            self._consistency, self._fallback_at, self._next_round = fallback, _NEVER, now
            self._tried.clear()
            self._events(Event(now, "fallback", None, change))
            return self._ask(now)
        if not self._requests:
            return self._ask(now) if now >= self._next_round else self._wait()
        if now >= self._hedge_at:
            self._hedge_at = now + self._hedge_s
            unreachable = all(node in silent for node, _ in self._requests.values())
            if unreachable or self._budget.take(1, now):
                self._hedge_reason = "a heartbeat is missing" if unreachable else ""
                return self._ask(now)
        return self._wait()

    def on_sent(self, number: int, node: str, now: float) -> Step:
        """The request of the last `Ask` was sent to `node` with this `number`. Returns the next step."""
        self._tried[node] = None
        self._requests[number] = (node, self._consistency)
        self._first = self._first or node
        self._hedge_at = now + self._hedge_s
        if self._hedge_reason is not None:
            self._events(Event(now, "hedge", node, self._hedge_reason))
        return self._wait()

    def on_full(self, node: str, now: float) -> Step:
        """The request could not be sent, because too much is waiting to be sent to `node`. Returns the next step."""
        self._tried[node] = None
        self._reasons[node] = "too much is waiting to be sent to it"
        return self._ask(now)

    def on_all_tried(self, now: float, silent: Collection[str]) -> Step:
        """The request could not be sent, because every connected node has been tried. Returns the next step.

        If no request is in flight, all nodes are tried again after a wait, which doubles each time."""
        if not self._requests:
            self._tried.clear()
            self._next_round = now + self._pause * self._rng.uniform(0.5, 1.0)
            self._pause = min(2 * self._pause, _PAUSE_MAX_S)
        return self._wait()

    def _ask(self, now: float) -> Ask:
        options = self._options
        patience_us = max(1, int((self._deadline - now) * 1e6))
        message = Query(0, int(self._consistency), options.max_age_ms * 1000, patience_us, options.query, 0, options.min_index)
        return Ask(message, self._tried, self._hedge_reason is not None)

    def _wait(self) -> Wait:
        wake = self._hedge_at if self._requests else self._next_round
        return Wait(min(self._deadline, self._fallback_at, wake))
