"""Applies a reader of single cells (`cells.py`) to many cells of a column, with the same outcome as one cell after the other."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from types import NoneType
from typing import Any, Final

from node.admin.tables.cells import BadCell, Ids, Times
from node.admin.tables.source import UnreadableTable

REMEMBERED_CELLS: Final = 1 << 14
"""For so many different cells of a column, the result is kept."""
REMEMBERED_NAMES: Final = 1 << 18
"""The same for a column of ids or titles. Whoever reads those keeps them in memory anyway."""
_LONGEST_REMEMBERED: Final = 256
"""Maximum characters of a cell that is kept."""


@dataclass(slots=True)
class ReadCells:
    """What a reader has made of some cells."""

    values: Sequence[Any]
    """The results for the cells that it has accepted."""
    refused: dict[int, str] = field(default_factory=dict)
    """Position of a cell -> the text of its BadCell."""
    failure: UnreadableTable | None = None
    """The error at which it has stopped, if any. Later cells were not read."""

    @property
    def accepted(self) -> list[bool]:
        """Whether a cell has a value, for each cell before the failure."""
        flags = [True] * (len(self.values) + len(self.refused))
        for position in self.refused:
            flags[position] = False
        return flags


class _Results(dict[Any, Any]):
    """Cell -> result. A cell that is missing is read."""

    def __init__(self, read: Callable[[Any], Any], limit: int) -> None:
        self._read = read
        self._ids = read if isinstance(read, Ids) else None
        self._limit = limit

    def __missing__(self, cell: Any) -> Any:
        result = self._read(cell)
        if type(cell) is str and len(cell) > _LONGEST_REMEMBERED:
            return result
        if self._ids is None or not self._ids.must_see_again(cell, result):
            if len(self) >= self._limit:
                self.clear()
            self[cell] = result
        return result


class ColumnReader:
    """Reads the cells of one column, batch after batch. Mostly, the reader of cells sees only the first of equal cells."""

    def __init__(self, read: Callable[[Any], Any], remembered: int = REMEMBERED_CELLS) -> None:
        """`read` may raise BadCell and UnreadableTable. For a cell that it has accepted before, it must return the same and do
        nothing else. `remembered`: for how many different cells the result is kept."""
        self._read = read
        # Each type has its own results, because 1, 1.0 and True are equal as keys.
        self._results: dict[type, _Results] = {kind: _Results(read, remembered) for kind in (str, int, float)}

    def __call__(self, cells: Sequence[Any]) -> ReadCells:
        kinds = set(map(type, cells))
        read = self._read
        if len(kinds) == 1 and isinstance(read, Ids | Times) and (plain := read.all_plain(cells)) is not None:
            return ReadCells(plain)
        kinds.discard(NoneType)
        if len(kinds) == 1 and (results := self._results.get(kinds.pop())) is not None:
            read = results.__getitem__
        values: list[Any] = []
        outcome, rest = ReadCells(values), iter(cells)
        while True:
            try:
                values.extend(map(read, rest))  # after an exception, the list keeps the results so far
            except BadCell as error:
                outcome.refused[len(values) + len(outcome.refused)] = str(error)
                continue
            except UnreadableTable as error:
                outcome.failure = error
            return outcome
