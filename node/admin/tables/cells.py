"""What the readers of cells have in common."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from node.admin.tables.database import literal
from node.admin.tables.placeholders import MISSING
from node.admin.tables.source import UnreadableTable
from node.admin.tables.table import Cell, Table
from node.admin.tables.text import ENCODING_ADVICE, UNDECODED

BLANKS: Final = " \t\r\n\xa0\u2009\u200b\u202f\ufeff"


class BadCell(Exception):
    """A cell cannot be understood. The text follows the name of the column: "is not a number"."""


def check_decoded(cell: str) -> None:
    """Raises BadCell."""
    if UNDECODED in cell:
        raise BadCell(f"has bytes that are not text in the file's encoding; {ENCODING_ADVICE}")


def require_decoded(where: str, cells: Iterable[Cell]) -> None:
    """Raise UnreadableTable if a cell has bytes that are no text."""
    if undecoded := min((cell for cell in cells if cell and UNDECODED in cell), default=None):
        raise UnreadableTable(
            f"{where} has bytes that are not text in the file's encoding, as in {undecoded[:40]}", ENCODING_ADVICE
        )


def filled(cell: str) -> str:
    """Return SQL for a cell that is NULL if it has no value."""
    return f"CASE WHEN trim({cell}) NOT IN ({', '.join(map(literal, ['', *sorted(MISSING)]))}) THEN {cell} END"


@dataclass(frozen=True, slots=True)
class Dictionary:
    """The different cells of a column, so that each is read only once. The *code* of a cell is its index in `cells`."""

    cell: str
    """SQL for the cell of a row."""
    table: str
    """The database's table with the column `cell`, whose `rowid` is one less than the code."""
    cells: Sequence[Cell]
    """The first is None. The others are in no particular order."""
    counts: Sequence[int]
    """How many rows have each of them."""


class TooManyValues(Exception):
    """A column has more different cells than the caller can take."""


def dictionary(table: Table, cell: str, limit: int) -> Dictionary:
    """`cell`: SQL. Raises TooManyValues if there are more than `limit`."""
    database, name = table.database, table.database.new_name()
    grouped = f"SELECT {cell} AS cell, count(*) AS n FROM cells WHERE {cell} IS NOT NULL GROUP BY 1"
    if database.value(f"CREATE TABLE {name} AS {grouped}") > limit:
        raise TooManyValues
    found = database.arrays(f"SELECT cell, n FROM {name}")
    empty = database.value("SELECT count(*) FROM cells") - int(found["n"].sum())
    return Dictionary(cell, name, [None, *found["cell"].tolist()], [empty, *found["n"].tolist()])
