"""Reads the TOML and JSON files that people write or edit, within limits, and writes simple TOML.

Every such file is read by `read_toml` or `read_json`. `node.io.schema` converts the result to dataclasses.
The encodings and line ends of usual editors are accepted. The syntax is that of the standards, so that other programs read the
same file; where a word processor or a habit has broken it, the message names the cause.
"""

import codecs
import json
import re
import tomllib
import unicodedata
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from node.io.file_lookup import exists, is_file, with_advice
from node.io.schema import shown

MAX_TOML_BYTES: Final = 1 << 20
MAX_JSON_BYTES: Final = 16 << 20
"""Most JSON files read here are plans of simulated runs, and have a few KiB."""
MAX_DEPTH: Final = 24
"""Maximum number of levels of nested lists and tables. Deeper values could exceed the recursion limit of later code."""
_TOO_DEEP: Final = f"nested too deeply: more than {MAX_DEPTH} deep"

_MARKS: Final = {
    codecs.BOM_UTF32_LE: "UTF-32LE",  # begins like the mark of UTF-16LE
    codecs.BOM_UTF32_BE: "UTF-32BE",
    codecs.BOM_UTF16_LE: "UTF-16LE",
    codecs.BOM_UTF16_BE: "UTF-16BE",
    codecs.BOM_UTF8: "UTF-8",
}
_ZEROS: Final = {"x000": "UTF-32LE", "000x": "UTF-32BE", "x0x0": "UTF-16LE", "0x0x": "UTF-16BE"}
"""Without a byte-order mark, the zeros among the first bytes tell the encoding, because a document begins with ASCII."""
_NO_TEXT: Final = {
    b"PK\x03\x04": "a zip archive or an office document; save it as plain text",
    b"\x1f\x8b": "compressed with gzip; unpack it",
    b"{\\rtf": "rich text (RTF); save it as plain text",
}
_NOT_WESTERN: Final = re.compile(rb"[\x80-\x9f\xa1-\xff]{4}|[\x81\x8d\x8f\x90\x9d]|[\xc2\xc3][\x80-\xbf]|\xe2[\x80-\xbf]{2}")
"""Signs that a text is not Windows-1252: words of another alphabet, bytes that it lacks, and pieces of UTF-8."""
_STRING_OR_COMMENT: Final = re.compile(
    r'"""(?:[^"\\]|\\.|"(?!""))*+"{0,5}|"(?:[^"\\\n]|\\.)*+"?|' r"'{3}(?:[^']|'(?!''))*+'{0,5}|'[^'\n]*+'?|#[^\n]*+", re.DOTALL
)
_DEEP_KEY: Final = re.compile(rf"(?:\.[\w \t-]*+){{{MAX_DEPTH}}}")
_TYPOGRAPHIC: Final = re.compile("[\u2018-\u201f\xab\xbb\u2033\uff02]")


class UnreadableFile(ValueError):
    """A file gives no text. The message says why; it does not name the file."""

    def __init__(self, reason: str) -> None:
        super().__init__(f"cannot be read: {reason}")
        self.reason = reason


class MissingFile(UnreadableFile):
    """There is no such file."""


def read_toml(path: Path, *, pipe: bool = False) -> dict[str, Any]:
    """Returns the content of a TOML file. `pipe`: see `read_text`. Raises ValueError with the reason."""
    return parse_toml(read_text(path, pipe=pipe))


def read_json(path: Path, *, pipe: bool = False) -> Any:
    """Returns the content of a JSON file. `pipe`: see `read_text`. Raises ValueError with the reason."""
    return parse_json(read_text(path, MAX_JSON_BYTES, pipe=pipe))


def read_text(path: Path, limit: int = MAX_TOML_BYTES, *, pipe: bool = False) -> str:
    """Returns the text of a file of at most `limit` bytes. `pipe`: also read from a pipe or a device, although that might never
    end. Raises UnreadableFile."""
    try:
        if not pipe and exists(path) and not is_file(path):
            raise UnreadableFile("not a file")
        with path.open("rb") as file:
            data = file.read(limit + 1)
    except OSError as error:
        kind = MissingFile if isinstance(error, FileNotFoundError) else UnreadableFile
        raise kind(with_advice((error.strerror or str(error)).lower(), error)) from None
    if len(data) > limit:
        raise UnreadableFile(f"more than {limit:,} bytes")
    return decode(data)


def decode(data: bytes) -> str:
    """Returns the text of a file in UTF-8, UTF-16, UTF-32 or Windows-1252, without a byte-order mark and with line feeds at the
    ends of its lines. Raises UnreadableFile."""
    for start, what in _NO_TEXT.items():
        if data.startswith(start):
            raise UnreadableFile(f"it is {what}")
    marked = next((name for mark, name in _MARKS.items() if data.startswith(mark)), None)
    encoding = marked or _ZEROS.get("".join("x" if byte else "0" for byte in data[:4]))
    try:
        text = data.decode(encoding or "UTF-8")
    except UnicodeDecodeError as error:
        if encoding or _NOT_WESTERN.search(data):
            line = data.count(b"\n", 0, error.start) + 1
            raise UnreadableFile(f"not {encoding or 'UTF-8'} text in line {line}; save it with the encoding UTF-8") from None
        text = data.decode("cp1252")
    # Ctrl-Z ends files that `copy` has joined on Windows.
    return text.lstrip("\ufeff").removesuffix("\x1a").replace("\r\n", "\n").replace("\r", "\n")


def parse_toml(text: str) -> dict[str, Any]:
    """Parse TOML text. Raises ValueError with the reason."""
    # For keys with hundreds of parts, the standard library's parser needs minutes and gigabytes.
    if _DEEP_KEY.search(_STRING_OR_COMMENT.sub("x", text)):
        raise ValueError(f"not TOML: {_TOO_DEEP}")
    try:
        found = tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        place = re.search(r"at line (\d+), column (\d+)\)$", str(error))
        line, column = map(int, place.groups()) if place else (text.count("\n") + 1, len(text))
        raise ValueError(f"not TOML: {error}{_cause(text, line, column, _TOML_SLIPS)}") from None
    except RecursionError:
        raise ValueError(f"not TOML: {_TOO_DEEP}") from None
    except ValueError:
        raise ValueError("not TOML: a number in it has too many digits") from None
    if _too_deep(found):
        raise ValueError(f"not TOML: {_TOO_DEEP}")
    return found


def parse_json(text: str) -> Any:
    """Parse JSON text. Raises ValueError with the reason, also for duplicate keys and values that are nested too deeply."""
    try:
        found = json.loads(text, object_pairs_hook=_object)
        if not _too_deep(found):
            return found
        reason = _TOO_DEEP
    except RecursionError:
        reason = _TOO_DEEP
    except json.JSONDecodeError as error:
        if not text.strip():
            reason = "it is empty"
        elif text[error.pos : error.pos + 1] in ("]", "}") and text[: error.pos].rstrip().endswith(","):
            reason = f"{error}; remove the comma before the closing bracket"
        else:
            reason = f"{error}{_cause(text, error.lineno, error.colno, _JSON_SLIPS)}"
    except _Twice as error:
        reason = str(error)
    except ValueError:
        reason = "a number in it has too many digits"
    raise ValueError(f"the JSON cannot be read: {reason}")


_BACKSLASH: Final = r'"[^"]*\\(?:[^"\\/bfnrtu]|u(?![0-9a-fA-F]{4}))'
_FENCE: Final = {"^```": "this is a fence of Markdown; remove it, and the one at the end"}
_TOML_SLIPS: Final = {
    **_FENCE,
    _BACKSLASH + r'|\\"\s*$': "a backslash between double quotation marks begins an escape; in paths write /, elsewhere \\\\",
    r"=\s*(True|TRUE|False|FALSE)\b": "write true and false in lower case",
    r"=\s*-?\d+,\d": "write numbers with a decimal point, and without commas",
    r"(^|\s)//|^\s*;": "comments begin with #",
    r"^\s*\{": "this looks like JSON",
    r"^\s*[\w-]+\s*:": "write = between a key and its value",
    r"=\s*(?!true|false|inf|nan)[A-Za-z/]": "texts need quotation marks",
}
_JSON_SLIPS: Final = {
    **_FENCE,
    _BACKSLASH: "a backslash begins an escape; in paths write /, elsewhere \\\\",
    r"(^|\s)(//|/\*|#)": "JSON has no comments",
    r"(^|[:,\[{])\s*'": "JSON needs double quotation marks",
    r":\s*(True|TRUE|False|FALSE|None|NULL)\b": "write true, false and null in lower case",
    r":\s*-?\d+,\d": "write numbers with a decimal point, and without commas",
}
"""Pattern in the line of a syntax error -> advice."""


def _cause(text: str, number: int, column: int, slips: Mapping[str, str]) -> str:
    """Returns the end of the message about a syntax error: its probable cause, and the line. Both numbers count from 1."""
    line = text.split("\n", number)[number - 1]
    column = min(column, len(line) + 1)
    at = line[column - 1 : column]
    near = line[max(0, column - 50) : column + 20]
    if at and not (" " <= at <= "~" or at.isalnum() or at == "\t" or _TYPOGRAPHIC.match(at)):
        known = {"\xa0": "non-breaking space", "\ufeff": "byte-order mark"}
        name = known[at] if at in known else unicodedata.name(at, "control character")
        advice = f"there is a {name.lower()} (U+{ord(at):04X}); remove it, or type the plain character"
    elif _TYPOGRAPHIC.search(near):
        advice = 'typographic quotation marks do not enclose a text; type straight ones (")'
    else:
        advice = next((message for pattern, message in slips.items() if re.search(pattern, near)), "")
    place = f", near {shown(near.strip())}" if near.strip() else ""
    return f"{place}: {advice}" if advice else place


def _too_deep(value: Any) -> bool:
    level = [value]
    for _ in range(MAX_DEPTH):
        level = [inner for outer in level for inner in _inside(outer)]
    return bool(level)


class _Twice(ValueError):
    """An object has a key twice."""


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for key, value in pairs:
        if key in found:
            raise _Twice(f"the key {shown(key)} appears twice in one object")
        found[key] = value
    return found


def _inside(value: Any) -> list[Any]:
    """Returns the lists and objects directly inside a value."""
    if not isinstance(value, (dict, list)):
        return []
    values = value.values() if isinstance(value, dict) else value
    return [one for one in values if isinstance(one, (dict, list))]


def dump(values: Mapping[str, Any]) -> str:
    """Returns a table as TOML text. It may contain scalars, paths, arrays of these, tables, and one level of arrays of tables.
    Keys whose value is None are left out. Raises ValueError for other values, such as dates or NaN."""
    lines: list[str] = []
    tables: list[tuple[str, Mapping[str, Any]]] = []
    for key, value in values.items():
        if isinstance(value, Mapping):
            tables.append((f"[{_key(key)}]", value))
        elif isinstance(value, list | tuple) and value and all(isinstance(item, Mapping) for item in value):
            tables.extend((f"[[{_key(key)}]]", item) for item in value)
        elif value is not None:
            lines.append(f"{_key(key)} = {_scalar(value)}")
    for header, table in tables:
        lines += ["", header]
        lines += [f"{_key(key)} = {_scalar(value)}" for key, value in table.items() if value is not None]
    return "\n".join(lines).lstrip("\n") + "\n"


def _key(key: str) -> str:
    plain = key and key.isascii() and key.replace("_", "").replace("-", "").isalnum()
    return key if plain else _scalar(key)


_ESCAPES = {'"': '\\"', "\\": "\\\\", "\b": "\\b", "\t": "\\t", "\n": "\\n", "\f": "\\f", "\r": "\\r"}


def _scalar(value: Any) -> str:
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, int):
        return str(value)
    if isinstance(value, float) and value == value and value not in (float("inf"), float("-inf")):
        return repr(value)
    if isinstance(value, list | tuple) and not any(isinstance(item, Mapping) for item in value):
        return "[" + ", ".join(map(_scalar, value)) + "]"
    if isinstance(value, Mapping):
        return "{ " + ", ".join(f"{_key(key)} = {_scalar(item)}" for key, item in value.items() if item is not None) + " }"
    if isinstance(value, str) or hasattr(value, "__fspath__"):
        text = str(value)
        return '"' + "".join(_ESCAPES.get(c) or (f"\\u{ord(c):04x}" if ord(c) < 32 or ord(c) == 127 else c) for c in text) + '"'
    raise ValueError(f"cannot write {value!r:.60} as TOML")
