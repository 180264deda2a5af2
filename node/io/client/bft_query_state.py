"""The state of one query to a BFT cluster: which nodes to ask, and which answer to accept.

An answer is accepted once `need` nodes have given the same one. `need` is one more than the number of nodes that may be
Byzantine, so at least one honest node has given it. Two answers are the same if they have the same result, from the state after
the same log entry. Nodes apply the log at different speeds, so two honest nodes may answer from different entries. The client
then asks all nodes to answer from the state right after one particular entry (`node.requests.pinned_queries`).

This module does no I/O and reads no clock. `node.io.client.queries` sends the requests and reports the replies.
"""

from __future__ import annotations

import random
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Any, Final

from node.io.client.query_types import Ask, Fail, QueryOptions, Step, Wait
from node.io.client.types import BadQuery, Budget, Event, EventHook, QueryResult, code_name
from node.protocol import Answer, Code, Consistency, Query, QueryRefused
from node.requests.pinned_queries import HOLD, Lead, TargetEntry

_PAUSE_MIN_S: Final = 0.002
_PAUSE_MAX_S: Final = 0.02
"""Bounds of the wait before nodes are asked again."""
_SLOW_S: Final = 0.25
"""An answer counts as late after this time, unless the option `hedge_ms` sets another one."""
_PINNED_S: Final = HOLD / 1e6
"""Nodes that are asked to answer from one particular log entry may take this much longer."""
_NEVER: Final = float("inf")


@dataclass(slots=True)
class Request:
    """A request in flight. If it is `late`, the query no longer waits for its answer, but still accepts it."""

    node: str
    consistency: Consistency
    sent_at: float
    entry: int
    """The log entry from whose state the node should answer, or 0 if any state will do."""
    late: bool = False


class BftQuery:
    """One query to a BFT cluster, as a state machine.

    Call `on_time` at the start, after replies and new connections, and when a `Wait` is over. Execute the step that it returns.
    After an `Ask`, report the result with `on_sent`, `on_full` or `on_all_tried`; each returns the next step. Report replies with
    `on_answer`, `on_refusal` and `on_lost`. All times are in seconds, by one clock."""

    def __init__(
        self,
        need: int,
        options: QueryOptions,
        now: float,
        budget: Budget,
        rng: random.Random,
        events: EventHook,
        leads: Mapping[Consistency, Lead],
    ) -> None:
        """`need`: how many nodes must give the same answer. `budget` limits hedged requests, which are sent because an answer is
        late. `rng` draws the waits before nodes are asked again. `events` is called for hedged requests and for the fallback to a
        weaker consistency. If the first answers come from different log entries, all nodes are asked to answer from one later
        entry. `leads` says how many entries later, for each consistency. All queries of a client share these numbers."""
        self._need = need
        self._options = options
        self._budget = budget
        self._rng = rng
        self._events = events
        self._leads = leads

        self._consistency = options.consistency
        """The consistency that the next request asks for. It changes at the fallback."""
        self._deadline = now + options.patience_ms / 1000
        self._fallback_at = _NEVER if options.fallback is None else now + options.fallback_after_ms / 1000
        # A node that does not answer may be Byzantine. So the client stops waiting for slow nodes even if hedging is off.
        self._slow_s = _SLOW_S if options.hedge_ms is None else max(1, options.hedge_ms) / 1000
        self._next_check = now + self._slow_s
        """When to look for late answers again."""

        self._requests: dict[int, Request] = {}
        """Request number -> request in flight."""
        self._in_time = 0
        """Number of requests in flight that are not late and ask for `_consistency`."""
        self._hedging = False
        """Whether any answer has been late."""
        self._first: list[str] = []
        """The nodes that were asked first. An answer from another node is marked as hedged."""

        self._answers = Answers(need)
        self._best_count = 0
        """How many nodes gave the most frequent answer."""
        self._reasons: dict[str, str] = {}
        self._malformed: dict[str, None] = {}
        """The nodes that called the query malformed."""

        # In each round, every node is asked at most once.
        self._tried: dict[str, None] = {}
        self._next_round = now
        self._pause = _PAUSE_MIN_S
        self._answers_in_round = 0
        self._target = TargetEntry(need, leads[self._consistency])
        """Chooses `_entry`."""
        self._entry = 0
        """Nodes are asked to answer from the state right after this log entry. 0: from any state."""

    # ------------------------------------------------------------------------------------------- replies

    def on_answer(self, number: int, answer: Answer) -> QueryResult | None:
        """Request `number` was answered. Returns the result of the query if enough nodes have given the same answer, else None.

        Equal answers can differ in age and tier. The result has their highest age, or None if one of them has no age. Its tier is
        `stale` if one of them is stale. Its `node` is one of the nodes that gave them."""
        request = self._requests.pop(number)
        self._target.heard(request.node, answer.index, request.entry)
        self._answers_in_round += 1
        limit = self._options.max_age_ms * 1000
        if request.consistency == Consistency.BOUNDED and (answer.age is None or answer.age > limit):
            self._reasons[request.node] = f"the answer has age {answer.age} us; at most {limit} us are allowed"
            return None
        result = self._answers.add(request.node, request.consistency, answer)
        if result is None:
            self._reasons[request.node] = f"too few nodes gave the same answer (from entry {answer.index})"
        else:
            result.hedged = result.node not in self._first
        return result

    def on_refusal(self, number: int, refusal: QueryRefused) -> None:
        """Request `number` was refused. Raises BadQuery if enough nodes have called the query malformed."""
        node = self._requests.pop(number).node
        self._reasons[node] = f"{code_name(refusal.code)}: {refusal.reason}"
        if refusal.code == Code.BAD_QUERY:
            self._malformed[node] = None
            if len(self._malformed) >= self._need:
                raise BadQuery(refusal.reason, {})

    def on_lost(self, number: int, reason: str) -> None:
        """The connection over which request `number` was sent was lost."""
        self._reasons[self._requests.pop(number).node] = reason

    # ---------------------------------------------------------------------------------------- next steps

    def on_time(self, now: float, silent: Collection[str]) -> Step:
        """Returns the next step at the time `now`. `silent`: the nodes that are unlikely to answer."""
        if now >= self._deadline:
            return Fail(self._reasons)
        fallback = self._options.fallback
        if fallback is not None and now >= self._fallback_at:
            change = f"{self._consistency.name} -> {fallback.name}"
            self._consistency, self._fallback_at, self._next_round = fallback, _NEVER, now
            self._tried.clear()
            self._target.lead = self._leads[fallback]
            self._entry = self._target.entry() if self._target.differ() else 0
            self._events(Event(now, "fallback", None, change))
        self._mark_late(now, silent)
        self._in_time = sum(request.consistency == self._consistency and not request.late for request in self._requests.values())
        self._best_count = self._answers.most(self._consistency)
        return self._next_step(now)

    def on_sent(self, number: int, node: str, now: float) -> Step:
        """The request of the last `Ask` was sent to `node` with this `number`. Returns the next step."""
        self._tried[node] = None
        self._requests[number] = Request(node, self._consistency, now, self._entry)
        self._in_time += 1
        if self._hedging:
            self._events(Event(now, "hedge", node, "an answer is late"))
        elif len(self._first) < self._need:
            self._first.append(node)
        return self._next_step(now)

    def on_full(self, node: str, now: float) -> Step:
        """The request could not be sent, because too much is waiting to be sent to `node`. Returns the next step."""
        self._tried[node] = None
        self._reasons[node] = "too much is waiting to be sent to it"
        return self._next_step(now)

    def on_all_tried(self, now: float, silent: Collection[str]) -> Step:
        """The request could not be sent, because every connected node has been tried. Returns the next step.

        If the requests in flight cannot bring enough equal answers any more, a new round begins after a wait. In it, the nodes
        without a request in flight are asked again. While fewer than `need` nodes answer in a round, the wait before the next
        round doubles."""
        if not self._lacks_requests():
            return self._wait()
        enough = self._answers_in_round >= self._need
        self._pause = _PAUSE_MIN_S if enough else min(2 * self._pause, _PAUSE_MAX_S)
        self._next_round = now + self._pause * self._rng.uniform(0.5, 1.0)
        self._begin_round()
        return self.on_time(now, silent)

    def _begin_round(self) -> None:
        self._tried = {request.node: None for request in self._requests.values()}
        self._entry = self._target.entry()
        self._answers_in_round = 0

    def unanswered(self, now: float) -> list[str]:
        """Returns the node of each request that has been unanswered for too long. A node can occur several times."""
        return [
            request.node
            for request in self._requests.values()
            if now - request.sent_at >= (self._slow_s if request.late else self._slow_s + _PINNED_S)
        ]

    def _mark_late(self, now: float, silent: Collection[str]) -> None:
        """Mark requests to silent nodes as late. Also mark requests that take too long, as far as the budget allows."""
        check = now >= self._next_check
        patience = self._slow_s + _PINNED_S if self._entry else self._slow_s
        for request in self._requests.values():
            slow = check and now - request.sent_at >= patience
            if not request.late and (request.node in silent or (slow and self._budget.take(1, now))):
                request.late = self._hedging = True
        if check:
            self._next_check = now + self._slow_s

    def _lacks_requests(self) -> bool:
        """Whether more nodes must be asked: there would be too few equal answers even if all requests in flight brought the most
        frequent one. Late requests do not count."""
        return self._best_count + self._in_time < self._need

    def _next_step(self, now: float) -> Step:
        """Returns an `Ask` if another request is needed now, else a `Wait`. If one particular entry is asked for, all nodes are
        asked."""
        if not self._entry and self._target.differ():
            # While the log grows, every further node would answer from yet another entry. So begin a round in which all nodes are
            # asked for the same entry.
            self._begin_round()
        if now < self._next_round or not (self._entry or self._lacks_requests()):
            return self._wait()
        patience_us = max(1, int((self._deadline - now) * 1e6))
        max_age_us = self._options.max_age_ms * 1000
        options = self._options
        message = Query(0, int(self._consistency), max_age_us, patience_us, options.query, self._entry, options.min_index)
        return Ask(message, self._tried, self._hedging)

    def _wait(self) -> Wait:
        return Wait(
            min(
                self._deadline,
                self._fallback_at,
                self._next_check if self._in_time else _NEVER,
                self._next_round if self._lacks_requests() else _NEVER,
            )
        )


class Answers:
    """The answers to one query, and which nodes gave each of them.

    An answer counts for the consistency that its node was asked for, and for weaker ones. So after a fallback to a weaker
    consistency, the earlier answers still count."""

    def __init__(self, need: int) -> None:
        """`need`: how many nodes must give the same answer."""
        self._need = need
        self._given: dict[tuple[Any, ...], dict[str, tuple[Consistency, Answer]]] = {}
        """(index, hash of the log up to there, result) -> node -> (consistency, answer)."""

    def add(self, node: str, consistency: Consistency, answer: Answer) -> QueryResult | None:
        """Add the answer of a node that was asked for `consistency`. Returns the result once enough nodes have given the same
        answer, else None."""
        same = self._given.setdefault((answer.index, answer.chain, answer.result), {})
        if node not in same or same[node][0] <= consistency:
            same[node] = (consistency, answer)
        for level in (Consistency.LINEARIZABLE, Consistency.BOUNDED, Consistency.ANY):
            if _count(same, level) >= self._need:
                return _combined(same, level)
        return None

    def most(self, consistency: Consistency) -> int:
        """Returns how many nodes gave the most frequent answer. Counts only nodes that were asked for `consistency` or a stronger
        one."""
        return max((_count(same, consistency) for same in self._given.values()), default=0)


def _count(same: dict[str, tuple[Consistency, Answer]], level: Consistency) -> int:
    """Returns how many of the nodes in `same` were asked for the consistency `level` or a stronger one."""
    return sum(given >= level for given, _ in same.values())


def _combined(same: dict[str, tuple[Consistency, Answer]], level: Consistency) -> QueryResult:
    """Returns one result for the equal answers of the nodes that were asked for the consistency `level` or a stronger one."""
    matching = {node: answer for node, (given, answer) in same.items() if given >= level}
    node, answer = next(iter(matching.items()))
    ages = [other.age for other in matching.values()]
    known = [age for age in ages if age is not None]
    age = max(known) if len(known) == len(ages) else None
    tier = "fresh" if all(other.tier == "fresh" for other in matching.values()) else "stale"
    return QueryResult(answer.index, answer.chain, age, tier, answer.result, node, False, level)
