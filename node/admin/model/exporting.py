"""Writes a version of the ranking model to files: its users, its items, and facts about it.

The model goes on working while its tables are read page by page. Its rows never move, so an id that exists all the time is
found exactly once, with the values that it had at some moment of the export. Any other id may be missing."""

import contextlib
import dataclasses
import json
from collections.abc import AsyncGenerator, Iterator, Sequence
from pathlib import Path
from typing import Any

import numpy as np

from node.admin.model.current_queries import CurrentQueries
from node.admin.model.export_folder import FORMAT, ITEMS, MODEL_FILE
from node.admin.progress import Watch
from node.admin.tables.table_files import TableWriter
from node.io import private_files
from node.io.client.client import Client
from node.io.client.types import BadQuery
from node.io.durable_file import new_files
from node.ranking import queries, switching
from node.ranking.answering.rows import TABLES, TableRows, decode_rows
from node.ranking.commands import LIVE, SERVING
from node.ranking.settings import FORGETTING_KEY, ONE
from node.wording import counted


class NoVersion(ValueError):
    """The model has no such version."""


class Incomplete(Exception):
    """The files would not describe the whole of one model. The message says why, and what to do."""


class Exporter:
    """Exports one version of the model. Create it with `find`."""

    def __init__(self, cluster: CurrentQueries, version: str, stats: dict[str, Any]) -> None:
        self.version = version
        self.rows = stats["users"] + stats["items"]
        """Number of rows to export, as far as known at the beginning."""
        self.guarded = 0
        """Number of texts that were changed so that they are no formulas."""
        self._cluster = cluster
        self._stats = stats
        self._first_index = cluster.index
        self._ids: dict[str, set[str]] = {table: set() for table in TABLES}
        """The ids that have been written."""
        self._hidden: set[str] = set()
        """The ids that were found to be hidden, whether the version has them or not."""
        self._lacks_hidden_ids = False

    @classmethod
    async def find(cls, client: Client, version: str, *, rescue: bool = False) -> Exporter:
        """Return an exporter for a published version, for `live` (the state that learns), or for `serving` (the version that
        answers rank requests now). `rescue`: if the export cannot be complete and current, take what the nodes can give.
        Raises NoVersion, NoMajority and QueryFailed."""
        cluster = CurrentQueries(client, may_rescue=rescue)
        stats = await _stats_of(cluster)
        name = stats["serving"] if version == SERVING else version
        existing = [LIVE, *stats["versions"]]
        if name not in existing:
            raise NoVersion(f"there is no version {name!r}; there are: {', '.join(existing)}")
        return cls(cluster, name, stats)

    async def write(self, folder: Path, formats: Sequence[str], watch: Watch, *, exact: bool = False) -> dict[str, Any]:
        """Write the tables and `model.json`, and return the content of `model.json`. `formats`: some of `table_files.FORMATS`.
        `watch` is called with the progress. `exact`: see `TableWriter`. An earlier export is replaced, but only when all new
        files are durable. Raises OSError, TableError, Incomplete, NoMajority and QueryFailed."""
        with new_files(folder, last=MODEL_FILE) as unfinished:
            # A hidden id moves between this list and the table when its item is created or deleted. So the list is read twice.
            await self._note_hidden_without_item()
            for table in TABLES:
                await self._write_table(table, [unfinished / f"{table}.{ending}" for ending in formats], watch, exact)
            await self._note_hidden_newer_items()
            is_listed = await self._note_hidden_without_item()
            phase = await self._popularity_phase()

            after = await _stats_of(self._cluster)
            _require_same_model(self._stats, after)
            if not is_listed:
                self._require_all_hidden(min(self._stats["hidden"], after["hidden"]))

            facts = self._facts() | {"popularity_phase": phase, "formats": list(formats), "exact": exact}
            private_files.write_text(unfinished / MODEL_FILE, json.dumps(facts, indent=2) + "\n")
        return facts

    async def _write_table(self, table: str, paths: list[Path], watch: Watch, exact: bool) -> None:
        row, written = _row_type(table, self._stats["settings"]["factors"]), self._ids[table]
        with TableWriter(row, paths, exact=exact) as writer:
            async with contextlib.aclosing(self._pages(table, self.version)) as pages:
                async for page in pages:
                    if page.ids and page.vectors.shape[1] != self._stats["settings"]["factors"]:
                        raise Incomplete("the model's number of factors has changed during the export; export again")
                    self._hidden.update(_hidden_in(page))
                    for values in _values(page):
                        # An id that is removed and used again gets another row, which may still lie ahead.
                        if values[0] not in written:
                            written.add(values[0])
                            writer.add(row(*values))
                    watch(sum(map(len, self._ids.values())), "")
            self.guarded += writer.guarded

    async def _pages(self, table: str, version: str) -> AsyncGenerator[TableRows]:
        done = 0
        while True:
            page = decode_rows(await self._cluster.ask(queries.rows(table, version, done, details=True)))
            yield page
            done = page.next or done + len(page.ids)
            if done >= page.total:
                return

    async def _note_hidden_newer_items(self) -> None:
        """A published version lacks the items that came after it, but they must stay hidden in a copy of it."""
        if self.version == LIVE or not self._stats["hidden"]:
            return
        async with contextlib.aclosing(self._pages(ITEMS, LIVE)) as pages:
            async for page in pages:
                self._hidden.update(_hidden_in(page))

    async def _note_hidden_without_item(self) -> bool:
        """Returns False if a node does not know the query, as those of 0.8.0 do not."""
        stop = None
        while stop != 0:
            try:
                ids, stop = queries.decode_hidden_ids(await self._cluster.ask(queries.hidden_ids(stop)))
            except BadQuery:
                return False
            self._hidden.update(ids)
        return True

    def _require_all_hidden(self, hidden: int) -> None:
        missing = hidden - len(self._hidden)
        if missing <= 0:
            return
        if not self._cluster.may_rescue:
            raise Incomplete(
                f"the model hides {counted(missing, 'id')} without an item, which nodes of 0.8.0 cannot list; "
                "upgrade the nodes, or give --rescue to export the rest"
            )
        self._lacks_hidden_ids = True

    async def _popularity_phase(self) -> int:
        try:
            return queries.decode_phase(await self._cluster.ask(queries.phase(self.version)))
        except BadQuery:  # a node of 0.8.0; without the phase, `load` only rounds recent popularity in another way
            return 0

    def _facts(self) -> dict[str, Any]:
        stats = self._stats
        settings = {"static": [], **stats["settings"]}
        if stats["model"] >= 3:
            settings.setdefault(FORGETTING_KEY, 0)  # the statistics leave it out until it is set
        return {
            "format": FORMAT,
            "version": self.version,
            "rescued": self._cluster.is_stale or self._lacks_hidden_ids,
            "first_index": self._first_index,
            "last_index": self._cluster.index,
            "serving": stats["serving"],
            "versions": [LIVE, *stats["versions"]],
            "frozen": stats["frozen"],
            "interactions": stats["recorded"] + stats.get(queries.INHERITED_KEY, 0),
            **{table: len(ids) for table, ids in self._ids.items()},
            "model": stats["model"],
            "settings": settings,
            "hidden_ids": sorted(self._hidden - self._ids[ITEMS]),
        }


async def _stats_of(cluster: CurrentQueries) -> dict[str, Any]:
    return switching.model_of(queries.decode_stats(await cluster.ask(queries.stats())))


def _require_same_model(before: dict[str, Any], after: dict[str, Any]) -> None:
    """Learning changes rows a little at a time. These changes would leave rows or settings in the files that do not belong
    together. Raises Incomplete."""
    if before["revision"] != after["revision"]:
        raise Incomplete("the model's settings were changed during the export; export again")
    # Only a reset lets a model that learns fall behind what it has recorded.
    expected = 0 if before["frozen"] else after["recorded"] - before["recorded"]
    if after["learned"] - before["learned"] != expected:
        raise Incomplete("the model was reset, frozen or unfrozen during the export; export again")


def _hidden_in(page: TableRows) -> list[str]:
    if page.hidden is None:
        return []
    return [str(item) for item, is_hidden in zip(page.ids, page.hidden, strict=True) if is_hidden]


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
