"""The clients of a drill. They record every operation in the history.

The ranking model gets an open loop of updates and one of rank requests. An open loop sends each request at its planned time,
whether or not earlier ones have been answered. A closed loop waits for an answer before it sends the next request. It would send
nothing during an outage, and so hardly measure it. Other state machines get several clients, each with one operation at a time.

The updates and the rank requests of consistency `any` go through one feed without options, as in a web service. So these rankings
follow the feed's own recent writes. `uses_feed` says which scenarios are exceptions.
"""

import contextlib
import random
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from functools import partial
from typing import Final, Protocol

import trio

from node.io.client.client import Client
from node.io.client.commands import PendingCommand
from node.io.client.types import EventHook, NotDone
from node.protocol import Consistency
from node.ranking import commands, queries
from node.ranking.ids import Id
from sim.check.history import HistoryWriter, Operation
from sim.check.records import LoadRecord
from sim.drill.world import DrillWorld, Oracles, RidethroughWorld
from sim.scenario.scenario import Ranking, Scenario, Workload, WriteLoad
from sim.virtual import subjects
from sim.workload import client_operations
from sim.workload.client_operations import ranking_answered, write_settled
from sim.workload.kv import Ask, KvMix, draw_consistency
from sim.workload.recorded_feed import RecordedFeed
from sim.workload.retries import RETRY_RATIO, UNLIMITED, Budget
from sim.workload.stream import Pair, Stream
lazy from node.ranking.answering.rows import decode_rows

KNOWN_S: Final = 1.0
APPLIED_S: Final = 0.5
"""Times that `_EarlyUsers` explains, in seconds."""
AT_ONCE: Final = 64
"""While the model is trained before the run, `Writer.learn` waits when more commands than this have no outcome yet."""
CONNECT_S: Final = 20.0
"""Longest time for a client to connect and find a leader."""


class OperationRecorder:
    """Writes each operation to the history when it has its outcome. Also reports its start and end to the world's oracles."""

    def __init__(self, world: DrillWorld, history: HistoryWriter) -> None:
        self._oracles = world if isinstance(world, Oracles) else None
        self._history = history
        self.now = world.now
        self.on_outcome: Callable[[Operation], None] = lambda operation: None
        """Called with every operation that has its outcome."""

    def asked(self, operation: Operation) -> Operation:
        """Report the start of an operation. Returns the operation."""
        if self._oracles is not None:
            self._oracles.asked(operation)
        return operation

    def answered(self, operation: Operation) -> None:
        """Record an operation that has its outcome. It must not be changed afterwards."""
        if self._oracles is not None:
            self._oracles.answered(operation)
        self._history.add(operation)
        self.on_outcome(operation)


class Load(Protocol):
    """The interface that a drill needs from the load on its cluster."""

    def opened(self) -> AbstractAsyncContextManager[None]:
        """Prepare the load. Call `run` and `settle` inside the `async with` block."""

    async def run(self, enough: Callable[[float], bool]) -> None:
        """Send operations until there are none left or `enough(seconds so far)` returns true."""

    async def settle(self) -> None:
        """Wait for open operations, up to a time limit."""

    def progress_text(self) -> str:
        """Return the numbers of operations so far, in one line."""

    def facts(self) -> LoadRecord:
        """Return `writes_begun`, `writes_unsettled` and `interactions_sent` for run.json."""


# The ranking model


def uses_feed(scenario: Scenario) -> bool:
    """Return whether the load goes through a shared feed. It does not if the scenario chooses how requests are sent, or limits
    the capacity of the nodes, because it then measures the effect of these choices."""
    rank, usual = scenario.rank, Ranking()
    has_options = any(getattr(rank, name) != getattr(usual, name) for name in ("patience_ms", "popular", "retries", "hedge_ms"))
    return not has_options and not scenario.cluster.rank_per_s


class Writer:
    """Sends the training data at a constant rate. Each OBSERVE command contains a batch of interactions, from which the model
    learns."""

    def __init__(self, client: Client, recorder: OperationRecorder, plan: WriteLoad) -> None:
        self._client = client
        self._recorder = recorder
        self._plan = plan
        self.begun = 0
        self.acked = 0
        self.failed = 0
        self.interactions = 0
        """Number of interactions in the commands sent."""
        self.known_users: list[Id] = []
        """Users with at least one acknowledged update, in the order of these first updates."""
        self._known: set[int] = set()
        self._settled = trio.Event()

    @property
    def open(self) -> int:
        """Number of commands without an outcome."""
        return self.begun - self.acked - self.failed

    async def catalogue(self, batch: Sequence[bytes]) -> None:
        """Send the commands that load the catalogue of items, without waiting in between. Then wait for all of them."""
        for command in batch:
            self._begin(command, ())
        await self.settle(30)

    async def learn(self, batches: Sequence[list[Pair]]) -> None:
        """Train the model before the run: send batches of interactions as fast as the cluster takes them, then wait for all of
        them."""
        for batch in batches:
            self._begin(commands.observe(batch), [user for user, _ in batch])
            if self.open > AT_ONCE:
                await self.settle(30)
        await self.settle(30)

    async def run(
        self, batches: Sequence[list[Pair]], enough: Callable[[float], bool], feed: RecordedFeed | None, nursery: trio.Nursery
    ) -> None:
        """Send batch n after n / per_s seconds, until there are none left or `enough(seconds so far)` returns true. With a
        `feed`, each batch is a call of it, in its own task of `nursery`."""
        began = trio.current_time()
        for number, batch in enumerate(batches):
            due = number / self._plan.per_s
            if enough(due):
                break
            await trio.sleep_until(began + due)
            self._send(batch, feed, nursery)

    def _send(self, batch: list[Pair], feed: RecordedFeed | None, nursery: trio.Nursery) -> None:
        users = [user for user, _ in batch]
        if feed is None:
            self._begin(commands.observe(batch), users)
            return
        self.begun += 1
        self.interactions += len(users)
        deadline_s = self._plan.deadline_s
        nursery.start_soon(
            feed.write, lambda shared: shared.observe_many(batch, deadline_s=deadline_s), partial(self._count, users=users)
        )

    def _begin(self, command: bytes, users: Sequence[int]) -> None:
        recorder = self._recorder
        self.begun += 1
        self.interactions += len(users)
        operation = recorder.asked(Operation("write", self._client.name, recorder.now(), None, "unknown", command=command))

        def settled(pending: PendingCommand) -> None:
            write_settled(operation, pending, recorder.now())
            self._settle(operation, users)

        try:
            self._client.begin(command, deadline_s=self._plan.deadline_s, callback=settled)
        except NotDone as error:
            operation.outcome, operation.returned, operation.error = "refused", recorder.now(), str(error)
            self._settle(operation, users)

    def _settle(self, operation: Operation, users: Sequence[int]) -> None:
        self._recorder.answered(operation)
        self._count(operation, users)

    def _count(self, operation: Operation, users: Sequence[int]) -> None:
        if operation.outcome == "ok":
            self.acked += 1
            for user in users:
                if user not in self._known:
                    self._known.add(user)
                    self.known_users.append(user)
        else:
            self.failed += 1
        if not self.open:
            self._settled.set()

    async def settle(self, seconds: float) -> None:
        """Wait until every command has its outcome, for at most `seconds`."""
        with trio.move_on_after(seconds):
            while self.open:
                self._settled = trio.Event()
                await self._settled.wait()


class HarmlessWriter(Writer):
    """For a model that has a user's data: sends as many commands as `Writer`, but none of them changes anything."""

    def __init__(self, client: Client, recorder: OperationRecorder, plan: WriteLoad, users: Sequence[Id]) -> None:
        """`users`: those for whom rankings will be requested."""
        super().__init__(client, recorder, plan)
        self.known_users += users

    def _send(self, batch: list[Pair], feed: RecordedFeed | None, nursery: trio.Nursery) -> None:
        super()._send(batch, None, nursery)  # a feed has no write that changes nothing

    def _begin(self, command: bytes, users: Sequence[int]) -> None:
        super()._begin(commands.no_change(), ())


async def users_of_model(client: Client) -> list[Id] | None:
    """Return some users for whom a cluster's model can be asked, or None if the model has no data."""

    async def ask(query: bytes) -> bytes:
        # A replica that is behind might call the model empty.
        return (await client.query(query, Consistency.LINEARIZABLE, patience_ms=round(1000 * CONNECT_S))).result

    stats = queries.decode_stats(await ask(queries.stats()))
    if not (stats["users"] or stats["items"]):
        return None
    return decode_rows(await ask(queries.rows("users"))).ids or [0]


@dataclass(slots=True, eq=False, kw_only=True)
class Ranker:
    """Sends rank requests at a constant rate, with the scenario's mix of consistency levels."""

    _client: Client
    _recorder: OperationRecorder
    _plan: Ranking
    _rng: random.Random
    _users: Callable[[], list[Id]]
    """Returns the users for whom rankings may be requested now."""
    _budget: Budget
    """Limits the retries."""
    _feed: RecordedFeed | None
    """If there is one, it takes the requests of consistency `any`."""
    asked: int = 0
    answered: int = 0
    failed: int = 0
    by_tier: dict[str, int] = field(default_factory=dict)
    """Number of answers by tier, which says how good an answer is. `fresh`: ranked by the model, from a state that was recently
    confirmed to be current. `stale`: ranked by the model, from an older state. `popularity` and `static`: popular items or a
    fixed list instead of a ranking by the model."""

    async def run(self, nursery: trio.Nursery) -> None:
        """Send requests until cancelled, each in its own task of `nursery`. Sends none if the rate is 0."""
        began = trio.current_time()
        number = 0
        while self._plan.per_s:
            number += 1
            await trio.sleep_until(began + number / self._plan.per_s)
            users = self._users()
            if users:
                nursery.start_soon(self._ask, self._rng.choice(users), self._choose())

    def _choose(self) -> Consistency:
        draw = self._rng.random()
        if draw < self._plan.any:
            return Consistency.ANY
        return Consistency.BOUNDED if draw < self._plan.any + self._plan.bounded else Consistency.LINEARIZABLE

    def _may_retry(self, attempts: int) -> bool:
        return attempts <= self._plan.retries and self._budget.take()

    async def _ask(self, user: Id, consistency: Consistency) -> None:
        self.asked += 1
        if self._feed is not None and consistency == Consistency.ANY:
            operation, _ = await self._feed.rank(user, self._plan.k)
        else:
            operation = await self._query(user, consistency)

        if operation.outcome == "ok":
            tier = operation.tier or ""
            self.by_tier[tier] = self.by_tier.get(tier, 0) + 1
            self.answered += 1
        else:
            self.failed += 1

    async def _query(self, user: Id, consistency: Consistency) -> Operation:
        plan = self._plan
        self._budget.earn()
        return await client_operations.query(
            self._client,
            self._recorder,
            queries.rank(user, plan.k, fallback=plan.popular),
            consistency,
            max_age_ms=plan.max_age_ms,
            fill=ranking_answered,
            again=self._may_retry,
            patience_ms=plan.patience_ms,
            hedge_ms=plan.hedge_ms,
            fallback=None if consistency == Consistency.ANY else Consistency.ANY,
            fallback_after_ms=plan.fallback_after_ms,
        )


class _EarlyUsers:
    """The users for whom rankings are requested. The list is made `KNOWN_S` seconds after the load began, and never changes. It
    contains every user who has an acknowledged update by then.

    The first request comes `APPLIED_S` seconds later, because a node can rank only for the users whose updates it has applied.
    """

    def __init__(self, writer: Writer) -> None:
        self._writer = writer
        self._users: list[Id] = []
        self._since: float | None = None

    def get(self) -> list[Id]:
        """Return the users. Empty until the first request is due."""
        known = self._writer.known_users
        if not known:
            return []
        now = trio.current_time()
        if self._since is None:
            self._since = now
        if not self._users and now - self._since >= KNOWN_S:
            self._users = list(known)
        return self._users if now - self._since >= KNOWN_S + APPLIED_S else []


class RankingLoad:
    """Trains the model from a stream of interactions and requests rankings at the same time. Implements `Load`."""

    def __init__(
        self, scenario: Scenario, stream: Stream, client: Client, recorder: OperationRecorder, seed: int, writer: Writer
    ) -> None:
        self._stream = stream
        self._deadline_s = scenario.writes.deadline_s
        before = scenario.writes.before
        self._before = list(stream.head(before).batches(commands.MAX_ROWS))
        self._batches = list(stream.tail(before).batches(scenario.writes.batch))
        self.writer = writer
        rng = random.Random(f"{seed}/rank")
        budget = Budget(RETRY_RATIO if scenario.protections.retry_budget else UNLIMITED)
        self._feed = RecordedFeed(client, recorder) if uses_feed(scenario) else None
        self.ranker = Ranker(
            _client=client,
            _recorder=recorder,
            _plan=scenario.rank,
            _rng=rng,
            _users=_EarlyUsers(self.writer).get,
            _budget=budget,
            _feed=self._feed,
        )
        self._asking: trio.Nursery | None = None

    @contextlib.asynccontextmanager
    async def opened(self) -> AsyncIterator[None]:
        """Load the catalogue of items, and train the model with the first part of the stream.

        Rank requests that are open when the load ends may still be answered until the `async with` block ends.
        """
        await self.writer.catalogue(self._stream.catalogue_commands())
        await self.writer.learn(self._before)
        async with trio.open_nursery() as self._asking:
            yield
            self._asking.cancel_scope.cancel()

    async def run(self, enough: Callable[[float], bool]) -> None:
        """Send updates and rank requests until the stream ends or `enough(seconds so far)` returns true."""
        assert self._asking is not None
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.ranker.run, self._asking)
            await self.writer.run(self._batches, enough, self._feed, self._asking)
            nursery.cancel_scope.cancel()

    async def settle(self) -> None:
        """Wait until every update has its outcome, but not longer than the deadline of an update."""
        await self.writer.settle(self._deadline_s)

    def progress_text(self) -> str:
        """Return the numbers of updates and rank requests so far, in one line."""
        writes, ranks = self.writer, self.ranker
        tiers = ", ".join(f"{tier} {count:,}" for tier, count in ranks.by_tier.items())
        return (
            f"updates {writes.acked:,} acknowledged, {writes.open} open, {writes.failed} failed   "
            f"rank requests {ranks.answered:,} answered ({tiers}), {ranks.failed} failed"
        )

    def facts(self) -> LoadRecord:
        """Return the numbers of updates for run.json."""
        return {
            "writes_begun": self.writer.begun,
            "writes_unsettled": self.writer.open,
            "interactions_sent": self.writer.interactions,
        }


# The key-value store, or a plugin's state machine


class PluginMix:
    """Chooses the operations of one client of a plugin's state machine. The plugin defines them (`subjects.Workload`). Has the
    interface of `KvMix`."""

    def __init__(self, plan: Workload, client: str, seed: int) -> None:
        self._plan = plan
        self._rng = random.Random(f"{seed}/plugin/{client}")
        self._workload = subjects.machine(plan.machine).workload(client, random.Random(f"{seed}/workload/{client}"))
        self._count = 0

    def next(self) -> Ask:
        """Return the next operation."""
        if self._rng.random() < self._plan.read:
            return Ask(b"", query=self._workload.query(), consistency=draw_consistency(self._rng, self._plan))
        self._count += 1
        return Ask(b"", self._workload.command(1, self._count))

    def told(self, ask: Ask, result: bytes) -> None:
        """Ignore the result of an operation: later operations do not depend on it."""


class KvLoad:
    """Sends reads and writes from several clients. Implements `Load`."""

    def __init__(
        self,
        scenario: Scenario,
        cluster: RidethroughWorld,
        recorder: OperationRecorder,
        seed: int,
        events: EventHook,
        key_prefix: str = "",
    ) -> None:
        self._key_prefix = key_prefix
        self._plan: Workload = scenario.workload
        self._cluster = cluster
        self._recorder = recorder
        self._seed = seed
        self._events = events
        self._clients: list[Client] = []
        self.writes = 0
        self.acked = 0
        self.unknown = 0
        self.refused = 0
        self.reads = 0
        self.answered = 0

    @contextlib.asynccontextmanager
    async def opened(self) -> AsyncIterator[None]:
        """Connect the clients. Raises NodeUnavailable if one finds no leader within `CONNECT_S`."""
        async with contextlib.AsyncExitStack() as stack:
            for number in range(1, self._plan.clients + 1):
                client = await stack.enter_async_context(self._cluster.open_client(f"c{number}", self._seed, self._events))
                self._clients.append(client)
            for client in self._clients:
                await client.wait_connected(leader=True, timeout_s=CONNECT_S)
            yield

    async def run(self, enough: Callable[[float], bool]) -> None:
        """Send operations until `enough(seconds so far)` returns true. Then wait until every operation has its outcome."""
        async with trio.open_nursery() as nursery:
            for number, client in enumerate(self._clients):
                nursery.start_soon(self._ask, number, client, enough)

    async def settle(self) -> None:
        """Do nothing: no operation is open when `run` returns."""

    def progress_text(self) -> str:
        """Return the numbers of operations so far, in one line."""
        return (
            f"writes {self.acked:,} acknowledged, {self.unknown} unknown, {self.refused} refused   "
            f"reads {self.answered:,} answered of {self.reads:,}"
        )

    def facts(self) -> LoadRecord:
        """Return the numbers of writes for run.json."""
        return {
            "writes_begun": self.writes,
            "writes_unsettled": self.writes - self.acked - self.unknown - self.refused,
            "interactions_sent": 0,
        }

    async def _ask(self, number: int, client: Client, enough: Callable[[float], bool]) -> None:
        """Send the operations of one client, one after the other."""
        mix: KvMix | PluginMix
        if self._plan.machine == "kv":
            mix = KvMix(self._plan, client.name, self._seed, self._key_prefix)
        else:
            mix = PluginMix(self._plan, client.name, self._seed)
        began = trio.current_time()
        pause = self._plan.clients / self._plan.per_s
        due = began + pause * number / self._plan.clients
        while True:
            # Do not catch up on operations delayed by an outage. A burst of delayed requests would be another load than the
            # planned one.
            due = max(due + pause, trio.current_time())
            await trio.sleep_until(due)
            if enough(trio.current_time() - began):
                return
            ask = mix.next()
            if ask.command is None:
                operation = await self._read(client, ask)
            else:
                operation = await self._write(client, ask.command)
            if operation.outcome == "ok":
                mix.told(ask, operation.result or b"")

    async def _write(self, client: Client, command: bytes) -> Operation:
        self.writes += 1
        operation = await client_operations.write(client, self._recorder, command, self._plan.deadline_s)
        self.acked += operation.outcome == "ok"
        self.unknown += operation.outcome == "unknown"
        self.refused += operation.outcome == "refused"
        return operation

    async def _read(self, client: Client, ask: Ask) -> Operation:
        plan = self._plan
        self.reads += 1
        operation = await client_operations.query(
            client, self._recorder, ask.query, ask.consistency,
            max_age_ms=plan.max_age_ms, patience_ms=plan.patience_ms,
        )  # fmt: skip
        self.answered += operation.outcome == "ok"
        return operation
