"""Simulates users who retry, and nodes with limited capacity, on virtual time. Shows why an outage can continue after the power
is back.

The nodes answer queries with `node.requests.queries.QueryScheduler`, the code that real nodes use. There is no log, and the
network is only a fixed delay. So a run is fast, and thousands of runs can be compared (`sweep.py`). All times are in
microseconds. Start with `Crowd.run`.
"""

import random
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from heapq import heappop, heappush
from typing import Any, Final

from node.effects import Effects
from node.protocol import Answer, Consistency, Query
from node.requests.queries import QueryScheduler
from node.settings import Settings
from sim.workload.retries import Budget, Users

HOP_US: Final = 500
"""Network delay in microseconds, in each direction."""
CHEAP: Final = b"cheap"
"""A query that an overloaded node may answer in place of the original one, because it takes less time."""
MILLION: Final = 1_000_000


@dataclass(slots=True, frozen=True)
class Trigger:
    """The event that starts the outage: for some time, some nodes have no power, or all nodes lose part of their capacity."""

    at: int
    lasts: int
    dark: int = 0
    """Number of nodes without power. After a restart they are slower for the time `Settings.cold`."""
    loss: float = 0.0
    """The share of its capacity that every node loses."""


@dataclass(slots=True)
class Second:
    """The counts of one simulated second. `asked`: how many requests users began in it."""

    asked: int = 0
    in_time: int = 0
    """How many of these were answered within the user's timeout, counted from the first attempt."""
    sent: int = 0
    """How many requests were sent in this second, including retries."""


@dataclass(slots=True, eq=False)
class _Request:
    began: int
    attempts: int = 0
    answered: bool = False


class _Model:
    """A `node.requests.queries.Queryable` without data, because only the timing matters here."""

    applied_index = 0
    chain = b""

    def query(self, query: bytes) -> bytes:
        return query

    def cheaper(self, query: bytes) -> bytes | None:
        return CHEAP

    def queries_a_turn(self) -> int | None:
        return None

    def query_together(self, queries: Iterator[bytes]) -> list[bytes]:
        return []


class _Node:
    """`queries` has the queue of queries. `dark`: the node has no power. `due`: when `Crowd._answer` is called next."""

    __slots__ = ("dark", "due", "effects", "queries")

    def __init__(self, settings: Settings) -> None:
        # The large numbers have no effect here: they are for queries that need a quorum, and for the age of the state.
        self.queries = QueryScheduler(settings.queries_in_queue, 1 << 60, 1 << 60, 0, settings)
        self.effects = Effects()
        self.due = 0
        self.dark = False


@dataclass(slots=True, kw_only=True)
class Crowd:
    """One simulation run. After `run` has returned, `seconds` contains the counts for each second."""

    users: Users
    settings: Settings
    nodes: int = 3
    trigger: Trigger | None = None
    seed: int = 1
    seconds: list[Second] = field(default_factory=list)
    _queue: list[tuple[int, int, Callable[..., None], Any]] = field(default_factory=list)
    """Future events as a heap: (time, number, function, its argument). The number keeps events of the same time in order."""
    _number: int = 0
    _now: int = 0
    _nodes: list[_Node] = field(default_factory=list)
    _attempts: dict[int, tuple[_Request, int]] = field(default_factory=dict)
    """Number of a query -> (the user's request, when the query was sent)."""

    def run(self, seconds: int) -> list[Second]:
        """Simulate this many seconds. Returns the counts for each second."""
        rng = random.Random(self.seed)
        self.seconds = [Second() for _ in range(seconds)]
        self._nodes = [_Node(self.settings) for _ in range(self.nodes)]
        budget = Budget(self.users.retry_ratio)
        end = seconds * MILLION
        at = 0.0
        while at < end:
            self._schedule(int(at), self._send_request, (_Request(int(at)), rng, budget))
            at += rng.expovariate(self.users.per_s) * MILLION
        if self.trigger is not None:
            self._schedule(self.trigger.at, self._begin_outage, None)
            self._schedule(self.trigger.at + self.trigger.lasts, self._end_outage, None)
        queue = self._queue
        while queue and queue[0][0] < end:
            self._now, _, what, about = heappop(queue)
            what(about)
        return self.seconds

    def _schedule(self, when: int, what: Callable[..., None], about: Any) -> None:
        self._number += 1
        heappush(self._queue, (when, self._number, what, about))

    # The outage

    def _begin_outage(self, _: None) -> None:
        assert self.trigger is not None
        for node in self._nodes[: self.trigger.dark]:
            node.dark = True
        if self.trigger.loss:
            self._set_pace(round(self.settings.model / (1 - self.trigger.loss)))

    def _set_pace(self, model: int) -> None:
        """Make every node need `model` microseconds for an answer."""
        for node in self._nodes:
            node.queries.settings = replace(self.settings, model=model)

    def _end_outage(self, _: None) -> None:
        self._set_pace(self.settings.model)
        for place, node in enumerate(self._nodes):
            if node.dark:
                node = self._nodes[place] = _Node(self.settings)
                node.queries.warm_at = self._now + self.settings.cold

    # Users

    def _send_request(self, about: tuple[_Request, random.Random, Budget]) -> None:
        """Send a request for the first time, or again after a timeout if it has no answer and the limits allow a retry."""
        request, rng, budget = about
        users = self.users
        second = self._now // MILLION
        if request.answered:
            return
        if not request.attempts:
            self.seconds[second].asked += 1
            budget.earn()
        elif request.attempts > users.retries or not budget.take():
            return
        request.attempts += 1
        self.seconds[second].sent += 1
        # Clients know which nodes have no power, because their connections have closed.
        lit = [place for place, node in enumerate(self._nodes) if not node.dark]
        if lit:
            self._number += 1
            self._attempts[self._number] = request, self._now
            query = Query(self._number, int(Consistency.ANY), 0, users.timeout_us, b"ranking")
            self._schedule(self._now + HOP_US, self._receive_request, (self._nodes[rng.choice(lit)], query))
        self._schedule(self._now + users.timeout_us, self._send_request, about)

    def _receive_answer(self, message: Any) -> None:
        request, asked = self._attempts.pop(message.request)
        if type(message) is not Answer or request.answered or self._now > asked + self.users.timeout_us:
            return
        request.answered = True
        if self._now <= request.began + self.users.timeout_us:
            self.seconds[request.began // MILLION].in_time += 1

    # Nodes

    def _receive_request(self, about: tuple[_Node, Query]) -> None:
        node, query = about
        if node.dark:
            return
        refused = node.queries.add(None, query, self._now, "users")
        if refused is not None:
            self._schedule(self._now + HOP_US, self._receive_answer, refused[1])
        self._answer(node)

    def _answer(self, node: _Node) -> None:
        """Send the answers that a node has ready now, and schedule the next call for the time when another one is due."""
        if node.dark:
            return
        now, queries, effects = self._now, node.queries, node.effects
        while True:
            queries.answer(_MODEL, "", now, effects)
            if not queries.can_answer(now):
                break
        for _, message in effects.clients:
            self._schedule(now + HOP_US, self._receive_answer, message)
        effects.clients.clear()
        due = queries.deadline() if queries.answerable else 0
        if due and (node.due <= now or due < node.due):
            node.due = due
            self._schedule(max(due, now + 1), self._answer, node)


_MODEL: Final = _Model()
