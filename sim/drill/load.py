"""Load on the replicated ranking model: an open loop of updates and one of rank requests. Records every operation in the history.

An open loop sends each request at its planned time, whether or not earlier ones have been answered. A closed loop waits for an
answer before it sends the next request. It would send nothing during an outage, and so hardly measure it.
"""

from __future__ import annotations

import contextlib
import random
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from typing import Any, Final, Protocol

import trio

from node.io.client.client import Client
from node.io.client.commands import Pending
from node.io.client.types import NotDone
from node.protocol import Consistency
from node.ranking import commands, queries
from sim.check.history import Operation
from sim.drill.recorder import Recorder
from sim.scenario.scenario import Ranking, Scenario, Writing
from sim.workload import client_operations
from sim.workload.patience import RETRY_RATIO, UNLIMITED, Budget
from sim.workload.record import ranking_answered, write_settled
from sim.workload.stream import Stream

Pair = tuple[int, int]
"""An interaction: (user, item)."""
KNOWN_S: Final = 1.0
APPLIED_S: Final = 0.5
"""Times that `_EarlyUsers` explains, in seconds."""
AT_ONCE: Final = 64
"""While the model is trained before the run, `Writer.learn` waits when more commands than this have no outcome yet."""


class Load(Protocol):
    """The interface that a drill (a run with planned power cuts and faults) needs from the load on its cluster."""

    def opened(self) -> AbstractAsyncContextManager[None]:
        """Prepare the load. Call `run` and `settle` inside the `async with` block."""

    async def run(self, enough: Callable[[float], bool]) -> None:
        """Send operations until there are none left or `enough(seconds so far)` returns true."""

    async def settle(self) -> None:
        """Wait for open operations, up to a time limit."""

    def words(self) -> str:
        """Return the numbers of operations so far, in one line."""

    def facts(self) -> dict[str, Any]:
        """Return `writes_begun`, `writes_unsettled` and `interactions_sent` for run.json."""


class Writer:
    """Sends the training data at a constant rate. Each OBSERVE command contains a batch of interactions, from which the model
    learns."""

    def __init__(self, client: Client, recorder: Recorder, plan: Writing) -> None:
        self._client = client
        self._recorder = recorder
        self._plan = plan
        self.begun = 0
        self.acked = 0
        self.failed = 0
        self.interactions = 0
        """Number of interactions in the commands sent."""
        self.known_users: list[int] = []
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

    async def run(self, batches: Sequence[list[Pair]], enough: Callable[[float], bool]) -> None:
        """Send batch n after n / per_s seconds, until there are none left or `enough(seconds so far)` returns true."""
        began = trio.current_time()
        for number, batch in enumerate(batches):
            due = number / self._plan.per_s
            if enough(due):
                break
            await trio.sleep_until(began + due)
            self._begin(commands.observe(batch), [user for user, _ in batch])

    def _begin(self, command: bytes, users: Sequence[int]) -> None:
        recorder = self._recorder
        self.begun += 1
        self.interactions += len(users)
        operation = recorder.asked(Operation("write", self._client.name, recorder.now(), None, "unknown", command=command))

        def settled(pending: Pending) -> None:
            write_settled(operation, pending, recorder.now())
            self._settle(operation, users)

        try:
            self._client.begin(command, deadline_s=self._plan.deadline_s, callback=settled)
        except NotDone as error:
            operation.outcome, operation.returned, operation.error = "refused", recorder.now(), str(error)
            self._settle(operation, users)

    def _settle(self, operation: Operation, users: Sequence[int]) -> None:
        self._recorder.answered(operation)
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


@dataclass(slots=True, eq=False)
class Ranker:
    """Sends rank requests at a constant rate, with the scenario's mix of consistency levels."""

    _client: Client
    _recorder: Recorder
    _plan: Ranking
    _rng: random.Random
    _users: Callable[[], list[int]]
    """Returns the users for whom rankings may be requested now."""
    _budget: Budget
    """Limits the retries."""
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

    async def _ask(self, user: int, consistency: Consistency) -> None:
        plan = self._plan
        self.asked += 1
        self._budget.earn()
        operation = await client_operations.query(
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
        if operation.outcome == "ok":
            tier = operation.tier or ""
            self.by_tier[tier] = self.by_tier.get(tier, 0) + 1
            self.answered += 1
        else:
            self.failed += 1


class _EarlyUsers:
    """The users for whom rankings are requested. The list is made `KNOWN_S` seconds after the load began, and never changes. It
    contains every user who has an acknowledged update by then.

    The first request comes `APPLIED_S` seconds later, because a node can rank only for the users whose updates it has applied.
    """

    def __init__(self, writer: Writer) -> None:
        self._writer = writer
        self._users: list[int] = []
        self._since: float | None = None

    def get(self) -> list[int]:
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

    def __init__(self, scenario: Scenario, stream: Stream, client: Client, recorder: Recorder, seed: int) -> None:
        self._stream = stream
        self._deadline_s = scenario.writes.deadline_s
        before = scenario.writes.before
        self._before = list(stream.head(before).batches(commands.MAX_ROWS))
        self._batches = list(stream.tail(before).batches(scenario.writes.batch))
        self.writer = Writer(client, recorder, scenario.writes)
        rng = random.Random(f"{seed}/rank")
        budget = Budget(RETRY_RATIO if scenario.protections.retry_budget else UNLIMITED)
        self.ranker = Ranker(client, recorder, scenario.rank, rng, _EarlyUsers(self.writer).get, budget)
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
            await self.writer.run(self._batches, enough)
            nursery.cancel_scope.cancel()

    async def settle(self) -> None:
        """Wait until every update has its outcome, but not longer than the deadline of an update."""
        await self.writer.settle(self._deadline_s)

    def words(self) -> str:
        """Return the numbers of updates and rank requests so far, in one line."""
        writes, ranks = self.writer, self.ranker
        tiers = ", ".join(f"{tier} {count:,}" for tier, count in ranks.by_tier.items())
        return (
            f"updates {writes.acked:,} acknowledged, {writes.open} open, {writes.failed} failed   "
            f"rank requests {ranks.answered:,} answered ({tiers}), {ranks.failed} failed"
        )

    def facts(self) -> dict[str, Any]:
        """Return the numbers of updates for run.json."""
        return {
            "writes_begun": self.writer.begun,
            "writes_unsettled": self.writer.open,
            "interactions_sent": self.writer.interactions,
        }
