"""Understands the cells of a column as numbers."""

import math
import re
import unicodedata
from collections.abc import Iterable
from typing import Final

from node.admin.tables.cells import BLANKS, BadCell
from node.admin.tables.source import UnreadableTable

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
    """Reads numbers with a decimal point or a decimal comma, and with separators of thousands. A cell alone is often ambiguous,
    so the whole column decides."""

    def __init__(self, where: str, cells: Iterable[str | None], separator: str, mark: str | None) -> None:
        """`where`: file and column, for errors. `cells`: the different ones of the column. `separator`: that of the file's
        fields. `mark`: the decimal mark, if the user has named it."""
        texts = sorted(cell.strip(BLANKS) for cell in cells if cell is not None)
        self._shown = {one: text for text in texts if (one := _shown_mark(text))}
        """Decimal mark -> a cell that can only have this one."""
        self._where = where
        self._separator = separator
        self._said = mark
        self._has_integers = any(text.isdigit() for text in texts)

    def __call__(self, cell: str) -> float:
        """Raises BadCell, and UnreadableTable if the number can be read in two ways."""
        text = unicodedata.normalize("NFKC", cell.strip(BLANKS))  # such as full-width digits
        marks = self._said or ".,"
        if two_ways := _TWO_WAYS.fullmatch(text):
            marks = self._said or self._mark_of(text, two_ways[1])

        number = math.nan
        if "." in marks and _PLAIN.fullmatch(text):
            number = float(text)
        elif mark := next((mark for mark in marks if _WRITTEN[mark].fullmatch(text)), None):
            digits = re.sub(rf"[^-\d{mark}]", "", text).replace(",", ".")
            number = float(digits) if digits.strip("-") else math.nan
        if not math.isfinite(number):
            raise BadCell("is not a number")
        return number

    def _mark_of(self, text: str, sign: str) -> str:
        """Return the decimal mark for a number such as 12.000. Where the comma is the decimal mark, files have semicolons or
        tabs. A program that writes 12.000 for twelve does not write 7 for seven."""
        advice = "name the decimal mark with --decimal point or --decimal comma"
        if len(self._shown) > 1:
            shown = " and ".join(map(repr, self._shown.values()))
            raise UnreadableTable(f"{self._where}: {text!r} can be read in two ways, as {shown} show", advice)
        if self._shown:
            return next(iter(self._shown))
        if sign == "," and self._separator == ",":
            return "."
        if sign == "." and self._separator != ";" and not (self._has_integers and text.endswith("0")):
            return "."
        name = "point" if sign == "." else "comma"
        raise UnreadableTable(f"{self._where}: is the {name} in {text!r} a decimal mark, or a thousands separator?", advice)
