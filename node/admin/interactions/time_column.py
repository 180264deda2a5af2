"""Finds the column that says when a row happened."""

import shlex
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from node.admin.interactions import columns
from node.admin.interactions.options import OTHERS, ReadOptions
from node.admin.interactions.rivals import Judge
from node.admin.interactions.statistics import NOISE, compare
from node.admin.tables.cells import filled
from node.admin.tables.source import UnreadableTable
from node.admin.tables.table import SAMPLE, Table
from node.admin.tables.times import FIRST_US, LAST_US, ORDERS, Times

_FIRST_ROWS: Final = "FROM cells WHERE rowid < 50_000"
"""In these, the columns are compared."""
_SPREADSHEET_DAYS: Final = (32_000, 73_000)
"""From 1987 to 2099."""


@dataclass(frozen=True, slots=True)
class TimeColumn:
    """One column, or a day and a time of day."""

    places: tuple[int, ...]
    name: str
    cell: str
    """SQL for the text of a row."""
    times: Times


@dataclass(frozen=True, slots=True)
class _Trial:
    """How a column's first cells are read."""

    column: TimeColumn
    rows: int
    filled: int
    valid: int
    recent: int
    different: int
    steps_back: int


def find_time(
    table: Table, places: dict[str, int], joined: Sequence[int], reading: ReadOptions, judge: Judge
) -> TimeColumn | None:
    """Return the column by which the rows are sorted, if any. `joined`: the two columns that the user has named, if any. Raises
    UnreadableTable."""
    finder = _Finder(table, reading)
    chosen = reading.columns.get("time")
    if "time" not in places:
        return finder.guess(judge) if chosen is None else None
    if joined:
        return finder.column(tuple(joined))

    place = places["time"]
    pair = columns.date_and_clock(table, place)
    if chosen is not None:
        if pair and place == pair[1] and reading.time_format is None:
            option = shlex.join(["--time", "+".join(table.columns[one] for one in pair)])
            raise UnreadableTable(f"{table.name}: {table.column_name(place)} has only the time of day", f"give {option}")
        return finder.column((place,))
    if pair and reading.time_format in (None, *ORDERS):  # a pattern is for one column
        return finder.column(pair)
    return finder.best_of(place, judge.free(columns.rivals(table, "time", place)), places, judge)


class _Finder:
    def __init__(self, table: Table, reading: ReadOptions) -> None:
        self._table = table
        self._form = reading.time_format
        self._may_ask = OTHERS not in reading.keep

    def column(self, places: tuple[int, ...]) -> TimeColumn:
        table = self._table
        name, cell = "+".join(map(table.column_name, places)), table.cell(places[0])
        if len(places) > 1:
            day = f"regexp_replace(replace(trim({cell}), ' 00:00:00', ''), '^(\\d{{4}})(\\d\\d)(\\d\\d)$', '\\1-\\2-\\3')"
            clock = f"regexp_replace(trim({table.cell(places[1])}), '^\\d\\d?$', '\\0:00')"
            cell = f"concat_ws(' ', {day}, {clock})"
        return TimeColumn(places, name, cell, Times(f"{table.name}, {name}", table.database, cell, self._form))

    def _try(self, places: tuple[int, ...]) -> _Trial:
        column = self.column(places)
        first = f"SELECT rowid, {filled(column.cell)} AS text, {column.times.sql} AS time {_FIRST_ROWS}"
        (counts,) = self._table.database.rows(
            f"SELECT count(*), count(text), count(time), count(*) FILTER (time BETWEEN {FIRST_US} AND {LAST_US}),"
            f" count(DISTINCT time), count(*) FILTER (time < before)"
            f" FROM (SELECT *, lag(time IGNORE NULLS) OVER (ORDER BY rowid) AS before FROM ({first}))"
        )
        return _Trial(column, *counts)

    def best_of(self, place: int, rivals: Sequence[int], places: dict[str, int], judge: Judge) -> TimeColumn | None:
        """Return the best of a recognised column and its rivals."""
        trials = [self._try((place,))]
        for rival in rivals:
            try:
                trials.append(self._try((rival,)))
            except UnreadableTable:
                continue

        # A duration (watch time) is not the time of the rows, if another column has dates. Nor is a column with gaps (paid at),
        # or with one time for each user or item (signed up, released).
        dated = [one for one in trials if 2 * one.recent > one.rows] or trials
        complete = [one for one in dated if one.valid >= max(other.valid for other in dated) * (1 - NOISE)]
        fitting = complete
        if len(complete) > 1:
            fitting = [one for one in complete if not self._describes_id(one, judge)] or complete
        # A finer time is better than the first, if it only adds the time of day.
        best = fitting[0]
        for other in fitting[1:]:
            if other.different * (1 - NOISE) > best.different and self._agree(best.column, other.column):
                best = other

        if not best.filled and not self._table.database.value(f"SELECT count({best.column.cell}) FROM cells"):
            return None
        self._check(best, places)
        return best.column

    def _describes_id(self, trial: _Trial, judge: Judge) -> bool:
        return any(judge.describes(role, trial.column.places[0]) for role in ("user", "item"))

    def _agree(self, one: TimeColumn, other: TimeColumn) -> bool:
        """Whether two columns go the same way from one row to the next."""
        first = f"SELECT rowid, {one.times.sql} AS a, {other.times.sql} AS b {_FIRST_ROWS}"
        way = "sign(a - lag(a) OVER (ORDER BY rowid)) * sign(b - lag(b) OVER (ORDER BY rowid))"
        ways = f"SELECT {way} AS way FROM ({first})"
        ((opposite, steps),) = self._table.database.rows(f"SELECT count(*) FILTER (way < 0), count(nullif(way, 0)) FROM ({ways})")
        return bool(opposite <= NOISE * steps)

    def _check(self, trial: _Trial, places: dict[str, int]) -> None:
        """Raise UnreadableTable if sorting by a column that was only recognised may destroy the right order."""
        table, column = self._table, trial.column
        place, where = column.places[0], f"{table.name}: {column.name}"
        if 2 * trial.valid < trial.filled:
            example = table.database.value(f"SELECT min({column.cell}) {_FIRST_ROWS} AND {column.times.sql} IS NULL")
            problem, semicolon, advice = column.times.why_invalid.partition("; ")
            cause = f"{where} {problem} (such as {example!r:.40}){semicolon}{advice}"
            raise UnreadableTable(cause, "--time none keeps the order of the file")
        if not trial.steps_back:
            return

        advice = f"{shlex.join(['--time', table.columns[place] or str(place + 1)])} sorts by it, and --time none keeps the order"
        if 2 * trial.recent < trial.valid and place in columns.named(table, ["time"]) and not self._has_days(column):
            raise UnreadableTable(f"{where} has no dates, and may be a duration", advice)
        of_item = compare(table, places["item"], place) if place in columns.named(table, ["date", "createdat"]) else None
        if of_item is not None and of_item.rows >= SAMPLE and of_item.is_attribute:
            raise UnreadableTable(f"{where} is always the same for an item, and may say when that was made", advice)

    def _has_days(self, column: TimeColumn) -> bool:
        least, most = _SPREADSHEET_DAYS
        is_day = f"{column.times.sql} / 1e6 BETWEEN {least} AND {most}"
        return bool(self._table.database.value(f"SELECT bool_and({is_day}) FROM cells"))

    def guess(self, judge: Judge) -> TimeColumn | None:
        """Return a column such as `click_timestamp`, for a table without a usual name for its times."""
        table = self._table
        of_action = columns.possible_times(table)
        trials = []
        for place in judge.free(list(of_action)):
            if not of_action[place] and any(judge.describes(role, place) for role in ("user", "item")):
                continue
            pair = columns.date_and_clock(table, place)
            trial = self._try(pair if pair and judge.free(pair) == list(pair) else (place,))
            if 2 * trial.recent > trial.rows:
                trials.append((trial, of_action[place]))

        # Among equally good names, the finer time is better: `click_timestamp` orders the rows within a `click_date`.
        trials.sort(key=lambda one: (one[0].recent < one[0].rows * (1 - NOISE), not one[1], -one[0].different))
        return trials[0][0].column if trials else self._by_cells(judge)

    def _by_cells(self, judge: Judge) -> TimeColumn | None:
        """Return a column of dates whose name says nothing, or is in another language, if the file follows it in one direction.
        Raises UnreadableTable if the file follows none."""
        table = self._table
        trials = [self._try((place,)) for place in judge.free(columns.with_dates(table))]
        trials = [one for one in trials if 2 * one.recent > one.rows and one.different > 1]
        for one in trials:
            if not one.steps_back or one.steps_back == one.different - 1:
                return one.column

        trials = [one for one in trials if not self._describes_id(one, judge)]
        if trials and self._may_ask:
            options = " or ".join(shlex.join(["--time", table.columns[one.column.places[0]]]) for one in trials)
            cause = f"{table.name}: does {' or '.join(one.column.name for one in trials)} say when a row happened?"
            raise UnreadableTable(cause, f"{options} sorts by it, and --time none keeps the order of the file")
        return None
