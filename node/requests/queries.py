"""Queues of read-only queries, and the read barriers that some of them wait for.

A *read barrier* asks a quorum how far the log is committed (Raft thesis, section 6.4). The result is a log index. A state that
has reached this index contains every write that was acknowledged before the barrier was requested.

A query may name the lowest log entry that the state must contain, so that clients read their own writes at any node. It waits
until that entry is applied. A client of a BFT cluster may also ask for an answer from the state right after one particular entry.
Such a query is *pinned* (`node.requests.pinned_queries`).

The model serves its queue in the order of arrival. Serving the newest request first would starve older ones even without an
outage, and late requests leave the queue cheaply anyway.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from heapq import heapify, heappop, heappush
from typing import Any, Final, Protocol

from consensus.core import NEVER, NodeId, Refusal, RefusalCode, Token
from consensus.marks import sometimes
from node.effects import Connection, Effects
from node.machine import QueryError
from node.protocol import Answer, Code, Consistency, Query, QueryRefused
from node.requests.pinned_queries import HOLD_US
from node.settings import COLD, Settings
from node.shares import FairQueue, Shares
from node.state.state import ReplicatedState

RETRY_US: Final = 20_000
"""Microseconds to wait after a refused barrier before asking for the next one."""
OVERLAP_US: Final = 50_000
"""When a barrier has been in progress for this many microseconds, the next one no longer waits for it."""
BARRIER_STEPS: Final = 8
"""Two barriers in a row take up to this many round trips and writes to disk, until the state has reached their index."""
MAX_ASKED: Final = 16
"""Maximum number of barriers in progress."""
MAX_TIMEOUT_US: Final = 60_000_000
"""Maximum microseconds that a query may wait, even if its client allows more."""
MAX_QUERY_BYTES: Final = 128 << 10
"""Maximum bytes of a query. A query to rank ten thousand items fits into it, if their ids have at most 12 characters."""
QUERIES_A_TURN: Final = 16
"""Maximum number of queries answered in one turn (`Replica.turn`), so that heartbeats stay on time."""
MAX_RETURNED: Final = 64
"""If more barriers than this wait until the state has reached their index, those without queries are forgotten."""
MAX_BLOCKING: Final = 64
"""Maximum number of queries pinned to one entry that can delay the next entry. They are answered before it is applied."""

OWN: Final = "node"
"""The owner of queries that a node sends to its own replica."""

type Read[T] = Callable[[Any], list[T]]
"""Called with the state machine, which it must not change. Returns one result for each query that it has answered."""
type Refusals = list[tuple[Connection, Any]]
"""Pairs (connection, QueryRefused), in the format of `Effects.clients`."""


class Queryable(Protocol):
    """What the answering of queued queries needs of a `ReplicatedState`. The simulation of overload has a state without data."""

    applied_index: int
    chain: bytes

    def query(self, query: bytes) -> bytes: ...

    def cheaper(self, query: bytes) -> bytes | None: ...

    def queries_a_turn(self) -> int | None: ...

    def query_together(self, queries: Iterator[bytes]) -> list[bytes]: ...


@dataclass(slots=True, eq=False)
class PendingQuery:
    """A query that waits for its answer. `owner`: the client's name. `since`: its arrival time. `until`: when it must have been
    answered or refused. `pinned_until`: until when it may wait for the log entry from whose state it should be answered
    (`Query.entry`); 0 if it has not waited for that entry yet."""

    connection: Connection
    query: Query
    until: int
    owner: str
    since: int
    pinned_until: int = 0
    taken: bool = False
    """Whether the query has been removed from the queue `QueryScheduler.ready`."""


@dataclass(slots=True, eq=False)
class Barrier:
    """A read barrier, which asks a quorum how far the log is committed, and the queries that wait for it. `index`: the answer, a
    log index; None until it arrives."""

    asked_at: int
    queries: list[PendingQuery]
    lazy: bool
    """Whether the barrier was requested at a regular interval, not for a query."""
    index: int | None = None


class PinnedQueries:
    """The pinned queries of a node.

    `entry` is the lowest entry that a query is pinned to. The replica may apply this entry, but must answer the query before it
    applies a later one. `due` is the time at which the first query must no longer be pinned. Both are NEVER if no query is
    pinned."""

    def __init__(self) -> None:
        self.items: list[PendingQuery] = []
        self.entry = NEVER
        self.due = NEVER

    def __len__(self) -> int:
        return len(self.items)

    def pin(self, item: PendingQuery, applied_index: int, now: int) -> bool:
        """Pin a query, unless its entry has been applied already or its `pinned_until` has passed. Returns whether it was
        pinned."""
        # Pin it for at most half of its remaining time, so that it can still be answered in time if the entry does not come.
        item.pinned_until = item.pinned_until or min((now + item.until) // 2, now + HOLD_US)
        if item.query.entry <= applied_index or item.pinned_until <= now:
            return False
        sometimes("a query is held for the entry that it is to be answered from")
        self.items.append(item)
        self.entry = min(self.entry, item.query.entry)
        self.due = min(self.due, item.pinned_until)
        return True

    def release(self, applied_index: int, now: int) -> list[PendingQuery]:
        """Remove and return the queries whose entry has been applied or whose `pinned_until` has passed, in order of arrival."""
        if self.entry > applied_index and self.due > now:
            return []
        if self.entry > applied_index:
            sometimes("a query was held for an entry that does not come")
        free: list[PendingQuery] = []
        stay: list[PendingQuery] = []
        for item in self.items:
            (free if item.query.entry <= applied_index or item.pinned_until <= now else stay).append(item)
        self._keep(stay)
        return free

    def forget(self, gone: Callable[[Connection], bool]) -> None:
        """Drop the queries of connections for which `gone` returns True."""
        self._keep([item for item in self.items if not gone(item.connection)])

    def _keep(self, items: list[PendingQuery]) -> None:
        self.items = items
        self.entry = min((item.query.entry for item in items), default=NEVER)
        self.due = min((item.pinned_until for item in items), default=NEVER)


class _Offered:
    """Iterates over the queries that can be answered now. Each leaves its queue only when it is asked for."""

    def __init__(self, scheduler: QueryScheduler, applied_index: int, now: int, refused: Refusals) -> None:
        self.taken: list[PendingQuery] = []
        self._scheduler = scheduler
        self._applied_index = applied_index
        self._now = now
        self._refused = refused

    def __iter__(self) -> _Offered:
        return self

    def __next__(self) -> bytes:
        item = self._scheduler.take(self._applied_index, self._now, self._refused) if len(self.taken) < QUERIES_A_TURN else None
        if item is None:
            raise StopIteration
        self.taken.append(item)
        return item.query.query


class QueryScheduler:
    """Decides when a query may be answered, and answers a limited number in each turn.

    There are two queues with `capacity` places each: for queries that can be answered now, and for those that must wait. So
    during an outage, queries that wait for a quorum take no places from those that any node can answer. When a queue is full, the
    client with the most queries in it loses one (`node.shares`).

    Queries that arrive while a barrier is in progress wait for the next one, which they share. Between distant nodes, barriers
    overlap (`OVERLAP_US`), because a query would otherwise wait for the round trips of two. Barriers are also requested at
    regular intervals without any query, so that the node knows how old its state is. The core may delay such a *lazy* barrier
    (`consensus.core.Core.read`). So if a query arrives meanwhile, another barrier is requested for it immediately.

    `fresh_at` is the time at which the last successful barrier was *requested*, counting only barriers whose index the state has
    reached. Every write acknowledged before then is in the state."""

    def __init__(self, capacity: int, pace: int, fresh: int, first_token: Token, settings: Settings | None = None) -> None:
        """`capacity`: maximum number of queries in each queue. `pace`: interval of the lazy barriers. `fresh`: up to this age,
        answers are marked `fresh`. Both are in microseconds. `first_token`: the numbers of the barriers begin after this one."""
        self.capacity = capacity
        self.settings = settings or Settings()
        self.model_free_at = 0
        """No query is answered before this time. Only used in tests of overload, which simulate a ranking model that is busy with
        one query at a time (`Settings.model`)."""
        self.warm_at = 0
        """Until this time, queries take longer on the simulated model (`Settings.cold`)."""
        self._check_times: list[tuple[int, int, PendingQuery]] = []
        """A heap of (time, number, query) for queries in `ready`. At that time, `take_overdue` checks whether to answer the query
        more cheaply or to refuse it. `number` only makes the order unique."""
        self._number = 0
        self._a_turn = QUERIES_A_TURN
        """Fewer with a large state (`node.machine.HasCostlyQueries`)."""
        self.may_overlap = True
        """Whether several barriers with queries may be in progress."""
        self.pace = pace
        self.fresh = fresh
        self.fresh_at: int | None = None
        self.ready: FairQueue[PendingQuery] = FairQueue()
        """Queries that can be answered now."""
        self.answerable = 0
        """Number of queries that can be answered now: those in `ready` and in `_released`."""
        self.returned: list[Barrier] = []
        """Successful barriers whose index the state has not reached yet."""
        self.pinned = PinnedQueries()
        self.blocking = 0
        """How many queries must be answered before the next log entry is applied: those pinned to the entry applied last."""
        self.answered = 0
        """Number of clients' queries answered since the replica started."""
        self._released: deque[PendingQuery] = deque()
        """Queries that were pinned and can be answered now. They are answered before those in `ready`."""
        self._shares = Shares()
        """Number of queries of each client (owner) that wait for a barrier or an entry."""
        self._waiting: list[PendingQuery] = []  # queries for the next barrier
        self._early: list[PendingQuery] = []  # queries for an entry that is not applied yet
        self.early_index = NEVER
        """The lowest entry that a query waits for. NEVER if there is none."""
        self._lacks_entry = False
        """Whether a barrier must be requested because a query has begun to wait for an entry. The query does not need the barrier
        itself. But when a Raft leader is asked for a barrier, it immediately sends a heartbeat, which tells this node which
        entries are committed."""
        self._asked: dict[Token, Barrier] = {}  # the barriers in progress, oldest first
        self._token = first_token
        self.due: int | None = None
        """Cached result of `deadline`; None if it must be computed again."""
        self._next_pace = 0  # when the next lazy barrier is due
        self._not_before = 0  # no barrier is requested before this time
        self._refusal = Refusal(RefusalCode.NO_QUORUM, "no read barrier has succeeded yet")

    def __len__(self) -> int:
        return self.answerable + self._shares.total

    def age(self, now: int) -> int | None:
        """Microseconds since this node requested its last successful barrier. None if there has been none."""
        return None if self.fresh_at is None else now - self.fresh_at

    def tier(self, now: int) -> str:
        """Return `fresh` if the state is at most `fresh` microseconds old, else `stale`."""
        age = self.age(now)
        return "fresh" if age is not None and age <= self.fresh else "stale"

    def add(self, connection: Connection, query: Query, now: int, owner: str = "") -> tuple[Connection, QueryRefused] | None:
        """Add a query of the client `owner` to a queue. Returns None, or a refusal to send: of this query if it is invalid or the
        queue is full, or of another client's query that was removed to make room."""
        if query.consistency not in (0, 1, 2):
            reason = f"unknown consistency {query.consistency}; known: any 0, bounded 1, linearizable 2"
            return connection, QueryRefused(query.request, Code.BAD_QUERY, reason, None)
        if len(query.query) > MAX_QUERY_BYTES:
            reason = f"a query of {len(query.query)} bytes; the limit is {MAX_QUERY_BYTES}, so ask for fewer candidates at a time"
            return connection, QueryRefused(query.request, Code.BAD_QUERY, reason, None)
        timeout = min(query.timeout_us, MAX_TIMEOUT_US)
        item = PendingQuery(connection, query, now + timeout, owner, now)
        immediate = query.consistency == Consistency.ANY or (
            query.consistency == Consistency.BOUNDED and self._young_enough(item, now)
        )
        shares = self.ready.shares if immediate else self._shares
        refused: PendingQuery | None = None
        if shares.total >= self.capacity:
            greedy = shares.gives_way(owner)
            if greedy is not None:
                sometimes("a client with many queries gives way to one with fewer")
                refused = self.ready.drop_last(greedy) if immediate else self._drop_last(greedy)
            if refused is None:
                sometimes("a query is refused: too many wait")
                return item.connection, queue_full(query, self.capacity)
            refused.taken = True
            self.answerable -= immediate
        self.due = None
        if immediate:
            self._add_ready(item)
        else:
            self._wait(item)
        return None if refused is None else (refused.connection, queue_full(refused.query, self.capacity))

    def _wait(self, item: PendingQuery) -> None:
        """Let a query wait for the next barrier."""
        self._waiting.append(item)
        self._shares.take(item.owner)

    def _drop_last(self, owner: str) -> PendingQuery | None:
        """Remove one of the owner's queries that wait for a barrier or for an entry, usually the newest, and return it. Returns
        None if all of the owner's queries are pinned."""
        for items in self._queues():
            for place in range(len(items) - 1, -1, -1):
                if items[place].owner == owner:
                    self._shares.give(owner)
                    return items.pop(place)
        return None

    def _young_enough(self, item: PendingQuery, now: int) -> bool:
        age = self.age(now)
        return age is not None and age <= item.query.max_age

    def wants_barrier(self, now: int) -> Token | None:
        """Return the token of a barrier that the caller must now request from the core, or None. The property `lazy` tells which
        kind of barrier it is."""
        if now < self._barrier_due():
            return None
        if self.lazy:
            sometimes("a query does not wait for a lazy barrier but has its own")
        self._token += 1
        self._next_pace = now + self.pace
        self._asked[self._token] = Barrier(now, self._waiting, lazy=not self._is_wanted())
        self._waiting, self._lacks_entry = [], False
        self.due = None
        return self._token

    def _barrier_due(self) -> int:
        """Return when the next barrier must be requested, or NEVER if one in progress must end first."""
        if not self._is_wanted():
            return NEVER if self._asked else max(self._not_before, self._next_pace)
        if len(self._asked) >= MAX_ASKED:
            return NEVER
        latest = self._asked.get(self._token)
        if latest is None or latest.lazy:
            return self._not_before
        return max(self._not_before, latest.asked_at + OVERLAP_US) if self.may_overlap else NEVER

    def _is_wanted(self) -> bool:
        """Whether a query waits for a barrier to be requested."""
        return self._lacks_entry or bool(self._waiting)

    @property
    def lazy(self) -> bool:
        """Whether the barrier that was requested last is lazy: no query waits for it."""
        return self._token in self._asked and self._asked[self._token].lazy

    def passed(self, token: Token, index: int) -> None:
        """Note that barrier `token` has succeeded. Its queries can be answered once the state has reached `index`."""
        barrier = self._asked.pop(token, None)
        if barrier is not None:
            # It was requested after the queries of all earlier barriers had arrived, so it serves them, too.
            for earlier in sorted(self._asked, reverse=True):
                if earlier < token:
                    barrier.queries = self._asked.pop(earlier).queries + barrier.queries
            barrier.index = index
            self.returned.append(barrier)
            if len(self.returned) > MAX_RETURNED:
                self.returned[1:] = [barrier for barrier in self.returned[1:] if barrier.queries]
            self.due = None

    def refused(self, token: Token, refusal: Refusal, now: int) -> None:
        """Note that barrier `token` was refused. Its queries wait for the next one, until their time limit."""
        barrier = self._asked.pop(token, None)
        if barrier is not None:
            if barrier.queries:
                sometimes("a barrier with queries behind it is refused and asked for again")
            self.due = None
            self._waiting = barrier.queries + self._waiting
            self._not_before = now + RETRY_US
            self._refusal = refusal

    def caught_up(self, applied_index: int, now: int) -> None:
        """Call this when the state has reached `applied_index`. Queries whose barrier has returned this index or a lower one can
        now be answered. But a bounded query waits for another barrier if the state is too old for it."""
        while self.returned:
            if (self.returned[0].index or 0) > applied_index:
                sometimes("a barrier came back and the state has yet to reach its index")
                return
            barrier = self.returned.pop(0)
            self.fresh_at = barrier.asked_at
            self.due = None
            for item in barrier.queries:
                if item.query.consistency == Consistency.BOUNDED and not self._young_enough(item, now):
                    sometimes("a barrier took so long that a bounded query needs another one")
                    self._waiting.append(item)
                else:
                    self._shares.give(item.owner)
                    self._add_ready(item)
            self._release_young(now)

    def _release_young(self, now: int) -> None:
        """Let the bounded queries be answered for which the state has become fresh enough, although their barrier has not
        returned. If the quorum is lost now, it never will."""
        for items in [self._waiting, *[barrier.queries for barrier in self._asked.values()]]:
            young = [item for item in items if item.query.consistency == Consistency.BOUNDED and self._young_enough(item, now)]
            if young:
                sometimes("a bounded query need not wait for its own barrier")
                leaving = {id(item) for item in young}
                items[:] = [item for item in items if id(item) not in leaving]
            for item in young:
                self._shares.give(item.owner)
                self._add_ready(item)

    def reached(self, applied_index: int) -> None:
        """Call this when the state has reached `applied_index`. Queries that waited for this entry or an earlier one can now be
        answered."""
        arrived = [item for item in self._early if item.query.min_index <= applied_index]
        self._early = [item for item in self._early if item.query.min_index > applied_index]
        self.early_index = min((item.query.min_index for item in self._early), default=NEVER)
        self.due = None
        for item in arrived:
            self._shares.give(item.owner)
            self._add_ready(item)

    def release(self, applied_index: int, now: int) -> None:
        """Unpin the queries whose entry has been applied, and those that have been pinned for too long. They can now be
        answered."""
        free = self.pinned.release(applied_index, now)
        if free:
            for item in free:
                self._shares.give(item.owner)
            self._released.extend(free)
            self.answerable += len(free)
            self.blocking = min(self.blocking + len(free), MAX_BLOCKING)
            self.due = None

    def answer(self, state: Queryable, node: NodeId, now: int, effects: Effects) -> None:
        """Answer as many queries from `state` as fit into a turn, and refuse those whose time limit has passed. In addition, each
        query that has waited for half of its time limit gets the result of a cheaper query, if there is one."""
        effects.clients += self.give_up(now)
        if (fitting := state.queries_a_turn()) is not None:
            self._a_turn = min(max(fitting, 1), QUERIES_A_TURN)
        if self.answerable > self._a_turn:
            sometimes("more queries are ready than one turn answers")
        substitutes: dict[bytes, Answer] = {}  # most are the same, and with a large state even they take milliseconds
        for item, substitute in self.take_overdue(now, state.cheaper, effects.clients):
            reply: Answer | QueryRefused
            if substitute in substitutes:
                reply = replace(substitutes[substitute], request=item.query.request)
                self.answered += item.owner != OWN
            elif isinstance(reply := self._run(item, substitute, state, node, now, effects), Answer):
                substitutes[substitute] = reply
            effects.clients.append((item.connection, reply))
        room = self._a_turn
        if self.answerable > 1 and not self.settings.model:
            room -= self._answer_together(state, node, now, effects)
        for _ in range(min(room, self.answerable)):
            if now < self.model_free_at:
                return
            chosen = self.take(state.applied_index, now, effects.clients)
            if chosen is None:
                return
            effects.clients.append((chosen.connection, self._run(chosen, chosen.query.query, state, node, now, effects)))

    def _answer_together(self, state: Queryable, node: NodeId, now: int, effects: Effects) -> int:
        """Answer the queries that the machine takes at once (`node.machine.SharesQueries`). Returns their number."""
        offered = _Offered(self, state.applied_index, now, effects.clients)
        try:
            results = state.query_together(offered)
        except Exception:  # `_run` finds out which query has caused it
            results = []
        for item, result in zip(offered.taken, results, strict=False):
            effects.clients.append((item.connection, self._answer_with(result, item, state, now)))
        for item in offered.taken[len(results) :]:
            effects.clients.append((item.connection, self._run(item, item.query.query, state, node, now, effects)))
        return len(offered.taken)

    def read_now[T](self, read: Read[T], state: ReplicatedState, now: int) -> tuple[Answer, list[T]] | None:
        """Call `read` without a queue. Returns an answer without a result, which describes the state, and the results of `read`.
        Returns None if other queries come first, if the model is simulated, or if `read` fails."""
        if self.answerable or self.settings.model:
            return None
        try:
            results = read(state.machine)
        except Exception:  # `_run` reports it when the query comes again
            return None
        self.answered += len(results)
        return Answer(0, state.applied_index, state.chain, self.age(now), self.tier(now), b""), results

    def _run(
        self, item: PendingQuery, query: bytes, state: Queryable, node: NodeId, now: int, effects: Effects
    ) -> Answer | QueryRefused:
        """Run `query` on the current state, and return the reply to the waiting request `item`. `query` is the client's own query
        or, if that has waited too long, a cheaper one in its place (`take_overdue`)."""
        asked = item.query
        try:
            result = state.query(query)
        except QueryError as refusal:
            return QueryRefused(asked.request, Code.BAD_QUERY, str(refusal), None)
        except Exception as error:
            # An exception here is a bug of the state machine. A query changes nothing, so this replica can continue. If it
            # stopped, the client would retry at the other replicas and stop them, too.
            effects.events.append(("query_failed", {"error": repr(error)[:300], "query": query.hex()[:200]}))
            reason = f"the state machine failed on this query ({type(error).__name__}); see the log of {node}"
            return QueryRefused(asked.request, Code.BAD_QUERY, reason, None)
        return self._answer_with(result, item, state, now)

    def _answer_with(self, result: bytes, item: PendingQuery, state: Queryable, now: int) -> Answer:
        self.answered += item.owner != OWN
        return Answer(item.query.request, state.applied_index, state.chain, self.age(now), self.tier(now), result)

    def take(self, applied_index: int, now: int, refused: Refusals) -> PendingQuery | None:
        """Return the next query to answer from the current state, which is that of entry `applied_index`. Returns None if there
        is none. Skips queries that this state cannot answer. If a query needs a later entry, it waits for that entry. If the
        state has become too old for it, it waits for another barrier. Queries whose time limit has passed, or for which there is
        no place to wait, are refused (added to `refused`)."""
        self.due = None
        while self.answerable:
            self.answerable -= 1
            self.blocking = max(0, self.blocking - 1)
            item = self._released.popleft() if self._released else self.ready.take()
            item.taken = True
            if item.until < now and self.settings.refuse_late:
                sometimes("the patience of a query ends while it stands in line")
                refused.append((item.connection, too_late(item.query)))
                continue
            if item.query.min_index > applied_index:
                sometimes("a query waits for an entry that is not applied yet")
                if self._shares.total >= self.capacity:
                    refused.append((item.connection, queue_full(item.query, self.capacity)))
                    continue
                self._early.append(item)
                self._lacks_entry = True
                self._shares.take(item.owner)
                self.early_index = min(self.early_index, item.query.min_index)
                continue
            if item.query.entry and self._shares.total < self.capacity and self.pinned.pin(item, applied_index, now):
                self._shares.take(item.owner)
                continue
            if item.query.consistency != Consistency.BOUNDED or self._young_enough(item, now):
                if self.settings.model:
                    self._occupy(item, now)
                return item
            sometimes("a bounded query has grown too old while it stood in line")
            if self._shares.total >= self.capacity:
                refused.append((item.connection, queue_full(item.query, self.capacity)))
                continue
            self._wait(item)
        return None

    def _occupy(self, item: PendingQuery, now: int) -> None:
        """Mark the simulated model as busy with this query. The busy time begins when the model became free or the query arrived,
        whichever was later. It does not begin at this turn, so a late turn does not reduce the simulated capacity."""
        times = COLD if now < self.warm_at else 1
        self.model_free_at = max(self.model_free_at, item.since) + times * self.settings.model

    def _add_ready(self, item: PendingQuery) -> None:
        """Put a query into the queue of those that can be answered now."""
        item.taken = False
        self.ready.put(item.owner, item)
        self.answerable += 1
        # No check is needed for queries that the next turn answers. These are nearly all.
        if self.answerable > self._a_turn or self.settings.model > 0:
            may_be_cheaper = self._may_be_cheaper(item.query)
            self._check_at(item, (item.since + item.until) // 2 if may_be_cheaper else item.until + 1)

    def _may_be_cheaper(self, query: Query) -> bool:
        """Whether a cheaper answer may replace that of this query."""
        return self.settings.cheaper and query.consistency == Consistency.ANY and not query.min_index

    def _check_at(self, item: PendingQuery, when: int) -> None:
        """Let `take_overdue` check a query in `ready` at time `when`."""
        if len(self._check_times) > 2 * self.capacity:
            # Answered queries stay in the heap until their time. Remove them when there are too many.
            self._check_times = [entry for entry in self._check_times if not entry[2].taken]
            heapify(self._check_times)
        self._number += 1
        heappush(self._check_times, (when, self._number, item))

    def take_overdue(
        self, now: int, cheaper: Callable[[bytes], bytes | None], refused: Refusals
    ) -> Iterator[tuple[PendingQuery, bytes]]:
        """Remove the answerable queries that have waited too long. After half of its time limit, a query is returned together
        with a cheaper query to answer in its place, if `cheaper` finds one (`node.machine.HasCheaperQueries`). After its whole
        time limit, a query is refused (added to `refused`), unless `Settings.refuse_late` is off."""
        settings = self.settings
        while self._check_times and self._check_times[0][0] <= now:
            _, _, item = heappop(self._check_times)
            self.due = None
            if item.taken:
                continue
            late = item.until < now and settings.refuse_late
            substitute = cheaper(item.query.query) if self._may_be_cheaper(item.query) and not late else None
            if substitute is None and not late:
                if settings.refuse_late:
                    self._check_at(item, item.until + 1)
                continue
            item.taken = True
            self.ready.remove(item.owner, item)
            self.answerable -= 1
            if substitute is None:
                refused.append((item.connection, too_late(item.query)))
            else:
                yield item, substitute

    def give_up(self, now: int) -> Iterable[tuple[Connection, QueryRefused]]:
        """Remove the queries that have waited for a barrier or an entry until their time limit, and return a refusal for each."""
        if now < self.deadline():
            return
        for items in self._queues():
            late = [item for item in items if item.until <= now]
            if late:
                sometimes("the patience of a query ends")
                items[:] = [item for item in items if item.until > now]
                self.due = None
            for item in late:
                self._shares.give(item.owner)
                if items is self._early:
                    yield item.connection, no_entry(item.query, self._refusal.leader)
                else:
                    yield item.connection, no_barrier(item.query, self.age(now), self._refusal)

    def _queues(self) -> list[list[PendingQuery]]:
        """Return the lists of queries that wait for a barrier or an entry."""
        asked = [barrier.queries for barrier in self._asked.values()]
        return [self._waiting, self._early, *asked, *(barrier.queries for barrier in self.returned)]

    def refuse_all(self, code: Code, reason: str) -> Iterable[tuple[Connection, QueryRefused]]:
        """Remove all queries, and return a refusal for each."""
        ready = [*self._released, *self.ready.clear(), *self.pinned.items]
        self._released.clear()
        self._check_times.clear()
        self.pinned, self.blocking, self.answerable, self._shares = PinnedQueries(), 0, 0, Shares()
        self.due = None
        for items in [ready, *self._queues()]:
            for item in items:
                yield item.connection, QueryRefused(item.query.request, code, reason, None)
            items.clear()

    def forget(self, gone: Callable[[Connection], bool]) -> None:
        """Drop the queries of connections for which `gone` returns True."""
        if not len(self):
            return
        for item in self.ready.clear(lambda item: gone(item.connection)):
            item.taken = True
        self._released = deque(item for item in self._released if not gone(item.connection))
        self.answerable = len(self.ready) + len(self._released)
        self.blocking = min(self.blocking, len(self._released))
        self.pinned.forget(gone)
        self._shares = Shares()
        for item in self.pinned.items:
            self._shares.take(item.owner)
        for items in self._queues():
            items[:] = [item for item in items if not gone(item.connection)]
            for item in items:
                self._shares.take(item.owner)
        self.due = None

    def can_answer(self, now: int) -> bool:
        """Whether a query can be answered now."""
        return self.answerable > 0 and now >= self.model_free_at

    def deadline(self) -> int:
        """Return when the next action is due: a barrier must be requested, the simulated model becomes free, or a time limit
        ends."""
        if self.due is not None:
            return self.due
        due = self._barrier_due()
        if self._waiting or self._early or self._asked or self.returned:
            for items in self._queues():
                for item in items:
                    if item.until < due:
                        due = item.until
        if self.answerable and self.model_free_at:
            due = min(due, self.model_free_at)
        if self._check_times:
            due = min(due, self._check_times[0][0])
        self.due = due = min(due, self.pinned.due)
        return due


# ------------------------------------------------------------------------------------ what a refused client is told


def barrier_delay_us(status: Mapping[str, Any]) -> int:
    """Return by how much the links and disks of a quorum can delay two barriers, according to a node's status. The state is that
    much older just before the second one returns, although nothing has failed."""
    return BARRIER_STEPS * ((status.get("round_trip_us") or 0) + (status.get("sync_us") or 0))


def queue_full(query: Query, capacity: int) -> QueryRefused:
    """Return the refusal of a query for which there is no place."""
    return QueryRefused(query.request, Code.BUSY, f"{capacity} queries are waiting already; try again later or elsewhere", None)


def too_late(query: Query) -> QueryRefused:
    """Return the refusal of a query that could have been answered, but was not in time."""
    reason = f"not answered within {query.timeout_us // 1000} ms: too many queries are waiting"
    return QueryRefused(query.request, Code.BUSY, reason, None)


def no_barrier(query: Query, age: int | None, last: Refusal) -> QueryRefused:
    """Return the refusal of a query that has waited too long for a read barrier. `age`: of the state, None if unknown. `last`: of
    the last barrier."""
    if query.consistency == Consistency.BOUNDED and age is not None:
        reason = f"the state here is {age // 1000} ms old; the query allows {query.max_age // 1000} ms"
        return QueryRefused(query.request, Code.TOO_OLD, reason, last.leader)
    reason = f"no read barrier within {query.timeout_us // 1000} ms: {last.reason}"
    return QueryRefused(query.request, Code.NO_QUORUM, reason, last.leader)


def no_entry(query: Query, leader: NodeId | None) -> QueryRefused:
    """Return the refusal of a query for an entry that the state has not reached in time."""
    reason = f"the state here has not reached log entry {query.min_index} within {query.timeout_us // 1000} ms"
    return QueryRefused(query.request, Code.TOO_OLD, reason, leader)
