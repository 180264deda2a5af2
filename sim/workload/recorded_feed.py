"""One feed without options, shared by many tasks as in a web service. Drills and simulated runs record its calls in their
history."""

from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from dataclasses import dataclass

from node.io.client.client import Client
from node.io.client.commands import Commands, PendingCommand
from node.io.client.feed import Feed
from node.io.client.queries import Queries
from node.io.client.query_state import QueryOptions
from node.io.client.rankings import Ranking
from node.io.client.types import ClientError, NotDone, QueryFailed, QueryResult
from node.protocol import Consistency
from node.ranking import queries
from node.ranking.ids import Id
from sim.check.history import Operation
from sim.workload import client_operations
from sim.workload.client_operations import Book


@dataclass(slots=True)
class _RankCall:
    """A call of `Feed.rank`. It may send several queries, and returns the answer to the last one."""

    query: bytes
    answer: QueryResult | None = None


@dataclass(slots=True)
class _WriteCall:
    """A call of a feed's method that writes."""

    on_outcome: Callable[[Operation], None]


_call: ContextVar[_RankCall | _WriteCall | None] = ContextVar("call of the feed", default=None)
"""The call that the current task is making. Other users of the same client record their operations themselves."""


class RecordedFeed:
    """A `Feed` on a client that runs in the caller's trio loop. It takes the place of that client's `recorder`."""

    def __init__(
        self, client: Client, book: Book, fill: Callable[[Operation, QueryResult, int], None] = client_operations.ranking_answered
    ) -> None:
        """`fill` records the answer to a ranking in its operation."""
        self._feed = Feed(client)
        self._name = client.name
        self._book = book
        self._fill = fill
        client.recorder = _CallRecorder(client.name, book)

    async def write[T](
        self, call: Callable[[Feed], Awaitable[T]], on_outcome: Callable[[Operation], None] = lambda operation: None
    ) -> T | None:
        """Return the result of `call(feed)`, or None if it fails. Each command that it sends is one operation. That is recorded
        and passed to `on_outcome` when the command has its outcome, even if the caller has stopped waiting."""
        with _call.set(_WriteCall(on_outcome)):
            try:
                return await call(self._feed)
            except ClientError:
                return None

    async def rank(self, user: Id, k: int) -> tuple[Operation, Ranking | None]:
        """Call `Feed.rank`, and record that as one operation. Returns it, and the ranking if there was one."""
        book = self._book
        call = _RankCall(queries.rank(user, k))
        operation = book.asked(client_operations.query_of(self._name, call.query, Consistency.ANY, 0, book.now()))

        ranking = None
        try:
            with _call.set(call):
                ranking = await self._feed.rank(user, k)
        except QueryFailed as error:
            client_operations.query_failed(operation, str(error), book.now())
        else:
            assert call.answer is not None
            operation.query = call.query  # the feed may have added items to leave out
            self._fill(operation, call.answer, book.now())

        book.answered(operation)
        return operation, ranking


class _CallRecorder:
    """Implements `node.io.client.client.Recorder` for the calls of a `RecordedFeed`."""

    def __init__(self, name: str, book: Book) -> None:
        self._name = name
        self._book = book

    def write(
        self, writes: Commands, command: bytes, deadline_s: float, callback: Callable[[PendingCommand], None] | None
    ) -> PendingCommand:
        call, book = _call.get(), self._book
        if not isinstance(call, _WriteCall):
            return writes.begin(command, deadline_s, callback)
        operation = book.asked(Operation("write", self._name, book.now(), None, "unknown", command=command))

        def record() -> None:
            book.answered(operation)
            call.on_outcome(operation)

        def settled(pending: PendingCommand) -> None:
            client_operations.write_settled(operation, pending, book.now())
            record()
            if callback is not None:
                callback(pending)

        try:
            return writes.begin(command, deadline_s, settled)
        except NotDone as error:
            client_operations.write_refused(operation, str(error), book.now())
            record()
            raise

    async def query(self, queries: Queries, options: QueryOptions, prefer: str | None) -> QueryResult:
        answer = await queries.query(options, prefer)
        if isinstance(call := _call.get(), _RankCall):
            call.query, call.answer = options.query, answer
        return answer
