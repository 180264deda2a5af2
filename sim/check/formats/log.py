"""Reads the events that Jepsen writes as `PROCESS :TYPE :FUNCTION VALUE`: in jepsen.log, on the console, and in history.txt."""

import json
import re
from collections.abc import Container, Hashable, Iterator
from typing import Any, Final

from sim.check.formats.edn import TOO_LONG, EdnError, Keyword, read_first
from sim.check.formats.events import INFO, INVOKE, MISSING, OK, TYPES, Event, FormatError, is_nemesis, plain_name

_LOGGER: Final = re.compile(r"jepsen\.(?:util|print)(?::?[ \t]+(?:-[ \t]+)?|:?$)", re.M)
"""What stands before an event in a log. The layouts differ in the sign after the logger's name."""
_JSON_LOG: Final = re.compile(r'\s*+\{[^\n]*"logger_name"\s*:')
_BARE: Final = re.compile(r"^[ \t]*+\S++[ \t]++:(?:invoke|ok|fail|info)[ \t]++\S", re.M | re.I)
"""A line of history.txt."""
_STRAY: Final = re.compile(r"\d[ \t]++:(?:invoke|ok|fail|info)[ \t]++:\w")
"""An event in a line of another layout."""
_DAMAGED: Final = re.compile(r"(?:\d++[\s,]++:?|:)(?:invoke|ok|fail|info)\b", re.I)
"""An event without its process, or with other signs."""
_EVENT: Final = re.compile(r"(?P<process>\S++)\s++:(?P<type>[\w-]++)\s++(?P<f>[:\"]\S++)(?:\s++(?P<value>.*))?\Z", re.S)
_INTEGER: Final = re.compile(r"-?[0-9]++\Z")
_EVENT_START: Final = re.compile(r"(?P<process>\S++)(?:\s++:(?P<type>[^\s:]*+)(?P<more>\s.*)?)?\Z", re.S)
"""Matches text that may be the beginning of an event."""
_LINE_CUT_OFF: Final = re.compile(r"jepsen\.(?:ut?|uti|pr?|prin?)\Z")
"""Matches the end of a line that was cut off in the logger's name."""
_STAMP: Final = re.compile(r"\d{4}-\d\d-\d\d[ T]\d\d:\d\d:\d\d(?:[.,]\d+)?(?:Z|[+-]\d\d:?\d\d)?")
_COLOUR: Final = re.compile(r"\x1b\[[0-9;]*+m")


def is_log(text: str) -> bool:
    """Return True if the text has a line of one of the layouts."""
    return any(pattern.search(_COLOUR.sub("", text)) for pattern in (_LOGGER, _BARE))


def is_json_log(text: str) -> bool:
    """Return True if the text is a log that Jepsen wrote with `--logging-json`."""
    return _JSON_LOG.match(text, 0, 1 << 20) is not None


def read_log(text: str, source: str) -> tuple[list[Event], int]:
    """Return the events and the number of other lines. Raises FormatError."""
    text = _COLOUR.sub("", text)
    bare = _BARE.match(text.lstrip()[:1000]) is not None or not (is_json_log(text) or _LOGGER.search(text))
    events: list[Event] = []
    others = 0
    processes: dict[str, Hashable] = {}
    keywords: set[Any] = set()
    """Those that were written or expected. Any other keyword in an answer is the name of an error."""
    free_text = True
    """Whether history.txt may have a line without an event here: at its top, and where the message of an error goes on."""
    for number, line, last in _lines(text, source):
        logger = None if bare else _LOGGER.search(line)
        if bare:
            rest = line.strip()
        elif logger:
            rest = line[logger.end() :].strip()
        else:
            rest = ""
        where = f"{source}:{number}"
        event = _EVENT.match(rest)
        name, kind, f, written = event.groups() if event is not None else (None, "", "", None)
        kind = plain_name(kind)
        if rest and is_nemesis(rest.split(None, 1)[0]):
            events.append(Event(number, None, INFO, "", None))
            free_text = True
        elif name is not None and (kind in TYPES or _is_process(name, processes)):
            if kind not in TYPES:
                raise FormatError(f"{where}: unknown type :{kind:.60}; known are :{', :'.join(TYPES)}")
            if name not in processes:
                processes[name] = _process(name, where)
            # The value of :fail and :info is not used, and may be any text.
            value = _value(written, number, where) if written and kind in (INVOKE, OK) else MISSING
            if kind == INVOKE:
                keywords.update(each for each in (value if type(value) is tuple else (value,)) if type(each) is Keyword)
            elif type(value) is Keyword and value not in keywords:
                raise FormatError(f"{where}: an answer of :ok has the keyword {value!r:.60}, which nobody wrote; is it an error?")
            free_text = kind not in (INVOKE, OK) or "\t" in (written or "")
            stamp = _STAMP.search(line, 0, logger.start()) if logger else None
            events.append(Event(number, processes[name], kind, plain_name(f), value, time=stamp[0] if stamp else None))
        elif line.strip():
            unexpected = (bare and not free_text and rest[0] not in ";#") or _DAMAGED.match(rest)
            cut = _is_cut(rest, processes, last) if bare or logger else last and _LINE_CUT_OFF.search(line)
            if unexpected or cut or _STRAY.search(line):
                hint = "; the last line is cut off: is the file complete? If not, remove that line" if last and cut else ""
                raise FormatError(
                    f"{where}: expected PROCESS :TYPE :FUNCTION VALUE{'' if bare else ' after jepsen.print or jepsen.util'}, "
                    f"got {(rest or line)[:120]!r}{hint}"
                )
            others += 1
    return events, others


def _lines(text: str, source: str) -> Iterator[tuple[int, str, bool]]:
    """Yield the lines with their numbers, and whether the line lacks its end. Those of a log in JSON get the usual layout."""
    as_json = is_json_log(text)
    # `str.splitlines` would also split at form feeds and U+2028, which may occur inside a string.
    lines = text.split("\n")
    for number, line in enumerate(lines, 1):
        if as_json and line.strip():
            try:
                row = json.loads(line)
                line = f"{row.get('@timestamp')} {row['logger_name']}: {row['message']}"
            except ValueError, RecursionError, KeyError, AttributeError:
                raise FormatError(
                    f"{source}:{number}: expected a JSON object with logger_name and message; is the line cut off?"
                ) from None
        yield number, line.removeprefix("\ufeff"), number == len(lines) and not as_json


def _is_process(name: str, processes: Container[str]) -> bool:
    """Return True if this is the name of a client process: a number, or a name that an earlier event had."""
    return name in processes or _INTEGER.match(name) is not None


def _is_cut(rest: str, processes: Container[str], last: bool) -> bool:
    """Return True if this log message looks like an incomplete event. `last`: the line has no newline, so it may be cut
    anywhere."""
    head = _EVENT_START.match(rest)
    if head is None or rest == "-":
        return last and rest in ("", "-")
    known = _is_process(head["process"], processes)
    if head["type"] is None:
        return last and known
    if known or head["type"] in TYPES:
        return True
    return last and head["more"] is None and any(kind.startswith(head["type"]) for kind in TYPES)


def _process(name: str, where: str) -> Hashable:
    if not _INTEGER.match(name):
        return Keyword(name[1:]) if name[0] == ":" and len(name) > 1 else name
    try:
        return int(name)
    except ValueError:
        raise FormatError(f"{where}: the process number is invalid: {TOO_LONG}") from None


def _value(written: str, number: int, where: str) -> Any:
    try:
        value, rest = read_first(written, number)
    except EdnError as error:
        raise FormatError(f"{where}: {error} in the value {written[:60]!r}") from None
    # After a tab, Jepsen writes the field :error, which any event may have.
    if rest.lstrip(" ,")[:1] not in ("", "\t", ";"):
        raise FormatError(f"{where}: one value is expected, got {written[:60]!r}; write several in brackets")
    return value
