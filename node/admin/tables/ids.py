"""Understands the cells of a column as ids, and finds those that a spreadsheet or an export has damaged.

A cell alone is often ambiguous: `2.0` is a number among numbers, and a title among titles. So the whole column decides. A damage
that can be undone is undone. Any other makes the cell invalid, because the id would stand for another user or item, or for many.
"""

import re
from collections.abc import Sequence
from decimal import Decimal
from typing import Final

from node.admin.tables.cells import BLANKS, BadCell, check_decoded
from node.admin.tables.placeholders import is_missing, is_nobody, is_sentinel, may_be_total
from node.ranking.ids import EXPECTED, Id, stored

EXACT_IDS_ADVICE: Final = "--exact-ids takes ids as they are"
_SPREADSHEET_ERROR: Final = re.compile(r"#(N/A|NV|REF!|VALUE!|NAME\?|DIV/0!|NUM!|NULL!|##+)")
_NUMBER: Final = re.compile(r"-?\d[\d.,'’\s]*([eE]\+\d+)?")
_EXPONENT: Final = re.compile(r"-?\d([.,]\d+[eE]\+?|[eE]\+)\d{1,3}")
_GROUPED: Final = re.compile(r"[1-9]\d{0,2}([,.'’ \xa0\u2009\u202f])\d{3}(?:\1\d{3})*", re.ASCII)
_WHOLE: Final = re.compile(r"(\d+)[.,]0+", re.ASCII)
_PROTECTED: Final = re.compile(r'="(.*)"')
_MONTH: Final = "(Jan|Feb|Mar|Apr|May|Jun|Jul|Aug|Sep|Oct|Nov|Dec)"
_DATE: Final = re.compile(rf"\d\d?-{_MONTH}|\d\d?\. {_MONTH}|{_MONTH}-\d\d|\d{{4}}-\d\d-\d\d 00:00:00")
_ORDINARY_TEXT: Final = re.compile(r"(?=.{4,29}\Z)[A-Za-z]{2}[\w-]*\d[\w@.-]*(?<![a-z]{3}-\d\d)|\w[\w.+-]*@[\w.-]+")
"""Most ids that are texts, such as `SKU-1234` and email addresses, and none that any check refuses or changes."""
_EXACT_DIGITS: Final = 15
"""Spreadsheets keep so many digits."""
_GUEST_FACTOR: Final = 10
"""User 0 stands for all guests if it has so many times the rows of the busiest other user."""


class Ids:
    """Reads ids in the form in which the model stores them."""

    def __init__(self, column: str, cells: Sequence[str | None], *, exact: bool, rows_of_users: Sequence[int] = ()) -> None:
        """`cells`: the different ones of the column. `exact`: take texts as they are. `rows_of_users`: if the ids are users, how
        many rows have each cell."""
        self._column = column
        self._exact = exact
        self._are_users = bool(rows_of_users)
        self._examples: dict[str, str] = {}
        """What was corrected -> the least cell of that kind."""

        digits = [cell for cell in cells if cell and cell.isdigit() and cell.isascii()]
        others = [text for cell in cells if cell and not cell.isdigit() and (text := cell.strip(BLANKS))]
        words = [text for text in others if not _NUMBER.fullmatch(text)]
        if len(words) < 1000:  # among more, a few marks for missing values make no difference
            words = [text for text in words if not is_missing(text)]
        self._is_numeric = 2 * len(words) <= len(digits) + len(others)
        self._has_only_integers = len(digits) >= max(20, 0.9 * len(cells))
        self._has_negatives = sum(text[0] == "-" and text[1:].isdigit() for text in others) > 2
        self._damaged = self._damaged_digits(digits, cells, rows_of_users) if not exact else {}
        """Cell -> what is wrong with it, where only the other cells show that."""

    def _damaged_digits(self, digits: list[str], cells: Sequence[str | None], rows_of_users: Sequence[int]) -> dict[str, str]:
        damaged: dict[str, str] = {}

        long = [text for text in digits if _EXACT_DIGITS + 1 < len(text) < 30]
        rounded = [text for text in long if not text[_EXACT_DIGITS:].strip("0") or _is_a_float(int(text))]
        if len(rounded) >= max(3, 0.9 * len(long)):
            damaged |= dict.fromkeys(rounded, "was rounded by a spreadsheet, JavaScript or pandas, like the other long ids")

        if "isbn" in self._column.lower():
            damaged |= {text: "is too short for an ISBN, so it has lost zeros" for text in digits if 7 <= len(text) < 10}
        unpadded = {text.lstrip("0") for text in digits if text[0] == "0" and len(text) > 3}
        damaged |= dict.fromkeys(unpadded.intersection(digits), "also occurs with leading zeros, so it may have lost them")

        if rows_of_users and "0" in digits and len(digits) > _GUEST_FACTOR:
            busiest = max(rows for cell, rows in zip(cells, rows_of_users, strict=True) if cell not in (None, "0"))
            is_far_below = all(len(text) > 3 for text in digits if text != "0")
            if is_far_below or rows_of_users[cells.index("0")] >= _GUEST_FACTOR * busiest:
                damaged["0"] = "seems to stand for all guests"
        return damaged

    @property
    def notes(self) -> list[str]:
        """What was corrected in the cells that were read."""
        return [f"{self._column}: ids such as {repr(cell)[:40]} {what}" for what, cell in sorted(self._examples.items())]

    def __call__(self, cell: str | None) -> Id:
        """Raises BadCell."""
        if cell is None:
            raise BadCell("is empty")
        if cell in self._damaged:
            raise BadCell(f"{self._damaged[cell]}; {EXACT_IDS_ADVICE}")
        if len(cell) < 10 and cell.isdigit() and "1" <= cell[0] <= "9" and cell.isascii():
            return int(cell)

        check_decoded(cell)
        if not self._exact and not _ORDINARY_TEXT.fullmatch(cell):
            cell = self._cleaned(cell)
        found = stored(cell)
        if found is None:
            raise BadCell(f"is not {EXPECTED}" if cell else "is empty")
        return found

    def _cleaned(self, cell: str) -> str:
        text = cell.strip(BLANKS)
        if protected := _PROTECTED.fullmatch(text):  # keeps a spreadsheet from changing the id
            return protected[1]
        if text != cell and text:
            self._note("are read without the spaces around them", cell)
        text = self._as_integer(text)
        if why := self._why_no_id(text):
            raise BadCell(f"{why}; {EXACT_IDS_ADVICE}")
        return text

    def _as_integer(self, text: str) -> str:
        """Undo the format that a spreadsheet or pandas has given an integer."""
        sign = "-" if text.startswith("-") else ""
        whole, grouped = _WHOLE.fullmatch(text, len(sign)), _GROUPED.fullmatch(text, len(sign))
        if not self._is_numeric or not (whole or grouped):
            return text
        if whole and grouped:
            raise BadCell(f"has a decimal mark or a thousands separator, so write it without; {EXACT_IDS_ADVICE}")
        if whole and len(whole[1]) > _EXACT_DIGITS:
            raise BadCell(f"is a floating-point number that has lost digits, so export it again as text; {EXACT_IDS_ADVICE}")
        self._note("are read as integers", text)
        return sign + (whole[1] if whole else re.sub(r"\D", "", text))

    def _why_no_id(self, text: str) -> str | None:
        if is_missing(text) or (self._are_users and is_nobody(text)):
            return "has a word that stands for a missing value"
        if is_sentinel(text) and not (text.startswith("-") and self._has_negatives):
            return "has a number that stands for a missing value"
        if self._are_users and may_be_total(text):
            return "marks a row of sums"
        if _SPREADSHEET_ERROR.fullmatch(text):
            return "is an error of a spreadsheet"
        if _EXPONENT.fullmatch(text):
            return "was rounded by a spreadsheet or as a floating-point number, so export it again as text"
        if _DATE.fullmatch(text):
            return "is a date, so a spreadsheet has changed it"
        if self._has_only_integers and text and not any(map(str.isdigit, text)):
            return "is a word among numbers, so it stands for a missing value"
        return None

    def _note(self, what: str, cell: str) -> None:
        self._examples[what] = min(cell, self._examples.get(what, cell))


def _is_a_float(number: int) -> bool:
    """Whether an integer is what remains of a float, exactly or in its shortest decimal form."""
    return number >= 1 << 57 and (number == float(number) or number == Decimal(repr(float(number))))
