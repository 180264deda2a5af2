"""Rows that are held by columns, so that built-in functions can work on a whole column where a loop would take row after row."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import compress
from typing import Any, Final, NamedTuple

from node.admin.tables.source import UnreadableTable

GATHERED_ROWS: Final = 512
"""Maximum number of rows in a batch that is made of single rows."""

Row = tuple[int, Sequence[Any] | str]
"""The number of a line or row, from 1, and the values of the requested columns. A malformed row has its text instead."""


class MalformedRow(NamedTuple):
    position: int
    """How many well-formed rows of its batch come before it."""
    number: int
    text: str


@dataclass(slots=True)
class Batch:
    """Consecutive rows of a table. Each column has a cell for each of `numbers`."""

    numbers: Sequence[int]
    """The numbers of the well-formed rows, as in `Row`."""
    columns: list[Sequence[Any]]
    malformed: list[MalformedRow] = field(default_factory=list)


def selected(columns: Iterable[Sequence[Any]], wanted: Sequence[object]) -> list[Sequence[Any]]:
    """Return the columns with only the rows for which `wanted` is true. Rows beyond its end are left out, too."""
    return [list(compress(column, wanted)) for column in columns]


def gathered(rows: Iterator[Row], width: int, notes: list[str]) -> Iterator[Batch]:
    """Yield rows of `width` cells in batches. `notes`: the list to which reading `rows` may add.

    The caller cannot tell that rows are read ahead: an UnreadableTable or a new note comes only after the rows before it."""
    waiting: list[Row] = []
    while True:
        known_notes, failure = len(notes), None
        try:
            row = next(rows, None)
        except UnreadableTable as error:
            row, failure = None, error
        if waiting and (row is None or len(notes) > known_notes or len(waiting) == GATHERED_ROWS):
            new_notes = notes[known_notes:]
            del notes[known_notes:]
            yield _batch_of(waiting, width)
            notes += new_notes
            waiting = []
        if failure is not None:
            raise failure
        if row is None:
            return
        waiting.append(row)


def _batch_of(rows: list[Row], width: int) -> Batch:
    numbers: list[int] = []
    well_formed, malformed = [], []
    for number, cells in rows:
        if isinstance(cells, str):
            malformed.append(MalformedRow(len(numbers), number, cells))
        else:
            numbers.append(number)
            well_formed.append(cells)
    return Batch(numbers, list(zip(*well_formed, strict=True)) or [()] * width, malformed)
