"""Opens a table of any format, and finds its header."""

from __future__ import annotations

import json
import re
import warnings
import zipfile
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from importlib.util import find_spec
from itertools import islice
from operator import itemgetter
from pathlib import Path
from typing import Any, Final

from node.admin.tables.delimited import SEPARATORS, SPACES, Splitter, find_encoding, read_lines
from node.admin.tables.source import Source, UnreadableTable, listed

SAMPLE: Final = 200
"""Number of rows from which separator, header and columns are found."""
BATCH: Final = 4096
"""Number of rows of a Parquet file that are decoded together."""
MAX_COLUMNS: Final = 16_384
MAX_WORKBOOK_PART_BYTES: Final = 128 << 20
"""Maximum unpacked bytes of a part of a workbook that is kept in memory. That is every part except the sheets."""
MAX_SHEET_BYTES: Final = 1 << 30
_DATA: Final = re.compile(r"[-+]?\d[\d.,:/ TZ+-]*")
"""A number or a time, which is no name of a column."""

Row = tuple[int, Sequence[Any] | str]
"""The number of a line or row, from 1, and the values of the requested columns. A malformed row has its text instead."""
KnowsHeader = Callable[[Sequence[str]], bool]
"""Says whether these cells are the names of columns that the caller looks for."""


@dataclass(frozen=True, slots=True)
class Format:
    """What the user says about a file. None: find it out."""

    separator: str | None = None
    encoding: str | None = None
    header: bool | None = None
    member: str | None = None
    """The file in an archive."""
    sheet: str | None = None
    earlier: bool = False
    """Read as release 31bbd3b0 did, mistakes included, so that an import that it began or finished has the same rows."""


class Table(ABC):
    """Rows in columns with names. Without a header, the names are the numbers from 1."""

    row_name = "row"
    malformed = ""
    """What is wrong with a malformed row."""
    separator = ""
    has_header: bool | None = True
    """None: the first row is taken as the header, but nothing shows that it is one."""

    def __init__(self, source: Source) -> None:
        self.name = source.name
        self.columns: list[str] = []
        self.notes: list[str] = []
        """What was assumed or left out. Complete when all rows have been read."""
        self._source = source

    @property
    def share_read(self) -> float:
        """How much has been read, from 0 to 1."""
        return self._source.share_read

    @abstractmethod
    def rows(self, columns: Sequence[int]) -> Iterator[Row]:
        """Yield the rows from the first on, with two or more columns. Empty rows are left out. Raises UnreadableTable."""

    def sample(self, columns: Sequence[int]) -> list[Sequence[Any]]:
        """Return the values of the first rows that are well-formed."""
        return [values for _, values in islice(self.rows(columns), SAMPLE) if not isinstance(values, str)]


def open_table(path: Path, form: Format, knows: KnowsHeader, stack: ExitStack, watch: Callable[[float], None]) -> Table:
    """Open a file, or standard input if `path` is `-`. `stack` closes it. Raises UnreadableTable."""
    source = Source(path, form.member, stack)
    if form.member is not None and source.member is None:
        raise UnreadableTable(f"{source.name}: this is no archive", "leave out --member")
    if source.is_workbook:
        return _Workbook(source, form, knows, stack)
    if form.sheet is not None:
        raise UnreadableTable(f"{source.name}: this is no workbook", "leave out --sheet")
    if source.head.startswith(b"PAR1"):
        return _Parquet(source)
    encoding = form.encoding or find_encoding(source, watch)
    start = source.head.decode(encoding, "ignore").lstrip("\ufeff \t\r\n")
    if not start and len(source.head) < 4096:
        raise UnreadableTable(f"{source.name}: the file is empty")
    if re.match(r'\[\s*\{|\{\s*\n\s*"', start):
        raise UnreadableTable(
            f"{source.name}: this is one JSON document, not JSON Lines with an object on each line; `jq -c '.[]'` converts a list"
        )
    if re.match(r"<(\?xml|!doctype|html|table)", start, re.IGNORECASE):
        raise UnreadableTable(f"{source.name}: this is HTML or XML, not a table; perhaps a download has failed")
    table = _JsonLines(source, encoding) if re.match(r"\{\s*[\"}]", start) else _DelimitedGrid(source, encoding, form, knows)
    if encoding == "cp1252" and form.encoding is None:
        table.notes.append("the text is not UTF-8, and is read as Windows-1252 (Latin-1); --encoding names another encoding")
    return table


def _text(cell: object) -> str:
    return "" if cell is None else str(cell).strip()


def _is_empty(cells: Sequence[object]) -> bool:
    """Whether a row is empty, or only a rule such as psql and Markdown draw below the header."""
    text = "".join(map(_text, cells))
    return not text.strip("\x1a\0`") or ("---" in text and not text.strip("-+:| "))


class _Grid(Table):
    """Cells in lines, of which any may be the header."""

    @abstractmethod
    def _records(self) -> Iterator[tuple[int, Sequence[Any]]]: ...

    def _find_header(self, sample: Sequence[tuple[int, Sequence[Any]]], said: bool | None, knows: KnowsHeader) -> None:
        if not sample:
            raise UnreadableTable(f"{self.name}: there are no rows")
        texts = [[_text(cell) for cell in cells] for _, cells in sample]
        place = None if said is False else next((place for place, cells in enumerate(texts) if knows(cells)), None)
        if place is None:
            width = _usual_width(texts)
            place = next((place for place, cells in enumerate(texts) if len(cells) == width and sum(map(bool, cells)) > 1), 0)
            self.has_header = _is_header(texts[place], texts[place + 1 :]) if said is None else said
        names, below = texts[place], texts[place + 1 :]
        if len(names) > MAX_COLUMNS:
            raise UnreadableTable(f"{self.name}: more than {MAX_COLUMNS:,} columns")
        self._widths = {len(names)}
        self._header = None if self.has_header is False else sample[place][1]
        self._first = sample[place][0] + (self._header is not None)
        if self._header is None:
            names = [str(number + 1) for number in range(len(names))]
        elif below and (width := _usual_width(below)) != len(names):
            extra = [
                cell for cells in (names, *below) if len(cells) in (width, len(names)) for cell in cells[min(width, len(names)) :]
            ]
            if not any(extra):  # a separator at the end of each row, or of the header
                self._widths.add(width)
                names = names[:width]
            elif width == len(names) + 1 and all(cells[0] == str(number) for number, cells in enumerate(below, 1)):
                names = ["", *names]  # R numbers the rows, and writes no name above the numbers
                self._widths = {width}
        self.columns = names
        self.malformed = f"the row does not have {len(names)} fields like the {'first row' if self._header is None else 'header'}"
        if place:
            above = f"{place} {self.row_name}{'s' if place > 1 else ''} above the table"
            self.notes.append(f"left out: {above}, the first is {(self.separator or ',').join(filter(None, texts[0]))[:60]!r}")

    def rows(self, columns: Sequence[int]) -> Iterator[Row]:
        values, widths, first, header, key = itemgetter(*columns), self._widths, self._first, self._header, columns[0]
        for number, cells in self._records():
            if number < first:
                continue
            if len(cells) not in widths:
                if not _is_empty(cells):
                    yield number, self.separator.join(map(str, cells))
            # Most rows are shown to be data by one cell, which is faster than looking at all.
            elif type(cell := cells[key]) is str and cell.isdigit():
                yield number, values(cells)
            elif header is not None and cells[1:] == header[1:] and _text(cells[0]).lstrip("\ufeff") == _text(header[0]):
                continue  # files that were joined repeat their header
            elif (type(cell) is str and cell[:1].isalnum()) or not _is_empty(cells):
                yield number, values(cells)


def _usual_width(rows: Sequence[Sequence[object]]) -> int:
    return Counter(map(len, rows)).most_common(1)[0][0]


def _is_header(first: Sequence[str], below: Sequence[Sequence[str]]) -> bool | None:
    if list(filter(None, first)) == [str(number) for number in range(sum(map(bool, first)))] and len(first) > 2:
        return True  # pandas numbers columns that have no names
    if any(_DATA.fullmatch(cell) for cell in first):
        return False
    columns = zip(*(cells for cells in below if len(cells) == len(first)), strict=True)
    return True if any(all(_DATA.fullmatch(cell) for cell in column) for column in columns) else None


class _DelimitedGrid(_Grid):
    row_name = "line"

    def __init__(self, source: Source, encoding: str, form: Format, knows: KnowsHeader) -> None:
        super().__init__(source)
        self._encoding = encoding
        lines, size = [], 0
        for line in islice(read_lines(source, encoding), SAMPLE):
            lines.append(line)
            if (size := size + len(line)) > 1 << 20:
                break
        separator = form.separator
        if lines and (named := re.fullmatch(r'"?sep=(.)"?\s*', lines[0])):  # a hint for Excel
            separator, lines[0] = separator or named[1], "\n"
        filled = [line.strip() for line in lines if line.strip()]
        quote = "'" if filled and re.match(r"'[^']*' *[,;\t|] *'", filled[0]) else '"'

        def tried(separator: str) -> list[tuple[int, list[str]]]:
            found: list[tuple[int, list[str]]] = []
            with suppress(UnreadableTable):  # the sample may end inside of a field
                found.extend(one for one in Splitter(self.name, separator, quote).records(lines) if not _is_empty(one[1]))
            return found

        def fit(separator: str) -> tuple[bool, float]:
            rows = [cells for _, cells in tried(separator)]
            wide = [cells for cells in rows if len(cells) > 1]
            share = sum(len(cells) == width for cells in wide) / len(rows) if wide and (width := _usual_width(wide)) else 0.0
            return any(knows([cell.strip() for cell in cells]) for cells in wide), share

        if separator is None:
            separator = max(SEPARATORS, key=fit)
            if fit(separator) < min((False, 0.5), fit(SPACES)):
                separator = SPACES
        self.separator = separator
        self._splitter = Splitter(self.name, separator, quote)
        sample = tried(separator) or list(islice(self._splitter.records(lines), 1))
        if all(len(cells) < 2 for _, cells in sample):
            start = filled[0][:60] if filled else ""
            raise UnreadableTable(
                f"{self.name}: no columns were found in {start!r}", "name what is between them with --separator"
            )
        self._find_header(sample, form.header, knows)
        self._splitter.width = max(self._widths)

    def _records(self) -> Iterator[tuple[int, Sequence[Any]]]:
        yield from self._splitter.records(read_lines(self._source, self._encoding))
        if joined := self._splitter.joined:
            note = f"lines {joined[0]} to {joined[1]} are one row, because of a quotation mark; if they are several, double it"
            self.notes += [note] * (note not in self.notes)


class _Workbook(_Grid):
    def __init__(self, source: Source, form: Format, knows: KnowsHeader, stack: ExitStack) -> None:
        import openpyxl  # takes a quarter of a second

        super().__init__(source)
        for part in zipfile.ZipFile(source.unpacked()).infolist():
            limit = MAX_SHEET_BYTES if part.filename.startswith("xl/worksheets/") else MAX_WORKBOOK_PART_BYTES
            if part.file_size > limit and part.filename.endswith(".xml"):
                raise UnreadableTable(f"{self.name}: the workbook's {part.filename} has over {limit >> 20} MiB; save it as CSV")
        try:
            with warnings.catch_warnings(action="ignore"):  # about styles and other things that do not matter here
                book = openpyxl.load_workbook(source.unpacked(), read_only=True, data_only=True, keep_links=False)
        except Exception as error:  # the library passes on whatever its parsers raise
            raise UnreadableTable(f"{self.name}: a damaged workbook: {error}") from None
        stack.callback(book.close)
        sheets = {sheet.title: sheet for sheet in book.worksheets}
        self._width = 0
        samples = {}
        for title in sheets if form.sheet is None else sheets.keys() & {form.sheet}:
            self._sheet: Any = sheets[title]
            if sample := list(islice(self._records(), SAMPLE)):
                samples[title] = sample
        fitting = [title for title, rows in samples.items() if any(knows(list(map(_text, cells))) for _, cells in rows)]
        if len(chosen := fitting or list(samples)) != 1:
            raise UnreadableTable(
                f"{self.name}: which sheet has the interactions? There are {listed(list(sheets))}", "name one with --sheet"
            )
        if len(sheets) > 1:
            self.name += f" (sheet {chosen[0]})"
        self._sheet = sheets[chosen[0]]
        self._width = max(len(cells) for _, cells in samples[chosen[0]])
        self._find_header(list(islice(self._records(), SAMPLE)), form.header, knows)

    def _records(self) -> Iterator[tuple[int, Sequence[Any]]]:
        self._sheet.reset_dimensions()  # some programs state a wrong size
        rows = enumerate(self._sheet.iter_rows(values_only=True), 1)
        while True:
            try:
                with warnings.catch_warnings(action="ignore"):
                    batch = list(islice(rows, SAMPLE))
            except Exception as error:
                raise UnreadableTable(f"{self.name}: a damaged workbook: {error}") from None
            if not batch:
                return
            for number, cells in batch:
                if not _is_empty(cells):
                    width = self._width or len(cells)
                    yield number, [*cells[:width], *[None] * (width - len(cells))]


class _JsonLines(Table):
    row_name = "line"
    malformed = "the line is not a JSON object, or is nested too deeply"

    def __init__(self, source: Source, encoding: str) -> None:
        super().__init__(source)
        self._encoding = encoding
        sample = (found for _, found in islice(self._objects(), SAMPLE) if isinstance(found, dict))
        self.columns = list(dict.fromkeys(key for found in sample for key in found))
        if not self.columns:
            raise UnreadableTable(f"{self.name}, line 1: {self.malformed}")

    def _objects(self) -> Iterator[tuple[int, dict[str, Any] | str]]:
        for number, line in enumerate(read_lines(self._source, self._encoding), 1):
            try:
                found = json.loads(line)
            except (ValueError, RecursionError):
                found = None
            if type(found) is dict:
                yield number, found
            elif line.strip():
                yield number, line.strip()

    def rows(self, columns: Sequence[int]) -> Iterator[Row]:
        names = [self.columns[column] for column in columns]
        for number, found in self._objects():
            yield number, found if isinstance(found, str) else tuple(map(found.get, names))


class _Parquet(Table):
    def __init__(self, source: Source) -> None:
        super().__init__(source)
        if find_spec("pyarrow") is None:
            raise UnreadableTable(
                f"{self.name}: Parquet needs the package pyarrow, the optional extra `tables`: "
                "pip install pyarrow; CSV needs no package"
            )
        import pyarrow
        from pyarrow import parquet

        self._errors: tuple[type[Exception], ...] = (pyarrow.ArrowException, OSError, ValueError, OverflowError, KeyError)
        self._read = 0
        try:
            # Without these two options, whole row groups are read ahead, and memory grows with the file.
            self._file: Any = parquet.ParquetFile(source.unpacked(), buffer_size=1 << 20, pre_buffer=False)
            self.columns = self._file.schema_arrow.names
        except self._errors as error:
            raise UnreadableTable(f"{self.name}: not a Parquet file: {error}") from None

    @property
    def share_read(self) -> float:
        return self._read / max(1, int(self._file.metadata.num_rows))

    def rows(self, columns: Sequence[int]) -> Iterator[Row]:
        self._read = 0
        names = [self.columns[column] for column in columns]
        try:
            for batch in self._file.iter_batches(BATCH, columns=list(dict.fromkeys(names))):
                values = zip(*(_values(batch.column(name)) for name in names), strict=True)
                yield from enumerate(values, self._read + 1)
                self._read += batch.num_rows
        except self._errors as error:
            raise UnreadableTable(f"{self.name}: cannot be read after row {self._read}: {error}") from None


def _values(column: Any) -> list[Any]:
    import pyarrow

    if pyarrow.types.is_timestamp(column.type):  # Python's times have no nanoseconds, and zones would need a database
        column = column.cast(pyarrow.timestamp("us"), safe=False)
    elif pyarrow.types.is_float32(column.type):  # 3.7 is 3.70000005 otherwise
        return [None if text is None else float(text) for text in column.cast(pyarrow.string()).to_pylist()]
    values: list[Any] = column.to_pylist()
    return values
