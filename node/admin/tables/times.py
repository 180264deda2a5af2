"""Understands the cells of a column as times. The database parses them; this module only says which readings are possible, and
refuses a column that has several."""

import json
import re
from collections.abc import Sequence
from contextlib import ExitStack
from datetime import date
from typing import Final

from node.admin.tables.cells import BLANKS, filled
from node.admin.tables.database import Database, QueryError, literal, literals
from node.admin.tables.source import UnreadableTable
from node.admin.tables.table import SAMPLE

DAY_FIRST: Final = "day-first"
MONTH_FIRST: Final = "month-first"
YEAR_FIRST: Final = "year-first"
ORDERS: Final = (DAY_FIRST, MONTH_FIRST, YEAR_FIRST)
FIRST_US: Final = 600_000_000_000_000
LAST_US: Final = 4_100_000_000_000_000
"""From 1989 to 2099. In this range, the size of a number since 1970 shows its unit. A duration or a counter lies before it."""
MAX_DAYS: Final = 100_000
"""A column with more different dates has none."""

_UNITS_US: Final = ("1e6", "1e3", "1", "1e-3")
"""Seconds, milli-, micro- and nanoseconds."""
_COMPACT: Final = ("%Y%m%d", "%Y%m%d%H%M", "%Y%m%d%H%M%S")
_YEAR_LAST: Final = re.compile(r"[0-3]?\d[0-3]\d(19[89]|20[0-4])\d", re.ASCII)
_NUMBER: Final = re.compile(r"-?\d{1,20}([.,]\d+)?(e\+\d\d)?", re.ASCII)
_CLOCK: Final = (
    r"(?i)(?:^|[ T:,]+)(?:at )?(\d\d?):(\d\d)(?::(\d\d(?:[.,]\d+)?))? ?(?:([AP])\.?M\b\.?)?"
    r" ?(?:GMT|UTC|Z)?(?:([-+]\d\d?):?(\d\d)?|([A-Z]{2,3}T)\b)?"
)
"""A time of day and its zone, anywhere in a cell."""
_NO_PART_OF_DATE: Final = r"(?i)\b(mon|tue|wed|thu|fri|sat|sun)[a-z]*\b|\(.*\)$|\bUTC$"
_CLEAR_DATES: Final = ("%d %b %y", "%d %b %Y", "%d %B %Y", "%b %d %y", "%b %d %Y", "%B %d %Y", "%Y %b %d")
_SHORT_DATES: Final = {DAY_FIRST: ("%d %m %y", "%d %m %Y"), MONTH_FIRST: ("%m %d %y", "%m %d %Y"), YEAR_FIRST: ("%y %m %d",)}
_ZONE_HOURS: Final = {
    "CET": 1, "CEST": 2, "EST": -5, "EDT": -4, "CST": -6, "CDT": -5, "MST": -7, "MDT": -6, "PST": -8, "PDT": -7, "JST": 9,
}  # fmt: skip


class Times:
    """SQL for the times of a column, in microseconds since 1970. A time without a zone is UTC. Where the first cells are points
    in time, each cell may have its own form and unit. Other numbers, such as a spreadsheet's days or a counter, are taken in one
    unit, which keeps their order."""

    def __init__(self, where: str, database: Database, cell: str, form: str | None) -> None:
        """`cell`: SQL for a cell of the table `cells`. `form`: one of `ORDERS`, a pattern of `strptime`, or None. Raises
        UnreadableTable."""
        self._where = where
        self._database = database
        self._cell = cell
        self._text = f"trim({filled(cell)}, {literal(BLANKS)})"
        self.notes: list[str] = []
        """What was assumed."""
        self.are_dates = True
        """Whether the times are points in time, and nothing is unclear about them. Otherwise only their order counts."""
        self.why_invalid = "is not a time with year, month and day; --time-format gives a pattern"
        self.sql = "NULL::BIGINT"
        """It is NULL for a cell that is empty or invalid."""

        first = database.rows(f"SELECT {self._text} FROM cells WHERE {cell} NOT NULL LIMIT {SAMPLE}")
        sample = [text for (text,) in first if text]
        numbers = sorted(float(text.replace(",", ".")) for text in sample if _NUMBER.fullmatch(text))
        if form is not None and form not in ORDERS:
            self._follow_pattern(form)
        elif 2 * len(numbers) > len(sample):
            self._read_numbers([number for number in numbers if number > 0] or numbers, form)  # 0 and -1 stand for "unknown"
        else:
            self._read_texts(_iso(cell), _since_1970(cell), form)

    def _follow_pattern(self, pattern: str) -> None:
        self.why_invalid = f"is not a time as {pattern}"
        self.are_dates = re.search("%[yYGc]", pattern) is not None
        text, full = self._text, pattern
        if not self.are_dates:
            text, full = f"'2000 ' || {text}", f"%Y {pattern}"  # a leap year
        self.sql = f"epoch_us(try_strptime({text}, {literal(full)}))"

        try:
            span_us = self._database.value(f"SELECT max({self.sql}) - min({self.sql}) FROM cells")
        except QueryError as error:
            raise UnreadableTable(f"{self._where}: {pattern!r} is no pattern of times ({error})", "check --time-format") from None
        if not self.are_dates and (span_us or 0) > 183 * 86_400_000_000:
            cause = f"{self._where}: the times have no year, and may span the end of one"
            raise UnreadableTable(cause, "add the year to the file, or keep its order with --time none")

    def _read_numbers(self, sample: Sequence[float], order: str | None) -> None:
        """`sample`: the first numbers, sorted."""
        middle = sample[len(sample) // 2]
        unit = next((unit for unit in _UNITS_US if FIRST_US <= middle * float(unit) <= LAST_US), None)
        is_compact = all(re.fullmatch(r"(19|20)\d\d[01]\d[0-3]\d(\d{4}|\d{6})?", f"{number:.0f}") for number in sample)
        if unit is not None or is_compact:
            # A number before 1989 has the unit of the others.
            early = f"CASE WHEN {_number(self._cell)} < {middle} THEN try_cast({_number(self._cell)} * {unit} AS BIGINT) END"
            self._read_texts(_since_1970(self._cell), f"coalesce({_iso(self._cell)}, {early if unit else 'NULL'})", order)
            return

        if len(set(sample)) > 1 and all(_YEAR_LAST.fullmatch(f"{number:.0f}") for number in sample):
            cause = f"{self._where}: numbers such as {middle:.0f} look like dates with the year last"
            raise UnreadableTable(cause, "give their pattern, such as --time-format %d%m%Y")
        self.are_dates = False
        self.why_invalid = "is not a number like the other times"
        self.sql = f"try_cast({_number(self._cell)} * {'1e6' if abs(middle) < 1e10 else '1'} AS BIGINT)"

    def _read_texts(self, usual: str, also: str, order: str | None) -> None:
        """`usual`, `also`: SQL for the forms that are quick to read. Only the cells that fit neither are taken apart."""
        self.sql = self._first_of(usual, also)
        text = f"regexp_replace({self._text}, {literal(f'[{BLANKS}]+')}, ' ', 'g')"
        others = f"SELECT DISTINCT {_day(text)} AS day FROM cells WHERE {self.sql} IS NULL LIMIT {MAX_DAYS}"
        readings = ", ".join(f"{_date('day', one)}::DATE" for one in ORDERS)
        days = {text: dates for text, *dates in self._database.rows(f"SELECT day, {readings} FROM ({others})") if any(dates)}
        if days:
            order = order or self._find_order(days, is_alone=not self._database.value(f"SELECT count({self.sql}) FROM cells"))
            written = f"{_let('day', _day('text'), f'epoch_us({_date("day", order)})')} + {_time_of_day_us('text')}"
            self.sql = self._first_of(usual, also, _let("text", text, written))

    def _first_of(self, *readings: str) -> str:
        """Only within a CASE does the database leave the later readings alone where an earlier one has a result."""
        return f"CASE WHEN {self._cell} NOT NULL THEN coalesce({', '.join(readings)}) END"

    def _find_order(self, days: dict[str, list[date | None]], *, is_alone: bool) -> str:
        """Return the order of day, month and year that all cells allow. `days`: text -> its date in each of `ORDERS`. `is_alone`:
        whether the column has no times of other forms. Raises UnreadableTable."""
        texts = sorted(days)
        possible = {order: [days[text][place] for text in texts] for place, order in enumerate(ORDERS)}
        misfits = {order: texts[dates.index(None)] for order, dates in possible.items() if None in dates}
        if len(misfits) == len(ORDERS):
            examples = f"{misfits[MONTH_FIRST]!r} and {misfits[DAY_FIRST]!r}"
            raise UnreadableTable(
                f"{self._where}: {examples} have day, month and year in different orders",
                f"write all dates in one way, or name the right one with --time-format {' or '.join(ORDERS)}",
            )
        readings = {order: [day for day in dates if day] for order, dates in possible.items() if order not in misfits}
        self._drop_unusual(readings, texts[0])

        first, *others = readings.values()
        if all(dates == first for dates in others):
            return next(iter(readings))
        if is_alone and all(_ranks(dates) == _ranks(first) for dates in others):
            self.are_dates = False  # such as the export of one day, whose rows have the same order either way
            return next(iter(readings))
        example = next(text for place, text in enumerate(texts) if any(dates[place] != first[place] for dates in others))
        parts = " or the ".join(order.removesuffix("-first") for order in readings)
        raise UnreadableTable(
            f"{self._where}: does the {parts} come first in {example!r}?",
            f"say it with {' or '.join(f'--time-format {order}' for order in readings)}",
        )

    def _drop_unusual(self, readings: dict[str, list[date]], example: str) -> None:
        """Leave out the orders that are possible, but that hardly anybody writes with these signs."""
        if "." in example and DAY_FIRST in readings:
            readings.pop(MONTH_FIRST, None)
        years = {order: len({day.year for day in dates}) for order, dates in readings.items()}
        if "-" not in example and years.get(YEAR_FIRST, 0) > min(years.values()):  # a log has more different days than years
            del readings[YEAR_FIRST]
            self.notes.append(f"dates such as {example!r} are read with the year last")


def read_times(texts: Sequence[str]) -> list[int | None]:
    """Return the times of texts that belong together, and None for an unclear one. Raises UnreadableTable and OSError."""
    with ExitStack() as stack:
        database = Database(stack)
        database.run(f"CREATE TABLE cells AS SELECT unnest(json_extract_string({literal(json.dumps(texts))}, '$[*]')) AS cell")
        times = Times("", database, "cell", None)
        return [time_us if times.are_dates else None for (time_us,) in database.rows(f"SELECT {times.sql} FROM cells")]


def _ranks(dates: list[date]) -> list[int]:
    rank = {day: place for place, day in enumerate(sorted(set(dates)))}
    return [rank[day] for day in dates]


def _let(name: str, value: str, body: str) -> str:
    """Return SQL for `body`, in which `name` stands for `value`. Within a CASE, the database would compute each mention again."""
    return f"list_transform([{value}], lambda {name}: {body})[1]"


def _number(cell: str) -> str:
    """A number with an exponent and few digits was rounded, so that it no longer orders the rows."""
    unrounded = f"CASE WHEN length({cell}) > 11 OR NOT contains({cell}, '+') THEN {cell} END"
    return f"coalesce(try_cast({unrounded} AS DOUBLE), try_cast(replace({unrounded}, ',', '.') AS DOUBLE))"


def _since_1970(cell: str) -> str:
    """Return SQL for numbers that are recent times in some unit, or dates such as 20260131."""
    integer = f"try_cast({cell} AS BIGINT)"
    is_in_seconds = f"length({cell}) = 10 AND {integer} BETWEEN {FIRST_US // 10**6} AND {LAST_US // 10**6}"
    units = " ".join(f"WHEN number * {unit} BETWEEN {FIRST_US} AND {LAST_US} THEN number * {unit}" for unit in _UNITS_US)
    in_any_unit = _let("number", _number(cell), f"(CASE {units} END)::BIGINT")
    digits = f"regexp_extract({cell}, '^ *((19|20)\\d{{6}}(\\d{{4}}|\\d{{6}})?)(\\.0)? *$', 1)"
    compact = f"epoch_us(try_strptime({digits}, {literals(_COMPACT)}))"
    # The commonest form comes first, because it is quickest to read.
    return (
        f"CASE WHEN contains({cell}, ':') THEN NULL WHEN {is_in_seconds} AND NOT contains({cell}, '+') THEN {integer} * 1_000_000"
        f" ELSE coalesce({in_any_unit}, {compact}) END"
    )


def _iso(cell: str) -> str:
    """The cast would also take 26-01-02, as a date of the year 26."""
    return f"CASE WHEN {cell} LIKE '____-__-__%' THEN epoch_us(try_cast({cell} AS TIMESTAMPTZ)) END"


def _day(text: str) -> str:
    """Return SQL for the part of a text that names the day."""
    return f"trim(regexp_replace(regexp_replace({text}, '{_CLOCK}', ' '), '{_NO_PART_OF_DATE}', '', 'g'), ' ,')"


def _date(text: str, order: str) -> str:
    """Return SQL for the midnight of a date without a time of day."""
    words = f"trim(regexp_replace({text}, '[^0-9A-Za-z]+', ' ', 'g'))"
    short = f"try_strptime({words}, {literals([*_SHORT_DATES[order], *_CLEAR_DATES])})"
    year_of_one_digit = r"^\d\W+\d" if order == YEAR_FIRST else r"\D\d$"  # `%y` would take that
    short = f"CASE WHEN NOT regexp_matches({text}, '{year_of_one_digit}') THEN {short} END"
    return f"CASE WHEN regexp_matches({text}, '^\\d{{4}}\\D+\\d') THEN try_strptime({words}, '%Y %m %d') ELSE {short} END"


def _time_of_day_us(text: str) -> str:
    """Return SQL for the microseconds from the midnight in UTC of a cell's date. It is NULL for a zone that is not known."""
    parts = f"regexp_extract({text}, '{_CLOCK}', ['hour', 'minute', 'second', 'half', 'zone_hours', 'zone_minutes', 'zone'])"

    def number(part: str) -> str:
        return f"coalesce(try_cast(replace(clock.{part}, ',', '.') AS DOUBLE), 0)"

    half = "upper(clock.half)"
    hour = f"CASE WHEN {half} = '' THEN {number('hour')} ELSE {number('hour')} % 12 + 12 * ({half} = 'P')::INT END"
    offset = f"{number('zone_hours')} + sign({number('zone_hours')}) * {number('zone_minutes')} / 60"
    named = " ".join(f"WHEN '{zone}' THEN {hours}" for zone, hours in _ZONE_HOURS.items())
    zone = f"CASE clock.zone WHEN '' THEN {offset} {named} END"
    return _let("clock", parts, f"(((({hour}) - ({zone})) * 3600 + {number('minute')} * 60 + {number('second')}) * 1e6)::BIGINT")
