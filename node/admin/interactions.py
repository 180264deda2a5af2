"""Finds the interactions in a table: which columns hold user, item, value and title, and which rows can be imported."""

from __future__ import annotations

import hashlib
import math
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path
from typing import Any, Final

import msgpack

from node.admin.table_reader import Table, UnreadableTable, fingerprint, open_table
from node.ranking.commands import MAX_TITLE, MAX_VALUE
from node.ranking.ids import EXPECTED, Id, stored

Interaction = tuple[Id, Id, int]
"""User, item, value."""

CHUNK: Final = 4096
"""Maximum number of interactions in a chunk."""
NAMES: Final[dict[str, tuple[str, ...]]] = {
    "user": ("user", "userid", "username", "customer", "customerid", "visitorid", "uid"),
    "item": ("item", "itemid", "movieid", "filmid", "trackid", "bookid", "productid", "product", "articleid", "isbn", "title"),
    "value": ("value", "count", "plays", "quantity"),
    "title": ("title", "name", "itemname", "itemtitle"),
}
"""Names by which columns are recognised, the best first. Case, spaces, `_` and `-` do not matter. Ratings are not in the list,
because a low rating means dislike, not few interactions."""
EXAMPLES: Final = 3
"""How many line numbers are shown for each reason to skip rows."""


@dataclass(frozen=True, slots=True)
class Columns:
    """The names of the columns. Without a column for the value, each row counts 1."""

    user: str
    item: str
    value: str | None = None
    title: str | None = None


@dataclass(slots=True)
class Reason:
    """Why rows are skipped."""

    text: str
    count: int = 0
    first: list[int] = field(default_factory=list)
    """Numbers of the first such rows."""


@dataclass(slots=True)
class Survey:
    """What a file contains."""

    columns: Columns
    rows: int = 0
    """Number of rows that can be imported."""
    low: int = 0
    """Number of rows whose value is below the requested minimum."""
    source: str = ""
    """A hash of the rows that can be imported. An import continues only with the same rows, whatever the file is called and
    however it is compressed."""
    titles: dict[Id, str] = field(default_factory=dict)
    skipped: dict[str, Reason] = field(default_factory=dict)
    """Reason -> the rows that cannot be imported because of it."""

    @property
    def skipped_rows(self) -> int:
        """Number of rows that cannot be imported."""
        return sum(reason.count for reason in self.skipped.values())


class InteractionFile:
    """A file with one interaction in each row. Raises UnreadableTable if it is not a table, or if a column is not found."""

    def __init__(self, path: Path, chosen: dict[str, str | None], scale: int = 1, least: float | None = None) -> None:
        """`chosen`: `user`, `item`, `value` or `title` -> the name of the column for it. If the name is None, the column is found
        with `NAMES`. Values are multiplied by `scale`. Rows whose value in the file is below `least` are left out."""
        self._path = path
        self._table: Table = open_table(path)
        self._fingerprint = fingerprint(path)
        self._scale = scale
        self._least = least
        self.columns = _find_columns(path, self._table.columns, chosen)
        if self.columns.value is None and (scale != 1 or least is not None):
            raise UnreadableTable(f"{path}: which column holds the values? {_listed(self._table.columns)}; name it with --value")

    def survey(self, watch: Callable[[float], None]) -> Survey:
        """Read the whole file. Calls `watch` from time to time with the share that was read, from 0 to 1. Raises
        UnreadableTable."""
        found = Survey(self.columns)
        rows = self._interactions(found)
        digest, pack = hashlib.sha256(), msgpack.Packer().pack
        while chunk := list(islice(rows, CHUNK)):
            found.rows += len(chunk)
            digest.update(b"".join(map(pack, chunk)))
            watch(self._table.share_read)
        found.source = f"rows/{digest.hexdigest()}"
        return found

    def chunks(self) -> Iterator[list[Interaction]]:
        """Yield the interactions in order. Raises UnreadableTable, also if the file has changed since it was opened."""
        rows = self._interactions(Survey(self.columns))
        while chunk := list(islice(rows, CHUNK)):
            if fingerprint(self._path) != self._fingerprint:
                raise UnreadableTable(f"{self._path}: the file was changed during the import; the import has stopped")
            yield chunk

    def _interactions(self, found: Survey) -> Iterator[Interaction]:
        """Yield the interactions. Add titles, skipped rows and low values to `found`."""
        columns, titles = self.columns, found.titles
        names = [columns.user, columns.item]
        if columns.value is not None:
            names.append(columns.value)
        if columns.title is not None:
            names.append(columns.title)
        for number, values in self._table.rows(names):
            if values is None:
                self._skip(found, number, f"the row does not have {len(self._table.columns)} fields like the first line")
                continue
            user, item = _identity(values[0]), _identity(values[1])
            if user is None or item is None:
                name, value = (columns.item, values[1]) if user is not None else (columns.user, values[0])
                self._skip(found, number, f"{name} is not {EXPECTED}", _example(value))
                continue
            value = 1 if columns.value is None else self._value(values[2])
            if isinstance(value, str):
                self._skip(found, number, f"{columns.value} {value}", _example(values[2]))
            elif value is None:
                found.low += 1
            else:
                if columns.title is not None and item not in titles and (title := _title(values[-1])):
                    titles[item] = title
                yield user, item, value

    def _value(self, value: Any) -> int | str | None:
        """Return the value as an integer, None if it is below the minimum, or what is wrong with it."""
        try:
            number = float(value)
        except (TypeError, ValueError, OverflowError):
            number = math.nan
        if not math.isfinite(number):
            return "is not a number"
        if self._least is not None and number < self._least:
            return None
        scaled = number * self._scale
        whole = round(scaled)
        times = f"times {self._scale} " if self._scale != 1 else ""
        if abs(scaled - whole) > 1e-6:
            return f"{times}is not an integer; --scale 2 is for steps of 0.5, --scale 10 for one decimal place"
        return whole if 1 <= whole <= MAX_VALUE else f"{times}is not from 1 to {MAX_VALUE:,}"

    def _skip(self, found: Survey, number: int, why: str, example: str = "") -> None:
        reason = found.skipped.setdefault(why, Reason(f"{why}{example}"))
        reason.count += 1
        if len(reason.first) < EXAMPLES:
            reason.first.append(number)

    def explain(self, found: Survey) -> list[str]:
        """Return a text for each reason why rows were skipped."""
        row = self._table.row_name
        lines = []
        for reason in found.skipped.values():
            more = ", ..." if reason.count > len(reason.first) else ""
            where = f"{row}{'s' if reason.count > 1 else ''} {', '.join(map(str, reason.first))}{more}"
            lines.append(f"{reason.count:,} skipped, {where}: {reason.text}")
        return lines


def _identity(value: Any) -> Id | None:
    """Return an id as the model stores it, or None if the value is not an id. In a Parquet file, a float such as 7.0 becomes an
    integer: many programs write integers as floats if the column has missing values. In a CSV file, `7.0` is a text."""
    return stored(int(value) if type(value) is float and value.is_integer() else value)


def _example(value: Any) -> str:
    """Show the first value that was rejected."""
    return f" (the first one is {'missing' if value is None or value == '' else repr(value)[:40]})"


def _title(value: Any) -> str:
    """Return a title that a command accepts: a text, cut off at the maximum length."""
    text = "" if value is None else str(value).replace("\0", "")
    return text.encode(errors="replace")[:MAX_TITLE].decode(errors="ignore")


def _find_columns(path: Path, existing: list[str], chosen: dict[str, str | None]) -> Columns:
    plain = {name.casefold().translate({ord(sign): None for sign in " _-"}): name for name in reversed(existing)}
    found: dict[str, str | None] = {}
    for role, names in NAMES.items():
        wanted = chosen.get(role)
        if wanted is not None and wanted not in existing:
            raise UnreadableTable(f"{path}: there is no column {wanted!r}; {_listed(existing)}")
        taken = {*found.values(), *chosen.values()}
        guesses = [plain[name] for name in names if name in plain and plain[name] not in taken]
        found[role] = wanted or next(iter(guesses), None)
    for role in ("user", "item"):
        if found[role] is None:
            raise UnreadableTable(f"{path}: which column holds the {role}s? {_listed(existing)}; name it with --{role}")
    return Columns(str(found["user"]), str(found["item"]), found["value"], found["title"])


def _listed(existing: list[str]) -> str:
    names = ", ".join(name[:40] for name in existing[:30])
    return f"the first line has the columns {names or '(none)'}{', ...' if len(existing) > 30 else ''}"
