"""Decodes a file, and copies its text to where the database can read it."""

import io
import json
import re
from collections.abc import Generator, Iterable
from pathlib import Path
from typing import Final

from node.admin.tables.source import Source, UnreadableTable
from node.admin.tables.table import Watch

MAX_LINE: Final = 1 << 20
"""Maximum characters of a row."""
MAX_LINE_BYTES: Final = 6 * MAX_LINE
"""The most that such a row can take in a copy."""
UNDECODED: Final = "\\udc"
"""In a copy, this begins the escape of a byte that is no text in the file's encoding. Such a byte matters only in a cell that is
used."""
ENCODING_ADVICE: Final = "name its encoding with --encoding, such as cp1252 (western Windows), cp1251, gbk or cp932"
_BLOCK: Final = 1 << 18


def decoded(source: Source, encoding: str | None, watch: Watch) -> Generator[str]:
    """Yield the text in blocks of whole lines, with line feeds as their ends. Without `encoding`, it must be UTF-8, UTF-16 or
    UTF-32. Raises UnreadableTable."""
    encoding = encoding or json.detect_encoding(source.head)
    with source.opened() as stream:
        text = io.TextIOWrapper(stream, encoding, errors="surrogateescape", newline="")
        line, is_from_unix = 1, None
        try:
            while block := text.read(_BLOCK) + text.readline(MAX_LINE):
                if is_from_unix is None:
                    block = block.removeprefix("\ufeff")
                    is_from_unix = "\r" not in block.partition("\n")[0]
                block = _with_line_feeds(block, keep_quoted=is_from_unix)

                line += block.count("\n")
                last_line = block[block.rfind("\n", 0, -1) + 1 :]
                if len(last_line) >= MAX_LINE:
                    where = f"{source.name}, line {line - block.endswith('\n')}"
                    raise UnreadableTable(f"{where}: longer than {MAX_LINE >> 20} MiB")
                watch(source.share_read)
                yield block
        except UnicodeError as error:
            raise UnreadableTable(f"{source.name}, after line {line}: not {encoding} text ({error})", ENCODING_ADVICE) from None
        finally:
            if not stream.closed:
                text.detach()  # or it would close the file


def _with_line_feeds(block: str, *, keep_quoted: bool) -> str:
    """The database wants one kind of line end. `keep_quoted`: a carriage return between quotation marks is a part of its cell."""
    if "\r" not in block:
        return block
    if keep_quoted:
        return re.sub(r'("[^"]*")|\r\n?', lambda found: found[1] or "\n", block)
    return block.replace("\r\n", "\n").replace("\r", "\n")


def write_copy(blocks: Iterable[str], path: Path) -> int:
    """Write a text as UTF-8, and return its number of lines. Raises OSError."""
    lines, last = 0, "\n"
    with path.open("wb") as file:
        for block in filter(None, blocks):
            file.write(block.encode(errors="backslashreplace"))
            lines, last = lines + block.count("\n"), block
    return lines + (not last.endswith("\n"))
