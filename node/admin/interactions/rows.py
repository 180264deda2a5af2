"""The valid rows of a table of interactions, in the database. So what is sent is what was checked, even if the file changes."""

import hashlib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from itertools import batched
from typing import Any, Final, NamedTuple

lazy import numpy as np

from node.admin.tables.database import Database
from node.ranking.ids import Id

type Interaction = tuple[Id, Id, int]
"""User, item, value."""

CHUNK: Final = 4096
"""Maximum number of interactions in a chunk."""
FETCHED_ROWS: Final = 64 * CHUNK
SCHEMA: Final = "user INTEGER, item INTEGER, value INTEGER, is_used BOOLEAN, time BIGINT"
"""Users and items are indexes into `Log.users` and `Log.items`. `value` is 0 if the row's type, its label or an option leaves it
out. `is_used` is also false if its status or a recognised rating does. The `rowid` is the row's *position*."""


class RowColumns(NamedTuple):
    """Consecutive rows, as NumPy arrays."""

    user: Any
    item: Any
    """Hashes of the ids, of the type uint64. Clusters store what is made of them, so they must never change."""
    value: Any
    """0 if the row is left out."""
    time: Any
    """0 if the table has no times."""


@dataclass(eq=False)
class Log:
    """All valid rows of a table, in the order of its files. They are in the database's table `log` (`SCHEMA`)."""

    database: Database
    users: Sequence[Id]
    items: Sequence[Id]
    titles: Mapping[Id, str] = field(default_factory=dict)
    total: int = 0
    file_starts: list[int] = field(default_factory=list)
    dates: tuple[int, int] | None = None
    order: str = "rowid"
    """SQL for the order in which the rows are learned."""

    @cached_property
    def id_arrays(self) -> tuple[Any, Any]:
        return np.array(self.users, dtype=object), np.array(self.items, dtype=object)

    @cached_property
    def id_hashes(self) -> tuple[Any, Any]:
        return _hashes(self.users), _hashes(self.items)


def _hashes(ids: Sequence[Id]) -> Any:
    digests = b"".join([hashlib.blake2b(str(one).encode(), digest_size=8).digest() for one in ids])
    return np.frombuffer(digests, dtype="<u8")


class Rows:
    """The interactions of a log, or of some ranges of its positions. All methods raise OSError if the disk is full."""

    def __init__(self, log: Log, ranges: Sequence[range] | None = None) -> None:
        self._log = log
        self._sorted: str | None = None
        self.total = log.total
        """Number of all valid rows of the log, including those that are left out."""
        self.file_starts = log.file_starts
        """The position of the first row of each file."""
        self.dates = log.dates
        """The earliest and the latest time of the log, in microseconds. None if it has no sure dates."""

        self._within = "true"
        if ranges is not None:
            each = [f"rowid >= {one.start} AND rowid < {one.stop}" for one in ranges]
            self._within = f"({' OR '.join(each) or 'false'})"
        self._which = f"is_used AND {self._within}"

        self._has_user, self._has_item = np.zeros(len(log.users), bool), np.zeros(len(log.items), bool)
        self.count = 0
        """Number of the rows that are learned."""
        self.dislikes = 0
        """How many of them have a negative value."""
        for found in self._fetch("log", "user, item, value", self.total, self._which):
            self._has_user[found["user"]] = self._has_item[found["item"]] = True
            self.count += len(found["value"])
            self.dislikes += int((found["value"] < 0).sum())
        self.user_count, self.item_count = int(self._has_user.sum()), int(self._has_item.sum())

    def only(self, ranges: Sequence[range]) -> Rows:
        """Return the rows at these positions of the log."""
        return Rows(self._log, ranges)

    @cached_property
    def users(self) -> set[Id]:
        return set(self._log.id_arrays[0][self._has_user].tolist())

    @cached_property
    def items(self) -> set[Id]:
        return set(self._log.id_arrays[1][self._has_item].tolist())

    @cached_property
    def titles(self) -> dict[Id, str]:
        return {item: title for item, title in self._log.titles.items() if item in self.items}

    def first(self, count: int) -> list[Interaction]:
        """Return the interactions that are learned first, without sorting the others."""
        query = f"SELECT user, item, value FROM log WHERE {self._which} ORDER BY {self._log.order} LIMIT {count}"
        return list(self._with_ids(self._log.database.arrays(query)))

    def chunks(self) -> Iterator[list[Interaction]]:
        """Yield the interactions in the order in which they are learned. The first call sorts them."""
        if self._sorted is None:
            self._sorted = self._copy("user, item, value", self._which, self._log.order)
        for found in self._fetch(self._sorted, "user, item, value", self.count):
            yield from map(list, batched(self._with_ids(found), CHUNK, strict=False))

    def columns(self) -> Iterator[RowColumns]:
        """Yield all rows of the log in the order of their positions."""
        users, items = self._log.id_hashes
        for found in self._fetch("log", "user, item, value * is_used::INTEGER AS value, time", self.total):
            yield RowColumns(users[found["user"]], items[found["item"]], found["value"], found["time"])

    def as_written(self, *, by_time: bool, unfiltered: bool) -> Iterator[list[tuple[int, Id, Id, int]]]:
        """Yield chunks of (position, user, item, value). `by_time`: sort them, and keep the order of equal times.
        `unfiltered`: include the rows that their status or a recognised rating leaves out."""
        which = f"{'value != 0' if unfiltered else 'is_used'} AND {self._within}"
        order = "time, rowid" if by_time else "rowid"
        name = self._copy("rowid AS position, user, item, value", which, order)
        for found in self._fetch(name, "*", self.total):
            rows = ((position, *row) for position, row in zip(found["position"].tolist(), self._with_ids(found), strict=True))
            yield from map(list, batched(rows, CHUNK, strict=False))
        self._log.database.run(f"DROP TABLE {name}")

    def timed(self) -> Iterator[tuple[Id, Id, int, int]]:
        """Yield (user, item, value, time) for all rows of the log, in the order of their positions. The value is 0 if the row is
        left out."""
        for found in self._fetch("log", "user, item, value * is_used::INTEGER AS value, time", self.total):
            yield from ((*row, time) for row, time in zip(self._with_ids(found), found["time"].tolist(), strict=True))

    def _copy(self, columns: str, which: str, order: str) -> str:
        """Put some rows of the log into a new table, and return its name."""
        database = self._log.database
        name, sorting = database.new_name(), "" if order == "rowid" else f"ORDER BY {order}"
        database.run(f"CREATE TABLE {name} AS SELECT {columns} FROM log WHERE {which} {sorting}")
        return name

    def _fetch(self, table: str, columns: str, count: int, which: str = "true") -> Iterator[dict[str, Any]]:
        for start in range(0, count, FETCHED_ROWS):
            within = f"rowid >= {start} AND rowid < {start + FETCHED_ROWS}"
            yield self._log.database.arrays(f"SELECT {columns} FROM {table} WHERE {within} AND {which}")

    def _with_ids(self, found: Mapping[str, Any]) -> Iterator[Interaction]:
        users, items = self._log.id_arrays
        return zip(users[found["user"]].tolist(), items[found["item"]].tolist(), found["value"].tolist(), strict=True)
