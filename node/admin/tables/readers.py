"""Opens a table of any format, and finds its header."""

import re
import warnings
import zipfile
from abc import abstractmethod
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from itertools import islice
from operator import itemgetter
from pathlib import Path
from typing import Any, Final

lazy import openpyxl

from node.admin.tables.batch import Batch, gathered
from node.admin.tables.delimited import SEPARATORS, SPACES, Splitter, find_encoding, read_lines
from node.admin.tables.nested import JsonLines, Parquet
from node.admin.tables.parts import Parts, is_in_parts
from node.admin.tables.source import EmptyFile, Source, UnreadableTable, listed
from node.admin.tables.stretches import Stretch, read_stretches
from node.admin.tables.table import MAX_COLUMNS, SAMPLE, Format, KnowsHeader, Row, Table, column_keys
from node.wording import counted

__all__ = ["SAMPLE", "Format", "Row", "Table", "open_table"]

MAX_WORKBOOK_PART_BYTES: Final = 128 << 20
"""Maximum unpacked bytes of a part of a workbook that is kept in memory. That is every part except the sheets."""
MAX_SHEET_BYTES: Final = 1 << 30
_DATA: Final = re.compile(r"[-+]?\d[\d.,:/ TZ+-]*")
"""A number or a time, which is no name of a column."""
_DIGIT: Final = re.compile(r"\d")


def open_table(path: Path, form: Format, knows: KnowsHeader, stack: ExitStack, watch: Callable[[float], None]) -> Table:
    """Open a file, a folder, or standard input if `path` is `-`. `stack` closes it. Raises UnreadableTable."""
    if is_in_parts(path, form):
        return Parts(path, form, lambda part, form, stack: _open_file(part, form, knows, stack, lambda share: None), stack, watch)
    return _open_file(path, form, knows, stack, watch)


def _open_file(path: Path, form: Format, knows: KnowsHeader, stack: ExitStack, watch: Callable[[float], None]) -> Table:
    source = Source(path, form.member, stack)
    if form.member is not None and source.member is None:
        raise UnreadableTable(f"{source.name}: this is no archive", "leave out --member")
    if source.is_workbook:
        return _Workbook(source, form, knows, stack)
    if form.sheet is not None:
        raise UnreadableTable(f"{source.name}: this is no workbook", "leave out --sheet")
    if source.head.startswith(b"PAR1"):
        return Parquet(source)
    encoding = form.encoding or find_encoding(source, watch)
    start = source.head.decode(encoding, "ignore").lstrip("\ufeff \t\r\n")
    if not start and len(source.head) < 4096:
        raise EmptyFile(f"{source.name}: the file is empty")
    if re.match(r'\[\s*\{|\{\s*\n\s*"', start):
        raise UnreadableTable(
            f"{source.name}: this is one JSON document, not JSON Lines with an object on each line; `jq -c '.[]'` converts a list"
        )
    if re.match(r"<(\?xml|!doctype|html|table)", start, re.IGNORECASE):
        raise UnreadableTable(f"{source.name}: this is HTML or XML, not a table; perhaps a download has failed")
    table: Table
    if re.match(r"\{\s*[\"}]", start):
        table = JsonLines(source, encoding, watch)
    else:
        table = _DelimitedGrid(source, encoding, form, knows)
    if encoding == "cp1252" and form.encoding is None:
        table.notes.append("the text is not UTF-8, and is read as Windows-1252 (Latin-1); --encoding names another encoding")
    return table


def _text(cell: object) -> str:
    return "" if cell is None else str(cell).strip()


def _is_empty(cells: Sequence[object]) -> bool:
    """Whether a row is empty, or only a rule such as psql and Markdown draw below the header."""
    text = "".join(map(_text, cells))
    return not text.strip("\x1a\0`") or ("---" in text and not text.strip("-+:| "))


@dataclass(slots=True)
class _Layout:
    """How the rows look at some point of a reading. That changes below the header of a file that was appended."""

    places: Sequence[int]
    """Where the requested columns are."""
    header: Sequence[Any] | None
    widths: set[int]


class _Grid(Table):
    """Cells in lines, of which any may be the header."""

    def __init__(self, source: Source, form: Format, knows: KnowsHeader) -> None:
        super().__init__(source.name)
        self._source = source
        self._form = form
        self._knows = knows

    @property
    def share_read(self) -> float:
        return self._source.share_read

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
            extra = [*cells[min(width, len(names)) :] for cells in (names, *below) if len(cells) in (width, len(names))]
            if not any(extra):  # a separator at the end of each row, or of the header
                self._widths.add(width)
                names = names[:width]
            elif width == len(names) + 1 and all(cells[0] == str(number) for number, cells in enumerate(below, 1)):
                names = ["", *names]  # R numbers the rows, and writes no name above the numbers
                self._widths = {width}
        self.columns = names
        self._names = {name.casefold() for name in names if name and self._header is not None}
        self.malformed = f"the row does not have {len(names)} fields like the {'first row' if self._header is None else 'header'}"
        if place:
            above = f"{counted(place, self.row_name)} above the table"
            self.notes.append(f"left out: {above}, the first is {(self.separator or ',').join(filter(None, texts[0]))[:60]!r}")

    def rows(self, columns: Sequence[int]) -> Iterator[Row]:
        return self._rows(self._records(), columns, _Layout(columns, self._header, self._widths))

    def _rows(self, records: Iterator[tuple[int, Sequence[Any]]], columns: Sequence[int], layout: _Layout) -> Iterator[Row]:
        """Yield those of the records that are rows of data. A header among them changes `layout`."""
        values, key, header, widths = itemgetter(*layout.places), layout.places[0], layout.header, layout.widths
        first, names = self._first, self._names
        follows_headers = self._form.header is not False
        for number, cells in records:
            if number < first:
                continue
            fits = len(cells) in widths
            cell = cells[key] if fits else None
            # Most rows are shown to be data by one cell, which is faster than looking at all.
            if type(cell) is str and cell.isdigit():
                yield number, values(cells)
            elif fits and header is not None and cells[1:] == header[1:] and _first_text(cells) == _text(header[0]):
                continue  # files that were joined repeat their header
            elif follows_headers and _may_be_name(cell, names) and self._is_later_header(cells, names):
                places = self._places_below(number, cells, columns)
                values, key, header = itemgetter(*places), places[0], cells
                widths = self._widths if len(cells) == len(self._header or ()) else {len(cells)}
                layout.places, layout.header, layout.widths = places, header, widths
            elif not fits:
                if not _is_empty(cells):
                    yield number, self.separator.join(map(str, cells))
            elif (type(cell) is str and cell[:1].isalnum()) or not _is_empty(cells):
                yield number, values(cells)

    def _is_later_header(self, cells: Sequence[Any], names: set[str]) -> bool:
        texts = [_text(cell).strip('\ufeff"') for cell in cells]
        if any(map(_DATA.fullmatch, texts)):
            return False
        return len(names.intersection(map(str.casefold, texts))) > 1 or self._knows(texts)

    def _places_below(self, number: int, header: Sequence[Any], columns: Sequence[int]) -> list[int]:
        """Return where the columns are below the header of another file that was appended. Raises UnreadableTable."""
        where = f"{self.name}, {self.row_name} {number}"
        known, keys = column_keys(self.columns), column_keys(header)
        advice = "give the files the same header before you join them, or import each by itself"
        if self._header is None:
            raise UnreadableTable(
                f"{where}: a header below rows that have none: {listed(header)}", f"{advice}; --no-header reads it as a row"
            )
        if lacking := [self.columns[column] for column in dict.fromkeys(columns) if known[column] not in keys]:
            raise UnreadableTable(f"{where}: another header, which lacks {listed(lacking)}: {listed(header)}", advice)
        if added := [name for name, key in zip(header, keys, strict=True) if key[0] and key not in known]:
            note = f"another header adds columns that are not read: {listed(added)}; name the files one by one, not joined"
            self.notes += [note] * (note not in self.notes)
        return [keys.index(known[column]) for column in columns]


def _first_text(cells: Sequence[object]) -> str:
    return _text(cells[0]).lstrip("\ufeff")


def _may_be_name(cell: object, names: set[str]) -> bool:
    """A quick test that most ids fail."""
    if type(cell) is not str:
        return cell is None
    return not _DIGIT.search(cell) or cell.casefold() in names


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
        super().__init__(source, form, knows)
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

        # The folders of a partitioned table may leave only one column to its files.
        one_name = bool(form.partitions and filled and re.fullmatch(r'"?\w+"?', filled[0]))
        if separator is None and one_name and knows([filled[0].strip('"'), *form.partitions]):
            separator = ","
        if separator is None:
            separator = max(SEPARATORS, key=fit)
            if fit(separator) < min((False, 0.5), fit(SPACES)):
                separator = SPACES
        self.separator = separator
        self._splitter = Splitter(self.name, separator, quote)
        sample = tried(separator) or list(islice(self._splitter.records(lines), 1))
        if all(len(cells) < 2 for _, cells in sample) and not (one_name and separator == ","):
            start = filled[0][:60] if filled else ""
            raise UnreadableTable(
                f"{self.name}: no columns were found in {start!r}", "name what is between them with --separator"
            )
        self._find_header(sample, form.header, knows)
        if self.has_header is None and form.partitions and knows([*self.columns, *form.partitions]):
            self.has_header = True
        self._splitter.width = max(self._widths)

    def _records(self) -> Iterator[tuple[int, Sequence[Any]]]:
        yield from self._splitter.records(read_lines(self._source, self._encoding))
        self._note_joined_lines()

    def batches(self, columns: Sequence[int]) -> Iterator[Batch]:
        layout = _Layout(columns, self._header, self._widths)
        for part in read_stretches(self._source, self._encoding, self._splitter):
            if isinstance(part, Stretch) and self._has_only_data(part, layout):
                yield Batch(part.numbers, [part.column(place) for place in layout.places])
            else:
                records = part.records() if isinstance(part, Stretch) else part
                yield from gathered(self._rows(records, columns, layout), len(columns), self.notes)
        self._note_joined_lines()

    def _has_only_data(self, stretch: Stretch, layout: _Layout) -> bool:
        """Whether `_rows` would surely yield each of these lines. A row with a number or a time is neither empty nor the header
        of another file, and nor is a row whose first requested cell has a digit and is no name of a column."""
        if stretch.numbers[0] < self._first or stretch.width not in layout.widths:
            return False
        if layout.header is not None and (len(layout.header) < 2 or layout.header[1] in stretch.column(1)):
            return False
        keys = stretch.column(layout.places[0])
        if all(keys) and "".join(keys).isdecimal():
            return True
        if all(map(_DIGIT.search, keys)) and self._names.isdisjoint(map(str.casefold, keys)):
            return True
        return any(all(map(_DATA.fullmatch, stretch.column(place))) for place in range(stretch.width))

    def _note_joined_lines(self) -> None:
        if joined := self._splitter.joined:
            note = f"lines {joined[0]} to {joined[1]} are one row, because of a quotation mark; if they are several, double it"
            self.notes += [note] * (note not in self.notes)


class _Workbook(_Grid):
    def __init__(self, source: Source, form: Format, knows: KnowsHeader, stack: ExitStack) -> None:
        super().__init__(source, form, knows)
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
