"""Finds the free rows of a table."""

from __future__ import annotations

from typing import Final

import numpy as np

from node.ranking.arithmetic.layout import FREE, Int64s
from node.ranking.tables.store import RESERVED_ROWS

_SHIFT: Final = 12


class FreeRows:
    """Counts the free rows in each stretch of a table. That follows from its `births`, and so is no part of the state."""

    def __init__(self, births: Int64s) -> None:
        self.count = 0
        self._in_stretch: Int64s = np.zeros(RESERVED_ROWS >> _SHIFT, np.int64)
        self.note(np.flatnonzero(births == FREE), 1)

    def note(self, rows: Int64s, change: int) -> None:
        """Note that these rows have become free (1), or have been taken or dropped (-1)."""
        if len(rows):
            counts = np.bincount(rows >> _SHIFT)
            self._in_stretch[: len(counts)] += change * counts
            self.count += change * len(rows)

    def take(self, births: Int64s, most: int) -> list[int]:
        """Return the first free rows, to which the caller must give owners. With these, the end of the table can become free."""
        taken: list[int] = []
        for stretch in np.flatnonzero(self._in_stretch[: (len(births) >> _SHIFT) + 1])[:most].tolist():
            start = stretch << _SHIFT
            rows = np.flatnonzero(births[start : start + (1 << _SHIFT)] == FREE)[: most - len(taken)]
            taken += (start + rows).tolist()
            self._in_stretch[stretch] -= len(rows)
            if len(taken) == most:
                break
        self.count -= len(taken)
        return taken
