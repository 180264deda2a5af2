"""The state of one query: which nodes to ask, when to ask more, and which answer to accept.

This module does no I/O and reads no clock. `node.io.client.queries` sends the requests and reports the replies.
"""

import random
from abc import abstractmethod
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Any, Final

from node.io.client.types import BadQuery, Budget, Event, EventHook, QueryResult, code_name
from node.protocol import Answer, Code, Consistency, Query, QueryRefused
from node.requests.pinned_queries import HOLD_US, Lead, TargetEntry

_RAFT_PAUSE_MIN_S: Final = 0.01
_RAFT_PAUSE_MAX_S: Final = 0.1
"""When all nodes have refused, the client waits for a random time before it asks them again. The longest possible wait is first
`_RAFT_PAUSE_MIN_S`. It doubles each time, up to `_RAFT_PAUSE_MAX_S`, or more if all nodes are slow."""
_NEVER: Final = float("inf")

_BFT_PAUSE_MIN_S: Final = 0.002
_BFT_PAUSE_MAX_S: Final = 0.02
"""The same bounds in a BFT cluster."""
_SLOW_S: Final = 0.25
"""An answer counts as late after this time, unless the option `hedge_ms` sets another one."""
_PINNED_S: Final = HOLD_US / 1e6
"""Nodes that are asked to answer from one particular log entry may take this much longer."""


@dataclass(slots=True)
class QueryOptions:
    """The arguments of `Client.query`, which explains them."""

    query: bytes
    """The encoded query for the replicated state machine on the nodes."""
    consistency: Consistency
    max_age_ms: int
    timeout_ms: int
    hedge_ms: int | None
    fallback: Consistency | None = None
    fallback_after_ms: int = 0
    min_index: int = 0
    began: float | None = None
    """When `timeout_ms` began to run, if that was before this query."""

    def deadline(self, now: float) -> float:
        """Returns when a query that is started now must end."""
        return (now if self.began is None else self.began) + self.timeout_ms / 1000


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


type QueryStep = Ask | Wait | Fail
"""What the caller must do next."""


class QueryState:
    """One query, as a state machine. `RaftQuery` and `BftQuery` decide what is asked when, and which answer is accepted.

    Call `on_time` at the start, after replies and new connections, and when a `Wait` is over. Execute the step that it returns.
    After an `Ask`, report the result with `on_sent`, `on_full` or `on_all_tried`; each returns the next step. Report replies with
    `on_answer`, `on_refusal` and `on_lost`. All times are in seconds, by one clock."""

    def __init__(
        self, options: QueryOptions, now: float, budget: Budget, rng: random.Random, events: EventHook, usual_s: float
    ) -> None:
        """`budget` limits hedged requests, which are sent because an answer is late. `rng` draws the waits before nodes are asked
        again. `events` is called for hedged requests and for the fallback to a weaker consistency. `usual_s`: how long the
        quickest nodes take for an answer at present."""
        self._options = options
        # Beyond half of the caller's patience, a second node would have less time than the first one had.
        self._shortest_wait_s = min(2 * usual_s, options.timeout_ms / 2000)
        """No answer is late before this time. If all nodes are slow, asking more of them would only add to their load."""
        self._budget = budget
        self._rng = rng
        self._events = events
        self._consistency = options.consistency
        """The consistency that the next request asks for. It changes at the fallback."""
        self._deadline = options.deadline(now)
        self._fallback_at = _NEVER if options.fallback is None else now + options.fallback_after_ms / 1000
        self._reasons: dict[str, str] = {}
        self._tried: dict[str, None] = {}
        """The nodes that were asked in this round. In each round, every node is asked at most once."""
        self._next_round = now

    @abstractmethod
    def on_answer(self, number: int, answer: Answer) -> QueryResult | None:
        """Request `number` was answered. Returns the result of the query once there is one."""

    @abstractmethod
    def on_refusal(self, number: int, refusal: QueryRefused) -> None:
        """Request `number` was refused. Raises BadQuery if the query is known to be malformed."""

    @abstractmethod
    def on_lost(self, number: int, reason: str) -> None:
        """The connection over which request `number` was sent was lost."""

    @abstractmethod
    def on_time(self, now: float, silent: Collection[str]) -> QueryStep:
        """Returns the next step at the time `now`. `silent`: the nodes that are unlikely to answer."""

    @abstractmethod
    def on_sent(self, number: int, node: str, now: float) -> QueryStep:
        """The request of the last `Ask` was sent to `node` with this `number`."""

    @abstractmethod
    def on_all_tried(self, now: float, silent: Collection[str]) -> QueryStep:
        """The request could not be sent, because every connected node has been tried."""

    def on_full(self, node: str, now: float) -> QueryStep:
        """The request could not be sent, because too much is waiting to be sent to `node`."""
        self._tried[node] = None
        self._reasons[node] = "too much is waiting to be sent to it"
        return self._ask(now)

    @abstractmethod
    def _ask(self, now: float) -> QueryStep:
        """Returns the step that asks one more node, if the query needs that now."""

    def _fall_back(self, fallback: Consistency, now: float) -> None:
        """Begin a new round with a weaker consistency."""
        change = f"{self._consistency.name} -> {fallback.name}"
        self._consistency, self._fallback_at, self._next_round = fallback, _NEVER, now
        self._tried.clear()
        self._events(Event(now, "fallback", None, change))


class RaftQuery(QueryState):
    """One query to a Raft cluster.

    A slow or unreachable node must not make a query miss its deadline. After `hedge_ms` without an answer the client also asks a
    node in another power domain, and uses the first answer (Dean, Barroso: The Tail at Scale, 2013). A budget limits these hedged
    requests. A further request does not count against the budget if all nodes asked so far have refused, are disconnected, or
    have not answered this client's last heartbeat."""

    def __init__(
        self, options: QueryOptions, now: float, budget: Budget, rng: random.Random, events: EventHook, usual_s: float = 0.0
    ) -> None:
        super().__init__(options, now, budget, rng, events, usual_s)
        asked_s = _NEVER if options.hedge_ms is None else max(1, options.hedge_ms) / 1000
        self._hedge_s = max(asked_s, self._shortest_wait_s)
        self._hedge_at = _NEVER
        """When the answers that the query waits for count as late."""
        self._hedge_reason: str | None = None
        """Why the next request is a hedged one; None if it is not."""

        self._requests: dict[int, tuple[str, Consistency]] = {}
        """Request number -> node and consistency, for requests in flight."""
        self._first: str | None = None
        """The node that was asked first. An answer from another node is marked as hedged."""
        self._pause = _RAFT_PAUSE_MIN_S

    # ------------------------------------------------------------------------------------------- replies

    def on_answer(self, number: int, answer: Answer) -> QueryResult | None:
        """The first answer counts, unless it comes from too old a state."""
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
        node, _ = self._requests.pop(number)
        self._reasons[node] = f"{code_name(refusal.code)}: {refusal.reason}"
        if refusal.code == Code.BAD_QUERY:
            raise BadQuery(refusal.reason, {})

    def on_lost(self, number: int, reason: str) -> None:
        node, _ = self._requests.pop(number)
        self._reasons[node] = reason

    # ---------------------------------------------------------------------------------------- next steps

    def on_time(self, now: float, silent: Collection[str]) -> QueryStep:
        fallback = self._options.fallback
        self._hedge_reason = None
        if now >= self._deadline:
            return Fail(self._reasons)
        if fallback is not None and now >= self._fallback_at:
            self._fall_back(fallback, now)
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

    def on_sent(self, number: int, node: str, now: float) -> QueryStep:
        self._tried[node] = None
        self._requests[number] = (node, self._consistency)
        self._first = self._first or node
        self._hedge_at = now + self._hedge_s
        if self._hedge_reason is not None:
            self._events(Event(now, "hedge", node, self._hedge_reason))
        return self._wait()

    def on_all_tried(self, now: float, silent: Collection[str]) -> QueryStep:
        """If no request is in flight, all nodes are tried again after a wait, which doubles each time."""
        if not self._requests:
            self._tried.clear()
            self._next_round = now + self._pause * self._rng.uniform(0.5, 1.0)
            self._pause = min(2 * self._pause, max(_RAFT_PAUSE_MAX_S, self._shortest_wait_s))
        return self._wait()

    def _ask(self, now: float) -> Ask:
        options = self._options
        timeout_us = max(1, int((self._deadline - now) * 1e6))
        message = Query(0, int(self._consistency), options.max_age_ms * 1000, timeout_us, options.query, 0, options.min_index)
        return Ask(message, self._tried, self._hedge_reason is not None)

    def _wait(self) -> Wait:
        wake = self._hedge_at if self._requests else self._next_round
        return Wait(min(self._deadline, self._fallback_at, wake))


@dataclass(slots=True)
class Request:
    """A request in flight. If it is `late`, the query no longer waits for its answer, but still accepts it."""

    node: str
    consistency: Consistency
    sent_at: float
    entry: int
    """The log entry from whose state the node should answer, or 0 if any state will do."""
    late: bool = False


class BftQuery(QueryState):
    """One query to a BFT cluster.

    An answer is accepted once `need` nodes have given the same one. `need` is one more than the number of nodes that may be
    Byzantine, so at least one honest node has given it. Two answers are the same if they have the same result, from the state
    after the same log entry. Nodes apply the log at different speeds, so two honest nodes may answer from different entries. The
    client then asks all nodes to answer from the state right after one particular entry (`node.requests.pinned_queries`)."""

    def __init__(
        self,
        need: int,
        options: QueryOptions,
        now: float,
        budget: Budget,
        rng: random.Random,
        events: EventHook,
        leads: Mapping[Consistency, Lead],
        usual_s: float = 0.0,
    ) -> None:
        """`need`: how many nodes must give the same answer. If the first answers come from different log entries, all nodes are
        asked to answer from one later entry. `leads` says how many entries later, for each consistency. All queries of a client
        share these numbers."""
        super().__init__(options, now, budget, rng, events, usual_s)
        self._need = need
        self._leads = leads
        # A node that does not answer may be Byzantine. So the client stops waiting for slow nodes even if hedging is off.
        asked_s = _SLOW_S if options.hedge_ms is None else max(1, options.hedge_ms) / 1000
        self._slow_s = max(asked_s, self._shortest_wait_s)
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
        self._malformed: dict[str, None] = {}
        """The nodes that called the query malformed."""

        self._pause = _BFT_PAUSE_MIN_S
        self._answers_in_round = 0
        self._target = TargetEntry(need, leads[self._consistency])
        """Chooses `_entry`."""
        self._entry = 0
        """Nodes are asked to answer from the state right after this log entry. 0: from any state."""

    def change_committee(self, need: int, now: float) -> None:
        """Forget all replies so far, and ask the new committee, of which `need` members must agree."""
        self._need = need
        self._answers = Answers(need)
        self._malformed.clear()
        self._target = TargetEntry(need, self._leads[self._consistency])
        self._entry = 0
        self._tried = {request.node: None for request in self._requests.values()}
        self._next_round = now

    # ------------------------------------------------------------------------------------------- replies

    def on_answer(self, number: int, answer: Answer) -> QueryResult | None:
        """Returns the result of the query if enough nodes have given the same answer, else None.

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
        """Raises BadQuery if enough nodes have called the query malformed."""
        node = self._requests.pop(number).node
        self._reasons[node] = f"{code_name(refusal.code)}: {refusal.reason}"
        if refusal.code == Code.BAD_QUERY:
            self._malformed[node] = None
            if len(self._malformed) >= self._need:
                raise BadQuery(refusal.reason, {})

    def on_lost(self, number: int, reason: str) -> None:
        self._reasons[self._requests.pop(number).node] = reason

    # ---------------------------------------------------------------------------------------- next steps

    def on_time(self, now: float, silent: Collection[str]) -> QueryStep:
        if now >= self._deadline:
            return Fail(self._reasons)
        fallback = self._options.fallback
        if fallback is not None and now >= self._fallback_at:
            self._fall_back(fallback, now)
            self._target.lead = self._leads[fallback]
            self._entry = self._target.entry() if self._target.differ() else 0
        self._mark_late(now, silent)
        self._in_time = sum(request.consistency == self._consistency and not request.late for request in self._requests.values())
        self._best_count = self._answers.most(self._consistency)
        return self._ask(now)

    def on_sent(self, number: int, node: str, now: float) -> QueryStep:
        self._tried[node] = None
        self._requests[number] = Request(node, self._consistency, now, self._entry)
        self._in_time += 1
        if self._hedging:
            self._events(Event(now, "hedge", node, "an answer is late"))
        elif len(self._first) < self._need:
            self._first.append(node)
        return self._ask(now)

    def on_all_tried(self, now: float, silent: Collection[str]) -> QueryStep:
        """If the requests in flight cannot bring enough equal answers any more, a new round begins after a wait. In it, the nodes
        without a request in flight are asked again. While fewer than `need` nodes answer in a round, the wait before the next
        round doubles."""
        if not self._lacks_requests():
            return self._wait()
        enough = self._answers_in_round >= self._need
        self._pause = _BFT_PAUSE_MIN_S if enough else min(2 * self._pause, max(_BFT_PAUSE_MAX_S, self._shortest_wait_s))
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
        timeout = self._slow_s + _PINNED_S if self._entry else self._slow_s
        for request in self._requests.values():
            slow = check and now - request.sent_at >= timeout
            if not request.late and (request.node in silent or (slow and self._budget.take(1, now))):
                request.late = self._hedging = True
        if check:
            self._next_check = now + self._slow_s

    def _lacks_requests(self) -> bool:
        """Whether more nodes must be asked: there would be too few equal answers even if all requests in flight brought the most
        frequent one. Late requests do not count."""
        return self._best_count + self._in_time < self._need

    def _ask(self, now: float) -> QueryStep:
        """Returns an `Ask` if another request is needed now, else a `Wait`. If one particular entry is asked for, all nodes are
        asked."""
        if not self._entry and self._target.differ():
            # While the log grows, every further node would answer from yet another entry. So begin a round in which all nodes are
            # asked for the same entry.
            self._begin_round()
        if now < self._next_round or not (self._entry or self._lacks_requests()):
            return self._wait()
        timeout_us = max(1, int((self._deadline - now) * 1e6))
        max_age_us = self._options.max_age_ms * 1000
        options = self._options
        message = Query(0, int(self._consistency), max_age_us, timeout_us, options.query, self._entry, options.min_index)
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
