"""Puts rows in the order of their times, in bounded memory."""

import operator
import tempfile
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from itertools import compress, count
from random import Random
from typing import IO, Any, Final

import msgpack

from node.ranking.ids import Id

SORTED_RUN: Final = 200_000
"""About so many rows are sorted in memory."""
PIECE: Final = 512
"""Number of rows that are read from a sorted run at once."""


@dataclass(slots=True)
class TimedRows:
    """Encoded rows, and the time of each."""

    times: list[int] = field(default_factory=list)
    rows: list[bytes] = field(default_factory=list)

    def extend(self, other: TimedRows) -> None:
        self.times += other.times
        self.rows += other.rows

    def take(self, number: int) -> TimedRows:
        """Remove the first rows, and return them."""
        first = TimedRows(self.times[:number], self.rows[:number])
        del self.times[:number], self.rows[:number]
        return first

    def sorted_by(self, keys: Sequence[Any]) -> TimedRows:
        """Return the rows in the order of `keys`, which has one for each. Rows with the same key keep their order."""
        order = sorted(range(len(keys)), key=keys.__getitem__)
        return TimedRows(list(map(self.times.__getitem__, order)), list(map(self.rows.__getitem__, order)))


class _Run:
    """Sorted rows in a temporary file."""

    def __init__(self, unsorted: TimedRows, file: IO[bytes]) -> None:
        run = unsorted.sorted_by(unsorted.times)
        for start in range(0, len(run.times), PIECE):
            file.write(msgpack.packb((run.times[start : start + PIECE], run.rows[start : start + PIECE])))
        file.seek(0)
        self._pieces = msgpack.Unpacker(file, read_size=16 << 10)
        self.head = TimedRows()
        """The next rows."""

    def fill(self) -> bool:
        """Read on if few rows are in memory. Returns whether any rows are left."""
        if len(self.head.times) < PIECE:
            self.head.extend(TimedRows(*next(self._pieces, ())))
        return bool(self.head.times)


class Sorter:
    """Sorts by merging runs on disk. Rows with the same time keep their order. All methods raise OSError."""

    def __init__(self, stack: ExitStack) -> None:
        """`stack` closes the temporary files."""
        self._stack = stack
        self._runs: list[_Run] = []
        self._unsorted = TimedRows()
        self._total = 0

    def add(self, rows: TimedRows) -> None:
        self._unsorted.extend(rows)
        self._total += len(rows.times)
        if len(self._unsorted.times) >= SORTED_RUN:
            self._write_run()

    def _write_run(self) -> None:
        self._runs.append(_Run(self._unsorted, self._stack.enter_context(tempfile.TemporaryFile())))  # noqa: SIM115
        self._unsorted = TimedRows()

    def merged(self, watch: Callable[[float], None]) -> Iterator[TimedRows]:
        """Yield all rows that were added, in order. `watch` is called with the share that is done."""
        self._write_run()
        runs, done = self._runs, 0
        while runs := [run for run in runs if run.fill()]:
            watch(done / self._total)
            # No row on disk comes before the end of the head that ends first. Among equal times, earlier runs come first.
            limit, ending = min((run.head.times[-1], place) for place, run in enumerate(runs))
            due = TimedRows()
            for place, run in enumerate(runs):
                bisect = bisect_right if place <= ending else bisect_left
                if number := bisect(run.head.times, limit):
                    due.extend(run.head.take(number))
            done += len(due.times)
            yield due.sorted_by(due.times)


class Ties:
    """Rows of one user with the same time. Exports often sort them by item, which a model of sequences would learn."""

    def __init__(self) -> None:
        self._pairs = self._rising = 0
        self._last: tuple[Any, Any, Any] = (None, None, None)

    def add(self, times: Sequence[int], users: Sequence[Id], items: Sequence[Id]) -> None:
        """Note the order of such rows among the next rows of the file."""
        last_time, last_user, last_item = self._last
        times, users, items = [last_time, *times], [last_user, *users], [last_item, *items]
        self._last = times[-1], users[-1], items[-1]
        for row in compress(count(), map(operator.eq, times, times[1:], strict=False)):
            one, following = items[row], items[row + 1]
            if users[row] == users[row + 1] and one != following and type(one) is type(following):
                self._pairs += 1
                self._rising += operator.lt(one, following)

    @property
    def by_item(self) -> bool:
        return self._pairs >= 20 and not 0.05 < self._rising / self._pairs < 0.95


def with_shuffled_ties(in_order: Iterable[TimedRows]) -> Iterator[TimedRows]:
    """Yield sorted rows so that those with the same time have a random order, which is the same in each call."""
    random, waiting = Random(1).random, TimedRows()

    def shuffled(rows: TimedRows) -> TimedRows:
        return rows.sorted_by([(time, random()) for time in rows.times])

    for rows in in_order:
        waiting.extend(rows)
        yield shuffled(waiting.take(bisect_left(waiting.times, waiting.times[-1])))  # more rows may have the last time
    yield shuffled(waiting)
