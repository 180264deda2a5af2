"""Reads tables from CSV and Parquet files, row by row. The format is recognized by the content of a file, not by its name."""

from __future__ import annotations

import csv
import gzip
import itertools
import os
import zlib
from collections.abc import Iterator, Sequence
from importlib.util import find_spec
from operator import itemgetter
from pathlib import Path
from typing import IO, Any, Final

DELIMITERS: Final = ",;\t|"
LONGEST_LINE: Final = 1 << 20
"""Maximum bytes of a line in a CSV file."""
BATCH: Final = 4096
"""Number of rows of a Parquet file that are decoded together."""
_GZIP, _PARQUET = b"\x1f\x8b", b"PAR1"


class UnreadableTable(ValueError):
    """A file cannot be read as a table. The message says where and why."""


Row = tuple[int, Sequence[Any] | None]
"""The number of a row, and the values of the requested columns. For a CSV file the number is that of the line, for a Parquet file
that of the row, both counted from 1. If the row has too few or too many fields, there is None instead of the values."""


class CsvTable:
    """A CSV file in UTF-8, which may be compressed with gzip. The first line has the names of the columns. They are separated by
    commas, semicolons, tabs or vertical bars."""

    row_name = "line"

    def __init__(self, path: Path) -> None:
        self._path = path
        self._size = max(1, path.stat().st_size)
        self._file: IO[bytes] | None = None
        with path.open("rb") as file:
            first = next(self._lines(file), "")
        try:
            self._delimiter = max(DELIMITERS, key=lambda one: len(_split(first, one)))
            self.columns = _split(first, self._delimiter)
        except csv.Error as error:
            raise UnreadableTable(f"{path}: the first line has no column names: {error}") from None

    @property
    def share_read(self) -> float:
        """How much of the file has been read, from 0 to 1."""
        if self._file is None:
            return 0.0
        return 1.0 if self._file.closed else self._file.tell() / self._size

    def rows(self, names: Sequence[str]) -> Iterator[Row]:
        """Yield the rows with the values of these columns (two or more), as text. Empty lines are left out. Raises
        UnreadableTable."""
        values = itemgetter(*map(self.columns.index, names))
        width = len(self.columns)
        with self._path.open("rb") as self._file:
            reader = csv.reader(self._lines(self._file), delimiter=self._delimiter, strict=True)
            try:
                next(reader, None)
                for fields in reader:
                    if len(fields) == width:
                        yield reader.line_num, values(fields)
                    elif fields:
                        yield reader.line_num, None
            except csv.Error as error:
                raise UnreadableTable(
                    f"{self._path}, line {reader.line_num}: not CSV: {error}; perhaps a quotation mark is not closed"
                ) from None

    def _lines(self, file: IO[bytes]) -> Iterator[str]:
        is_gzip = file.read(2) == _GZIP
        file.seek(0)
        source: IO[bytes] | gzip.GzipFile = gzip.GzipFile(fileobj=file) if is_gzip else file
        number = 0
        try:
            for number in itertools.count(1):
                line = source.readline(LONGEST_LINE)
                if not line:
                    return
                if len(line) == LONGEST_LINE:
                    raise UnreadableTable(f"{self._path}, line {number}: longer than {LONGEST_LINE >> 20} MiB")
                yield line.decode("utf-8-sig" if number == 1 else "utf-8")
        except UnicodeDecodeError as error:
            raise UnreadableTable(
                f"{self._path}, line {number}: not UTF-8 text at byte {error.start + 1} of the line; convert the file, for "
                "example with `iconv -f latin1 -t utf-8`"
            ) from None
        except (gzip.BadGzipFile, EOFError, zlib.error) as error:
            raise UnreadableTable(f"{self._path}: damaged gzip data after line {number - 1}: {error}") from None


class ParquetTable:
    """A Parquet file."""

    row_name = "row"

    def __init__(self, path: Path) -> None:
        if find_spec("pyarrow") is None:
            raise UnreadableTable(
                f"{path}: Parquet needs the package pyarrow, the optional extra `tables`: "
                "pip install pyarrow; CSV needs no package"
            )
        import pyarrow
        from pyarrow import parquet

        self._error: type[Exception] = pyarrow.ArrowException
        self._path = path
        self._read = 0
        try:
            self._file: Any = parquet.ParquetFile(path)
        except self._error as error:
            raise UnreadableTable(f"{path}: not a Parquet file: {error}") from None
        self.columns: list[str] = self._file.schema_arrow.names
        self._rows = max(1, int(self._file.metadata.num_rows))

    @property
    def share_read(self) -> float:
        """How much of the file has been read, from 0 to 1."""
        return self._read / self._rows

    def rows(self, names: Sequence[str]) -> Iterator[Row]:
        """Yield the rows with the values of these columns. Raises UnreadableTable."""
        self._read = 0
        try:
            for batch in self._file.iter_batches(BATCH, columns=list(dict.fromkeys(names))):
                values = zip(*(batch.column(name).to_pylist() for name in names), strict=True)
                yield from enumerate(values, self._read + 1)
                self._read += batch.num_rows
        except (self._error, OSError) as error:
            raise UnreadableTable(f"{self._path}: damaged after row {self._read}: {error}") from None


Table = CsvTable | ParquetTable


def open_table(path: Path) -> Table:
    """Open a CSV or Parquet file. Raises UnreadableTable, and OSError if the file cannot be opened."""
    if not path.is_file():
        raise UnreadableTable(f"{path}: {'not a file' if path.exists() else 'no such file'}")
    with path.open("rb") as file:
        is_parquet = file.read(len(_PARQUET)) == _PARQUET
    return ParquetTable(path) if is_parquet else CsvTable(path)


def fingerprint(path: Path) -> tuple[int, ...]:
    """Return values that change when somebody writes to the file or replaces it."""
    found = os.stat(path)
    return found.st_ino, found.st_size, found.st_mtime_ns


def _split(line: str, delimiter: str) -> list[str]:
    return next(csv.reader([line.rstrip("\r\n")], delimiter=delimiter), [])
