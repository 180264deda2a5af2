"""Reads each different cell of a column once. The result for a row is then looked up by the code of its cell."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final

lazy import numpy as np

from node.admin.interactions import events, ratings
from node.admin.interactions.options import MAX_IDS, ReadOptions
from node.admin.tables.cells import BadCell, Dictionary, TooManyValues, dictionary, require_decoded
from node.admin.tables.ids import Ids
from node.admin.tables.numbers import Numbers
from node.admin.tables.source import UnreadableTable
from node.admin.tables.table import Cell, Table
from node.ranking.commands import MAX_TITLE_BYTES, MAX_VALUE
from node.ranking.ids import EXPECTED, Id, stored

_BETWEEN_CELLS: Final = "\x1f"


@dataclass(frozen=True, slots=True)
class Lookup:
    """What the cells of a column mean."""

    name: str
    dictionary: Dictionary
    results: Any
    """An integer for each code."""
    is_invalid: Any
    """A truth value for each code."""
    problems: dict[int, str]
    """Code -> the text of its BadCell."""


def _look_up(name: str, cells: Dictionary, read: Callable[[Cell], int]) -> Lookup:
    results, problems = [], {}
    for code, cell in enumerate(cells.cells):
        try:
            results.append(read(cell))
        except BadCell as error:
            results.append(0)
            problems[code] = str(error)

    is_invalid = np.zeros(len(results), bool)
    is_invalid[list(problems)] = True
    return Lookup(name, cells, np.array(results, np.int32), is_invalid, problems)


def _dictionary(table: Table, role: str, name: str, cell: str) -> Dictionary:
    try:
        return dictionary(table, cell, MAX_IDS)
    except TooManyValues:
        raise UnreadableTable(f"{table.name}: {name} has more than {MAX_IDS:,} different values", f"check --{role}") from None


class IdColumn:
    """The users or the items. They may stand in several columns, and are then joined to ids such as `berlin/42`."""

    def __init__(self, table: Table, role: str, places: Sequence[int], *, exact: bool) -> None:
        """Raises UnreadableTable."""
        name, cell = "+".join(map(table.column_name, places)), table.cell(places[0])
        if len(places) > 1:
            cell = f" || '{_BETWEEN_CELLS}' || ".join(f"replace({table.cell(one)}, '{_BETWEEN_CELLS}', '')" for one in places)
        cells = _dictionary(table, role, name, cell)

        if len(places) > 1:
            split = [one.split(_BETWEEN_CELLS) for one in cells.cells if one is not None]
            by_part = [list({parts[at] for parts in split}) for at in range(len(places))]
            self._readers = [Ids(table.column_name(place), own, exact=exact) for place, own in zip(places, by_part, strict=True)]
        else:
            self._readers = [Ids(name, cells.cells, exact=exact, rows_of_users=cells.counts if role == "user" else ())]

        indexes: dict[Id, int] = {}
        read = self._joined if len(places) > 1 else self._readers[0]
        self.lookup = _look_up(name, cells, lambda cell: indexes.setdefault(read(cell), len(indexes)))
        """Its results are indexes into `ids`."""
        self.ids = list(indexes)

    @property
    def notes(self) -> list[str]:
        return [*reader.notes for reader in self._readers]

    def _joined(self, cell: Cell) -> Id:
        if cell is None:
            raise BadCell("is empty")
        parts = (str(read(part)) for read, part in zip(self._readers, cell.split(_BETWEEN_CELLS), strict=True))
        # Without escapes, `a/b` and `c` would be the same as `a` and `b/c`.
        found = stored("/".join(part.replace("%", "%25").replace("/", "%2F") for part in parts))
        if found is None:
            raise BadCell(f"is not {EXPECTED}")
        return found


def _numbers(table: Table, role: str, place: int, reading: ReadOptions) -> tuple[Dictionary, Numbers]:
    name = table.column_name(place)
    cells = _dictionary(table, role, name, table.cell(place))
    return cells, Numbers(f"{table.name}, {name}", cells.cells, table.separator, reading.decimal)


def values(table: Table, place: int, reading: ReadOptions, *, may_be_empty: bool) -> Lookup:
    """Return the weight of each cell, or 0 if it is below `reading.least`. Raises UnreadableTable."""
    cells, number = _numbers(table, "value", place, reading)
    times = f"times {reading.scale} " if reading.scale != 1 else ""
    advice = "; --value none leaves the column out" if reading.columns.get("value") is None else ""

    def read(cell: Cell) -> int:
        if may_be_empty and events.is_empty(cell):
            return 1
        if cell is None:
            raise BadCell("is empty")
        try:
            value = number(cell)
        except BadCell as error:
            raise BadCell(f"{error}{advice}") from None
        if reading.least is not None and value < reading.least:
            return 0

        scaled = min(max(value * reading.scale, -MAX_VALUE - 1.0), MAX_VALUE + 1.0)
        whole = round(scaled)
        if abs(scaled - whole) > 1e-6:
            raise BadCell(
                f"{times}is not an integer; --scale 2 is for steps of 0.5, and --scale 10 for one decimal place. "
                f"If 1.000 means a thousand, give --decimal comma{advice}"
            )
        if not 1 <= abs(whole) <= MAX_VALUE:
            raise BadCell(f"{times}is not from 1 to {MAX_VALUE:,}{' or its negative' if reading.negative else ''}{advice}")
        if whole < 0 and not reading.negative:
            raise BadCell(f"{times}is not from 1 to {MAX_VALUE:,}; only model 2 takes negative values")
        return whole

    return _look_up(table.column_name(place), cells, read)


class RatingColumn:
    """The ratings. A row without one is learned, because people rate only some of what they take."""

    def __init__(self, table: Table, place: int, reading: ReadOptions, *, is_matrix: bool) -> None:
        """`is_matrix`: the table has a row for each pair of a user and an item, so one without a rating is no interaction. Raises
        UnreadableTable."""
        self._is_matrix = is_matrix
        self.unrated = 0
        """Number of rows."""
        cells, self._number = _numbers(table, "rating", place, reading)
        self.rows: dict[float, int] = {}
        """Rating -> number of its rows."""
        for cell, rows in zip(cells.cells, cells.counts, strict=True):
            if (rating := self._rating(cell)) is not None:
                self.rows[rating] = self.rows.get(rating, 0) + rows
            elif events.is_empty(cell):
                self.unrated += rows

        self.top = ratings.best_rating(self.rows) if reading.min_rating is None else None
        """The top of the scale, if `least` follows from it."""
        self.least = reading.min_rating if reading.min_rating is not None else ratings.least_like(self.top or 0)
        self.lookup = _look_up(table.column_name(place), cells, self._is_like)

    def _rating(self, cell: Cell) -> float | None:
        try:
            return None if cell is None else self._number(cell)
        except BadCell:
            return None

    def _is_like(self, cell: Cell) -> int:
        if self.top is not None and events.is_empty(cell):
            return not self._is_matrix
        if cell is None:
            raise BadCell("is empty")
        if (rating := self._rating(cell)) is None:
            raise BadCell("is not a number; --rating none leaves the column out")
        if self.top is not None and rating > self.top:
            raise BadCell(f"is above {self.top}, which seems to be the best rating; --min-rating names the least one of a like")
        return rating >= self.least


def titles(table: Table, place: int, items: IdColumn, *, is_chosen: bool) -> tuple[dict[Id, str] | None, str | None]:
    """Return the first title of each item, or None if the column has no titles, and a note. Raises UnreadableTable."""
    name, codes = table.column_name(place), items.lookup.dictionary
    titled = f"SELECT rowid AS position, {codes.cell} AS item, {table.cell(place)} AS title FROM cells"
    titled += " WHERE title NOT NULL AND title NOT IN ('NULL', '\\N', 'NA', 'NaN')"
    each = f"SELECT item, title, count(*) AS rows, min(position) AS position FROM ({titled}) GROUP BY ALL"
    found = table.database.rows(
        f"SELECT codes.rowid + 1, arg_min(title, position), arg_min(rows, position) - 1, sum(rows) - arg_min(rows, position)"
        f" FROM ({each}) JOIN {codes.table} AS codes ON codes.cell = item GROUP BY 1 ORDER BY min(position)"
    )
    same, other = sum(row[2] for row in found), sum(row[3] for row in found)
    if other > same + 2 and not is_chosen:
        return None, f"{name} differs among the rows of an item, so it is not taken for titles"

    require_decoded(f"{table.name}: {name}", (row[1] for row in found))
    first: dict[Id, str] = {}
    for code, cell, _, _ in found:
        if not items.lookup.is_invalid[code] and (title := title_of(cell)):
            first.setdefault(items.ids[items.lookup.results[code]], title)
    return first, f"{name} differs among the rows of some items; each gets its first one" if other else None


def title_of(cell: Cell) -> str:
    """Return a title that a command accepts: a text, cut off at the maximum length."""
    if cell is None or cell in ("NULL", "\\N", "NA", "NaN"):
        return ""
    return cell.replace("\0", "").strip().encode()[:MAX_TITLE_BYTES].decode(errors="ignore")
