"""The latest rows of a table that were touched, for a reader that keeps something in step with the table."""

import numpy as np

from node.ranking.arithmetic.layout import CHANGE_LOG, CHANGE_LOG_ROWS, LOGGED, Int32s, Int64s


class ChangeLog:
    """A ring of row numbers, which compiled loops fill through the table's `guard` (`store_loops.touch`). Appended rows are not
    in it."""

    def __init__(self, guard: Int64s) -> None:
        self._guard = guard
        self._ring: Int32s = np.zeros(CHANGE_LOG_ROWS, np.int32)
        self._taken = int(guard[LOGGED])
        guard[CHANGE_LOG] = self._ring.ctypes.data

    def add(self, rows: Int64s) -> None:
        self._ring[(self._guard[LOGGED] + np.arange(len(rows))) % CHANGE_LOG_ROWS] = rows
        self._guard[LOGGED] += len(rows)

    def add_all(self) -> None:
        """Note that any row may have changed."""
        self._guard[LOGGED] += CHANGE_LOG_ROWS + 1

    def take(self) -> Int32s | None:
        """Return the rows that were touched since the last call, some perhaps more than once. Returns None if they were more than
        the ring holds. The result is valid until the table changes again."""
        logged = int(self._guard[LOGGED])
        first, count = self._taken % CHANGE_LOG_ROWS, logged - self._taken
        self._taken = logged
        if count > CHANGE_LOG_ROWS:
            return None
        if first + count <= CHANGE_LOG_ROWS:
            return self._ring[first : first + count]
        return np.concatenate([self._ring[first:], self._ring[: first + count - CHANGE_LOG_ROWS]])
