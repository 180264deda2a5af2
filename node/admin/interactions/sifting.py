"""Decides for each row of a table whether it is learned, left out or invalid, and writes the valid ones to the log.

It works on many rows at once. Each column is an array of codes, by which `lookups.py` has the meaning of the cells. A row that is
left out needs no ids and no time, so it is never invalid for lack of them.
"""

from dataclasses import dataclass, field
from typing import Any, Final

lazy import numpy as np

from node.admin.interactions import events
from node.admin.interactions.events import EventColumn
from node.admin.interactions.filters import Filter
from node.admin.interactions.lookups import IdColumn, Lookup, RatingColumn
from node.admin.interactions.rows import SCHEMA, Log
from node.admin.interactions.time_column import TimeColumn
from node.admin.tables.cells import Dictionary, filled
from node.admin.tables.table import EXAMPLES, InvalidRows, Table, Watch
from node.admin.tables.times import FIRST_US, LAST_US
from node.ranking.commands import MAX_VALUE

SLICE_ROWS: Final = 1 << 21
NO_TIME: Final = -(1 << 62)
"""The time of a row whose cell is empty. Such rows are learned first, so that they count least."""
_INVALID_TIME: Final = NO_TIME - 1


@dataclass(slots=True, kw_only=True)
class Meaning:
    """The columns that have a role."""

    users: IdColumn
    items: IdColumn
    types: list[EventColumn]
    """The event types before the labels."""
    filters: list[Filter]
    values: Lookup | None
    rating: RatingColumn | None
    time: TimeColumn | None


@dataclass(slots=True)
class _Order:
    """How the times go from one row of the file to the next."""

    later: int = 0
    earlier: int = 0
    ties: int = 0
    """Of one user, with different items."""
    rising_ties: int = 0


@dataclass(slots=True)
class _Slice:
    """Consecutive rows, as arrays."""

    rowid: Any
    codes: dict[str, Any]
    """By the table of a dictionary."""
    time: Any
    is_valid: Any = field(init=False)
    is_wanted: Any = field(init=False)
    """Whether a row is valid, and nothing has left it out so far."""

    def __post_init__(self) -> None:
        self.is_valid, self.is_wanted = np.ones(len(self.rowid), bool), np.ones(len(self.rowid), bool)

    def of(self, dictionary: Dictionary) -> Any:
        return self.codes[dictionary.table]


class Sieve:
    def __init__(self, table: Table, meaning: Meaning, *, for_prediction: bool) -> None:
        self.below_least = 0
        self.below_rating = 0
        self.without_time = 0
        self.invalid: dict[str, InvalidRows] = {}
        """By `InvalidRows.why`."""
        self._table = table
        self._meaning = meaning
        self._order = _Order()
        self._dates: list[int] = []
        self._log = Log(table.database, meaning.users.ids, meaning.items.ids, file_starts=[0] * len(table.starts))
        self._item_ranks = _ranks(meaning.items) if for_prediction else None

        items = meaning.items.lookup
        self._lacks_item = np.zeros(len(items.results), bool)
        self._lacks_item[[code for code in items.problems if events.is_empty(items.dictionary.cells[code])]] = True

    @property
    def is_newest_first(self) -> bool:
        """An export that is grouped by user also goes forward now and then."""
        return self._order.earlier > 2 * self._order.later

    @property
    def ties_follow_items(self) -> bool:
        """Whether the rows of one user with the same time are sorted by item, which a model of sequences would learn."""
        return self._order.ties >= 20 and not 0.05 < self._order.rising_ties / self._order.ties < 0.95

    def run(self, watch: Watch) -> Log:
        """Sift all rows. Raises what `Database` raises."""
        table, log = self._table, self._log
        table.database.run(f"CREATE TABLE log ({SCHEMA})")
        for start in range(0, table.end, SLICE_ROWS):
            watch(start / table.end)
            self._sift(self._fetch(start))

        time = self._meaning.time
        if time is not None:
            log.dates = (min(self._dates), max(self._dates)) if self._dates and time.times.are_dates else None
            log.order = "time, rowid DESC" if self.is_newest_first else "time, rowid"
            if self.ties_follow_items:
                log.order = "time, md5_number(rowid::VARCHAR)"
        return log

    def _fetch(self, start: int) -> _Slice:
        meaning = self._meaning
        lookups = [meaning.users.lookup, meaning.items.lookup, meaning.values, meaning.rating and meaning.rating.lookup]
        names = {one.dictionary.table: one.dictionary.cell for one in (*lookups, *meaning.types, *meaning.filters) if one}
        time = "0::BIGINT"
        if meaning.time is not None:
            unread = f"CASE WHEN {filled(meaning.time.cell)} IS NULL THEN {NO_TIME} ELSE {_INVALID_TIME} END"
            time = f"CASE WHEN {meaning.time.cell} IS NULL THEN {NO_TIME} ELSE coalesce({meaning.time.times.sql}, {unread}) END"

        cells = ", ".join(f"{cell} AS cell_{name}" for name, cell in names.items())
        rows = f"SELECT rowid AS id, {time} AS time, {cells} FROM cells WHERE rowid >= {start} AND rowid < {start + SLICE_ROWS}"
        codes = ", ".join(f"coalesce({name}.rowid + 1, 0)::INTEGER AS {name}" for name in names)
        joins = " ".join(f"LEFT JOIN {name} ON {name}.cell = cell_{name}" for name in names)
        found = self._table.database.arrays(f"SELECT id, time, {codes} FROM ({rows}) {joins}")

        order = np.argsort(found["id"], kind="stable")  # a join keeps only runs of rows in order
        return _Slice(found["id"][order], {name: found[name][order] for name in names}, found["time"][order])

    def _sift(self, rows: _Slice) -> None:
        meaning = self._meaning
        weight = self._weigh_types(rows)
        is_typed = rows.is_wanted.copy()
        for column in meaning.filters:
            self._filter(rows, column)

        if meaning.rating is not None:
            ratings = meaning.rating.lookup
            is_low = ((ratings.results == 0) & ~ratings.is_invalid)[rows.of(ratings.dictionary)]
            self.below_rating += _leave_out(rows, is_low)
            if meaning.rating.top is None:
                is_typed &= ~is_low
        if meaning.values is not None:
            value = self._look_up(rows, meaning.values)
            self.below_least += _leave_out(rows, value == 0)
            size = np.minimum(np.abs(value.astype(np.int64) * weight), MAX_VALUE)
            weight = np.where((value < 0) | (weight < 0), -size, size)  # a refund of -1 pieces is no like

        users, items = self._look_up(rows, meaning.users.lookup), self._look_up(rows, meaning.items.lookup)
        if meaning.rating is not None:
            self._look_up(rows, meaning.rating.lookup)
        if meaning.time is not None:
            self._check_times(rows, meaning.time)
        for types in meaning.types:
            types.count(rows.of(types.dictionary), rows.is_wanted)

        is_kept = rows.is_valid
        for ids in (meaning.users.lookup, meaning.items.lookup):
            is_kept &= ~ids.is_invalid[rows.of(ids.dictionary)]
        found = {"user": users, "item": items, "value": weight * is_typed, "is_used": rows.is_wanted, "time": rows.time}
        self._append({name: column[is_kept] for name, column in found.items()}, rows.rowid[is_kept])

    def _weigh_types(self, rows: _Slice) -> Any:
        """Leave out rows by their type and label, and return the weight of each row."""
        types = self._meaning.types
        if not types:
            return np.ones(len(rows.rowid), np.int32)

        for column in types:
            rows.is_wanted &= ~column.is_left_out[rows.of(column.dictionary)]
        first = rows.of(types[0].dictionary)
        lacks_item = self._lacks_item[rows.of(self._meaning.items.lookup.dictionary)]
        rows.is_wanted &= types[0].needs_item[first] | ~lacks_item  # such as the start of a session

        for column in types:
            column.note_unknown(rows.of(column.dictionary)[rows.is_wanted])
        return types[0].weights[first]

    def _filter(self, rows: _Slice, column: Filter) -> None:
        codes = rows.of(column.dictionary)
        for code, count in enumerate(np.bincount(codes[rows.is_wanted]).tolist()):
            if count and not column.keeps[code]:
                (column.unknown if column.keeps[code] is None else column.left_out)[column.values[code]] += count
        rows.is_wanted &= np.array([keep is not False for keep in column.keeps])[codes]

    def _look_up(self, rows: _Slice, lookup: Lookup) -> Any:
        """Return the result for each row, and make those wanted rows invalid that have none."""
        codes = rows.of(lookup.dictionary)
        at = np.flatnonzero(lookup.is_invalid[codes] & rows.is_wanted)
        for rowid, code in zip(rows.rowid[at].tolist(), codes[at].tolist(), strict=True):
            self._count_invalid(f"{lookup.name} {lookup.problems[code]}", rowid, lookup.dictionary.cell)
        rows.is_valid[at] = rows.is_wanted[at] = False
        return lookup.results[codes]

    def _check_times(self, rows: _Slice, column: TimeColumn) -> None:
        at = np.flatnonzero((rows.time == _INVALID_TIME) & rows.is_wanted)
        why = f"{column.name} {column.times.why_invalid}"
        for rowid in rows.rowid[at].tolist():
            self._count_invalid(why, rowid, column.cell)
        rows.is_valid[at] = rows.is_wanted[at] = False
        self.without_time += int(((rows.time == NO_TIME) & rows.is_wanted).sum())

    def _count_invalid(self, why: str, rowid: int, cell: str) -> None:
        """`cell`: SQL for the cell that is at fault."""
        if why not in self.invalid:
            example = self._table.database.value(f"SELECT {cell} FROM cells WHERE rowid = {rowid}")
            self.invalid[why] = InvalidRows(why, example or "")
        reason = self.invalid[why]
        reason.count += 1
        if len(reason.first) < EXAMPLES:
            reason.first.append(self._table.locate(rowid))

    def _append(self, found: dict[str, Any], rowid: Any) -> None:
        log = self._log
        log.database.append("log", found)
        log.total += len(rowid)
        before = np.searchsorted(rowid, self._table.starts).tolist()
        log.file_starts = [start + more for start, more in zip(log.file_starts, before, strict=True)]
        if self._meaning.time is not None:
            self._follow_order(found)

    def _follow_order(self, found: dict[str, Any]) -> None:
        time = found["time"]
        recent = time[(time >= FIRST_US) & (time <= LAST_US)]
        if len(recent):
            self._dates += [int(recent.min()), int(recent.max())]
        steps = np.diff(time[time > NO_TIME])
        self._order.later += int((steps > 0).sum())
        self._order.earlier += int((steps < 0).sum())

        if self._item_ranks is not None:
            user, item, time = (found[name][found["is_used"]] for name in ("user", "item", "time"))
            rises = np.diff(self._item_ranks[item])[(np.diff(time) == 0) & (np.diff(user) == 0)]
            self._order.ties += int((rises != 0).sum())
            self._order.rising_ties += int((rises > 0).sum())


def _leave_out(rows: _Slice, which: Any) -> int:
    """Return how many wanted rows that has left out."""
    count = int((which & rows.is_wanted).sum())
    rows.is_wanted &= ~which
    return count


def _ranks(column: IdColumn) -> Any:
    """Return the place of each id among the sorted ones."""
    ids = column.ids
    return np.argsort(sorted(range(len(ids)), key=lambda at: (isinstance(ids[at], str), ids[at])))
