"""Loads factors that were trained elsewhere, or that `export` has written, into the live version of the ranking model."""

import re
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack
from itertools import islice
from pathlib import Path
from typing import Any, Final

import msgpack

from node import escape
from node.admin.interactions.reader import Step, title_of
from node.admin.model.importing import expires
from node.admin.progress import Watch
from node.admin.tables.cells import EXACT_IDS_ADVICE, BadCell, Ids
from node.admin.tables.placeholders import may_be_total
from node.admin.tables.readers import Format, open_table
from node.admin.tables.source import UnreadableTable, listed
from node.admin.tables.table_files import CSV, PARQUET
from node.io.client.feed import Feed
from node.io.durable_file import is_half_replaced
from node.io.file_lookup import is_file
from node.ranking.batches import LARGEST_FACTOR
from node.ranking.commands import MAX_ROWS
from node.ranking.ids import Id

USERS, ITEMS = "users", "items"
CHUNK_ROWS: Final = 8192
"""Number of rows that are sent without waiting for an answer."""
_VECTOR: Final = ("factors", "features", "embedding", "vector")
"""Names of a column whose cells are lists. It replaces the numbered columns `u0`... or `v0`..."""


def files_in(folder: Path) -> dict[str, Path]:
    """Return table -> file for a folder that `export` has written. Raises UnreadableTable if it has no such file."""
    if is_half_replaced(folder):
        raise UnreadableTable(f"{folder}: an export to this folder was interrupted, so its tables may not match", "export again")
    paths = {table: folder / f"{table}.{ending}" for ending in (CSV, PARQUET) for table in (USERS, ITEMS)
             if is_file(folder / f"{table}.{ending}")}  # fmt: skip
    if not paths:
        raise UnreadableTable(
            f"{folder}: this is no folder with {USERS}.{PARQUET}, {ITEMS}.{PARQUET} or such CSV files",
            "name single files with --users and --items",
        )
    return paths


class FactorFile:
    """The rows of one table, checked and kept in a temporary file. So nothing is sent unless the whole file is valid."""

    def __init__(self, table: str, path: Path, stack: ExitStack, step: Step) -> None:
        """`table`: USERS or ITEMS. Raises UnreadableTable, and OSError if there is no room for the temporary file."""
        self.table = table
        self.ids: set[Id] = set()
        self.width = 0
        """Number of factors in a row."""
        self._source = source = open_table(path, Format(header=True), _has_id, stack, lambda share: None)
        self._decimal_mark = ""
        self.name = source.name
        self._file = stack.enter_context(tempfile.TemporaryFile())  # noqa: SIM115
        self._names = names = _in_lower_case(source.columns)
        letter = "u" if table == USERS else "v"
        self._vector = self._numbered(letter) or [name for name in _VECTOR if name in names][:1]
        if "id" not in names or not self._vector:
            raise UnreadableTable(
                f"{self.name}: {table} need the column id, and their factors in {letter}0, {letter}1, ... or as lists in "
                f"a column {' or '.join(_VECTOR)}; the columns are: {listed(source.columns)}"
            )
        self._history = self._numbered("p") if table == ITEMS else []
        others = [name for name in ("bias", "title") if name in names and table == ITEMS]
        self._used = ["id", *self._vector, *self._history, *others]
        self.ignored = [written for written, name in zip(source.columns, names, strict=True) if name not in self._used]
        # `export` writes the model's own ids, among which `NULL` or `401.0` may be. All others are read as `import` reads them.
        sample = [row[0] for row in source.sample([names.index("id"), names.index(self._vector[0])])]
        self._identity_of = Ids("id", sample, exact=is_file(path.with_name("model.json")))
        with step(f"reading {table}") as watch:
            pack = msgpack.Packer().pack
            for count, row in enumerate(self._rows()):
                self._file.write(pack(row))
                if not count % CHUNK_ROWS:
                    watch(source.share_read)

    def _numbered(self, letter: str) -> list[str]:
        found = [name for name in self._names if re.fullmatch(f"{letter}[0-9]+", name)]
        wanted = [f"{letter}{number}" for number in range(len(found))]
        if missing := [name for name in wanted if name not in found]:
            raise UnreadableTable(f"{self.name}: the column {missing[0]} is missing; factors are numbered from 0, without gaps")
        return wanted

    def _rows(self) -> Iterator[tuple[Id, list[float], list[float], float, str]]:
        """Yield (id, factors, history factors, bias, title)."""
        source = self._source
        for number, cells in source.rows([self._names.index(name) for name in self._used]):
            try:
                if isinstance(cells, str):
                    raise BadCell(source.malformed)
                row = dict(zip(self._used, cells, strict=True))
                try:
                    identity = self._identity_of(self._unguarded(row["id"]))
                except BadCell as error:
                    raise BadCell(f"the id {_without_option(str(error))}") from None
                if identity in self.ids:
                    raise BadCell(f"the id {identity!r} has an earlier row, too")
                vector = self._factors(row)
                history = [self._number(name, row[name]) for name in self._history]
                bias = self._number("bias", row.get("bias", 0))
            except BadCell as error:
                why = str(error)
                if not isinstance(cells, str) and may_be_total(str(cells[0])):
                    why = f"{cells[0]!r} seems to mark a row of sums; remove that row"
                raise UnreadableTable(f"{self.name}, {source.row_name} {number}: {why}. Nothing was loaded") from None
            self.ids.add(identity)
            yield identity, vector, history, bias, title_of(self._unguarded(row.get("title")))

    def _unguarded(self, cell: Any) -> Any:
        """Remove what `export` puts before a text in CSV that a spreadsheet would take as a formula."""
        return cell[1:] if self._source.separator and cell and escape.spreadsheet(cell[1:]) == cell else cell

    def _factors(self, row: dict[str, Any]) -> list[float]:
        name = self._vector[0]
        if name not in _VECTOR:
            vector = [self._number(name, row[name]) for name in self._vector]
        elif isinstance(row[name], list) and row[name]:
            vector = [self._number(name, cell) for cell in row[name]]
        else:
            raise BadCell(f"{name} is not a list of numbers")
        if self.width not in (0, len(vector)):
            raise BadCell(f"there are {len(vector)} factors, but {self.width} in the rows before")
        self.width = len(vector)
        return vector

    def _number(self, column: str, cell: Any) -> float:
        try:
            number = float(self._with_decimal_point(column, cell) if isinstance(cell, str) else cell)
        except TypeError, ValueError, OverflowError:
            raise BadCell(f"{column} is {'missing' if cell in (None, '') else f'not a number ({cell!r:.40})'}") from None
        if not abs(number) <= LARGEST_FACTOR:
            raise BadCell(f"{column} is {number:g}, but factors go from -{LARGEST_FACTOR} to {LARGEST_FACTOR}; scale them down")
        return number

    def _with_decimal_point(self, column: str, text: str) -> str:
        """No factor is large enough to have a separator of thousands. So unlike `import`, this never has to ask for the mark."""
        for mark in ".,":
            if mark in text and mark != self._decimal_mark:
                if self._decimal_mark:
                    raise BadCell(f"{column} is {text!r:.40}, but the file's decimal mark so far is {self._decimal_mark!r}")
                self._decimal_mark = mark
        return text.replace(",", ".")

    @property
    def warnings(self) -> list[str]:
        """Which ids were corrected or look damaged."""
        return [f"{self.name}, {_without_option(note)}" for note in self._identity_of.notes.values()]

    @property
    def widest(self) -> int:
        """How many factors the model must have."""
        return max(self.width, len(self._history))

    async def send(self, feed: Feed, watch: Watch, at_once: int) -> None:
        """Replace the rows in the model. What the file lacks becomes zero, because learned values would not fit the others.
        Sending again does no harm. `at_once`: from `rows_at_once`. Raises what `Feed.set_factors` raises."""
        self._file.seek(0)
        rows, done = iter(msgpack.Unpacker(self._file)), 0
        while chunk := list(islice(rows, at_once)):
            await feed.set_factors("user" if self.table == USERS else "item", {row[0]: row[1] for row in chunk})
            if self.table == ITEMS:
                await feed.set_factors("history", {row[0]: row[2] or [0] for row in chunk})
                await feed.set_factors("bias", {row[0]: [row[3]] for row in chunk})
                await feed.set_titles({row[0]: row[4] for row in chunk if row[4]})
            done += len(chunk)
            watch(done, "")


def rows_at_once(table: str, stats: Mapping[str, Any]) -> int:
    """Return how many rows of a table to send together to the model with these statistics."""
    if not expires(stats):
        return CHUNK_ROWS
    # An item is written by up to four commands. If it expired between them, it would come back with random factors. So a chunk
    # is no larger than one command, and fits well into the fifth of the model that its regulars leave to new ids.
    room: int = stats["settings"][f"max_{table}"] - (stats["hidden"] if table == ITEMS else 0)
    return min(max(room // 8, 1), MAX_ROWS)


def _without_option(text: str) -> str:
    """Replace advice that is only for `import`."""
    return text.replace(EXACT_IDS_ADVICE, "ids are taken as they are beside the model.json of an export")


def _in_lower_case(columns: Sequence[str]) -> list[str]:
    """Return the names of columns as `load` knows them. Other columns must not get such a name by accident: `ID` keeps its name
    beside `id`, and so does `P50` unless there is a `P0`."""
    stripped = [name.strip() for name in columns]
    names = []
    for written, name in zip(columns, stripped, strict=True):
        is_stray_number = re.fullmatch("[UVP][0-9]+", name) and f"{name[0]}0" not in stripped
        names.append(written if is_stray_number or name.casefold() in columns else name.casefold())
    return names


def _has_id(columns: Sequence[str]) -> bool:
    return "id" in _in_lower_case(columns)


def check_fit(files: Sequence[FactorFile], factors: int) -> None:
    """Raises UnreadableTable unless the files fit each other and a model with this many factors."""
    if len({file.width for file in files if file.ids}) > 1:
        widths = " and ".join(f"{file.name} has {file.width}" for file in files)
        raise UnreadableTable(f"users and items need the same number of factors, but {widths}. Nothing was loaded")
    for file in files:
        if file.widest > factors:
            raise UnreadableTable(
                f"{file.name} has {file.widest} factors, and the model only {factors}. Nothing was loaded",
                f"the setting factors={file.widest} is possible while a model has no users and no items",
            )
