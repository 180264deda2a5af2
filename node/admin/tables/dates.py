"""Dates that do not say how they are to be read: `01/02/03`, and numbers such as 20260131 or 1769817600000."""

import re
from collections.abc import Iterable, Sequence
from datetime import UTC, date, datetime
from functools import lru_cache
from typing import Final, NamedTuple

from node.admin.tables.source import UnreadableTable

DAY_FIRST: Final = "day-first"
MONTH_FIRST: Final = "month-first"
YEAR_FIRST: Final = "year-first"
ORDERS: Final = (DAY_FIRST, MONTH_FIRST, YEAR_FIRST)
SHORT_DATE: Final = re.compile(r"(\d\d?)([-/.]) ?(\d\d?)\2 ?(\d{4}|\d\d)(?!\d)[ ,T]*(.*)", re.ASCII)
"""Three numbers of which the first is no full year, and then perhaps the time of day."""
_ANY_SHORT_DATE: Final = re.compile(r"(\d\d?)([-/. ]) ?(\d\d?)\2 ?(\d{4}|\d\d?)(?![\d:])[ ,T]*(.*)", re.ASCII)
"""Also with spaces between the numbers, and with a day of one digit at the end."""
_DATE_LAST: Final = re.compile(r"(.{1,30}?),? (\d\d?([-/.])\d\d?\3(?:\d{4}|\d\d))(?!\d)(.*)", re.ASCII)
_COMPACT: Final = re.compile(r"((?:19|20)\d\d)(\d\d)(\d\d)(?:(\d\d)(\d\d)(\d\d)?)?", re.ASCII)
_FIRST_S: Final = 6e8
_LAST_S: Final = 4.1e9
"""From 1989 to 2099. In this range, the size of a number since 1970 shows its unit."""


def since_1970_us(number: float) -> int | None:
    """Return the time of a number of seconds, milli-, micro- or nanoseconds. None: it is no recent time in any of them."""
    for unit_us in (1_000_000.0, 1000.0, 1.0, 0.001):
        if _FIRST_S * 1e6 <= number * unit_us <= _LAST_S * 1e6:
            return round(number * unit_us)
    return None


def all_since_1970_us(numbers: Sequence[int]) -> list[int] | None:
    """Like `since_1970_us` for each of the integers, if all are seconds, all milliseconds or all microseconds. Otherwise None."""
    least, greatest = min(numbers), max(numbers)
    for unit_us in (1_000_000, 1000, 1):
        if least * unit_us >= _FIRST_S * 1e6 and greatest * unit_us <= _LAST_S * 1e6:
            return [number * unit_us for number in numbers]  # below 2**53, so floats give the same
    return None


def are_recent(times_us: Sequence[int]) -> bool:
    """Whether all times are from 1989 to 2099. A duration or a counter that is read as a time lies before that."""
    return not times_us or (min(times_us) >= _FIRST_S * 1e6 and max(times_us) <= _LAST_S * 1e6)


def compact_us(number: float) -> int | None:
    """Return the time of a number such as 20260131, 202601311405 or 20260131140500. None: it is no such number."""
    found = _COMPACT.fullmatch(f"{number:.0f}") if number.is_integer() else None
    if found is None:
        return None
    year, month, day, hour, minute, second = map(int, found.groups("0"))
    try:
        return int(datetime(year, month, day, hour, minute, second, tzinfo=UTC).timestamp()) * 1_000_000
    except ValueError:
        return None


class ShortDate(NamedTuple):
    """The three numbers of a date as they are written, and the sign between them."""

    first: str
    sign: str
    second: str
    third: str

    def __str__(self) -> str:
        return self.sign.join((self.first, self.second, self.third))

    @property
    def shape(self) -> tuple[str, bool]:
        """Dates of different shapes come from different programs, so one says nothing about the other."""
        return self.sign, len(self.third) == 4

    def read(self, order: str) -> date:
        """Raises ValueError."""
        if order == YEAR_FIRST:
            year, month, day = self.first, self.second, self.third
        elif order == DAY_FIRST:
            day, month, year = self.first, self.second, self.third
        else:
            month, day, year = self.first, self.second, self.third
        century = 0
        if int(year) <= 99:
            century = 1900 if int(year) > 68 else 2000  # as POSIX does
        return date(century + int(year), int(month), int(day))


def split_date(text: str) -> tuple[ShortDate, str] | None:
    """Return the short date in a text, and the rest of the text. None: it has none."""
    found = SHORT_DATE.fullmatch(text) or _ANY_SHORT_DATE.fullmatch(text)
    if found is None and (last := _DATE_LAST.fullmatch(text)):  # after the weekday, or after the time of day
        found = SHORT_DATE.fullmatch(f"{last[2]} {last[1]}{last[4]}")
    if found is None:
        return None
    return ShortDate(found[1], found[2], found[3], found[4]), found[5]


@lru_cache(maxsize=1 << 14)
def _possible_orders(written: ShortDate) -> frozenset[str]:
    possible = set()
    for order in ORDERS:
        try:
            written.read(order)
        except ValueError:
            continue
        possible.add(order)
    if len(written.first) != 2 or len(written.third) == 4:
        possible.discard(YEAR_FIRST)
    if len(written.third) == 1:
        possible &= {YEAR_FIRST}
    return frozenset(possible)


class DateOrder:
    """Reads the short dates of a column in the order of day, month and year that all of them allow."""

    def __init__(self, where: str, texts: Iterable[str], notes: list[str]) -> None:
        """`texts`: the cells of the column. `notes` gets what was assumed. Raises UnreadableTable."""
        self._where = where
        self._orders: dict[tuple[str, bool], frozenset[str]] = {}
        self.read = lru_cache(maxsize=1 << 12)(self._read)  # many rows have the same day
        shapes: dict[tuple[str, bool], dict[ShortDate, None]] = {}
        for text in texts:
            if (found := split_date(text)) and _possible_orders(found[0]):
                shapes.setdefault(found[0].shape, {})[found[0]] = None
        for shape, dates in shapes.items():
            self._orders[shape] = self._usual(self._common(list(dates)), list(dates), notes)

    def _common(self, dates: list[ShortDate]) -> frozenset[str]:
        common, witness = frozenset(ORDERS), dates[0]
        for written in dates:
            remaining = common & _possible_orders(written)
            if not remaining:
                raise UnreadableTable(
                    f"{self._where}: '{witness}' and '{written}' have day, month and year in different orders",
                    f"write all dates in one way, or name the right one with --time-format {' or '.join(ORDERS)}",
                )
            if remaining != common:
                common, witness = remaining, written
        return common

    def _usual(self, orders: frozenset[str], dates: list[ShortDate], notes: list[str]) -> frozenset[str]:
        """Leave out the orders that are possible, but that hardly anybody writes with this sign."""
        sign = dates[0].sign
        if sign == "." and DAY_FIRST in orders:
            orders -= {MONTH_FIRST}
        if sign != "-" and YEAR_FIRST in orders and len(orders) > 1:
            # A log has more different days than years.
            firsts, thirds = {written.first for written in dates}, {written.third for written in dates}
            if len(firsts) > len(thirds):
                orders -= {YEAR_FIRST}
                notes.append(f"dates such as '{dates[0]}' are read with the year last; --time-format {YEAR_FIRST} changes that")
        return orders

    def _read(self, written: ShortDate) -> date:
        """Raises ValueError if this is no date, and UnreadableTable if it can be read in two ways."""
        orders = self._orders.get(written.shape) or self._usual(_possible_orders(written), [written], [])
        readings = {written.read(order) for order in orders}
        if len(readings) > 1:
            possible = [order for order in ORDERS if order in orders]
            parts = " or the ".join(order.removesuffix("-first") for order in possible)
            raise UnreadableTable(
                f"{self._where}: does the {parts} come first in '{written}'?",
                f"say it with {' or '.join(f'--time-format {order}' for order in possible)}",
            )
        if not readings:
            raise ValueError(written)
        return readings.pop()
