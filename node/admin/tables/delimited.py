"""Text tables: their encoding, their separator, and how a line is split into fields."""

import codecs
import csv
import io
import re
from collections.abc import Callable, Iterable, Iterator
from typing import Final

lazy import charset_normalizer

from node.admin.tables.source import Source, UnreadableTable, unicode_encoding

MAX_LINE: Final = 1 << 20
"""Maximum characters of a row."""
SPACES: Final = " "
SEPARATORS: Final = ("\t", "::", ";", "|", ",", "\x01")
"""The likeliest first, if several fit equally: fields often contain commas, and seldom tabs."""
_BLOCK_BYTES: Final = 1 << 20
_WESTERN: Final = re.compile(r"[À-ÿœŒšß‘’“”„–—…€•™\xa0¡¿«»°£§©®´·½²³ºª]{1,3}")
"""What western European text has between two ASCII characters. Other encodings, read as Windows-1252, give longer runs or rarer
signs."""

Record = tuple[int, list[str]]
"""The number of a row's first line, from 1, and its fields."""


def find_encoding(source: Source, watch: Callable[[float], None]) -> str:
    """Return the encoding of a text. Reads all of it, because the only byte that is not ASCII may be the last. Raises
    UnreadableTable."""
    head = source.head
    if encoding := unicode_encoding(head):
        return encoding
    if head.count(0) > len(head) // 50:
        raise UnreadableTable(f"{source.name}: this is binary data, and none of CSV, JSON Lines, Parquet and xlsx")
    decoder = codecs.getincrementaldecoder("utf-8")("surrogateescape")
    with source.opened() as stream:
        while block := stream.read(_BLOCK_BYTES):
            watch(source.share_read)
            if len(block) == _BLOCK_BYTES and b"\n" not in block and b"\r" not in block:
                break  # the reader refuses this line
            if not block.isascii():
                text = decoder.decode(block, final=len(block) < _BLOCK_BYTES)
                invalid = len(re.findall("[\udc80-\udcff]", text))
                if invalid > len(re.findall("[^\0-\x7f]", text)) - invalid:
                    return _legacy_encoding(source.name, block)
                if not text.isascii():
                    break
    return "utf-8"


def _legacy_encoding(name: str, block: bytes) -> str:
    """Text of this kind does not say which of many encodings it has. Only the commonest one is taken without asking."""
    lines = [line for line in block.splitlines() if not line.isascii()][:2000]
    runs = re.findall(r"[^\0-\x7f]+", b"\n".join(lines).decode("cp1252", "replace"))
    if sum(_WESTERN.fullmatch(run) is not None for run in runs) >= 0.8 * len(runs):
        return "cp1252"
    guesses = [match.encoding for match in charset_normalizer.from_bytes(b"\n".join(lines))][:3]
    raise UnreadableTable(
        f"{name}: the text is neither UTF-8 nor Windows-1252, as in {lines[0][:60]!r}",
        f"name its encoding with --encoding, perhaps {' or '.join(guesses or ['mac-roman', 'cp850', 'cp1250'])}",
    )


def read_lines(source: Source, encoding: str) -> Iterator[str]:
    """Yield the lines with their ends. Bytes that the encoding lacks become surrogates, which no id may contain. Raises
    UnreadableTable."""
    with source.opened() as stream:
        text = io.TextIOWrapper(stream, encoding, errors="surrogateescape", newline="")
        number = 1
        try:
            line = text.readline(MAX_LINE).removeprefix("\ufeff")
            while line:
                if len(line) >= MAX_LINE - 1:
                    raise UnreadableTable(f"{source.name}, line {number}: longer than {MAX_LINE >> 20} MiB")
                yield line
                number += 1
                line = text.readline(MAX_LINE)
        except UnicodeError as error:
            cause = f"{source.name}, near line {number}: not {encoding} text ({error})"
            raise UnreadableTable(cause, "name its encoding with --encoding") from None
        finally:
            if not stream.closed:
                text.detach()  # or it would close the file


class Splitter:
    """Splits lines as RFC 4180 says, and as programs write them that do not follow it: with backslashes before quotation marks,
    with spaces around them, or without any quoting, so that a quotation mark is a character like others."""

    def __init__(self, name: str, separator: str, quote: str = '"') -> None:
        self._name = name
        self.separator = separator
        self.quote = quote
        self.width = 0
        """Number of fields that a row should have; 0 if unknown. It decides between the ways to read a line."""
        self.joined: tuple[int, int] | None = None
        """The first and last line of the first row that a quotation mark has made of lines which each look like a row."""
        self._next: list[str] = []
        self._reader = csv.reader(self._feed(), delimiter=separator[0], quotechar=quote, skipinitialspace=True, strict=True)
        self.dialect = self._reader.dialect
        self._padding = re.compile(rf"{quote} +(?={re.escape(separator)}|\r?$)")
        csv.field_size_limit(max(csv.field_size_limit(), MAX_LINE))

    def records(self, lines: Iterable[str], first: int = 1, following: Iterator[str] | None = None) -> Iterator[Record]:
        """`first`: the number of the first line. `following`: where to take further lines of a row from, if `lines` may end
        within one. Raises UnreadableTable."""
        separator = None if self.separator == SPACES else self.separator
        quote = self.quote if len(self.separator) == 1 else "\n\n"  # with `::`, nothing is quoted
        source, ahead, number = iter(lines), "", first - 1
        following = following or source
        while line := ahead or next(source, ""):
            ahead, number = "", number + 1
            if quote not in line:
                yield number, line.rstrip("\r\n").split(separator)
                continue
            fields = self._one_line(line)
            if fields is None:
                ahead = next(following, "")
                if self._is_unquoted(line, ahead):
                    fields = self._plain(line)
                else:
                    fields, count = self._several_lines(number, line, ahead, following)
                    yield number, fields
                    ahead, number = "", number + count - 1
                    continue
            yield number, fields

    def _feed(self) -> Iterator[str]:
        """Gives one reader line after line, because making a reader for each would cost more than reading."""
        return iter(lambda: self._next.pop() if self._next else _unclosed(), "")

    def _strict(self, line: str) -> list[str]:
        self._next[:] = [line]
        return next(self._reader)

    def _plain(self, line: str) -> list[str]:
        return line.rstrip("\r\n").split(None if self.separator == SPACES else self.separator)

    def _one_line(self, line: str) -> list[str] | None:
        """Return the fields, or None if a quotation is still open at the end of the line."""
        is_open = False
        for text in (line, None):
            try:
                fields = self._strict(text or self._padding.sub(self.quote, line))
            except EOFError:
                is_open = True
            except csv.Error:
                continue
            else:
                if self.width in (0, len(fields)) or len(self._plain(line)) != self.width:
                    return fields
            break
        if "\\" + self.quote in line:
            escaped = csv.reader([line], self.dialect, escapechar="\\")
            try:
                if self.width in (0, len(fields := next(escaped))):
                    return fields
            except csv.Error:
                pass
        return None if is_open else self._plain(line)

    def _is_unquoted(self, line: str, following: str) -> bool:
        """Whether an open quotation mark is only a character. Files with tabs or bars often have no quoting, and the rest of a
        quoted field would hardly have just as many of them as a row."""
        width = self.width or len(self._plain(line))
        following_fits = len(self._plain(following)) == width or not following
        return self.separator in "\t|\x01" and width > 1 and len(self._plain(line)) == width and following_fits

    def _several_lines(self, number: int, first: str, second: str, rest: Iterator[str]) -> tuple[list[str], int]:
        """Return the fields of a row that has line breaks in a field, and its number of lines."""
        taken = [first]

        def lines() -> Iterator[str]:
            yield first
            size, line = len(first), second
            while line and (size := size + len(line)) < MAX_LINE:
                taken.append(line)
                yield line
                line = next(rest, "")

        try:
            fields = next(csv.reader(lines(), self.dialect))
        except csv.Error:
            raise UnreadableTable(
                f"{self._name}, line {number}: a quotation mark is not closed in {first.rstrip()[:60]!r}; close or double it"
            ) from None
        if self.joined is None and all(len(self._plain(line)) == self.width for line in taken):
            self.joined = (number, number + len(taken) - 1)
        return fields, len(taken)


def _unclosed() -> str:
    raise EOFError
