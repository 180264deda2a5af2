"""Splits many lines of a text table at once, where that plainly gives the same fields as `Splitter` does line by line."""

import csv
import io
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain, islice
from typing import Final

from node.admin.tables.delimited import MAX_LINE, SPACES, Record, Splitter, read_lines
from node.admin.tables.source import Source, UnreadableTable

BLOCK: Final = 1 << 15
"""Number of characters that are split together. One doubtful line sends so many to the `Splitter`."""


@dataclass(slots=True)
class Stretch:
    """Consecutive lines, each of which is one row with `width` fields."""

    numbers: range
    width: int
    _fields: list[str]
    _stride: int
    """The distance in `_fields` from one row to the next."""

    def column(self, place: int) -> list[str]:
        return self._fields[place :: self._stride]

    def records(self) -> Iterator[Record]:
        starts = range(0, len(self._fields), self._stride)
        return zip(self.numbers, (self._fields[start : start + self.width] for start in starts), strict=True)


def read_stretches(source: Source, encoding: str, splitter: Splitter) -> Iterator[Stretch | Iterator[Record]]:
    """Yield all rows of a text: clean stretches, and the splitter's records of what lies between them. The caller must take all
    of those records before it continues. Raises UnreadableTable."""
    blocks = _blocks(source, encoding)
    waiting: deque[str] = deque()

    def waiting_lines() -> Iterator[str]:
        while waiting:
            yield waiting.popleft()

    def following_lines() -> Iterator[str]:
        """A quoted field may continue in the next block."""
        yield from waiting_lines()
        for _, text in blocks:
            waiting.extend(io.StringIO(text, newline=""))
            yield from waiting_lines()

    for numbers, text in blocks:
        if stretch := _clean(numbers, text, splitter):
            yield stretch
        else:
            waiting.extend(io.StringIO(text, newline=""))
            yield splitter.records(waiting_lines(), first=numbers[0], following=following_lines())


def _blocks(source: Source, encoding: str) -> Iterator[tuple[range, str]]:
    """Yield the text of `read_lines` in blocks of whole lines, each with the numbers of its lines. Raises UnreadableTable."""
    first = 1
    with suppress(UnicodeError, UnreadableTable), source.opened() as stream:
        decoded = io.TextIOWrapper(stream, encoding, errors="surrogateescape", newline="")
        try:
            while len(text := decoded.read(BLOCK) + decoded.readline(MAX_LINE)) < MAX_LINE - 1:
                if first == 1:
                    text = text.removeprefix("\ufeff")
                if not text:
                    return
                count = _with_line_feeds(text).count("\n")
                yield range(first, first + count), text
                first += count
        finally:
            if not stream.closed:
                decoded.detach()  # or it would close the file
    # The block is damaged or has a very long line. Only reading by lines tells which line that is.
    for number, line in enumerate(islice(read_lines(source, encoding), first - 1, None), first):
        yield range(number, number + 1), line


def _with_line_feeds(text: str) -> str:
    """Return a text in which each line ends with a line feed, also the last one."""
    if "\r" in text:
        text = text.replace("\r\n", "\n").replace("\r", "\n")
    return text if text.endswith("\n") else text + "\n"


def _clean(numbers: range, text: str, splitter: Splitter) -> Stretch | None:
    """Return the fields of a block, or None unless each of its lines is a row of the usual width."""
    separator, width = splitter.separator, splitter.width
    if width < 2:  # an empty line would count as a row
        return None
    text = _with_line_feeds(text)
    is_quoted = len(separator) == 1 and splitter.quote in text
    if is_quoted or separator == SPACES:
        lines = text.split("\n")[:-1]
        rows = _quoted_rows(lines, splitter) if is_quoted else list(map(str.split, lines))
        if len(rows) != len(numbers) or set(map(len, rows)) != {width}:
            return None
        return Stretch(numbers, width, list(chain.from_iterable(rows)), width)
    # Each line end becomes a field of its own, and so shows whether the lines before it had the right number of fields.
    fields = text.replace("\n", f"{separator}\n{separator}").split(separator)
    fields.pop()
    if len(fields) != len(numbers) * (width + 1) or fields[width :: width + 1].count("\n") != len(numbers):
        return None
    return Stretch(numbers, width, fields, width + 1)


def _quoted_rows(lines: list[str], splitter: Splitter) -> list[list[str]]:
    """Return the rows of lines that follow RFC 4180, or none."""
    separator, quote = splitter.separator, splitter.quote
    # `csv` drops spaces before a field, but the splitter keeps them in a line without quotation marks.
    unquoted = separator.join(["", *[line for line in lines if quote not in line]])
    if separator == SPACES or f"{separator} " in unquoted:
        return []
    try:
        return list(csv.reader(lines, splitter.dialect))
    except csv.Error:
        return []
