"""The cells of one or several files, as a table of the database."""

import re
from abc import ABC, abstractmethod
from bisect import bisect_right
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple

from node.admin.tables.database import Database
from node.admin.tables.source import UnreadableTable

SAMPLE: Final = 200
"""Number of rows from which the header and the meaning of columns are found."""
MAX_COLUMNS: Final = 16_384
EXAMPLES: Final = 3
"""How many rows are named for each reason why rows are invalid."""
_FETCHED_ROWS: Final = 8192
_TYPE_OR_SIGN: Final = re.compile(r":(token|float)(_seq)?$|[\W_]")

type Watch = Callable[[float], None]
"""Called from time to time with the share of a step that is done, from 0 to 1."""
type Wanted = Sequence[frozenset[str]]
"""What a caller looks for, in the form of `plain`. A row is the header if it has a name from each of the sets."""
type Cell = str | None
type ColumnKey = tuple[str, int]


@dataclass(frozen=True, slots=True)
class Format:
    """What the user says about a file. None: nothing."""

    separator: str | None = None
    quote: str | None = None
    """A key of `grids.QUOTING`."""
    encoding: str | None = None
    header: bool | None = None
    member: str | None = None
    """The file in an archive."""
    sheet: str | None = None
    more_files: tuple[Path, ...] = ()
    """Files and folders whose rows follow those of the first."""
    partitions: tuple[str, ...] = ()
    """Columns that are not in the file, but in the names of its folders."""


class Location(NamedTuple):
    """Where a row is, to follow `Table.row_name` in a message."""

    number: int
    """From 1."""
    file: str = ""
    """Empty if the table has only one file."""

    def __str__(self) -> str:
        return f"{self.number} of {self.file}" if self.file else str(self.number)


@dataclass(slots=True)
class InvalidRows:
    """Rows that are invalid for the same reason."""

    why: str
    """What is wrong, and after a semicolon what to do."""
    example: str
    """The first such cell, or the first such row if it has no cells."""
    count: int = 0
    first: list[Location] = field(default_factory=list)


class Part(ABC):
    """One file of a table. Without a header, the names of its columns are the numbers from 1."""

    row_name = "row"
    separator = ""
    has_fixed_columns = True
    """False: each row names its own."""
    has_header: bool | None = True
    """None: the first row is taken as the header, but nothing shows that it is one."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.columns: list[str] = []
        self.notes: list[str] = []
        """What was assumed or left out."""
        self.malformed: InvalidRows | None = None
        """The rows that cannot be split into cells. Known after `check`."""

    @abstractmethod
    def query(self) -> str:
        """Return SQL for the rows in their order, with the texts `c0`, `c1` and so on."""

    def check(self, rows: str, count: int) -> list[int]:
        """Look at the rows that the query has given, and return the `rowid` of those that are no data. `rows`: SQL for them, with
        a `rowid` from 0. Raises UnreadableTable."""
        return []

    def number(self, index: int) -> int:
        """Return the number in the file, from 1, of the query's row with this index."""
        return index + 1

    def close(self) -> None:  # noqa: B027
        """Give up what only `query` and `check` need."""


class Table:
    """The rows of all parts, one after the other, in the database's table `cells`. Each cell is a text, or NULL if it is empty.
    A row is known by its `rowid`, which rises through the files but has gaps. All methods raise what `Database` raises."""

    def __init__(self, database: Database, name: str, first: Part) -> None:
        self.database = database
        self.name = name
        self.row_name, self.separator, self.has_header = first.row_name, first.separator, first.has_header
        self.columns: list[str] = []
        self.optional_columns: set[int] = set()
        """Columns that some rows or files may not have at all."""
        self.notes: list[str] = []
        """What was assumed or left out."""
        self.malformed: list[InvalidRows] = []
        self.end = 0
        """No `rowid` is as high as this."""
        self.starts: list[int] = []
        """For each part, the lowest `rowid` that its rows can have."""
        self._parts: list[Part] = []
        self._places: dict[ColumnKey, int] = {}
        self._unspread_starts: list[int] | None = None

    # ------------------------------------------------------------------------------------------------------- filling

    def add(self, part: Part, names: Sequence[str], constants: Mapping[str, str]) -> None:
        """Append the rows of a file. Columns are matched by their `names`. `constants`: name -> SQL for further columns. Raises
        UnreadableTable."""
        known = len(self.columns)
        own = self._places_of(names)
        values = {place: f"c{number}" for number, place in enumerate(own)}
        values = dict(zip(self._places_of(list(constants)), constants.values(), strict=True)) | values
        self._add_columns(known)
        if not part.has_fixed_columns:
            self.optional_columns.update(own)
        if self._parts:
            self.optional_columns.update(set(range(known)).symmetric_difference(values))

        start, targets = self.end, ", ".join(map(self.cell, values))
        count = self.database.value(f"INSERT INTO cells ({targets}) SELECT {', '.join(values.values())} FROM ({part.query()})")
        self.end += count
        self.starts.append(start)
        self._parts.append(part)

        as_in_part = ", ".join(f"{self.cell(place)} AS c{number}" for number, place in enumerate(own))
        inserted = f"(SELECT rowid - {start} AS rowid, {as_in_part} FROM cells WHERE cells.rowid >= {start})"
        if no_data := part.check(inserted, count):
            listed = ",".join(str(start + index) for index in no_data)
            self.database.run(f"DELETE FROM cells WHERE rowid IN (SELECT unnest('[{listed}]'::BIGINT[]))")
        part.close()
        self._take_remarks(part)

    def _places_of(self, names: Sequence[str]) -> list[int]:
        places = []
        for key, name in zip(column_keys(names), names, strict=True):
            if key not in self._places:
                self._places[key] = len(self.columns)
                self.columns.append(name)
            places.append(self._places[key])
        return places

    def _add_columns(self, known: int) -> None:
        new = [f"{self.cell(place)} VARCHAR" for place in range(known, len(self.columns))]
        if new:
            self.database.make_room_for(len(self.columns))
        if not self._parts:
            self.database.run(f"CREATE TABLE cells ({', '.join(new)})")
            return
        for column in new:
            self.database.run(f"ALTER TABLE cells ADD COLUMN {column}")

    def _take_remarks(self, part: Part) -> None:
        file = self._file_of(part)
        for note in part.notes:
            if not any(known.endswith(note) for known in self.notes):
                self.notes.append(f"{file}: {note}" if file else note)
        if part.malformed is not None:
            part.malformed.first = [location._replace(file=file) for location in part.malformed.first]
            self.malformed.append(part.malformed)

    def _file_of(self, part: Part) -> str:
        return "" if part.name == self.name else part.name

    def spread(self, places: Sequence[int]) -> None:
        """If one of these columns is in a list, such as `items[].sku`, make a row of each element of that list. Raises
        UnreadableTable."""
        lists = sorted({path for place in places if (path := list_of(self.columns[place]))})
        if len(lists) > 1:
            raise UnreadableTable(
                f"{self.name}: the columns are in different lists, {lists[0]} and {lists[1]}",
                "choose columns of one list with --item and the other options",
            )
        if not lists:
            return

        values = []
        for place, name in enumerate(self.columns):
            cell = self.cell(place)
            elements = f"json_extract_string(coalesce(nullif({cell}, '[]'), '[null]'), '$[*]')"
            values.append(f"unnest({elements}) AS {cell}" if list_of(name) == lists[0] else cell)
        database = self.database
        database.run(f"CREATE TABLE spread AS SELECT rowid AS origin, {', '.join(values)} FROM cells")
        database.run("DROP TABLE cells; ALTER TABLE spread RENAME TO cells")

        self._unspread_starts = self.starts
        self.starts = [database.value(f"SELECT count(*) FROM cells WHERE origin < {start}") for start in self.starts]
        self.end = database.value("SELECT count(*) FROM cells")

    # ------------------------------------------------------------------------------------------------------- reading

    def cell(self, place: int) -> str:
        """Return SQL for the cells of a column."""
        return f"c{place}"

    def column_name(self, place: int) -> str:
        """Return the name of a column for messages."""
        name = self.columns[place]
        return name if name and self.has_header is not False else f"column {place + 1}"

    def sample(self, places: Sequence[int], count: int = SAMPLE) -> list[Sequence[Cell]]:
        """Return the cells of the first rows."""
        return self.database.rows(f"SELECT {', '.join(map(self.cell, places))} FROM cells LIMIT {count}")

    def rows(self, places: Sequence[int], watch: Watch = lambda share: None) -> Iterator[tuple[int, Sequence[Cell]]]:
        """Yield the `rowid` and the cells of each row."""
        cells = ", ".join(map(self.cell, places))
        for start in range(0, self.end, _FETCHED_ROWS):
            watch(start / self.end)
            which = f"rowid >= {start} AND rowid < {start + _FETCHED_ROWS}"
            for rowid, *row in self.database.rows(f"SELECT rowid, {cells} FROM cells WHERE {which}"):
                yield rowid, row

    def locate(self, rowid: int) -> Location:
        starts = self.starts
        if self._unspread_starts is not None:
            starts, rowid = self._unspread_starts, self.database.value(f"SELECT origin FROM cells WHERE rowid = {rowid}")
        at = bisect_right(starts, rowid) - 1
        return Location(self._parts[at].number(rowid - starts[at]), self._file_of(self._parts[at]))


def plain(name: str) -> str:
    """Return what matters in the name of a column: not its case, spaces and signs, nor the type that RecBole appends."""
    return _TYPE_OR_SIGN.sub("", name.casefold())


def is_header(cells: Sequence[str], wanted: Wanted) -> bool:
    names = {plain(cell.strip()) for cell in cells if len(cell) < 200}
    return not any(map(names.isdisjoint, wanted))


def column_keys(names: Sequence[str]) -> list[ColumnKey]:
    """Return what identifies each column among the headers of several files: its plain name, and how many columns before it have
    that name."""
    seen: Counter[str] = Counter()
    keys = []
    for name in map(plain, names):
        keys.append((name, seen[name]))
        seen[name] += 1
    return keys


def list_of(name: str) -> str | None:
    """Return `items` for `items[].sku`."""
    path, brackets, _ = name.partition("[].")
    return path if brackets else None
