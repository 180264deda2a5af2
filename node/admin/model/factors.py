"""Reads and checks a table of factors that were trained elsewhere, or that `export` has written."""

import hashlib
import json
import re
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from itertools import batched
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgpack

from node import escape
from node.admin.interactions.lookups import title_of
from node.admin.interactions.steps import Step
from node.admin.model.export_folder import ITEMS, USERS, read_facts
from node.admin.tables.cells import BadCell, check_decoded
from node.admin.tables.ids import EXACT_IDS_ADVICE, Ids
from node.admin.tables.placeholders import may_be_total
from node.admin.tables.readers import open_table
from node.admin.tables.source import UnreadableTable, listed
from node.admin.tables.table import Format
from node.admin.tables.text import ENCODING_ADVICE
from node.ranking.batches import LARGEST_FACTOR
from node.ranking.commands import MAX_COUNT, MAX_TITLE_BYTES
from node.ranking.ids import Id
from node.ranking.settings import ONE

CHUNK_ROWS: Final = 8192
"""Number of rows that are sent without waiting for an answer."""
_VECTOR: Final = ("factors", "features", "embedding", "vector")
"""Names of a column whose cells are lists. It replaces the numbered columns `u0`... or `v0`..."""
_COUNTS: Final = {USERS: ("interactions",), ITEMS: ("popularity", "recent_popularity")}
_TRUTH: Final = {"true": True, "yes": True, "1": True, "1.0": True, "false": False, "no": False, "0": False, "0.0": False}


class FactorRow(NamedTuple):
    """A user or an item. What its table lacks is empty, or zero."""

    id: Id
    factors: list[float]
    history: list[float]
    bias: float
    title: str
    is_hidden: bool
    total: int
    """The interactions of a user, or the popularity of an item."""
    recent_votes: int
    """The recent popularity of an item, in Q16."""


class FactorFile:
    """The rows of one table, checked and kept in a temporary file. So nothing is sent unless the whole file is valid."""

    def __init__(self, table: str, path: Path, stack: ExitStack, step: Step, *, with_counts: bool = False) -> None:
        """`table`: USERS or ITEMS. `with_counts`: also read the columns of counts, as `export` writes them. Raises
        UnreadableTable, and OSError if there is no room for the temporary file."""
        self.table = table
        self.facts = read_facts(path.parent)
        """Those of the export in whose folder the file is."""
        self.ids: set[Id] = set()
        self.hidden: list[Id] = []
        self.width = 0
        """Number of factors in a row."""
        with step(f"reading {table}") as watch:
            self._source = source = open_table(path, Format(header=True), [frozenset({"id"})], stack, watch)
        if source.malformed:
            rows = source.malformed[0]
            raise UnreadableTable(f"{source.name}, {source.row_name} {rows.first[0]}: {rows.why}. Nothing was loaded")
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
        optional = ["bias", "title", "hidden"] if table == ITEMS else []
        optional += _COUNTS[table] if with_counts else []
        self._used = ["id", *self._vector, *self._history, *(name for name in optional if name in names)]
        self.ignored = [written for written, name in zip(source.columns, names, strict=True) if name not in self._used]

        # `export` writes the model's own ids, among which `NULL` or `401.0` may be. All others are read as `import` reads them.
        ids = [cell for _, (cell,) in source.rows([names.index("id")])]
        self._identity_of = Ids("id", ids, exact=self.facts is not None)
        self._is_guarded = bool(source.separator) and not (self.facts and self.facts.exact)
        with step(f"checking {table}") as watch:
            pack = msgpack.Packer().pack
            for count, row in enumerate(self._rows()):
                self._file.write(pack(row))
                if not count % CHUNK_ROWS:
                    watch(count / len(ids))

    def chunks(self, size: int) -> Iterator[tuple[FactorRow, ...]]:
        """Yield all rows, `size` at a time."""
        self._file.seek(0)
        return batched(map(FactorRow._make, msgpack.Unpacker(self._file)), size, strict=False)

    def digest(self) -> bytes:
        """Return a hash of the rows, which does not depend on the format of the file."""
        self._file.seek(0)
        return hashlib.file_digest(self._file, "sha256").digest()

    def _numbered(self, letter: str) -> list[str]:
        found = [name for name in self._names if re.fullmatch(f"{letter}[0-9]+", name)]
        wanted = [f"{letter}{number}" for number in range(len(found))]
        if missing := [name for name in wanted if name not in found]:
            raise UnreadableTable(f"{self.name}: the column {missing[0]} is missing; factors are numbered from 0, without gaps")
        return wanted

    def _rows(self) -> Iterator[FactorRow]:
        source = self._source
        for rowid, cells in source.rows([self._names.index(name) for name in self._used]):
            try:
                row = dict(zip(self._used, cells, strict=True))
                try:
                    identity = self._identity_of(self._unguarded(row["id"]))
                except BadCell as error:
                    raise BadCell(f"the id {_without_option(str(error))}") from None
                if rowid == source.end - 1 and self.facts is None and may_be_total(str(identity)):
                    raise BadCell("the last row has sums")
                if identity in self.ids:
                    raise BadCell(f"the id {identity!r} has an earlier row, too")
                checked = self._checked(identity, row)
            except BadCell as error:
                why = str(error)
                if may_be_total(str(cells[0])):
                    why = f"{cells[0]!r} seems to mark a row of sums; remove that row"
                where = f"{self.name}, {source.row_name} {source.locate(rowid)}"
                raise UnreadableTable(f"{where}: {why}. Nothing was loaded") from None
            self.ids.add(identity)
            if checked.is_hidden:
                self.hidden.append(identity)
            yield checked

    def _checked(self, identity: Id, row: dict[str, Any]) -> FactorRow:
        total = _COUNTS[self.table][0]
        return FactorRow(
            id=identity,
            factors=self._factors(row),
            history=[self._number(name, row[name]) for name in self._history],
            bias=self._number("bias", row.get("bias", 0)),
            title=self._title(self._unguarded(row.get("title"))),
            is_hidden=_is_hidden(row.get("hidden")),
            total=self._count(total, row.get(total), may_be_negative=self.table == ITEMS),
            recent_votes=self._count("recent_popularity", row.get("recent_popularity"), unit=ONE),
        )

    def _unguarded(self, cell: Any) -> Any:
        """Remove what `export` puts before a text in CSV that a spreadsheet would take as a formula."""
        return escape.from_spreadsheet(cell) if self._is_guarded and cell else cell

    def _title(self, cell: Any) -> str:
        try:
            check_decoded(cell or "")
        except BadCell as error:
            raise BadCell(f"the title {_without_option(str(error))}") from None

        # An exported title may be `NULL`, or have spaces around it. One that the model would refuse was edited later.
        is_exported = self.facts is not None and isinstance(cell, str) and "\0" not in cell
        if is_exported and cell == cell.encode(errors="replace")[:MAX_TITLE_BYTES].decode(errors="ignore"):
            return str(cell)
        return title_of(cell)

    def _count(self, column: str, cell: Any, *, unit: int = 1, may_be_negative: bool = False) -> int:
        """Return the cell times `unit`. A row that was added to an export may have no counts."""
        if cell in (None, ""):
            return 0
        count = self._float(column, cell) * unit
        lowest = -MAX_COUNT if may_be_negative else 0
        if not lowest <= count <= MAX_COUNT:
            raise BadCell(f"{column} is {cell!r:.40}, but must be from {lowest // unit} to {MAX_COUNT // unit}")
        return round(count)

    def _factors(self, row: dict[str, Any]) -> list[float]:
        name = self._vector[0]
        if name not in _VECTOR:
            vector = [self._number(name, row[name]) for name in self._vector]
        elif cells := _elements(row[name]):
            vector = [self._number(name, cell) for cell in cells]
        else:
            raise BadCell(f"{name} is not a list of numbers")
        if self.width not in (0, len(vector)):
            raise BadCell(f"there are {len(vector)} factors, but {self.width} in the rows before")
        self.width = len(vector)
        return vector

    def _float(self, column: str, cell: Any) -> float:
        try:
            return float(self._with_decimal_point(column, cell) if isinstance(cell, str) else cell)
        except TypeError, ValueError, OverflowError:
            raise BadCell(f"{column} is {'missing' if cell in (None, '') else f'not a number ({cell!r:.40})'}") from None

    def _number(self, column: str, cell: Any) -> float:
        number = self._float(column, cell)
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
        """Which ids were corrected."""
        return [f"{self.name}, {_without_option(note)}" for note in self._identity_of.notes]

    @property
    def widest(self) -> int:
        """How many factors the model must have."""
        return max(self.width, len(self._history))


def _is_hidden(cell: Any) -> bool:
    text = "" if cell is None else str(cell).strip().casefold()
    if text and text not in _TRUTH:
        raise BadCell(f"hidden is {cell!r:.40}, but must be true or false")
    return _TRUTH.get(text, False)


def _elements(cell: str | None) -> list[Any]:
    """Return the elements of a JSON list, or none if the cell is no such list."""
    try:
        found = json.loads(cell or "")
    except ValueError, RecursionError:
        return []
    return found if isinstance(found, list) else []


def _without_option(text: str) -> str:
    """Replace advice that is only for `import`."""
    text = text.replace(ENCODING_ADVICE, "save the file as UTF-8")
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
