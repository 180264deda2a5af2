"""What the cells of a table show about its columns."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from node.admin.interactions import events
from node.admin.tables.cells import filled
from node.admin.tables.table import Table

NOISE: Final = 0.03
"""The share of values that may break a rule, because users change their names, and shops their titles."""
COMPARED_ROWS: Final = 200_000
"""Columns are compared in so many first rows. That is enough for ids to occur again."""


@dataclass(frozen=True, slots=True)
class Pair:
    """How the values of two columns go together, in the rows that have both."""

    rows: int
    only_second: int
    """Number of other rows, which have only the second."""
    first: int
    second: int
    both: int
    """The numbers of different values, and of different pairs."""

    @property
    def first_decides(self) -> bool:
        """Whether a value of the first column always has the same value of the second beside it."""
        return self.both <= self.first * (1 + NOISE)

    @property
    def second_decides(self) -> bool:
        return self.both <= self.second * (1 + NOISE)

    @property
    def is_attribute(self) -> bool:
        """Whether the values of the first column occur again, and always with the same value in the second."""
        return self.first_decides and 0 < 2 * self.first <= self.rows


def compare(table: Table, first: int, second: int) -> Pair:
    cells = f"{filled(table.cell(first))} AS a, {filled(table.cell(second))} AS b"
    counts = ", ".join(f"count(DISTINCT {one}) FILTER (a NOT NULL)" for one in ("hash(a)", "hash(b)", "hash(a, b)"))
    rows = f"FROM (SELECT {cells} FROM cells WHERE rowid < {COMPARED_ROWS}) WHERE b NOT NULL"
    (found,) = table.database.rows(f"SELECT count(a), count(*) - count(a), {counts} {rows}")
    return Pair(*found)


@dataclass(frozen=True, slots=True)
class Values:
    """The different values of a column, as `events.type_of` names them. Beyond `events.MAX_TYPES`, some are missing."""

    names: list[str]
    """Without that of empty cells. The most frequent come first."""
    beside_items: list[str]
    """Those in rows that have an item, also that of empty cells."""


def values_of(table: Table, place: int, item: int) -> Values:
    groups = f"SELECT {table.cell(place)}, bool_or({table.cell(item)} != '(not set)') FROM cells GROUP BY 1"
    found: dict[str, bool] = {}
    for cell, has_item in table.database.rows(f"{groups} ORDER BY count(*) DESC, 1 LIMIT {2 * events.MAX_TYPES}"):
        name = events.type_of(cell)
        found[name] = found.get(name) or bool(has_item)
    return Values([name for name in found if name != events.EMPTY], [name for name in found if found[name]])


def first_values(table: Table, places: Sequence[int]) -> dict[int, list[str]]:
    """Return the values in the first rows, without empty cells."""
    rows = table.sample(places) if places else []
    names = {place: [events.type_of(row[at]) for row in rows] for at, place in enumerate(places)}
    return {place: [name for name in found if name != events.EMPTY] for place, found in names.items()}
