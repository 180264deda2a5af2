"""Finds the free rows of a table."""

from typing import Final

import numpy as np

from node.ranking.arithmetic.layout import FREE, Int64s
from node.ranking.tables.store import RESERVED_ROWS

_SHIFT: Final = 12
"""A *stretch* is 2**_SHIFT consecutive rows."""


class FreeRows:
    """Counts the free rows in each stretch of a table, so that a search reads only stretches that have some. The counts follow
    from the table's `births`, and so are no part of the state."""

    def __init__(self, births: Int64s) -> None:
        self.count = 0
        self._in_stretch: Int64s = np.zeros(RESERVED_ROWS >> _SHIFT, np.int64)
        self.add(np.flatnonzero(births == FREE))

    def add(self, rows: Int64s) -> None:
        """Note that these rows have become free."""
        self._change_counts(rows, 1)

    def remove(self, rows: Int64s) -> None:
        """Note that these free rows have been dropped from the table."""
        self._change_counts(rows, -1)

    def _change_counts(self, rows: Int64s, change: int) -> None:
        if len(rows):
            counts = np.bincount(rows >> _SHIFT)
            self._in_stretch[: len(counts)] += change * counts
            self.count += change * len(rows)

    def take(self, births: Int64s, most: int) -> list[int]:
        """Return up to `most` free rows, to which the caller must give owners. The lowest rows are taken first, so that the end
        of the table can become free."""
        taken: list[int] = []
        counts = self._in_stretch[: (len(births) >> _SHIFT) + 1]
        for stretch in np.flatnonzero(counts)[:most].tolist():
            start = stretch << _SHIFT
            rows = np.flatnonzero(births[start : start + (1 << _SHIFT)] == FREE)[: most - len(taken)]
            taken += (start + rows).tolist()
            self._in_stretch[stretch] -= len(rows)
            if len(taken) == most:
                break
        self.count -= len(taken)
        return taken
