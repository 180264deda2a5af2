"""Sends a client's queries: chooses the nodes to ask, and passes their replies to the state machine of the query.

The state machine (`node.io.client.query_state`) decides how many nodes are asked, when, and which answer is accepted.

A client of a BFT cluster needs equal answers from several nodes. While the log grows, two honest nodes would rarely give equal
answers by chance. So when the first answers come from different entries, the client asks all nodes to answer from one entry that
lies slightly ahead. Each node holds the query until it has applied exactly that entry, for at most 50 ms. The client starts from
a position that is claimed by more nodes than may be Byzantine, so a Byzantine node cannot make it name an entry that never comes.

When a client chooses a node, it considers how many of its requests that node has yet to answer. The latency alone shows an
overload too late, so all requests would go to one node until it is the slowest, and then to the next.

Nodes that lag behind the others are asked last (`node.io.client.laggards`). A query that gets a stale answer all the same keeps
it, and briefly looks for a fresh one. It does not if all other nodes are known to lag, too.
"""

import contextlib
import math
import random
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

import trio

from consensus.patience import MEMORY_US
from node.io.client.laggards import Laggards
from node.io.client.link import Channel, Link, outdated_members, time_for
from node.io.client.query_state import Ask, BftQuery, Fail, QueryOptions, QueryState, QueryStep, RaftQuery
from node.io.client.types import BadQuery, Budget, EventHook, QueryFailed, QueryResult, Settings
from node.protocol import Answer, Code, Consistency, QueryRefused
from node.requests.pinned_queries import Lead

_LATENCY_MARGIN_S: Final = 0.01
"""Added to the latency of every node when they are compared, so that small differences do not matter and nodes take turns."""
_FRESHER_S: Final = 0.05
"""A query with a stale answer waits for a fresh one for this long, plus two round trips."""
_UNRESPONSIVE_AFTER: Final = 2
_UNRESPONSIVE_S: Final = 1.0
"""In a BFT cluster, a node that has left `_UNRESPONSIVE_AFTER` requests in a row unanswered counts as silent for this many
seconds: it is asked last, and the client does not wait for it. Heartbeats cannot show this, because a Byzantine node can answer
every heartbeat and no query."""
_CANNOT_ANSWER: Final = (Code.QUARANTINED, Code.WITNESS)
"""With any protocol, a node that refuses a query with one of these codes also counts as silent for `_UNRESPONSIVE_S`, because it
would refuse the next query, too."""


@dataclass(slots=True)
class SentRequest:
    """A request in flight."""

    channel: Channel
    at: float
    """When it was sent."""
    consistency: Consistency


class RunningQuery:
    """A query in progress: its state machine, its requests in flight (`sent`), and the replies that are not processed yet."""

    __slots__ = ("asked", "event", "prefer", "replies", "sent", "state")

    def __init__(self, state: QueryState, prefer: str | None, asked: set[str]) -> None:
        self.asked = asked
        self.state = state
        self.prefer = prefer
        self.sent: dict[int, SentRequest] = {}
        self.replies: list[tuple[int, Any]] = []
        self.event = trio.Event()

    def add_reply(self, request: int, message: Any) -> None:
        """Add the reply to a request, and wake the task that runs the query. If the connection was lost, `message` is the
        reason."""
        self.replies.append((request, message))
        self.event.set()


class Queries:
    """All queries of one client."""

    def __init__(
        self,
        settings: Settings,
        rng: random.Random,
        next_request: Callable[[], int],
        links: Sequence[Link],
        events: EventHook,
        need: int | None,
    ) -> None:
        """`next_request` returns an unused request number. `links`: one for each node. `need`: in a BFT cluster, how many nodes
        must give the same answer; None in a Raft cluster."""
        self._rng = rng
        self._next_request = next_request
        self._links = links
        self._events = events
        self._need = need
        self._running: dict[RunningQuery, None] = {}
        """All queries in progress. (A dict used as an ordered set.)"""
        self._by_request: dict[int, RunningQuery] = {}
        """Number of a request in flight -> its query."""
        self._in_flight: Counter[str] = Counter()
        """Node -> number of requests in flight to it, of all queries in progress."""
        self._turn = 0
        """Increases with each choice of a node, so that equal nodes take turns."""
        self._unanswered: dict[str, tuple[int, float]] = {}
        """Node -> (number of requests in a row that it left unanswered, time until which it counts as silent)."""
        self._laggards = Laggards()
        self._latest: dict[Consistency, dict[str, tuple[float, float]]] = {level: {} for level in Consistency}
        """Consistency -> node -> (how long its latest answer took, when that came)."""
        self._leads = {level: Lead() for level in Consistency}
        """For a BFT cluster; see the parameter `leads` of `BftQuery`."""
        self.hedged = 0
        """Requests sent because the answer to another one was late."""
        self.budget = Budget(settings.hedge_ratio, settings.hedge_floor_per_s, cap=50.0)
        self.budget.start(trio.current_time())

    # -------------------------------------------------------------------------------------- messages from nodes

    def on_answer(self, channel: Channel, message: Answer | QueryRefused) -> None:
        """Pass an answer or refusal to its query. Ignored if the request is not in flight any more, or was sent to another
        node."""
        query = self._by_request.get(message.request)
        sent = None if query is None else query.sent.get(message.request)
        if query is not None and sent is not None and sent.channel is channel:
            query.add_reply(message.request, message)

    def on_up(self, channel: Channel) -> None:
        """A connection was opened: wake all queries, because they may be waiting for a node that they can ask."""
        for query in self._running:
            query.event.set()

    def on_down(self, channel: Channel, reason: str) -> None:
        """A connection was lost: tell the queries that have sent requests over it."""
        for request, query in self._by_request.items():
            sent = query.sent.get(request)
            if sent is not None and sent.channel is channel:
                query.add_reply(request, reason)

    def change_committee(self, need: int) -> None:
        """The links now lead to another BFT committee, of which `need` members must agree."""
        self._need = need
        for query in self._running:
            if isinstance(query.state, BftQuery):
                query.replies[:] = [(request, "the committee has changed") for request, _ in query.replies]
                query.state.change_committee(need, trio.current_time())
                query.event.set()

    # ------------------------------------------------------------------------------------------------ running queries

    async def query(self, options: QueryOptions, prefer: str | None) -> QueryResult:
        """See `Client.query`."""
        deadline = options.deadline(trio.current_time())
        asked: set[str] = set()
        self.budget.earn(1)
        result = await self._run(options, prefer, asked)
        if result.tier == "stale" and result.consistency != Consistency.LINEARIZABLE:
            return await self._fresher(result, options, prefer, asked, deadline)
        return result

    async def _fresher(
        self, best: QueryResult, options: QueryOptions, prefer: str | None, asked: set[str], deadline: float
    ) -> QueryResult:
        """Repeat a query whose answer `best` is stale, while another node may be fresh. Returns the best answer."""
        level = best.consistency
        for _ in range(len(self._links)):
            now = trio.current_time()
            promising = self._promising(level, prefer, now)
            round_trips = [link.round_trip for link in promising if link.member.id not in asked]
            if not round_trips:
                break
            again = replace(options, consistency=level, fallback=None, timeout_ms=int((deadline - now) * 1000), began=None)
            asked_before = set(asked)
            # Half of the remaining time at most, because the stale answer must still be in time.
            wait_s = min(_FRESHER_S + 2 * max(round_trips), (deadline - now) / 2)
            with trio.move_on_at(now + wait_s), contextlib.suppress(QueryFailed, BadQuery):
                other = await self._run(again, prefer, asked)
                if other.tier != "stale":
                    return other
                best = other if other.index > best.index else best
                continue
            for node in sorted(asked - asked_before):
                self._laggards.lagged(node, level, trio.current_time())
            break
        return best

    async def _run(self, options: QueryOptions, prefer: str | None, asked: set[str]) -> QueryResult:
        """Ask nodes until there is an answer, whether fresh or stale. Adds their names to `asked`."""
        state: QueryState
        now = trio.current_time()
        usual_s = self._usual_s(options.consistency, now)
        if self._need is None:
            state = RaftQuery(options, now, self.budget, self._rng, self._events, usual_s)
        else:
            state = BftQuery(self._need, options, now, self.budget, self._rng, self._events, self._leads, usual_s)
        query = RunningQuery(state, prefer, asked)
        self._running[query] = None
        try:
            while True:
                now = trio.current_time()
                while query.replies:
                    result = self._report(query, *query.replies.pop(0), now)
                    if result is not None:
                        return result
                step = state.on_time(now, self._silent_nodes(now))
                while isinstance(step, Ask):
                    step = self._ask(step, query, now)
                if isinstance(step, Fail):
                    self._note_overtaken(query, now, now)
                    raise self._failure(query, step.reasons, options.timeout_ms, now)
                query.event = trio.Event()
                with trio.move_on_at(step.until):
                    await query.event.wait()
        finally:
            del self._running[query]
            for request, sent in query.sent.items():
                del self._by_request[request]
                self._in_flight[sent.channel.node] -= 1
            if isinstance(state, BftQuery):
                self._count_unanswered(state, trio.current_time())

    def _usual_s(self, consistency: Consistency, now: float) -> float:
        """Returns how long the quickest nodes take for an answer at present. The slow ones do not count, because hedging exists
        to avoid them. Only a node's latest answer counts, so that hedging is back at once when the cluster is quick again."""
        latest = self._latest[consistency]
        times = []
        for link in self._links:
            if link.channel is not None:
                took_s, at = latest.get(link.member.id, (0.0, now))
                is_recent = now - at < MEMORY_US / 1e6
                times.append(max(took_s if is_recent else 0.0, link.round_trip))
        return time_for(times, self._need or 1)

    def _report(self, query: RunningQuery, request: int, message: Any, now: float) -> QueryResult | None:
        """Pass a reply or a lost connection to the query's state machine. Returns the result of the query once there is one, else
        None. Raises BadQuery if the query is malformed."""
        sent = query.sent.pop(request, None)
        if sent is None:
            return None  # The node has replied to this request before.
        del self._by_request[request]
        self._in_flight[sent.channel.node] -= 1
        if type(message) is Answer or type(message) is QueryRefused:
            self._unanswered.pop(sent.channel.node, None)
        if type(message) is Answer:
            sent.channel.link.note_latency(now - sent.at)
            self._latest[sent.consistency][sent.channel.node] = (now - sent.at, now)
            if message.tier == "stale":
                self._laggards.lagged(sent.channel.node, sent.consistency, now)
            else:
                self._laggards.kept_up(sent.channel.node, sent.consistency)
            result = query.state.on_answer(request, message)
            if result is not None and query.sent:
                self._note_overtaken(query, sent.at, now)
            return result
        if type(message) is QueryRefused:
            if message.code in _CANNOT_ANSWER:
                self._unanswered[sent.channel.node] = (_UNRESPONSIVE_AFTER, now + _UNRESPONSIVE_S)
            query.state.on_refusal(request, message)
        else:
            query.state.on_lost(request, message)
        return None

    def _note_overtaken(self, query: RunningQuery, sent_before: float, now: float) -> None:
        """At the end of a query: note the nodes that were asked before this time, and still wait for a quorum."""
        for sent in query.sent.values():
            # Without a quorum to wait for, a late node is busy or far away. `_expected_wait` deals with that more gently.
            if sent.at < sent_before and sent.consistency != Consistency.ANY:
                self._laggards.lagged(sent.channel.node, sent.consistency, now)

    def _ask(self, ask: Ask, query: RunningQuery, now: float) -> QueryStep:
        """Send a request to the best node, and report this to the query's state machine. Returns the next step."""
        state = query.state
        consistency = Consistency(ask.message.consistency)
        channel = self._pick(ask.tried, query, consistency, now)
        if channel is None:
            return state.on_all_tried(now, self._silent_nodes(now))
        request = ask.message.request = self._next_request()
        if not channel.put(ask.message):
            return state.on_full(channel.node, now)
        query.sent[request] = SentRequest(channel, now, consistency)
        query.asked.add(channel.node)
        self._laggards.asked(channel.node, consistency, now)
        self._by_request[request] = query
        self._in_flight[channel.node] += 1
        self.hedged += ask.hedge
        return state.on_sent(request, channel.node, now)

    def _failure(self, query: RunningQuery, reasons: dict[str, str], timeout_ms: int, now: float) -> QueryFailed:
        """Returns the error for a query without an answer, with a reason for each node."""
        for sent in query.sent.values():
            reasons[sent.channel.node] = f"no answer within {(now - sent.at) * 1000:.0f} ms"
        for link in self._links:
            if link.is_barred:  # this explains a connection that was lost during the query, too
                reasons[link.member.id] = f"not connected: {link.last_error}"
            elif link.channel is None:
                reasons.setdefault(link.member.id, f"not connected: {link.last_error}")
        return QueryFailed(f"no answer within {timeout_ms} ms{outdated_members(self._links)}", reasons)

    # ------------------------------------------------------------------------------------------ choosing nodes

    def _silent(self, link: Link, now: float) -> bool:
        """Whether a node is unlikely to answer: it is not connected, has missed a heartbeat, or has not answered queries."""
        unanswered = self._unanswered.get(link.member.id)
        return link.suspect(now) or (unanswered is not None and now < unanswered[1])

    def _silent_nodes(self, now: float) -> list[str]:
        """Returns the nodes that are unlikely to answer."""
        return [link.member.id for link in self._links if self._silent(link, now)]

    def _promising(self, consistency: Consistency, prefer: str | None, now: float) -> list[Link]:
        """Returns the nodes that may give a fresh answer. Returns none if they are too few, or the caller prefers others."""
        answering = [link for link in self._links if not self._silent(link, now)]
        keeping_up = [link for link in answering if not self._laggards.lags(link.member.id, consistency, now)]
        if len(keeping_up) < (self._need or 1):
            return []
        preferred = [link for link in answering if prefer in (link.member.id, link.member.domain)]
        return [link for link in preferred or answering if link in keeping_up]

    def _count_unanswered(self, state: BftQuery, now: float) -> None:
        """At the end of a query: count the requests that nodes have left unanswered for too long."""
        for node in state.unanswered(now):
            count = self._unanswered.get(node, (0, 0.0))[0] + 1
            self._unanswered[node] = (count, now + _UNRESPONSIVE_S if count >= _UNRESPONSIVE_AFTER else 0.0)

    def _expected_wait(self, link: Link) -> int:
        """Returns how long a request to a node is expected to take, as a logarithm: 1 more means twice as long.

        The number of requests in flight counts, too, because the latency shows only later that a node is overloaded. With the
        latency alone, all clients would move to the fastest node, overload it, and then move to the next one."""
        return round(math.log2((link.latency + _LATENCY_MARGIN_S) * (1 + self._in_flight[link.member.id])))

    def _pick(self, tried: dict[str, None], query: RunningQuery, consistency: Consistency, now: float) -> Channel | None:
        """Returns the connection to the best node that is not in `tried`, or None if there is none.

        The criteria, most important first: the node is not silent; it does not lag, unless the caller prefers it; the query has
        no request in flight to its power domain; the caller prefers it; it does not lag; a request to it is expected to take the
        shortest time. Equal nodes take turns."""
        best: tuple[bool, bool, bool, bool, bool, int, int] | None = None
        chosen: Channel | None = None
        links, prefer = self._links, query.prefer
        domains_in_use = [sent.channel.link.member.domain for sent in query.sent.values()]
        self._turn += 1
        for position, link in enumerate(links):
            channel = link.channel
            member = link.member
            if channel is None or member.id in tried:
                continue
            is_preferred = prefer in (member.id, member.domain)
            lags = self._laggards.lags(member.id, consistency, now)
            rank = (
                self._silent(link, now),
                lags and not is_preferred,
                member.domain in domains_in_use,
                not is_preferred,
                lags,
                self._expected_wait(link),
                (position - self._turn) % len(links),
            )
            if best is None or rank < best:
                best, chosen = rank, channel
        return chosen
