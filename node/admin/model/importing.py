"""Imports interactions into the ranking model, each exactly once.

The rows are sent as IMPORT commands (`node.ranking.commands`). A *source* is the sequence of rows in a file, identified by its
hash. The replicated state counts how many rows it has of each source, and a command records its rows only if they are the next
ones. So the importer may send rows again whenever it does not know what became of them: after a power cut, after a session was
lost, or in a new process.
"""

import contextlib
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import batched, chain, islice
from typing import Any, Final, NamedTuple

import msgpack
import trio

from node.admin.interactions.rows import Interaction
from node.io.client.client import Client
from node.io.client.commands import PendingCommand
from node.io.client.types import BadCommand, BadQuery, ClientError, Declined, QueryFailed, QueryResult
from node.protocol import Consistency
from node.ranking import commands, queries, switching
from node.ranking.batches import batches
from node.ranking.ids import Id
lazy from node.ranking.answering.rows import TableRows, decode_rows

WINDOW: Final = 64
"""Maximum number of commands in flight."""
MIN_WINDOW: Final = 2
"""The number of commands in flight at first, and while the cluster is slow."""
QUEUE_S: Final = 0.03
"""The writes of other clients wait behind the commands in flight. So the window grows only while a command takes at most this
much longer than the fastest one did, and shrinks otherwise. A distant cluster thus gets a wide window, and a busy one a narrow
one (as in TCP Vegas)."""
CHUNKS_AT_ONCE: Final = 4
"""So many chunks of rows are read and encoded together, because each change to the reading thread and back costs CPU time."""
DEADLINE_S: Final = 30.0
"""After this time without an outcome, the importer asks the cluster how many rows it has."""
STALL_TIMEOUT_S: Final = 300.0
"""The import stops after this time without progress."""
PAUSE_S: Final = 0.2
"""Wait between two attempts while the cluster does not answer."""

_TITLE_COMMANDS: Final = 8
"""So many commands with titles are in flight at once."""
_LOST_ROWS: Final = "was the model reset, or the cluster's data replaced?"
TOO_MANY_SOURCES: Final = ". Model 3 has no such limit: switch with `ridethrough model configure model=3`"


class ImportStopped(Exception):
    """The import cannot continue now. It can be repeated later, and then continues where it stopped."""


class NoRoom(Exception):
    """The model cannot take so many users or items."""


async def model_stats(client: Client) -> dict[str, Any]:
    """Return the numbers of users, items and interactions in the model, and its settings. Raises QueryFailed."""
    return switching.model_of(queries.decode_stats((await _query(client, queries.stats())).result))


def unlearned(stats: Mapping[str, Any]) -> int:
    """Return how many recorded interactions the live model lacks, because it was frozen when they came, or was reset later."""
    return int(stats["recorded"] - stats["learned"])


def expires(stats: Mapping[str, Any]) -> bool:
    """Return whether the model with these statistics makes room for new ids by dropping idle ones."""
    return bool(stats["settings"].get("expire"))


async def check_room(client: Client, users: set[Id], items: set[Id]) -> list[str]:
    """Raise NoRoom if the model would pass a limit with these ids. If it makes room by itself, return a statement for each kind
    of id of which it cannot keep all. Raises QueryFailed."""
    stats = await model_stats(client)
    warnings = []
    for table, ids in (("users", users), ("items", items)):
        new, limit = len(ids), stats["settings"][f"max_{table}"]
        if expires(stats):
            if new > limit:
                warnings.append(f"the file has {new:,} {table}, and max_{table} is {limit:,}, so some of them will expire")
            continue
        if stats[table] + new <= limit:
            continue
        # Ids that the model has already need no room.
        async with contextlib.aclosing(_pages(client, table, stats)) as pages:
            async for page in pages:
                new -= len(ids.intersection(page.ids))
                if stats[table] + new <= limit:
                    break
        if stats[table] + new > limit:
            raise NoRoom(
                f"the model has {stats[table]:,} {table}, and the file has {new:,} others; the limit is {limit:,}. "
                f"Nothing was changed. The setting max_{table} of `ridethrough model configure` raises the limit, and "
                "expire=1 lets idle ids make room"
            )
    return warnings


async def set_titles(client: Client, titles: Mapping[Id, str], *, replace: bool) -> None:
    """Set the titles of those items that exist. Without `replace`, an item keeps the title that it has. Raises ImportStopped."""
    items, texts = list(titles), list(titles.values())

    def encode(start: int, stop: int) -> bytes:
        return commands.retitle(items[start:stop], texts[start:stop], replace=replace)

    try:
        for some in batched((command for _, command in batches(len(items), encode)), _TITLE_COMMANDS, strict=False):
            await retried(partial(client.submit_many, some))
    except (Declined, BadCommand) as error:
        raise ImportStopped(f"the model refused titles: {error}") from None


async def retried[T](attempt: Callable[[], Awaitable[T]]) -> T:
    """Repeat a request until the cluster answers; that must do no harm. Raises ImportStopped, or the cluster's refusal."""
    give_up_at = trio.current_time() + STALL_TIMEOUT_S
    while True:
        try:
            return await attempt()
        except BadCommand, BadQuery, Declined:
            raise
        except ClientError as error:
            if trio.current_time() > give_up_at:
                raise ImportStopped(f"no progress for {STALL_TIMEOUT_S:g} s: {error}") from None
        await trio.sleep(PAUSE_S)


async def _pages(client: Client, table: str, stats: Mapping[str, Any]) -> AsyncGenerator[TableRows]:
    """Yield all rows of the table `users` or `items`. Raises QueryFailed."""
    first, total = 0, stats[table]
    while first < total:
        query = queries.rows(table, commands.LIVE, first, details=stats["model"] > 1)
        page = decode_rows((await _query(client, query)).result)
        yield page
        first, total = page.next or first + len(page.ids), page.total


async def _query(client: Client, query: bytes) -> QueryResult:
    return await client.query(
        query, Consistency.LINEARIZABLE, fallback=Consistency.ANY, fallback_after_ms=1000, patience_ms=10_000
    )


class _Command(NamedTuple):
    """An IMPORT command for the rows [first:stop] of a source."""

    first: int
    stop: int
    encoded: bytes


@dataclass(slots=True)
class _CommandInFlight:
    command: _Command
    pending: PendingCommand
    sent_at: float


def _commands(source: str, first: int, rows: Sequence[Interaction], recorded: int) -> list[_Command]:
    """Return commands for consecutive rows, of which the first has the number `first`. Those among the first `recorded` rows of
    the source are left out."""
    first, rows = max(first, recorded), rows[max(0, recorded - first) :]

    def encode(start: int, stop: int) -> bytes:
        users, items, values = zip(*rows[start:stop], strict=True)
        return commands.import_rows(source, first + start, users, items, values)

    made, start = [], 0
    for stop, encoded in batches(len(rows), encode):
        made.append(_Command(first + start, first + stop, encoded))
        start = stop
    return made


def _commands_by_chunk(source: str, chunks: Iterator[Sequence[Interaction]], recorded: int) -> Iterator[list[_Command]]:
    """Yield the commands for each chunk of a source, without its first `recorded` rows."""
    first = 0
    for chunk in chunks:
        yield _commands(source, first, chunk, recorded)
        first += len(chunk)


class Importer:
    """Imports one source.

    Waking a task takes more CPU time than sending a command. So while all goes well, the callback of a command that is settled
    sends the next one. The task that called `add` is woken only to read more rows, and to deal with failures."""

    def __init__(self, client: Client, source: str) -> None:
        self.recorded = 0
        """Number of rows that the state is known to have."""
        self.index = 0
        """Index of a log entry after which the state has the `recorded` rows."""
        self.watch: Callable[[int, str], None] = lambda recorded, problem: None
        """Called often, with `recorded` and with the latest problem if the cluster does not answer."""
        self._client = client
        self._source = source
        self._sent: deque[_CommandInFlight] = deque()
        self._unsent: deque[_Command] = deque()
        self._is_all_read = False
        self._task_needed: trio.Event | None = None
        """Wakes the task. None unless the task waits, and leaves the sending to the callbacks."""
        self._failure: Exception | None = None
        """What a callback has left for the task to raise."""
        self._window: float = MIN_WINDOW
        self._fastest_s = DEADLINE_S
        self._progress_at = trio.current_time()

    async def begin(self) -> int:
        """Return how many rows of the source are recorded already. `add` then does not send them again. Raises ImportStopped."""
        self.recorded = await self._ask("")
        return self.recorded

    async def add(self, chunks: Iterator[Sequence[Interaction]]) -> None:
        """Import all rows of the source, except those that are recorded already. Returns when a majority has them on disk. Raises
        ImportStopped, and whatever `chunks` raises."""
        self._progress_at = trio.current_time()
        self._is_all_read = False
        by_chunk = _commands_by_chunk(self._source, chunks, self.recorded)
        while not self._is_all_read:
            # Chunks are read in another thread, so that the client's connections stay served meanwhile.
            with self._left_to_callbacks():
                read = await trio.to_thread.run_sync(lambda: list(islice(by_chunk, CHUNKS_AT_ONCE)))
            self._is_all_read = not read
            self._unsent.extend(chain.from_iterable(read))
            await self._send_unsent()

    @property
    def _must_wait(self) -> bool:
        """Whether the task can neither read more rows nor return before a further command is settled."""
        if self._is_all_read:
            return bool(self._unsent or self._sent)
        return len(self._unsent) > WINDOW  # the callbacks need a reserve while the task reads

    async def _send_unsent(self) -> None:
        """Send commands until it is time to read more rows. After the last rows, go on until all commands are confirmed."""
        while True:
            if (problem := self._advance()) is not None:
                await self._send_again(problem)
            elif self._must_wait:
                with self._left_to_callbacks() as task_needed:
                    await task_needed.wait()
            else:
                return

    @contextlib.contextmanager
    def _left_to_callbacks(self) -> Iterator[trio.Event]:
        """Let `_on_settled` go on sending during the block. Yields the event that it sets when it needs the task. At the end,
        raises what went wrong there."""
        self._task_needed = trio.Event()
        try:
            yield self._task_needed
        finally:
            self._task_needed = None  # an import that was cancelled must send no more
        failure, self._failure = self._failure, None
        if failure is not None:
            raise failure

    def _on_settled(self, _: PendingCommand) -> None:
        if self._task_needed is None or self._failure is not None:
            return
        try:
            if self._advance() is None and self._must_wait:
                return
        except Exception as error:  # it would otherwise end the task of the client's connection
            self._failure = error
        self._task_needed.set()

    def _advance(self) -> str | None:
        """Confirm the oldest commands, as far as they are settled, and fill the window. If the oldest one must be sent again,
        stop there and return the reason. Raises ImportStopped."""
        while True:
            if self._sent and self._sent[0].pending.done:
                if (problem := self._confirm()) is not None:
                    return problem
            elif self._unsent and len(self._sent) < int(self._window):
                self._send(self._unsent.popleft())
            else:
                return None

    def _send(self, command: _Command) -> None:
        """Send a command. If rows of it are recorded by now, put back a command for the remaining ones instead."""
        if command.first < self.recorded:
            if command.stop > self.recorded:  # another process has divided the same rows differently
                *_, users, items, values = commands.decode(command.encoded)
                rows = list(zip(users, items, values, strict=True))
                self._unsent.extendleft(reversed(_commands(self._source, command.first, rows, self.recorded)))
            return
        pending = self._client.begin(command.encoded, deadline_s=DEADLINE_S, callback=self._on_settled)
        self._sent.append(_CommandInFlight(command, pending, trio.current_time()))

    def _confirm(self) -> str | None:
        """Count the rows of the oldest command, which is settled. If they may not be recorded, return the reason instead. Raises
        ImportStopped."""
        sent = self._sent[0]
        command = sent.command
        try:
            outcome = sent.pending.outcome()
        except BadCommand as error:
            raise ImportStopped(f"a node refused the rows from number {command.first + 1} on: {error}") from None
        except Declined as error:
            advice = TOO_MANY_SOURCES if error.result.result == commands.TOO_MANY_IMPORTS else ""
            raise ImportStopped(f"the model refused the rows from number {command.first + 1} on: {error}{advice}") from None
        except ClientError as error:
            return str(error)
        result = commands.decode_result(outcome.result)
        self.index = max(self.index, outcome.index)
        rows_in_state = result.fields[1]
        if rows_in_state < command.stop:
            return "an earlier command was lost"
        self._sent.popleft()
        self._reached(command.stop)
        self._adapt_window(trio.current_time() - sent.sent_at)
        return None

    def _adapt_window(self, took_s: float) -> None:
        """Widen the window by one command in a round trip, or halve it in one."""
        self._fastest_s = min(self._fastest_s, took_s)
        change = 1 / self._window if took_s <= self._fastest_s + QUEUE_S else -0.5
        self._window = min(WINDOW, max(MIN_WINDOW, self._window + change))

    async def _send_again(self, problem: str) -> None:
        """Wait until nothing is in flight, ask how many rows are recorded, and put the others back."""
        first = self._sent[0].command.first
        for sent in self._sent:
            with contextlib.suppress(ClientError):
                await sent.pending.wait()
        self._unsent.extendleft(sent.command for sent in reversed(self._sent))
        self._sent.clear()
        recorded = await self._ask(problem)
        if recorded < first:
            raise ImportStopped(f"the cluster has {recorded:,} rows, but had confirmed {first:,}; {_LOST_ROWS}")
        if recorded <= self.recorded:
            await self._wait(problem)
        self._reached(recorded)

    async def _ask(self, problem: str) -> int:
        """Return how many rows of the source are recorded. `problem`: why this is asked again, for the progress display; may be
        empty."""
        query = queries.imported(self._source)
        patience_ms = 2000  # short at first, so that the progress display soon says what is wrong
        while True:
            try:
                answer = await self._client.query(query, Consistency.LINEARIZABLE, patience_ms=patience_ms)
            except BadQuery as error:
                raise ImportStopped(str(error)) from None
            except QueryFailed as error:
                patience_ms = min(2 * patience_ms, round(DEADLINE_S * 1000))
                await self._wait(problem or str(error))
            else:
                self.index = max(self.index, answer.index)
                rows: int = msgpack.unpackb(answer.result)
                return rows

    def _reached(self, recorded: int) -> None:
        if recorded > self.recorded:
            self.recorded = recorded
            self._progress_at = trio.current_time()
        self.watch(self.recorded, "")

    async def _wait(self, problem: str) -> None:
        """Wait a moment before the next attempt. `problem`: the reason, for the progress display. Raises ImportStopped if there
        was no progress for too long."""
        self.watch(self.recorded, problem)
        if trio.current_time() - self._progress_at > STALL_TIMEOUT_S:
            raise ImportStopped(f"no progress for {STALL_TIMEOUT_S:g} s: {problem}")
        await trio.sleep(PAUSE_S)
