"""CSV and workbooks: cells in lines, of which any may be the header."""

import csv
import io
import re
import warnings
import zipfile
from array import array
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import chain, islice
from typing import Any, Final

lazy import openpyxl

from node.admin.tables.database import Database, literal, literals
from node.admin.tables.source import Source, UnreadableTable, listed
from node.admin.tables.table import EXAMPLES, MAX_COLUMNS, SAMPLE, Format, InvalidRows, Location, Part, Wanted, is_header, plain
from node.admin.tables.text import ENCODING_ADVICE, MAX_LINE, MAX_LINE_BYTES, write_copy
from node.wording import counted

QUOTING: Final = {"double": ('"', '"'), "single": ("'", "'"), "backslash": ('"', "\\"), "none": ("", "")}
"""Name -> the quotation mark, and what escapes it within a quoted field."""
SPACES: Final = " "
"""As a separator: any number of spaces and tabs."""
MAX_MALFORMED: Final = 100_000
"""A file with so many rows of another width is refused as a whole."""
MAX_WORKBOOK_PART_BYTES: Final = 128 << 20
"""Maximum unpacked bytes of a part of a workbook that is kept in memory. That is every part except the sheets."""
MAX_SHEET_BYTES: Final = 1 << 30
_DATA: Final = re.compile(r"[-+]?\d[\d.,:/ TZ+-]*")
"""A number or a time, which is no name of a column."""
_QUOTE_ADVICE: Final = 'close or double it, or give --quote none if nothing is quoted, or --quote backslash for \\"'
_TESTED_COLUMNS: Final = 100
"""The database limits the depth of an expression."""
_SNIFFED_CHARACTERS: Final = 2000
_EXACT_FLOATS: Final = 1e15

type Record = tuple[int, list[str]]
"""The number of a row's first line, from 1, and its cells."""


class _Grid(Part):
    """Finds the header among the first rows, and later the rows that are no data. The rows below the header are in `_copy`."""

    def __init__(self, name: str, database: Database, wanted: Wanted) -> None:
        super().__init__(name)
        self._database = database
        self._wanted = wanted
        self._copy = database.new_path()

    def _find_header(self, sample: Sequence[Record], said: bool | None) -> int:
        """Set the columns, and return the index in `sample` of the first row of data. Raises UnreadableTable."""
        if not sample:
            raise UnreadableTable(f"{self.name}: there are no rows")
        texts = [[cell.strip() for cell in cells] for _, cells in sample]
        place = next((place for place, cells in enumerate(texts) if is_header(cells, self._wanted)), None)
        if place is None or said is False:
            width = _usual_width(texts)
            place = next((place for place, cells in enumerate(texts) if len(cells) == width and sum(map(bool, cells)) > 1), 0)
            self.has_header = _looks_like_header(texts[place], texts[place + 1 :]) if said is None else said
        if len(texts[place]) > MAX_COLUMNS:
            raise UnreadableTable(f"{self.name}: more than {MAX_COLUMNS:,} columns")
        if self.has_header is not False and re.search("[\udc80-\udcff]", "".join(texts[place])):
            raise UnreadableTable(f"{self.name}: the header has bytes that are not UTF-8", ENCODING_ADVICE)

        if place:
            above = f"{counted(place, self.row_name)} above the table"
            self.notes.append(f"left out: {above}, the first is {' '.join(filter(None, texts[0]))[:60]!r}")
        if self.has_header is False:
            self.columns = [str(number + 1) for number in range(len(texts[place]))]
            return place
        self.columns = _fitted(texts[place], texts[place + 1 :])
        return place + 1

    def _read_csv(self, separator: str, quoting: str, more: str = "") -> str:
        quote, escape = QUOTING[quoting]
        columns = ", ".join(f"c{place}: 'VARCHAR'" for place in range(len(self.columns)))
        return (
            f"FROM read_csv({literal(str(self._copy))}, auto_detect = false, header = false, new_line = '\\n', "
            f"delim = {literal(separator)}, quote = {literal(quote)}, escape = {literal(escape)}, compression = 'none', "
            f"hive_partitioning = false, max_line_size = {MAX_LINE_BYTES}, buffer_size = {MAX_LINE_BYTES}, "
            f"columns = {{{columns}}}{more})"
        )

    def check(self, rows: str, count: int) -> list[int]:
        """Find empty rows, and the headers of files that were appended."""
        cells = [f"c{place}" for place in range(len(self.columns))]
        # Nearly every row of data has a cell that begins with a digit, and so is spared the costly tests.
        no_numbers = " AND ".join(f"coalesce({cell} NOT BETWEEN '0' AND ':', true)" for cell in cells[:_TESTED_COLUMNS])
        if not self._database.rows(f"SELECT 1 FROM {rows} WHERE {no_numbers} LIMIT 1"):
            return []

        names = {plain(name) for name in self.columns if self.has_header is not False}.union(*self._wanted) - {""}
        plain_cells = f"[regexp_replace(lower(cell), '[^\\pL\\pN]', '', 'g') FOR cell IN [{', '.join(cells)}]]"
        has_names = f"len(list_intersect({plain_cells}, {literals(names)})) >= {min(2, len(cells))}"
        is_blank = f"NOT regexp_matches(concat({', '.join(cells)}), '[\\pL\\pN]')"
        no_digits = f"NOT regexp_matches(concat({', '.join(cells[:2])}), '\\d')"
        is_odd = f"CASE WHEN {no_numbers} THEN CASE WHEN {no_digits} THEN {is_blank} OR {has_names} END END"

        no_data = []
        for index, *row in self._database.rows(f"SELECT * FROM {rows} WHERE {is_odd}"):
            texts = [(cell or "").strip() for cell in row]
            if _is_empty(texts) or self._repeats_header(texts, self.number, index):
                no_data.append(index)
        return no_data

    def _repeats_header(self, cells: Sequence[str], number: Callable[[int], int], index: int) -> bool:
        """Raises UnreadableTable for another header, below which the columns may be others. `number` gives the line of
        `index`."""
        if self.has_header is not False and _names(cells) == _names(self.columns):
            return True
        if is_header(cells, self._wanted) and not any(map(_DATA.fullmatch, cells)):
            raise UnreadableTable(
                f"{self.name}, {self.row_name} {number(index)}: another header: {listed(cells)}. If files were joined, name "
                "them one by one instead"
            )
        return False


class Delimited(_Grid):
    row_name = "line"

    def __init__(self, name: str, blocks: Iterator[str], form: Format, database: Database, wanted: Wanted) -> None:
        """`blocks`: from `text.decoded`. Raises UnreadableTable."""
        super().__init__(name, database, wanted)
        csv.field_size_limit(max(csv.field_size_limit(), MAX_LINE))
        if form.separator == SPACES:
            blocks = map(_with_single_spaces, blocks)
        lines = io.StringIO("".join(islice(blocks, 4))).readlines()

        separator = form.separator
        if hint := re.fullmatch(r'"?sep=(.)"?\s*', lines[0]):  # for Excel
            separator, lines[0] = separator or hint[1], "\n"
        self.separator, self._quoting = self._dialect(lines[:SAMPLE], separator, form)

        sample = list(islice((record for record in self._records(lines) if not _is_empty(record[1])), SAMPLE))
        # The folders of a partitioned table may leave only one column to its files.
        is_partitioned = bool(sample) and is_header([*sample[0][1], *form.partitions], wanted)
        if sample and all(len(cells) < 2 for _, cells in sample) and not is_partitioned:
            cause = f"{name}: no columns were found in {sample[0][1][0][:60]!r}"
            raise UnreadableTable(cause, "name what is between them with --separator, such as :: or space")
        first = self._find_header(sample, form.header)
        if self.has_header is None and is_partitioned:
            self.has_header = True

        self._above = self._lines_above(lines, sample, first)
        self._lines = write_copy(chain(["".join(lines[self._above :])], blocks), self._copy)
        self._has_a_row_in_each_line = False
        self._rejected = database.new_name()

    def _dialect(self, lines: list[str], separator: str | None, form: Format) -> tuple[str, str]:
        """Return the separator and the quoting. The header alone shows them best, because it has no titles and no numbers."""
        headers = [line for line in lines if is_header(re.split(r"[,;\t|]", line), self._wanted)]
        text = headers[0][:_SNIFFED_CHARACTERS] if headers else "".join(filter(str.strip, lines))
        write_copy([text], self._copy)
        sniffed = f"sniff_csv({literal(str(self._copy))}, all_varchar = true, comment = '', ignore_errors = true)"
        separator = separator or self._database.value(f"SELECT Delimiter FROM {sniffed}")

        if len(separator) > 1:
            return separator, "none"
        return separator, form.quote or ("single" if re.match(r"'[^']*' *[,;\t|] *'", text) else "double")

    def _records(self, lines: Iterable[str]) -> Iterator[Record]:
        """Split lines outside the database: to find the header, and because the database does not tell the line of a row."""
        quote, escape = QUOTING[self._quoting]
        if not quote:
            yield from enumerate((line.rstrip("\n").split(self.separator) for line in lines), 1)
            return
        escapechar = None if escape == quote else escape
        reader = csv.reader(lines, delimiter=self.separator, quotechar=quote, escapechar=escapechar, skipinitialspace=True)
        number = 1
        with suppress(csv.Error):  # the database says what is wrong
            for cells in reader:
                yield number, cells
                number = reader.line_num + 1

    def _lines_above(self, lines: list[str], sample: Sequence[Record], first: int) -> int:
        """Return the number of lines before the rows of data. A name in the header may have a line break."""
        if self.has_header is False:
            return sample[first][0] - 1
        number, header = sample[first - 1]
        if first == len(sample) and any(name.endswith("\n") for name in header):
            raise UnreadableTable(f"{self.name}, line {number}: a quotation mark is not closed", _QUOTE_ADVICE)
        return number + sum(name.count("\n") for name in header)

    def query(self) -> str:
        tables = f"rejects_table = '{self._rejected}', rejects_scan = '{self._rejected}_scans'"
        return self._read_csv(self.separator, self._quoting, f", {tables}, rejects_limit = {MAX_MALFORMED}")

    def check(self, rows: str, count: int) -> list[int]:
        self._has_a_row_in_each_line = count == self._lines
        if not self._has_a_row_in_each_line:
            self._check_rejected()
            self._check_line_breaks(rows)
        self._database.run(f"DROP TABLE IF EXISTS {self._rejected}; DROP TABLE IF EXISTS {self._rejected}_scans")
        return super().check(rows, count)

    def _check_rejected(self) -> None:
        """Set `malformed`. Raises UnreadableTable where it is unclear which lines belong to a row."""
        errors = self._database.rows(
            f"SELECT line_byte_position, any_value(csv_line), bool_or(error_type NOT IN ('MISSING COLUMNS', 'TOO MANY COLUMNS')),"
            f" count(*) FROM {self._rejected} GROUP BY ALL ORDER BY ALL"
        )
        why = f"the row does not have {len(self.columns)} fields like the {'first row' if self.has_header is False else 'header'}"
        for position, line, is_unclear, _ in errors:
            text = line.strip("\n")
            if is_unclear:
                where = f"{self.name}, line {self._line_at(position)}"
                cause = f"{where}: a quotation mark is not closed, or is out of place, in {text[:60]!r}"
                raise UnreadableTable(cause, _QUOTE_ADVICE)
            cells = [cell.strip() for cell in text.split(self.separator)]
            if _is_empty(cells) or self._repeats_header(cells, self._line_at, position):
                continue
            self.malformed = self.malformed or InvalidRows(why, text)
            self.malformed.count += 1
            if len(self.malformed.first) < EXAMPLES:
                self.malformed.first.append(Location(self._line_at(position)))
        if sum(error[-1] for error in errors) >= MAX_MALFORMED:
            where = f"{self.name}, line {self._line_at(errors[0][0])} and thousands more"
            raise UnreadableTable(f"{where}: {why}", "check --separator and --quote")

    def _line_at(self, position: int) -> int:
        """Return the number of the first line that is not empty, from a byte of the copy on. The database counts from 1."""
        with self._copy.open("rb") as file:
            for number, line in enumerate(file, self._above + 1):
                position -= len(line)
                if position <= 0 and line != b"\n":
                    return number
        return self._above + self._lines

    def _check_line_breaks(self, rows: str) -> None:
        """Raise UnreadableTable if two stray quotation marks have made one row of lines that each look like a row."""
        separator, width = literal(self.separator), len(self.columns)
        whole = f" || {separator} || ".join(f"coalesce(c{place}, '')" for place in range(min(width, _TESTED_COLUMNS)))
        has_width = f"len(string_split(line, {separator})) = {width}"
        first_field = f"trim(split_part(line, {separator}, 1))"
        begins_alike = f"NOT contains({first_field}, ' ') AND regexp_matches({first_field}, '\\d') = regexp_matches(c0, '\\d')"
        joined = self._database.value(
            f"SELECT min(rowid) FROM (SELECT rowid, c0, {whole} AS whole FROM {rows}) WHERE contains(whole, chr(10))"
            f" AND list_bool_and([{has_width} AND {begins_alike} FOR line IN string_split(whole, chr(10))])"
        )
        if joined is not None and width > 1:
            cause = f"{self.name}, line {self.number(joined)}: a quotation mark joins this row and the next one"
            raise UnreadableTable(cause, _QUOTE_ADVICE)

    def number(self, index: int) -> int:
        if self._has_a_row_in_each_line:
            return self._above + index + 1
        width = len(self.columns)
        with self._copy.open(encoding="utf-8", newline="\n") as file:
            numbers = (number for number, cells in self._records(file) if len(cells) >= width and not any(cells[width:]))
            return self._above + next(islice(numbers, index, None), self._lines)

    def close(self) -> None:
        if self._has_a_row_in_each_line:
            self._copy.unlink()


class Workbook(_Grid):
    def __init__(self, source: Source, form: Format, database: Database, wanted: Wanted) -> None:
        """Raises UnreadableTable."""
        super().__init__(source.name, database, wanted)
        self._numbers = array("I")
        """For each row of the copy, its number in the sheet."""
        for part in zipfile.ZipFile(source.unpacked()).infolist():
            limit = MAX_SHEET_BYTES if part.filename.startswith("xl/worksheets/") else MAX_WORKBOOK_PART_BYTES
            if part.file_size > limit and part.filename.endswith(".xml"):
                raise UnreadableTable(f"{self.name}: the workbook's {part.filename} has over {limit >> 20} MiB; save it as CSV")

        with warnings.catch_warnings(action="ignore"):  # about styles and other things that do not matter here
            try:
                book = openpyxl.load_workbook(source.unpacked(), read_only=True, data_only=True, keep_links=False)
            except Exception as error:  # the library passes on whatever its parsers raise
                raise UnreadableTable(f"{self.name}: a damaged workbook: {error}") from None
            try:
                self._copy_sheet(self._choose_sheet(book, form.sheet), form.header)
            finally:
                book.close()

    def _choose_sheet(self, book: Any, named: str | None) -> Any:
        sheets = {sheet.title: sheet for sheet in book.worksheets}
        samples = {title: list(islice(self._records(sheet), SAMPLE)) for title, sheet in sheets.items() if named in (None, title)}
        fitting = [title for title, rows in samples.items() if any(is_header(cells, self._wanted) for _, cells in rows)]
        chosen = fitting or [title for title, rows in samples.items() if rows]
        if len(chosen) != 1:
            cause = f"{self.name}: which sheet has the interactions? There are {listed(list(sheets))}"
            raise UnreadableTable(cause, "name one with --sheet")
        if len(sheets) > 1:
            self.name += f" (sheet {chosen[0]})"
        return sheets[chosen[0]]

    def _copy_sheet(self, sheet: Any, has_header: bool | None) -> None:
        records = self._records(sheet)
        sample = list(islice(records, SAMPLE))
        width = max(len(cells) for _, cells in sample)
        first = self._find_header([(number, _padded(cells, width)) for number, cells in sample], has_header)

        with self._copy.open("w", encoding="utf-8", errors="backslashreplace", newline="") as file:
            writer = csv.writer(file, lineterminator="\n", quoting=csv.QUOTE_ALL)
            for number, cells in chain(sample[first:], records):
                writer.writerow(_padded(cells, len(self.columns)))
                self._numbers.append(number)

    def _records(self, sheet: Any) -> Iterator[Record]:
        sheet.reset_dimensions()  # some programs state a wrong size
        try:
            for number, cells in enumerate(sheet.iter_rows(values_only=True), 1):
                if not _is_empty(texts := list(map(_text_of, cells))):
                    yield number, texts
        except Exception as error:
            raise UnreadableTable(f"{self.name}: a damaged workbook: {error}") from None

    def query(self) -> str:
        return self._read_csv(",", "double")

    def number(self, index: int) -> int:
        return self._numbers[index]

    def close(self) -> None:
        self._copy.unlink()


def _text_of(cell: object) -> str:
    """A number that may have lost digits gets an exponent, by which `ids.py` knows it."""
    if isinstance(cell, float) and abs(cell) >= _EXACT_FLOATS:
        return f"{cell:.16e}"
    if isinstance(cell, float) and cell.is_integer():
        return str(int(cell))
    return "" if cell is None else str(cell)


def _padded(cells: list[str], width: int) -> list[str]:
    return cells[:width] + [""] * (width - len(cells))


def _with_single_spaces(block: str) -> str:
    trimmed = re.sub(r"(?m)^[ \t]+|[ \t]+$", "", block)
    return re.sub(r'(?<!\S)("[^"\n]*")|[ \t]+', lambda found: found[1] or " ", trimmed)


def _is_empty(cells: Sequence[str]) -> bool:
    """Whether a row is empty, or only a rule or a fence such as psql and Markdown draw."""
    text = "".join(map(str.strip, cells))
    return not text.strip("\x1a\0`") or ("---" in text and not text.strip("-+:| "))


def _names(cells: Sequence[str]) -> list[str]:
    return [name for name in map(plain, cells) if name]


def _usual_width(rows: Sequence[Sequence[str]]) -> int:
    return Counter(map(len, rows)).most_common(1)[0][0]


def _looks_like_header(first: Sequence[str], below: Sequence[Sequence[str]]) -> bool | None:
    if list(filter(None, first)) == [str(number) for number in range(sum(map(bool, first)))] and len(first) > 2:
        return True  # pandas numbers columns that have no names
    if any(_DATA.fullmatch(cell) for cell in first):
        return False
    columns = zip(*(cells for cells in below if len(cells) == len(first)), strict=True)
    return True if any(all(_DATA.fullmatch(cell) for cell in column) for column in columns) else None


def _fitted(names: list[str], below: Sequence[Sequence[str]]) -> list[str]:
    """Return the names of a header, with one for each cell of the rows below it."""
    width = _usual_width(below or [names])
    if not any(names[width:]) and width < len(names):
        return names[:width]  # only the header ends with a separator
    if width == len(names) + 1 and all(cells[0] == str(number) and cells[-1] for number, cells in enumerate(below, 1)):
        return ["", *names]  # R numbers the rows, and writes no name above the numbers
    return names
