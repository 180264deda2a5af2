"""Understands the cells of one column as ids, numbers or times.

Each reader is made from a sample of its column, because a cell alone is often ambiguous: `2.0` is a number among numbers, and a
title among titles.
"""

import json
import math
import operator
import re
import uuid
from collections.abc import Callable, Iterable, Sequence
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from functools import lru_cache
from itertools import repeat
from typing import Any, Final

lazy from dateutil import parser

from node.admin.tables.dates import ORDERS, DateOrder, ShortDate, all_since_1970_us, compact_us, since_1970_us, split_date
from node.admin.tables.placeholders import MISSING, is_missing, may_be_missing, may_be_total
from node.admin.tables.source import UnreadableTable
from node.ranking.ids import EXPECTED, Id, stored

__all__ = ["MISSING", "BadCell", "Ids", "Numbers", "RoundedFloat", "Times"]

_BLANKS: Final = " \t\r\n\xa0\u2009\u200b\u202f\ufeff"
EXACT_IDS_ADVICE: Final = "--exact-ids takes ids as they are"
_SPREADSHEET_ERROR: Final = re.compile(r"#(N/A|NV|REF!|VALUE!|NAME\?|DIV/0!|NUM!|NULL!|##+)")
_ROUNDED: Final = re.compile(r"\d([.,]\d+)?[eE]\+\d\d")
_EXPONENT: Final = re.compile(r"-?\d([.,]\d+[eE]\+?|[eE]\+)\d{1,3}")
_GROUPED: Final = re.compile(r"[1-9]\d{0,2}([,.'’ \xa0\u2009\u202f])\d{3}(?:\1\d{3})*", re.ASCII)
_WHOLE: Final = re.compile(r"(\d+)[.,]0+", re.ASCII)
_PROTECTED: Final = re.compile(r'="(.*)"')
_DAY_OF_MONTH: Final = re.compile(r"\d\d?[-. ]+(Jan|Feb|Mar|Apr|May|Jun|Jul|Aug|Sep|Oct|Nov|Dec)|[A-Z][a-z]{2}-\d\d")
_MANY_DIGITS: Final = 99
_EXACT_FLOATS: Final = 1e15
"""Spreadsheets keep 15 digits."""


class BadCell(Exception):
    """A cell cannot be understood. The text follows the name of the column: "is not a number"."""


class RoundedFloat(float):
    """A number from a column of 16- or 32-bit floats that is too large for this type to hold every integer."""


class Ids:
    """Reads ids in the form in which the model stores them."""

    def __init__(self, column: str, sample: Sequence[Any], exact: bool) -> None:
        """`exact`: take texts as they are."""
        self._column = column
        self._exact = exact
        texts = [text for cell in sample if cell is not None and (text := str(cell).strip(_BLANKS)) and text not in MISSING]
        texts = [text.removeprefix("-") for text in texts if not is_missing(text)]
        self._numeric = 2 * sum(re.fullmatch(r"\d[\d.,'’\s]*([eE]\+\d+)?", text) is not None for text in texts) >= len(texts)
        self._is_isbn = "isbn" in column.lower()
        self.notes: dict[str, str] = {}
        """What was corrected or looks damaged, with the first example of each kind."""
        integers = [int(text) for text in texts if text.isdecimal() and len(text) < 30]
        self._only_integers = len(integers) >= max(20, 0.9 * len(texts))
        self._fewest_digits = _MANY_DIGITS
        self._padded = ""
        """An id that is filled up with zeros."""
        if not exact and integers.count(0) > 2 and min(filter(None, integers), default=0) > 100:
            self._note("such as {} are far below the others, and may stand for a missing value; if so, remove their rows", 0)
        large = {number for number in integers if number >= 1 << 57}
        if not exact and len(large) >= 5 and all(map(_is_a_float, large)):
            self._note("such as {} all fit a 64-bit float; JavaScript or pandas may have rounded them", min(large))

    def __call__(self, cell: Any) -> Id:
        """Raises BadCell."""
        if type(cell) is not str:
            if type(cell) is int and 0 < cell < 1_000_000 and not self._padded:
                return cell
            cell = self._typed(cell)
        elif not cell.isdigit():
            cell = cell if self._exact else self._cleaned(cell)
        elif self._fewest_digits <= len(cell) < 7 and "1" <= cell[0] <= "9" and cell.isascii():
            return int(cell)  # the commonest ids, and none that looks damaged
        if type(cell) is int and cell < 0:
            cell = str(cell)  # as it is in CSV; the model's integers begin at 0
        found = stored(cell)
        if found is None:
            if isinstance(cell, str) and re.search("[\udc80-\udcff]", cell):
                raise BadCell("has bytes that are not text in the file's encoding; --encoding names another one")
            raise BadCell(f"is not {EXPECTED}")
        if type(found) is int and found >= 1_000_000 and not self._exact:
            if self._is_isbn and found < 1_000_000_000:
                self._note("such as {} are too short for an ISBN; a spreadsheet may have dropped leading zeros", cell)
            elif found >= _EXACT_FLOATS and found % 10 == 0:
                self._note_rounded(str(found))
        if not self._exact:
            self._examine(found)
        return found

    def all_plain(self, cells: Sequence[Any]) -> Sequence[Id] | None:
        """Return the ids if all cells are the commonest ones, which `__call__` takes without examining them. Otherwise return
        None. The cells must be of one type."""
        if type(cells[0]) is int and not self._padded:
            return cells if min(cells) > 0 and max(cells) < 1_000_000 else None
        numbers = _plain_integers(cells)
        if numbers is None or min(numbers) < 10 ** (self._fewest_digits - 1) or max(numbers) >= 1_000_000:
            return None
        return numbers

    def must_see_again(self, cell: Any, found: Id) -> bool:
        """Whether reading a cell a second time can change the notes. That on leading zeros names the latest id that has some, and
        small integers are examined only once there is such an id."""
        if type(found) is str:
            return found.startswith(("0", "-0")) and found.removeprefix("-").isdigit()
        return type(cell) is int and cell < 1_000_000

    def _examine(self, found: Id) -> None:
        """Refuse a mark for a missing value, and note what looks like one or looks damaged."""
        text = str(found)
        if type(found) is str and is_missing(text):
            raise BadCell(f"has a word that stands for a missing value; {EXACT_IDS_ADVICE}")
        digits = text.removeprefix("-")
        if type(found) is str and may_be_total(text):
            self._note("such as {} may mark a row of sums, but are taken as ids; if so, remove that row", found)
        elif may_be_missing(text) or (self._only_integers and not any(map(str.isdigit, text))):
            self._note(
                "such as {} may stand for a missing value, but are taken as ids; if they are not real ids, remove their rows",
                found,
            )
        elif digits.isdigit():
            if type(found) is str:
                self._note_rounded(digits)
            if digits[0] != "0":
                self._fewest_digits = min(self._fewest_digits, len(digits))
            elif len(digits) > 3:
                self._padded = digits
            if self._fewest_digits < len(self._padded):
                self._note(
                    "such as {} have leading zeros, and shorter ones have none; a program may have dropped them", self._padded
                )

    def _typed(self, cell: Any) -> Any:
        if type(cell) is RoundedFloat and not self._exact:
            raise BadCell(
                "is in a column of float32 or float16, which rounds such ids, so that several become one; "
                f"export it again as integers or text; {EXACT_IDS_ADVICE}"
            )
        if isinstance(cell, float | Decimal):
            if cell != cell:
                return None
            if isinstance(cell, float) and abs(cell) >= _EXACT_FLOATS and not self._exact:
                raise BadCell("is a floating-point number that has lost digits; store the column as integers or text")
            return int(cell) if math.isfinite(cell) and cell == int(cell) else cell
        if isinstance(cell, bytes):
            try:
                return self(cell.decode())
            except UnicodeDecodeError, BadCell:
                return str(uuid.UUID(bytes=cell)) if len(cell) == 16 else cell
        if isinstance(cell, date):
            raise BadCell("is a date; a spreadsheet may have changed the id, so store the column as text")
        return str(cell) if isinstance(cell, uuid.UUID) else cell

    def _cleaned(self, cell: str) -> str:
        text = cell.strip(_BLANKS)
        if text != cell and text:
            self._note(f"such as {{}} are read without the spaces around them; {EXACT_IDS_ADVICE}", cell)
        if text in MISSING:
            raise BadCell(f"has a word that stands for a missing value; {EXACT_IDS_ADVICE}")
        if text[:1].isalpha() and text[3:4] != "-":  # most texts, and none of the following
            return text
        if _SPREADSHEET_ERROR.fullmatch(text):
            raise BadCell("is an error of a spreadsheet")
        if _EXPONENT.fullmatch(text):
            raise BadCell(f"was rounded by a spreadsheet, so export it again with the column as text; {EXACT_IDS_ADVICE}")
        if protected := _PROTECTED.fullmatch(text):  # keeps a spreadsheet from changing the id
            return protected[1]
        if _DAY_OF_MONTH.fullmatch(text):
            self._note("such as {} look like dates; a spreadsheet may have changed them", text)
        sign = "-" if text.startswith("-") else ""
        whole, grouped = _WHOLE.fullmatch(text, len(sign)), _GROUPED.fullmatch(text, len(sign))
        if not self._numeric:
            if whole and not grouped:
                self._note("such as {} stay texts, because the first ids are no numbers; write integers without decimals", text)
            return text
        if whole and grouped:
            raise BadCell(f"has a decimal mark or a thousands separator, so write it without; {EXACT_IDS_ADVICE}")
        if whole or grouped:
            self._note(f"such as {{}} are read as integers; {EXACT_IDS_ADVICE}", text)
            return sign + (whole[1] if whole else re.sub(r"\D", "", text))
        return text

    def _note_rounded(self, digits: str) -> None:
        if len(digits) > 16 and not digits[15:].strip("0"):
            self._note("such as {} end in zeros after 15 digits; a spreadsheet may have rounded them", digits)

    def _note(self, text: str, example: object) -> None:
        if text not in self.notes:
            self.notes[text] = f"{self._column}: ids {text.format(repr(example)[:40])}"


def _plain_integers(cells: Sequence[Any]) -> list[int] | None:
    """Return the numbers if all cells are integers from 0 in their shortest decimal form. The cells must be of one type."""
    if type(cells[0]) is not str or not cells[0].isdigit():
        return None
    text = ",".join(cells)
    if not text.isascii() or text.encode().translate(None, b"0123456789") != b"," * (len(cells) - 1):
        return None
    try:
        numbers: list[int] = json.loads(f"[{text}]")  # twice as fast as `int`, and refuses leading zeros
    except ValueError:
        return None
    return numbers


def _is_a_float(number: int) -> bool:
    """Whether an integer is what remains of a float, exactly or in its shortest decimal form."""
    return number == float(number) or number == Decimal(repr(float(number)))


_PLAIN: Final = re.compile(r"[-+]?(\d+\.?\d*|\.\d+)([eE][-+]?\d+)?", re.ASCII)
_TWO_WAYS: Final = re.compile(r"[-+]?[1-9]\d{0,2}([.,])\d{3}", re.ASCII)
_WRITTEN: Final = {
    mark: re.compile(rf"[-+]?(\d+|[1-9]\d{{0,2}}([{other}'’ \xa0\u2009\u202f])\d{{3}}(\2\d{{3}})*)?([{mark}]\d+)?", re.ASCII)
    for mark, other in (".,", ",.")
}
"""Decimal mark -> numbers with this mark, and perhaps with groups of thousands."""


def _shown_mark(text: str) -> str | None:
    """Return the decimal mark if a number can have only one of the two."""
    fits = [mark for mark in ".," if _WRITTEN[mark].fullmatch(text)]
    return fits[0] if len(fits) == 1 else None


class Numbers:
    """Reads numbers with a decimal point or a decimal comma, and with separators of thousands."""

    def __init__(self, where: str, sample: Sequence[Any], separator: str, mark: str | None, *, may_mix: bool = False) -> None:
        """`where`: file and column, for errors. `separator`: that of the file's fields. `mark`: the decimal mark, if known.
        `may_mix`: cells with different decimal marks are no error."""
        texts = [cell.strip(_BLANKS) for cell in sample if isinstance(cell, str)]
        shown = {one for text in texts if (one := _shown_mark(text))}
        self._may_mix = may_mix
        self._shown: dict[str, str] = {}
        """Decimal mark -> a cell that can only have this one."""
        self._assumed: dict[str, str] = {}
        """Decimal mark -> a cell that was read with it, but could have the other one."""
        self._where = where
        self._separator = separator
        self._said = mark
        self._mark = mark or (shown.pop() if len(shown) == 1 else None)
        self._has_integers = any(text.isdigit() for text in texts)
        self._normal = lru_cache(maxsize=64)(self._in_python_form)  # ratings have few different values

    def __call__(self, cell: Any) -> float:
        """Raises BadCell, and UnreadableTable if the number can be read in two ways."""
        if type(cell) is str:
            if cell.isdigit() and cell.isascii():
                return float(cell)
            cell = self._normal(cell)
        try:
            number = math.nan if isinstance(cell, bytes) else float(cell)
        except TypeError, ValueError, OverflowError:
            number = math.nan
        if not math.isfinite(number):
            raise BadCell("is not a number")
        return number

    def _in_python_form(self, cell: str) -> str | None:
        text = cell.strip(_BLANKS)
        marks = self._said or ".,"
        if two_ways := _TWO_WAYS.fullmatch(text):
            marks = self._mark or self._likely(text, two_ways[1])
            self._assumed.setdefault(marks, text)
        elif shown := _shown_mark(text):
            self._shown.setdefault(shown, text)
        if not self._said and not self._may_mix:
            self._check_assumption()
        if "." in marks and _PLAIN.fullmatch(text):
            return text
        for mark in marks:
            if _WRITTEN[mark].fullmatch(text):
                return re.sub(rf"[^-\d{mark}]", "", text).replace(",", ".")
        return None

    def _check_assumption(self) -> None:
        for assumed, other in (".,", ",."):
            if assumed in self._assumed and other in self._shown:
                raise UnreadableTable(
                    f"{self._where}: {self._assumed[assumed]!r} seems to have another decimal mark than {self._shown[other]!r}",
                    "name the decimal mark with --decimal point or --decimal comma",
                )

    def _likely(self, text: str, sign: str) -> str:
        """Return the decimal mark for a number such as 12.000. Where the comma is the decimal mark, files have semicolons or
        tabs. A program that writes 12.000 for twelve does not write 7 for seven."""
        if sign == "," and self._separator == ",":
            return "."
        if sign == "." and self._separator != ";" and not (self._has_integers and text.endswith("0")):
            return "."
        raise UnreadableTable(
            f"{self._where}: is the {'point' if sign == '.' else 'comma'} in {text!r} a decimal mark, or a thousands separator?",
            "name the decimal mark with --decimal point or --decimal comma",
        )


_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND: Final = timedelta(microseconds=1)
_YEAR_1972_US: Final = 2 * 365 * 86_400_000_000
_YEAR_LAST: Final = re.compile(r"[0-3]?\d[0-3]\d(19[89]|20[0-4])\d", re.ASCII)
_CLOCK: Final = re.compile(r"(\d\d?):(\d\d)(?::(\d\d))?", re.ASCII)
_ZONES: Final = {
    "UTC": 0, "GMT": 0, "Z": 0, "CET": 1, "CEST": 2, "EST": -5, "EDT": -4, "CST": -6, "CDT": -5, "MST": -7, "MDT": -6, "PST": -8,
    "PDT": -7, "JST": 9,
}  # fmt: skip
_UNITS: Final = ((1e17, 0.001), (1e14, 1.0), (1e11, 1000.0), (0.0, 1_000_000.0))
"""Least size of a number since 1970 in nano-, micro-, milli- and seconds, and the microseconds of that unit."""


class Times:
    """Reads times as microseconds since 1970. A time without a zone is UTC. Where the first cells are points in time, each cell
    may have its own form and unit. Other numbers, such as a spreadsheet's days or a counter, are taken in one unit, which keeps
    their order."""

    def __init__(
        self,
        where: str,
        sample: Sequence[Any],
        form: str | None,
        column: Callable[[], Iterable[Any]],
        *,
        notes: list[str] | None = None,
    ) -> None:
        """`form`: one of `ORDERS`, a pattern of `strptime`, or None. `column` yields all cells; it is called if only they can
        show the order of day, month and year. `notes` gets what was assumed. Raises UnreadableTable."""
        self._where = where
        self._notes = [] if notes is None else notes
        self._noted: set[str] = set()
        self._zoned: set[bool] = set()
        self._order = form if form in ORDERS else None
        self._pattern = None if self._order else form
        self._numbers = Numbers(where, (), "", None, may_mix=True)  # `_number` settles the decimal mark
        numbers = sorted(number for cell in sample if (number := self._number(cell)) is not None)
        self._numeric = 2 * len(numbers) > sum(cell not in (None, "") for cell in sample)
        middle = abs(numbers[len(numbers) // 2]) if numbers else 0
        self._unit = next(unit for least, unit in _UNITS if middle >= least)
        self._largest = max(map(abs, numbers), default=0)
        stated = [number for number in numbers if number > 0]  # 0 and -1 stand for "unknown"
        self._since_1970 = 2 * sum(since_1970_us(number) is not None for number in stated) > len(stated)
        points = sum((since_1970_us(number) or compact_us(number)) is not None for number in stated)
        self._has_points = not self._numeric or self._since_1970 or points >= 0.9 * len(stated)
        """Whether the first cells are points in time."""
        texts = [cell.strip(_BLANKS) for cell in sample if isinstance(cell, str)]
        self._dates = DateOrder(where, (), self._notes)
        if form is None:
            if any(map(split_date, texts)):
                self._dates = DateOrder(where, (cell.strip(_BLANKS) for cell in column() if isinstance(cell, str)), self._notes)
            if not self._has_points and len(set(stated)) > 1 and all(_YEAR_LAST.fullmatch(f"{one:.0f}") for one in stated):
                raise UnreadableTable(
                    f"{where}: numbers such as {stated[0]:.0f} look like dates with the year last",
                    "give their pattern, such as --time-format %d%m%Y",
                )

    def __call__(self, cell: Any) -> int:
        """Raises BadCell, and UnreadableTable if a date can be read in two ways."""
        if self._pattern is None:
            if type(cell) is str and cell.isdigit() and cell.isascii():
                number: float | None = float(cell)
            elif isinstance(cell, str) and _ROUNDED.fullmatch(cell) and len(cell) <= len("1.23457E+09"):
                raise BadCell("was rounded by a spreadsheet")
            elif isinstance(cell, str) and ":" in cell:
                number = None
            else:
                number = self._number(cell)
            if type(cell) is RoundedFloat:
                self._note("such as {} are float32, which has rounded them, so rows that are close in time may be swapped", cell)
            if number is not None:
                return self._of_number(number)
            if not self._has_points:
                return self._in_common_unit(number)
        try:
            moment = self._moment(cell)
            self._compare_zones(cell, moment)
            return ((moment if moment.tzinfo else moment.replace(tzinfo=UTC)) - _EPOCH) // _MICROSECOND
        except UnreadableTable:
            raise
        except ValueError, ArithmeticError, re.error:
            advice = f"as {self._pattern}" if self._pattern else "with year, month and day; --time-format gives a pattern"
            raise BadCell(f"is not a time {advice}") from None

    def all_plain(self, cells: Sequence[Any]) -> Sequence[int] | None:
        """Return the times if all cells have one of the commonest forms, and `__call__` would note nothing about them. Otherwise
        return None. The cells must be of one type."""
        if self._pattern is not None or not self._has_points:
            return None
        if numbers := cells if type(cells[0]) is int else _plain_integers(cells):
            return all_since_1970_us(numbers)
        try:
            if type(cells[0]) is datetime:
                return _after_1971_us(cells)
            if type(cells[0]) is str and all(map(operator.contains, cells, repeat(":"))):
                moments = list(map(datetime.fromisoformat, map(str.strip, cells, repeat(_BLANKS))))
                return _after_1971_us(moments) if (moments[0].tzinfo is None) in self._zoned else None
        except ValueError, TypeError:  # a cell is not in ISO 8601, or only some have a zone
            pass
        return None

    def _of_number(self, number: float) -> int:
        point_us = since_1970_us(number)
        if not self._has_points:
            if abs(number) > 100 * self._largest and (point_us or compact_us(number)):
                self._note("such as {} look like dates, and the first ones do not; all are sorted as plain numbers", int(number))
            return self._in_common_unit(number)
        if point_us := point_us or compact_us(number):
            return point_us
        if self._numeric and (self._since_1970 or not self._largest or number <= 0):
            time_us = self._in_common_unit(number)
            if not 1e14 < abs(time_us) < 1e16:  # within three years of 1970, or centuries away
                self._note("such as {} are far from the others; they may be in another unit, or stand for a missing time", number)
            return time_us
        raise BadCell("is a number that is no date like the other times; --time-format gives a pattern")

    def _in_common_unit(self, number: float | None) -> int:
        if number is None or abs(number * self._unit) >= 1 << 62:
            raise BadCell("is not a number like the other times")
        return round(number * self._unit)

    def _compare_zones(self, cell: Any, moment: datetime) -> None:
        if moment.year < 1971 and moment.month == moment.day == 1:  # the zero of Go, .NET, spreadsheets and Unix
            self._note("such as {} may stand for a missing time; their rows come first", cell)
        elif (moment.tzinfo is None) not in self._zoned and isinstance(cell, str) and ":" in cell:
            self._zoned.add(moment.tzinfo is None)
            if len(self._zoned) > 1:
                self._note("are written with and without a zone, from {} on; those without are taken as UTC", cell)

    def _note(self, text: str, example: object) -> None:
        if text not in self._noted:
            self._noted.add(text)
            self._notes.append(f"times {text.format(repr(example)[:40])}")

    def _number(self, cell: Any) -> float | None:
        try:
            return self._numbers(cell.replace(",", ".") if isinstance(cell, str) and cell.count(",") == 1 else cell)
        except BadCell:
            return None

    def _moment(self, cell: Any) -> datetime:
        if isinstance(cell, date):
            return cell if isinstance(cell, datetime) else datetime(cell.year, cell.month, cell.day, tzinfo=UTC)
        text = str(cell).strip(_BLANKS)
        if self._pattern:
            return datetime.strptime(text, self._pattern)  # noqa: DTZ007
        try:
            return datetime.fromisoformat(text)
        except ValueError:
            short = split_date(text)
        if short is None:
            return _written(text)
        day, rest = self._day(short[0]), short[1]
        if clock := _CLOCK.fullmatch(rest or "0:00"):
            return datetime(day.year, day.month, day.day, int(clock[1]), int(clock[2]), int(clock[3] or 0))  # noqa: DTZ001
        return _written(f"{day} {rest}")

    def _day(self, written: ShortDate) -> date:
        return written.read(self._order) if self._order else self._dates.read(written)


def _after_1971_us(moments: Sequence[datetime]) -> list[int] | None:
    """Return the times, or None if one may stand for a missing time. Raises TypeError if only some have a zone."""
    epoch = _EPOCH if moments[0].tzinfo else _EPOCH.replace(tzinfo=None)
    times = list(map(operator.floordiv, map(operator.sub, moments, repeat(epoch)), repeat(_MICROSECOND)))
    return times if min(times) >= _YEAR_1972_US else None


@lru_cache(maxsize=1 << 14)
def _written(text: str) -> datetime:
    """Read a date with the name of its month, or in another rare form. Raises ValueError."""
    if len(text) > 80:
        raise ValueError(text)
    # dateutil takes what is missing from a default, and reads GMT+1 as POSIX does, an hour behind.
    text = re.sub(r"(GMT|UTC)(?=[-+]\d)|\(.*\)$", "", text)
    one, other = (parser.parse(text, default=datetime(*day), tzinfos=_zone) for day in ((2001, 1, 1), (2002, 3, 2)))  # noqa: DTZ001
    if one != other or not isinstance(one, datetime):
        raise ValueError(text)
    return one


def _zone(name: str | None, offset: int | None) -> int:
    if offset is None and name is not None and name not in _ZONES:
        raise ValueError(name)
    return _ZONES.get(name or "", 0) * 3600 if offset is None else offset
