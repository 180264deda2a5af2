"""Writes a version of the ranking model to files: its users, its items, and facts about it."""

import contextlib
import dataclasses
import json
from collections.abc import AsyncGenerator, Iterator, Sequence
from pathlib import Path
from typing import Any, Final

import numpy as np

from node.admin.progress import Watch
from node.admin.tables.table_files import TableWriter
from node.io import private_files
from node.io.client.client import Client
from node.io.client.types import QueryResult
from node.io.durable_file import new_files
from node.protocol import Consistency
from node.ranking import queries, switching
from node.ranking.answering.rows import TABLES, TableRows, decode_rows
from node.ranking.commands import LIVE, SERVING
from node.ranking.settings import ONE

FORMAT: Final = 1
"""Version of the exported files."""
MODEL_FILE: Final = "model.json"
QUERY_TIMEOUT_MS: Final = 20_000


class NoVersion(ValueError):
    """The model has no such version."""


class Exporter:
    """Exports one version of the model. Create it with `find`."""

    def __init__(self, client: Client, version: str, stats: dict[str, Any], index: int) -> None:
        self.version = version
        self.rows = stats["users"] + stats["items"]
        """Number of rows to export, as far as known at the beginning."""
        self.guarded = 0
        """Number of texts that were changed so that they are no formulas."""
        self._client = client
        self._stats = stats
        self._first_index = index
        self._index = index
        """Log index of the newest state that has answered a query so far."""

    @classmethod
    async def find(cls, client: Client, version: str) -> Exporter:
        """Return an exporter for a published version, for `live` (the state that learns), or for `serving` (the version that
        answers rank requests now). Raises NoVersion."""
        answer = await _ask(client, queries.stats(), 0)
        stats = switching.model_of(queries.decode_stats(answer.result))
        name = stats["serving"] if version == SERVING else version
        existing = [LIVE, *stats["versions"]]
        if name not in existing:
            raise NoVersion(f"there is no version {name!r}; there are: {', '.join(existing)}")
        return cls(client, name, stats, answer.index)

    async def write(self, folder: Path, formats: Sequence[str], watch: Watch, *, exact: bool = False) -> dict[str, Any]:
        """Write the tables and `model.json`, and return the content of `model.json`. `formats`: some of `table_files.FORMATS`.
        `watch` is called with the progress. `exact`: see `TableWriter`. Existing files are replaced, but only when all new
        ones are durable. Raises OSError, TableError and QueryFailed."""
        with new_files(folder, last=MODEL_FILE) as unfinished:
            return await self._write(unfinished, formats, watch, exact)

    async def _write(self, folder: Path, formats: Sequence[str], watch: Watch, exact: bool) -> dict[str, Any]:
        counts: dict[str, int] = {}
        for table in TABLES:
            paths = [folder / f"{table}.{ending}" for ending in formats]
            async with contextlib.aclosing(self._pages(table)) as pages:
                first = await anext(pages)
                row = _row_type(table, self._stats["settings"]["factors"])
                with TableWriter(row, paths, exact=exact) as writer:
                    page: TableRows | None = first
                    while page is not None:
                        for values in _values(page):
                            writer.add(row(*values))
                        watch(sum(counts.values()) + writer.count, "")
                        page = await anext(pages, None)
                    counts[table] = writer.count
                    self.guarded += writer.guarded
        facts = {
            "format": FORMAT,
            "version": self.version,
            "first_index": self._first_index,
            "last_index": self._index,
            "serving": self._stats["serving"],
            "versions": [LIVE, *self._stats["versions"]],
            "frozen": self._stats["frozen"],
            "interactions": self._stats["recorded"],
            **counts,
            "model": self._stats["model"],
            "settings": {"static": [], **self._stats["settings"]},
        }
        private_files.write_text(folder / MODEL_FILE, json.dumps(facts, indent=2) + "\n")
        return facts

    async def _pages(self, table: str) -> AsyncGenerator[TableRows]:
        """Yield the rows of a table. There is always a first page, which may be empty."""
        done = 0
        while True:
            query = queries.rows(table, self.version, done, details=True)
            # A node that lags behind the last answer might not have these rows yet.
            answer = await _ask(self._client, query, self._index)
            self._index = max(self._index, answer.index)
            page = decode_rows(answer.result)
            yield page
            before, done = done, page.next or done + len(page.ids)
            if done >= page.total or done == before:
                return


async def _ask(client: Client, query: bytes, min_index: int) -> QueryResult:
    """Query the newest state. If the cluster cannot answer this within a second, accept an older one that contains the log entry
    `min_index`."""
    return await client.query(
        query, Consistency.LINEARIZABLE, fallback=Consistency.ANY, fallback_after_ms=1000, patience_ms=QUERY_TIMEOUT_MS,
        min_index=min_index,
    )  # fmt: skip


def _row_type(table: str, factors: int) -> type[Any]:
    """Return the dataclass whose fields are the columns of a table."""
    letters = "u" if table == "users" else "vp"
    numbers = [(f"{letter}{number}", float) for letter in letters for number in range(factors)]
    own = [("interactions", int)] if table == "users" else [("title", str), ("popularity", int), ("bias", float)]
    last = [] if table == "users" else [("recent_popularity", float), ("hidden", bool)]
    return dataclasses.make_dataclass(table, [("id", str), *own, *numbers, *last], slots=True)


def _values(page: TableRows) -> Iterator[tuple[Any, ...]]:
    """Yield the values of the rows, in the order of the columns."""
    ids = map(str, page.ids)
    if page.history is None or page.biases is None:
        for identity, count, vector in zip(ids, page.counts.tolist(), _real(page.vectors), strict=True):
            yield identity, count, *vector
        return
    columns = (ids, page.titles, page.counts.tolist(), _real(page.biases), _real(page.vectors), _real(page.history))
    recent = [0.0] * len(page.ids) if page.recent is None else _real(page.recent)
    hidden = page.hidden or [False] * len(page.ids)
    for identity, title, count, bias, vector, history, *last in zip(*columns, recent, hidden, strict=True):
        yield identity, title, count, bias, *vector, *history, *last


def _real(numbers: Any) -> list[Any]:
    """Convert fixed-point integers with 16 fractional bits to floats. This is exact."""
    floats: list[Any] = (numbers.astype(np.float64) / ONE).tolist()
    return floats
