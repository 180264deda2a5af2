"""Reads a file exactly as earlier releases did, mistakes included, so that an import that one of them began can be finished.

The cluster knows an import by the hash of its rows. Where today's reader understands a file in another way (`401.0` is user 401,
`NULL` is no user), the hash differs, and the rows that are recorded already would be recorded again. No reading here may change.

Release 360b5e8b has a reader of its own. Release 31bbd3b0 is today's reader with `Format.earlier`, and release 0.4.0
is today's reader with `ReadOptions.trusting`.
"""

import csv
import gzip
import math
import zlib
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path
from typing import IO, Any, Final

from node.admin.interactions.columns import NAMES, NONE
from node.admin.interactions.reader import MAX_IDS, Interaction, InteractionFile, ReadOptions, Rows, Step, Survey, unwatched
from node.admin.tables.readers import Format
from node.admin.tables.source import UnreadableTable
from node.io.file_lookup import is_file
from node.ranking.ids import stored

_NAMES: Final = {
    "user": ("user", "userid", "username", "customer", "customerid", "visitorid", "uid"),
    "item": ("item", "itemid", "movieid", "filmid", "trackid", "bookid", "productid", "product", "articleid", "isbn", "title"),
    "value": ("value", "count", "plays", "quantity"),
}
_MAX_LINE_BYTES: Final = 1 << 20
_MAX_VALUE: Final = 1_000_000


def earlier_readings(path: Path, reading: ReadOptions, stack: ExitStack, step: Step = unwatched) -> Iterator[Rows]:
    """Yield the rows that earlier releases may have imported with these options. Each is read only when it is asked for. Raises
    OSError if there is no room for temporary files."""
    if reading.form.more_files or reading.weights or any(reading.columns.get(role) is not None for role in ("event", "label")):
        return
    # The model's limits, and whether it takes dislikes, may have changed since.
    released = replace(reading, form=replace(reading.form, earlier=True), max_users=MAX_IDS, max_items=MAX_IDS)
    with suppress(UnreadableTable):
        survey = Survey(InteractionFile(path, replace(released, negative=True), stack), stack, step)
        yield survey.rows
        if survey.dislikes:
            yield Survey(InteractionFile(path, replace(released, negative=False), stack), stack, step).rows
    if (rows := earlier_rows(path, reading, stack)) is not None:
        yield rows


def trusting_survey(path: Path, reading: ReadOptions, stack: ExitStack, step: Step = unwatched) -> Survey | None:
    """Return the file as release 0.4.0 read it with these options, or None if it cannot be read like that. Raises OSError if
    there is no room for temporary files."""
    trusting = replace(reading, trusting=True, max_users=MAX_IDS, max_items=MAX_IDS)
    with suppress(UnreadableTable):
        return Survey(InteractionFile(path, trusting, stack), stack, step)
    return None


def plainer_options(reading: ReadOptions) -> list[ReadOptions]:
    """Return other options with which an earlier release may have imported the file: these without the ones that are new, also
    without the columns that today's reader may have asked for, and none at all."""
    known = {role: name for role, name in reading.columns.items() if role in NAMES and name not in (None, NONE)}
    known = {role: name for role, name in known.items() if "+" not in str(name)}
    recognised = {role: name for role, name in known.items() if role not in ("user", "item", "value")}
    form = Format(member=reading.form.member, sheet=reading.form.sheet)
    found = [replace(reading, columns={role: name for role, name in reading.columns.items() if name is not None})]
    for other in (
        replace(reading, columns=known, weights={}),
        replace(reading, columns=recognised, weights={}),
        ReadOptions(form=form, negative=reading.negative, max_users=reading.max_users, max_items=reading.max_items),
    ):
        if other not in found:
            found.append(other)
    return found[1:]


def earlier_rows(path: Path, reading: ReadOptions, stack: ExitStack) -> Rows | None:
    """Return the rows that release 360b5e8b would have imported with these options. None: it would have refused the file or the
    options."""
    columns = {role: reading.columns.get(role) for role in (*_NAMES, "title")}
    others = [name for role, name in reading.columns.items() if role not in columns and name is not None]
    of_model = ReadOptions(negative=reading.negative, max_users=reading.max_users, max_items=reading.max_items)
    known = replace(of_model, columns=reading.columns, scale=reading.scale, least=reading.least)
    if others or reading != known or not is_file(path):
        return None
    try:
        with path.open("rb") as file:
            return Rows(_interactions(_table(file, columns), reading), stack)
    except ValueError, OverflowError, OSError, EOFError, ImportError, NotImplementedError, csv.Error, zlib.error:
        return None


def _table(file: IO[bytes], chosen: dict[str, str | None]) -> Iterator[Sequence[Any]]:
    """Yield user, item and perhaps value of each row."""
    magic = file.read(4)
    file.seek(0)
    if magic == b"PAR1":
        from pyarrow import parquet

        table = parquet.ParquetFile(file, buffer_size=1 << 20, pre_buffer=False)
        names = _columns(table.schema_arrow.names, chosen)
        for batch in table.iter_batches(4096, columns=list(dict.fromkeys(names))):
            yield from zip(*(batch.column(name).to_pylist() for name in names), strict=True)
        return
    lines = _lines(gzip.GzipFile(fileobj=file) if magic.startswith(b"\x1f\x8b") else file)
    first = next(lines, "").removeprefix("\ufeff").rstrip("\r\n")
    delimiter = max(",;\t|", key=lambda one: len(next(csv.reader([first], delimiter=one), [])))
    header = next(csv.reader([first], delimiter=delimiter), [])
    places = [header.index(name) for name in _columns(header, chosen)]
    for fields in csv.reader(lines, delimiter=delimiter, strict=True):
        if len(fields) == len(header):
            yield [fields[place] for place in places]


def _lines(file: IO[bytes] | gzip.GzipFile) -> Iterator[str]:
    while line := file.readline(_MAX_LINE_BYTES):
        if len(line) == _MAX_LINE_BYTES:
            raise ValueError("a line is too long")
        yield line.decode()


def _columns(header: list[str], chosen: dict[str, str | None]) -> list[str]:
    plain = {name.casefold().translate({ord(sign): None for sign in " _-"}): name for name in reversed(header)}
    found: list[str] = []
    for role, names in _NAMES.items():
        guesses = [plain[name] for name in names if name in plain and plain[name] not in {*found, *chosen.values()}]
        name = chosen[role] or next(iter(guesses), None)
        if name is not None and name in header:
            found.append(name)
        elif name is not None or role != "value":
            raise ValueError("a column is missing")
    return found


def _interactions(rows: Iterator[Sequence[Any]], reading: ReadOptions) -> Iterator[Interaction]:
    for row in rows:
        user, item = (stored(int(cell) if type(cell) is float and cell.is_integer() else cell) for cell in row[:2])
        value = _value(row[2], reading) if len(row) > 2 else 1
        if user is not None and item is not None and value:
            yield user, item, value


def _value(cell: Any, reading: ReadOptions) -> int:
    """0: the row was left out."""
    try:
        number = float(cell)
    except TypeError, ValueError, OverflowError:
        return 0
    if not math.isfinite(number) or (reading.least is not None and number < reading.least):
        return 0
    whole = round(number * reading.scale)
    return whole if abs(number * reading.scale - whole) <= 1e-6 and 1 <= whole <= _MAX_VALUE else 0
