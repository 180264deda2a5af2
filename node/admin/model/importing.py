"""Imports interactions into the ranking model, each exactly once.

The rows are sent as IMPORT commands (`node.ranking.commands`). A *source* is the sequence of rows in a file, identified by its
hash. The replicated state counts how many rows it has of each source, and a command records its rows only if they are the next
ones. So the importer may send rows again whenever it does not know what became of them: after a power cut, after a session was
lost, or in a new process.
"""

from __future__ import annotations

import contextlib
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

import msgpack
import trio

from node.admin.interactions.reader import Interaction
from node.io.client.client import Client
from node.io.client.commands import PendingCommand
from node.io.client.feed import Declined, Feed
from node.io.client.types import BadCommand, BadQuery, ClientError, QueryFailed, QueryResult
from node.protocol import Consistency
from node.ranking import commands, queries, switching
from node.ranking.batches import batches
from node.ranking.ids import Id

WINDOW: Final = 64
"""Maximum number of commands in flight."""
MIN_WINDOW: Final = 2
"""The number of commands in flight at first, and while the cluster is slow."""
QUEUE_S: Final = 0.03
"""The writes of other clients wait behind the commands in flight. So the window grows only while a command takes at most this
much longer than the fastest one did, and shrinks otherwise. A distant cluster thus gets a wide window, and a busy one a narrow
one (as in TCP Vegas)."""
DEADLINE_S: Final = 10.0
"""After this time without an outcome, the importer asks the cluster how many rows it has."""
STALL_TIMEOUT_S: Final = 300.0
"""The import stops after this time without progress."""
PAUSE_S: Final = 0.2
"""Wait between two attempts while the cluster does not answer."""

_LOST_ROWS: Final = "was the model reset, or the cluster's data replaced?"
_TOO_MANY_SOURCES: Final = ". Model 3 has no such limit: switch with `ridethrough model configure model=3`"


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


def source_of_round(source: str, number: int) -> str:
    """Return the name under which the same rows are recorded for the first, second or a later time."""
    return source if number == 1 else f"{source}/{number}"


async def check_room(client: Client, users: set[Id], items: set[Id]) -> None:
    """Raise NoRoom if the model would pass a limit with these ids. Raises QueryFailed."""
    stats = await model_stats(client)
    for table, ids in (("users", users), ("items", items)):
        new, limit, first, total = len(ids), stats["settings"][f"max_{table}"], 0, stats[table]
        # Ids that the model has already need no room.
        while stats[table] + new > limit and first < total:
            from node.ranking.rows import decode_rows  # imports numpy, which most imports do not need

            query = queries.rows(table, commands.LIVE, first, details=stats["model"] > 1)
            page = decode_rows((await _query(client, query)).result)
            new -= len(ids.intersection(page.ids))
            first, total = page.next or first + len(page.ids), page.total
        if stats[table] + new > limit:
            raise NoRoom(
                f"the model has {stats[table]:,} {table}, and the file has {new:,} others; the limit is {limit:,}. "
                f"Nothing was changed. The setting max_{table} of `ridethrough model configure` raises the limit"
            )


async def _query(client: Client, query: bytes) -> QueryResult:
    return await client.query(
        query, Consistency.LINEARIZABLE, fallback=Consistency.ANY, fallback_after_ms=1000, patience_ms=10_000
    )


@dataclass(slots=True)
class _CommandInFlight:
    """A command in flight."""

    first: int
    """Number of its first row within the source, from 0."""
    rows: Sequence[Interaction]
    pending: PendingCommand
    at: float


class Importer:
    """Imports one source."""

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
        self._unsent: deque[tuple[int, Sequence[Interaction], int]] = deque()
        """(number of the first row, rows, how many of them are sent already) of what follows `_sent`."""
        self._window: float = MIN_WINDOW
        self._fastest_s = DEADLINE_S
        self._progress_at = trio.current_time()

    async def begin(self) -> int:
        """Return how many rows of the source are recorded already. `add` then does not send them again. Raises ImportStopped."""
        self.recorded = await self._ask("")
        return self.recorded

    async def set_titles(self, titles: Mapping[Id, str]) -> None:
        """Set the titles of items. Raises ImportStopped."""
        while True:
            try:
                await Feed(self._client).set_titles(titles)
                return
            except (Declined, BadCommand) as error:
                raise ImportStopped(f"the model refused titles: {error}") from None
            except ClientError as error:
                await self._wait(str(error))

    async def add(self, chunks: Iterator[Sequence[Interaction]]) -> None:
        """Import all rows of the source, except those that are recorded already. Returns when a majority has them on disk. Raises
        ImportStopped, and whatever `chunks` raises."""
        self._progress_at = trio.current_time()
        position = 0
        # Chunks are read in another thread, so that the client's connections stay served meanwhile.
        while chunk := await trio.to_thread.run_sync(next, chunks, ()):
            self._unsent.append((position, chunk, 0))
            position += len(chunk)
            await self._send_unsent()
        while self._sent:
            await self._confirm()
            await self._send_unsent()

    async def _send_unsent(self) -> None:
        while self._unsent:
            if len(self._sent) < int(self._window):
                self._send(*self._unsent.popleft())
            else:
                await self._confirm()

    def _send(self, first: int, rows: Sequence[Interaction], done: int) -> None:
        """Send one command with the first of these rows that are neither sent (`done`) nor recorded yet, and put the others
        back."""
        done = max(done, self.recorded - first)
        if done >= len(rows):
            return

        def encode(start: int, stop: int) -> bytes:
            users, items, values = zip(*rows[done + start : done + stop], strict=True)
            return commands.import_rows(self._source, first + done + start, users, items, values)

        count, command = next(batches(len(rows) - done, encode))
        pending = self._client.begin(command, deadline_s=DEADLINE_S)
        self._sent.append(_CommandInFlight(first + done, rows[done : done + count], pending, trio.current_time()))
        if done + count < len(rows):
            self._unsent.appendleft((first, rows, done + count))

    async def _confirm(self) -> None:
        """Wait for the outcome of the oldest command in flight."""
        sent = self._sent[0]
        try:
            outcome = await sent.pending.wait()
        except BadCommand as error:
            raise ImportStopped(f"a node refused the rows from number {sent.first + 1} on: {error}") from None
        except ClientError as error:
            await self._send_again(str(error))
            return
        result = commands.decode_result(outcome.result)
        if not result.ok:
            advice = _TOO_MANY_SOURCES if outcome.result == commands.TOO_MANY_IMPORTS else ""
            raise ImportStopped(f"the model refused the rows from number {sent.first + 1} on: {result.text}{advice}")
        self.index = max(self.index, outcome.index)
        rows_in_state = result.fields[1]
        if rows_in_state < sent.first + len(sent.rows):
            await self._send_again("an earlier command was lost")
            return
        self._sent.popleft()
        self._reached(sent.first + len(sent.rows))
        self._adapt_window(trio.current_time() - sent.at)

    def _adapt_window(self, took_s: float) -> None:
        """Widen the window by one command in a round trip, or halve it in one."""
        self._fastest_s = min(self._fastest_s, took_s)
        change = 1 / self._window if took_s <= self._fastest_s + QUEUE_S else -0.5
        self._window = min(WINDOW, max(MIN_WINDOW, self._window + change))

    async def _send_again(self, problem: str) -> None:
        """Wait until nothing is in flight, ask how many rows are recorded, and put the others back."""
        first, rows = self._sent[0].first, [row for sent in self._sent for row in sent.rows]
        for sent in self._sent:
            with contextlib.suppress(ClientError):
                await sent.pending.wait()
        self._sent.clear()
        recorded = await self._ask(problem)
        if recorded < first:
            raise ImportStopped(f"the cluster has {recorded:,} rows, but had confirmed {first:,}; {_LOST_ROWS}")
        if recorded <= self.recorded:
            await self._wait(problem)
        self._reached(recorded)
        self._unsent.appendleft((first, rows, 0))

    async def _ask(self, problem: str) -> int:
        """Return how many rows of the source are recorded. `problem`: why this is asked again, for the progress display; may be
        empty."""
        while True:
            try:
                answer = await self._client.query(queries.imported(self._source), Consistency.LINEARIZABLE, patience_ms=2000)
            except BadQuery as error:
                raise ImportStopped(str(error)) from None
            except QueryFailed as error:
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
