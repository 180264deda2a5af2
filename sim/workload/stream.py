"""The training data of the ranking model: a stream of positive interactions in time order, whatever its source. In an
interaction, a user took an item, for example watched a film."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from node.ranking import commands

type Pair = tuple[int, int]
"""(user, item)."""
DEPTH: Final = 10
"""The number 10 in HR@10 and NDCG@10."""
MIN_ITEMS: Final = 100
"""The quality of rankings is measured among this many items: the right one, and others that the user never took."""


class DataError(ValueError):
    """The data cannot be used. The message gives the reason. If the data comes from a file or package, the message names it."""


@dataclass(slots=True, frozen=True)
class BrokenRow:
    """An invalid row that was skipped."""

    line: int
    """Line number in the file, from 1."""
    text: str
    reason: str


@dataclass(slots=True, frozen=True)
class LoadReport:
    """Result of loading a stream."""

    source: str
    rows: int
    """Number of rows read, with invalid ones and without the header."""
    broken: int
    first_broken: BrokenRow | None
    notes: tuple[str, ...] = ()
    """How the file was understood."""

    def __str__(self) -> str:
        text = f"{self.source}: {self.rows:,} rows"
        if self.broken:
            text += f", {self.broken:,} of them invalid"
        if self.first_broken is not None:
            row = self.first_broken
            text += f" (the first is line {row.line}, {row.text!r}: {row.reason})"
        return "; ".join((text, *self.notes))


@dataclass(slots=True, frozen=True)
class Stream:
    """Positive interactions in time order, and the catalogue of all items."""

    users: list[int]
    items: list[int]
    """`users[i]` took `items[i]` at `timestamps[i]`."""
    timestamps: list[int]
    """Seconds, never decreasing."""
    catalogue: list[tuple[int, str]]
    """(item, title) of every item in the data, sorted by item id. Includes items without a positive interaction. A title may be
    empty."""
    report: LoadReport

    def __len__(self) -> int:
        return len(self.users)

    def head(self, count: int) -> Stream:
        """Return the first `count` interactions, with the whole catalogue."""
        return Stream(self.users[:count], self.items[:count], self.timestamps[:count], self.catalogue, self.report)

    def tail(self, start: int) -> Stream:
        """Return the interactions from index `start` on, with the whole catalogue."""
        return Stream(self.users[start:], self.items[start:], self.timestamps[start:], self.catalogue, self.report)

    def batches(self, size: int) -> Iterator[list[Pair]]:
        """Yield the interactions in batches of `size`."""
        for start in range(0, len(self), size):
            yield list(zip(self.users[start : start + size], self.items[start : start + size], strict=True))

    def catalogue_commands(self) -> list[bytes]:
        """Return the UPSERT commands that load the catalogue of items into the ranking model."""
        rows = [(item, None, title[:120] or None) for item, title in self.catalogue]
        size = commands.MAX_ROWS
        return [commands.upsert_items(rows[start : start + size]) for start in range(0, len(rows), size)]


def in_time_order(rows: list[tuple[int, int, int]], catalogue: list[tuple[int, str]], report: LoadReport) -> Stream:
    """Build a stream from (timestamp, user, item) rows. They are sorted by time, user and item, so the order of rows in a
    file does not matter."""
    rows.sort()
    return Stream([row[1] for row in rows], [row[2] for row in rows], [row[0] for row in rows], catalogue, report)
