"""Writes tables as CSV and Parquet files. Each row is an instance of a dataclass, whose fields are the columns of the table."""

import contextlib
import csv
import dataclasses
import io
from collections.abc import Iterable, Sequence
from importlib.util import find_spec
from operator import attrgetter
from pathlib import Path
from types import NoneType, TracebackType
from typing import Any, BinaryIO, Final, get_args, get_type_hints

lazy import pyarrow
lazy from pyarrow import parquet

from node import escape
from node.io import private_files

CSV: Final = "csv"
PARQUET: Final = "parquet"
FORMATS: Final = (CSV, PARQUET)
"""The formats, which are also the endings of the files."""
ROW_GROUP: Final = 20_000
"""Number of rows that a Parquet file stores together. Up to this many are kept in memory."""
EXACT_HELP: Final = "In CSV, put no ' before texts such as =1+1, which a spreadsheet would take as formulas."


class TableError(ValueError):
    """A table cannot be written. The message says why."""


def check_formats(formats: Sequence[str]) -> None:
    """Raise TableError if there is no format, or if a package is missing that one of them needs."""
    if not formats:
        raise TableError(f"no format was given; choose {' or '.join(FORMATS)}, or both with a comma")
    if PARQUET in formats and find_spec("pyarrow") is None:
        raise TableError("Parquet needs the package pyarrow, the optional extra `tables`: pip install pyarrow; CSV needs nothing")


def columns(row: type[Any]) -> dict[str, tuple[type, bool]]:
    """Returns column -> (type of its values, whether values may be missing). Each field of the dataclass `row` must have the type
    int, float, bool or str, or one of these `| None`."""
    hints = get_type_hints(row)
    found = {}
    for field in dataclasses.fields(row):
        kinds = get_args(hints[field.name]) or (hints[field.name],)
        (kind,) = (kind for kind in kinds if kind is not NoneType)
        found[field.name] = (kind, NoneType in kinds)
    return found


class _CsvFile:
    """A table as CSV. Missing values are empty."""

    def __init__(self, file: BinaryIO, row: type[Any], exact: bool) -> None:
        self.guarded = 0
        self._texts = [] if exact else [place for place, (kind, _) in enumerate(columns(row).values()) if kind is str]
        self._file = io.TextIOWrapper(file, encoding="utf-8", errors="backslashreplace", newline="")
        # `csv` quotes a text with a carriage return only if that is part of the line end. `write` removes it there.
        self._writer = csv.writer(self, lineterminator="\r\n")
        self._quoting_writer = csv.writer(self, lineterminator="\r\n", quoting=csv.QUOTE_STRINGS)
        self._writer.writerow(columns(row))

    def write(self, line: str) -> None:
        self._file.write(line[:-2] + "\n")

    def add(self, values: Sequence[Any]) -> None:
        cells = list(values)
        for place in self._texts:
            if isinstance(text := cells[place], str):
                cells[place] = escape.spreadsheet(text)
                self.guarded += cells[place] != text
        # A reader drops a byte-order mark at the beginning of a line, where it usually comes from joining files.
        begins_with_mark = isinstance(cells[0], str) and cells[0].startswith("\ufeff")
        writer = self._quoting_writer if begins_with_mark else self._writer
        writer.writerow(cells)

    def close(self) -> None:
        self._file.close()


class _ParquetFile:
    """A table as Parquet. Columns have the types of the fields; missing values are null."""

    def __init__(self, file: BinaryIO, row: type[Any]) -> None:
        types = {int: pyarrow.int64(), float: pyarrow.float64(), bool: pyarrow.bool_(), str: pyarrow.string()}
        self._schema = pyarrow.schema(
            [pyarrow.field(name, types[kind], nullable=missing) for name, (kind, missing) in columns(row).items()]
        )
        self._make = pyarrow.record_batch
        self._path = file.name
        self._rows: list[Sequence[Any]] = []
        self._writer = parquet.ParquetWriter(file, self._schema)

    def add(self, values: Sequence[Any]) -> None:
        self._rows.append(values)
        if len(self._rows) == ROW_GROUP:
            self._write()

    def _write(self) -> None:
        rows, self._rows = self._rows, []
        try:
            self._writer.write_batch(self._make([list(column) for column in zip(*rows, strict=True)], schema=self._schema))
        except (TypeError, ValueError, OverflowError) as error:  # pyarrow's own exceptions are subclasses of these
            raise TableError(f"{self._path}: a value has the wrong type: {error}") from None

    def close(self) -> None:
        try:
            if self._rows:
                self._write()
        finally:
            self._writer.close()


class TableWriter[Row]:
    """Writes one table to one or several files, row by row. The ending of a file determines its format. Memory use does not
    grow with the number of rows.

    If the `with` block ends with an exception, the files are removed, because they would look complete."""

    def __init__(self, row: type[Row], paths: Sequence[Path], *, exact: bool = False) -> None:
        """Create or replace the files, which are private. `exact`: also in CSV, write texts that look like formulas unchanged
        (`escape.spreadsheet`). Raises OSError, and TableError if a package is missing."""
        formats = [path.suffix.removeprefix(".") for path in paths]
        check_formats(formats)
        self.count = 0
        """Number of rows so far."""
        self._paths = paths
        self._values = attrgetter(*columns(row))
        self._files: list[_CsvFile | _ParquetFile] = []
        self._open = contextlib.ExitStack()
        with contextlib.ExitStack() as opened:
            for kind, path in zip(formats, paths, strict=True):
                binary = opened.enter_context(open(path, "wb", opener=private_files.opener))
                file = _ParquetFile(binary, row) if kind == PARQUET else _CsvFile(binary, row, exact)
                opened.callback(file.close)
                self._files.append(file)
            self._open = opened.pop_all()

    @property
    def guarded(self) -> int:
        """Number of texts so far that were changed so that they are no formulas."""
        return sum(file.guarded for file in self._files if isinstance(file, _CsvFile))

    def add(self, row: Row) -> None:
        """Add a row. Raises OSError. A value of the wrong type for a Parquet file raises TableError, now or in a later call."""
        values = self._values(row)
        for file in self._files:
            file.add(values)
        self.count += 1

    def close(self) -> None:
        """Complete the files. Raises OSError and TableError."""
        self._open.close()

    def __enter__(self) -> TableWriter[Row]:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        complete = False
        try:
            self.close()
            complete = kind is None
        finally:
            if not complete:
                for path in self._paths:
                    path.unlink(missing_ok=True)


def write_table[Row](row: type[Row], rows: Iterable[Row], path: Path) -> None:
    """Write a table to one file. Raises OSError and TableError."""
    with TableWriter(row, [path]) as table:
        for one in rows:
            table.add(one)
