"""Understands the cells of one column as ids, numbers or times.

Each reader is made from a sample of its column, because a cell alone is often ambiguous: `2.0` is a number among numbers, and a
title among titles.
"""

from __future__ import annotations

import math
import re
import uuid
from collections.abc import Callable, Iterable, Sequence
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from functools import lru_cache
from typing import Any, Final

from dateutil import parser

from node.admin.tables.source import UnreadableTable
from node.ranking.ids import EXPECTED, Id, stored

MISSING: Final = frozenset(
    {"NULL", "null", "(null)", "\\N", "NA", "N/A", "n/a", "<NA>", "NaN", "nan", "NaT", "None", "nil", "undefined", "-", "?"}
)
"""How databases, R, pandas and people write that there is no value."""
_BLANKS: Final = " \t\r\n\xa0\u2009\u200b\u202f\ufeff"
_AS_THEY_ARE: Final = "--exact-ids takes ids as they are"
_SPREADSHEET_ERROR: Final = re.compile(r"#(N/A|NV|REF!|VALUE!|NAME\?|DIV/0!|NUM!|NULL!|##+)")
_ROUNDED: Final = re.compile(r"\d([.,]\d+)?[eE]\+\d\d")
_GROUPED: Final = re.compile(r"[1-9]\d{0,2}([,.'’ \xa0\u2009\u202f])\d{3}(?:\1\d{3})*", re.ASCII)
_WHOLE: Final = re.compile(r"(\d+)[.,]0+", re.ASCII)
_PROTECTED: Final = re.compile(r'="(.*)"')
_DAY_OF_MONTH: Final = re.compile(r"\d\d?[-. ]+(Jan|Feb|Mar|Apr|May|Jun|Jul|Aug|Sep|Oct|Nov|Dec)|[A-Z][a-z]{2}-\d\d")
_EXACT_FLOATS: Final = 1e15
"""Spreadsheets keep 15 digits."""


class BadCell(Exception):
    """A cell cannot be understood. The text follows the name of the column: "is not a number"."""


class Ids:
    """Reads ids in the form in which the model stores them."""

    def __init__(self, column: str, sample: Sequence[Any], exact: bool) -> None:
        """`exact`: take texts as they are."""
        self._column = column
        self._exact = exact
        texts = [text for cell in sample if cell is not None and (text := str(cell).strip(_BLANKS)) and text not in MISSING]
        self._numeric = 2 * sum(re.fullmatch(r"\d[\d.,'’\s]*([eE]\+\d+)?", text) is not None for text in texts) >= len(texts)
        self._is_isbn = "isbn" in column.lower()
        self.notes: dict[str, str] = {}
        """What was corrected or looks damaged, with the first example of each kind."""

    def __call__(self, cell: Any) -> Id:
        """Raises BadCell."""
        if type(cell) is not str:
            cell = self._typed(cell)
        elif not cell.isdigit():
            cell = cell if self._exact else self._cleaned(cell)
        elif len(cell) < 7 and "1" <= cell[0] <= "9" and cell.isascii():  # the commonest ids, and none that looks damaged
            return int(cell)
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
        elif type(found) is str and len(found) > 15 and found.isdigit() and not self._exact:
            self._note_rounded(found)
        return found

    def _typed(self, cell: Any) -> Any:
        if isinstance(cell, float | Decimal):
            if cell != cell:
                return None
            if isinstance(cell, float) and abs(cell) >= _EXACT_FLOATS and not self._exact:
                raise BadCell("is a floating-point number that has lost digits; store the column as integers or text")
            return int(cell) if math.isfinite(cell) and cell == int(cell) else cell
        if isinstance(cell, bytes):
            try:
                return self(cell.decode())
            except (UnicodeDecodeError, BadCell):
                return str(uuid.UUID(bytes=cell)) if len(cell) == 16 else cell
        if isinstance(cell, date):
            raise BadCell("is a date; a spreadsheet may have changed the id, so store the column as text")
        return str(cell) if isinstance(cell, uuid.UUID) else cell

    def _cleaned(self, cell: str) -> str:
        text = cell.strip(_BLANKS)
        if text != cell and text:
            self._note(f"such as {{}} are read without the spaces around them; {_AS_THEY_ARE}", cell)
        if text in MISSING:
            raise BadCell(f"is a mark for a missing value; {_AS_THEY_ARE}")
        if text[:1].isalpha() and text[3:4] != "-":  # most texts, and none of the following
            return text
        if _SPREADSHEET_ERROR.fullmatch(text):
            raise BadCell("is an error of a spreadsheet")
        if _ROUNDED.fullmatch(text):
            raise BadCell(f"was rounded by a spreadsheet, so export it again with the column as text; {_AS_THEY_ARE}")
        if protected := _PROTECTED.fullmatch(text):  # keeps a spreadsheet from changing the id
            return protected[1]
        if _DAY_OF_MONTH.fullmatch(text):
            self._note("such as {} look like dates; a spreadsheet may have changed them", text)
        if not self._numeric:
            return text
        whole, grouped = _WHOLE.fullmatch(text), _GROUPED.fullmatch(text)
        if whole and grouped:
            raise BadCell(f"has a decimal mark or a thousands separator, so write it without; {_AS_THEY_ARE}")
        if whole or grouped:
            self._note(f"such as {{}} are read as integers; {_AS_THEY_ARE}", text)
            return whole[1] if whole else re.sub(r"\D", "", text)
        return text

    def _note_rounded(self, digits: str) -> None:
        if len(digits) > 16 and not digits[15:].strip("0"):
            self._note("such as {} end in zeros after 15 digits; a spreadsheet may have rounded them", digits)

    def _note(self, text: str, example: object) -> None:
        if text not in self.notes:
            self.notes[text] = f"{self._column}: ids {text.format(repr(example)[:40])}"


_PLAIN: Final = re.compile(r"[-+]?(\d+\.?\d*|\.\d+)([eE][-+]?\d+)?", re.ASCII)
_TWO_WAYS: Final = re.compile(r"[-+]?[1-9]\d{0,2}([.,])\d{3}", re.ASCII)
_WRITTEN: Final = {
    mark: re.compile(rf"[-+]?(\d+|[1-9]\d{{0,2}}([{other}'’ \xa0\u2009\u202f])\d{{3}}(\2\d{{3}})*)?([{mark}]\d+)?", re.ASCII)
    for mark, other in (".,", ",.")
}
"""Decimal mark -> numbers with this mark, and perhaps with groups of thousands."""


class Numbers:
    """Reads numbers with a decimal point or a decimal comma, and with separators of thousands."""

    def __init__(self, where: str, sample: Sequence[Any], separator: str, mark: str | None) -> None:
        """`where`: file and column, for errors. `separator`: that of the file's fields. `mark`: the decimal mark, if known."""
        texts = [cell.strip(_BLANKS) for cell in sample if isinstance(cell, str)]
        shown = {fits[0] for text in texts if len(fits := [one for one in ".," if _WRITTEN[one].fullmatch(text)]) == 1}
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
        except (TypeError, ValueError, OverflowError):
            number = math.nan
        if not math.isfinite(number):
            raise BadCell("is not a number")
        return number

    def _in_python_form(self, cell: str) -> str | None:
        text = cell.strip(_BLANKS)
        marks = self._said or ".,"
        if two_ways := _TWO_WAYS.fullmatch(text):
            marks = self._mark or self._likely(text, two_ways[1])
        if "." in marks and _PLAIN.fullmatch(text):
            return text
        for mark in marks:
            if _WRITTEN[mark].fullmatch(text):
                return re.sub(rf"[^-\d{mark}]", "", text).replace(",", ".")
        return None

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


DAY_FIRST: Final = "day-first"
MONTH_FIRST: Final = "month-first"
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND: Final = timedelta(microseconds=1)
_SHORT_DATE: Final = re.compile(r"(\d\d?)([-/.]) ?(\d\d?)\2 ?(\d{4}|\d\d)(?!\d)[ ,T]*(.*)", re.ASCII)
_CLOCK: Final = re.compile(r"(\d\d?):(\d\d)(?::(\d\d))?", re.ASCII)
_ZONES: Final = {
    "UTC": 0, "GMT": 0, "Z": 0, "CET": 1, "CEST": 2, "EST": -5, "EDT": -4, "CST": -6, "CDT": -5, "MST": -7, "MDT": -6, "PST": -8,
    "PDT": -7, "JST": 9,
}  # fmt: skip
_UNITS: Final = ((1e17, 0.001), (1e14, 1.0), (1e11, 1000.0), (0.0, 1_000_000.0))
"""Least size of a number since 1970 in nano-, micro-, milli- and seconds, and the microseconds of that unit."""


class Times:
    """Reads times as microseconds since 1970. A time without a zone is UTC. Other numbers, such as a spreadsheet's days or
    20260131, are taken as seconds, which keeps their order."""

    def __init__(self, where: str, sample: Sequence[Any], form: str | None, column: Callable[[], Iterable[Any]]) -> None:
        """`form`: `DAY_FIRST`, `MONTH_FIRST`, a pattern of `strptime`, or None. `column` yields all cells; it is called if only
        they can show whether days or months come first. Raises UnreadableTable."""
        self._where = where
        self._pattern = None if form in (DAY_FIRST, MONTH_FIRST) else form
        self._day_first = {DAY_FIRST: True, MONTH_FIRST: False}.get(form or "")
        self._numbers = Numbers(where, (), "", None)
        numbers = sorted(number for cell in sample if (number := self._number(cell)) is not None)
        self._numeric = 2 * len(numbers) > sum(cell not in (None, "") for cell in sample)
        middle = abs(numbers[len(numbers) // 2]) if numbers else 0
        self._unit = next(unit for least, unit in _UNITS if middle >= least)
        if form is None and any(isinstance(cell, str) and _SHORT_DATE.fullmatch(cell.strip(_BLANKS)) for cell in sample):
            self._day_first = _shows_day_first(column())

    def __call__(self, cell: Any) -> int:
        """Raises BadCell, and UnreadableTable if a date can be read in two ways."""
        if self._numeric and self._pattern is None:
            if type(cell) is str and cell.isdigit() and cell.isascii():
                number: float | None = float(cell)
            elif isinstance(cell, str) and _ROUNDED.fullmatch(cell) and len(cell) <= len("1.23457E+09"):
                raise BadCell("was rounded by a spreadsheet")
            else:
                number = self._number(cell)
            if number is None or abs(number * self._unit) >= 1 << 62:
                raise BadCell("is not a number like the other times")
            return round(number * self._unit)
        try:
            moment = self._moment(cell)
            return ((moment if moment.tzinfo else moment.replace(tzinfo=UTC)) - _EPOCH) // _MICROSECOND
        except UnreadableTable:
            raise
        except (ValueError, ArithmeticError, re.error):
            advice = f"as {self._pattern}" if self._pattern else "with year, month and day; --time-format gives a pattern"
            raise BadCell(f"is not a time {advice}") from None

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
        if short := _SHORT_DATE.fullmatch(text):
            return self._short(short)
        try:
            return datetime.fromisoformat(text)
        except ValueError:
            return _written(text)

    def _short(self, found: re.Match[str]) -> datetime:
        one, two, year = int(found[1]), int(found[3]), int(found[4])
        day_first = self._day_first
        if day_first is None and (day_first := _shows_day_first([found[0]])) is None and one != two:
            raise UnreadableTable(
                f"{self._where}: does the day or the month come first in {found[0]!r}?",
                f"say it with --time-format {DAY_FIRST} or --time-format {MONTH_FIRST}",
            )
        day, month = (one, two) if day_first else (two, one)
        if year <= 99:
            year += 1900 if year > 68 else 2000  # as POSIX does
        if clock := _CLOCK.fullmatch(found[5] or "0:00"):
            return datetime(year, month, day, int(clock[1]), int(clock[2]), int(clock[3] or 0), tzinfo=UTC)
        return _written(f"{date(year, month, day)} {found[5]}")


def _shows_day_first(cells: Iterable[Any]) -> bool | None:
    for cell in cells:
        if isinstance(cell, str) and (found := _SHORT_DATE.fullmatch(cell.strip(_BLANKS))):
            if int(found[3]) > 12:
                return False
            if int(found[1]) > 12 or found[2] == ".":
                return True
    return None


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
