"""Reads history files: Jepsen logs, the EDN histories of Knossos and Porcupine, JSON lines, and this project's own format."""

import json
import re
from collections.abc import Iterator
from itertools import chain
from os import PathLike
from pathlib import Path
from typing import Any, Final

from sim.check.formats.edn import DEPTH, MAX_VALUE, TOO_LARGE, TOO_LONG, EdnError, read_records, real
from sim.check.formats.events import FormatError, LoadedHistory, fields, pair
from sim.check.formats.files import read_file
from sim.check.formats.log import is_json_log, is_log, read_log
from sim.check.formats.own import from_rows

FORMATS: Final = ("jepsen-log", "edn", "jsonl")
ORDERS: Final = ("lines", "time")
MAX_LINE_BYTES: Final = 64 << 20
"""Maximum bytes of a line. A whole history may be one line."""

_COMMENTS: Final = re.compile(r"\s*+(?:;[^\n]*+\s*+)*+")
_JSON: Final = re.compile(r'[\[\s]*+\{\s*+"')
_EDN: Final = re.compile(r"[\[(]?\s*+(?:\^|(?:#[\w.:/-]++\s*+)?\{\s*+:)")
_INSTEAD: Final = "give the file history.edn, history.txt or jepsen.log of the same folder"


def load(
    data: bytes | str | PathLike[str], model: str, source: str = "history", form: str | None = None, *, order: str | None = None
) -> LoadedHistory:
    """Read a history from a file's bytes, or from the file at a path.

    `model`: the data type that the clients used, such as `kv`. `form` is one of `FORMATS`; None detects the format. `source` is
    the file name for error messages. `order`, one of `ORDERS`, says what the order of events is; with None it is that of the
    lines, and `LoadedHistory.by_time` is set if the times contradict it. Raises FormatError, which names the file, the line, the
    problem and how to fix it.
    """
    if order is not None and order not in ORDERS:
        raise FormatError(f"unknown order {order!r}; known are {', '.join(ORDERS)}")
    if isinstance(data, str | PathLike):
        data, name = read_file(Path(data))
        source = name if source == "history" else source
    text = _decoded(data, source)
    form = form or detect(text, source)
    other_lines = 0
    unused: set[str] = set()
    if form == "jepsen-log":
        events, other_lines = read_log(text, source)
    elif form == "edn":
        events = [fields(pairs, line, source, unused) for line, pairs in _edn_records(text, source)]
    elif form == "jsonl":
        objects = _json_objects(text, source)
        first = [found] if (found := next(objects, None)) else []
        if first and {"op", "client"} <= first[0][1].keys() and "process" not in first[0][1]:
            return from_rows([(line, dict(row)) for line, row in chain(first, objects)], model, source)
        events = [fields(row.pairs, line, source, unused) for line, row in chain(first, objects)]
    else:
        raise FormatError(f"unknown format {form!r}; known are {', '.join(FORMATS)}")
    loaded = pair(events, model, source, form, order)
    loaded.other_lines, loaded.other_fields = other_lines, sorted(unused)
    return loaded


def _decoded(data: bytes, source: str) -> str:
    """Return the text, with line feeds as its line ends."""
    head = data[:4096]
    if head.startswith(b"JEPSEN\0"):
        raise FormatError(f"{source}: this is Jepsen's binary file test.jepsen; {_INSTEAD}")
    if len(re.findall(rb"[\0-\x08\x0e-\x1a]", head)) > len(head) // 50:
        raise FormatError(
            f"{source}: this is binary data or UTF-16, not UTF-8 text; if it is text, save it with the encoding UTF-8; if it is "
            f"a file of Jepsen, such as test.fressian, {_INSTEAD}"
        )
    start = 0
    while len(data) - start > MAX_LINE_BYTES:
        end = max(data.rfind(b"\n", start, start + MAX_LINE_BYTES + 1), data.rfind(b"\r", start, start + MAX_LINE_BYTES + 1))
        if end < 0:
            line = data.count(b"\n", 0, start) + 1
            raise FormatError(
                f"{source}:{line}: the line is longer than {MAX_LINE_BYTES >> 20} MiB; write each event on its own line"
            )
        start = end + 1
    # Values are only compared with each other, so the bytes of an older encoding can stay as they are.
    text = data.decode("utf-8-sig", "surrogateescape")
    # Ctrl-Z ends files that `copy` has joined on Windows.
    return text.replace("\r\n", "\n").replace("\r", "\n").removesuffix("\x1a")


def detect(text: str, source: str) -> str:
    """Detect the format. Raises FormatError if it is unknown."""
    start = _after(_COMMENTS, text, 0)
    if start == len(text):
        raise FormatError(f"{source}: is empty; a history has at least one operation")
    if _JSON.match(text, start):
        return "jepsen-log" if is_json_log(text) else "jsonl"
    if not _EDN.match(text, start) and is_log(text):
        return "jepsen-log"
    if text[start] in "[({#^":
        return "edn"
    first = text[start : start + 60].partition("\n")[0]
    raise FormatError(f"{source}: unknown format; give --format {'|'.join(FORMATS)} (the first line with text is {first!r})")


def _edn_records(text: str, source: str) -> Iterator[tuple[int, list[tuple[Any, Any]]]]:
    try:
        for line, value in read_records(text):
            if type(value) is not list:
                raise FormatError(f"{source}:{line}: expected a map {{:process ... :type ...}}, got {value!r:.60}")
            yield line, value
    except EdnError as error:
        raise FormatError(f"{source}:{error.line}: {error}") from None


class _Object(dict[str, Any]):
    """A JSON object. `pairs` also has the fields that occur twice."""

    __slots__ = ("pairs",)

    def __init__(self, pairs: list[tuple[str, Any]]) -> None:
        super().__init__(pairs)
        self.pairs = pairs


_decoder: Final = json.JSONDecoder(parse_float=real, object_pairs_hook=_Object)
_SPACE: Final = re.compile(r"[\s\ufeff]*+")


def _json_objects(text: str, source: str) -> Iterator[tuple[int, _Object]]:
    """Yield objects that follow each other or stand in one array, each with the line on which it begins."""
    at = _after(_SPACE, text, 0)
    array = text.startswith("[", at)
    at = _after(_SPACE, text, at + array)
    line = 1 + text.count("\n", 0, at)
    more = not text.startswith("]", at) if array else at < len(text)
    while more:
        try:
            value, end = _decoder.raw_decode(text, at)
            if end - at > MAX_VALUE:
                raise OverflowError(TOO_LARGE)
            _check_depth(value, text.count("[", at, end) + text.count("{", at, end))
        except (ValueError, OverflowError, RecursionError) as error:
            # Of an object that is cut off, the decoder notices nothing before the next line.
            raise _json_error(error, source, getattr(error, "lineno", line) if array else line) from None
        if type(value) is not _Object:
            raise FormatError(f"{source}:{line}: expected an object, got {value!r:.60}")
        yield line, value
        end = _after(_SPACE, text, end)
        comma = text.startswith(",", end)
        end = _after(_SPACE, text, end + comma)
        line += text.count("\n", at, end)
        at = end
        more = comma and not text.startswith("]", at) if array else at < len(text)
    if array and not text.startswith("]", at):
        raise FormatError(f"{source}:{line}: not valid JSON: the array is not closed here; is the file cut off?")
    if array and _after(_SPACE, text, at + 1) < len(text):
        raise FormatError(f"{source}:{line}: not valid JSON: there is text after the array")


def _after(pattern: re.Pattern[str], text: str, at: int) -> int:
    """Return the position after what `pattern` matches at `at`."""
    match = pattern.match(text, at)
    return match.end() if match else at


def _json_error(error: Exception, source: str, line: int) -> FormatError:
    if isinstance(error, json.JSONDecodeError):
        text = f"{error.msg} (line {error.lineno}, column {error.colno})"
    elif isinstance(error, RecursionError):
        text = f"nested deeper than {DEPTH}"
    else:
        text = str(error) if isinstance(error, OverflowError) else TOO_LONG
    return FormatError(f"{source}:{line}: not valid JSON: {text}")


def _check_depth(value: Any, opened: int) -> None:
    """Raise RecursionError if a value is nested too deeply. `opened`: an upper bound for the number of its collections."""
    if opened <= DEPTH:
        return
    level = [value] if type(value) in (_Object, list) else []
    for _ in range(DEPTH):
        level = [
            each
            for collection in level
            for each in ([value for _, value in collection.pairs] if type(collection) is _Object else collection)
            if type(each) in (_Object, list)
        ]
    if level:
        raise RecursionError
