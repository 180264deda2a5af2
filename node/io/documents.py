"""Reads the TOML and JSON files that people write or edit, within limits, and writes TOML.

Every such file is read by `read_toml` or `read_json`. `node.io.schema` converts the result to dataclasses.
Encodings and syntax are those of the standards, so that other programs read the same file; where an editor or a habit has
broken them, the message names the cause.
"""

import io
import json
import os
import re
import tomllib
import unicodedata
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

lazy import tomli_w

from node.io.file_lookup import exists, is_file, with_advice
from node.io.schema import shown

MAX_TOML_BYTES: Final = 1 << 20
MAX_JSON_BYTES: Final = 16 << 20
"""Most JSON files read here are plans of simulated runs, and have a few KiB."""
MAX_DEPTH: Final = 24
"""Maximum number of levels of nested lists and tables. Deeper values could exceed the recursion limit of later code."""
_TOO_DEEP: Final = f"nested too deeply: more than {MAX_DEPTH} deep"

_SAVE_AS_UTF_8: Final = "save it with the encoding UTF-8"
_NO_TEXT: Final = {
    b"PK\x03\x04": "a zip archive or an office document; save it as plain text",
    b"\x1f\x8b": "compressed with gzip; unpack it",
    b"{\\rtf": "rich text (RTF); save it as plain text",
}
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
    """Returns the content of a TOML file. `pipe`: see `read_bytes`. Raises ValueError with the reason."""
    return parse_toml(read_text(path, pipe=pipe))


def read_json(path: Path, *, pipe: bool = False) -> Any:
    """Returns the content of a JSON file. `pipe`: see `read_bytes`. Raises ValueError with the reason."""
    return parse_json(read_bytes(path, MAX_JSON_BYTES, pipe=pipe))


def read_text(path: Path, *, pipe: bool = False) -> str:
    """Returns the text of a file in UTF-8, without a byte-order mark and with line feeds at the ends of its lines. `pipe`: see
    `read_bytes`. Raises UnreadableFile."""
    data = read_bytes(path, MAX_TOML_BYTES, pipe=pipe)
    if b"\0" in data:  # without a byte-order mark, these encodings can be valid UTF-8
        raise UnreadableFile(f"it is UTF-16, UTF-32 or no text at all; {_SAVE_AS_UTF_8}")
    try:
        return io.TextIOWrapper(io.BytesIO(data), "utf-8-sig").read()
    except UnicodeDecodeError as error:
        raise _undecodable(error) from None


def read_bytes(path: Path, limit: int, *, pipe: bool = False) -> bytes:
    """Returns the content of a text file of at most `limit` bytes. `pipe`: also read from a pipe or a device, although that might
    never end. Raises UnreadableFile."""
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
    for start, what in _NO_TEXT.items():
        if data.startswith(start):
            raise UnreadableFile(f"it is {what}")
    return data


def _undecodable(error: UnicodeDecodeError) -> UnreadableFile:
    line = error.object.count(b"\n", 0, error.start) + 1
    return UnreadableFile(f"not {error.encoding.upper()} text in line {line}; {_SAVE_AS_UTF_8}")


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


def parse_json(content: str | bytes) -> Any:
    """Parse JSON. Raises ValueError with the reason, also for duplicate keys and values that are nested too deeply."""
    try:
        found = json.loads(content, object_pairs_hook=_object)
        if not _too_deep(found):
            return found
        reason = _TOO_DEEP
    except RecursionError:
        reason = _TOO_DEEP
    except UnicodeDecodeError as error:
        raise _undecodable(error) from None
    except json.JSONDecodeError as error:
        text = error.doc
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
        level = [*_inside(outer) for outer in level]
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
    """Returns a table as TOML text. Paths become texts, and keys whose value is None are left out. Raises ValueError for a value
    that TOML cannot hold."""
    values = _plain(values)
    sections = {key: value for key, value in values.items() if isinstance(value, dict) or _is_list_of_tables(value)}
    try:
        parts = [tomli_w.dumps({key: value for key, value in values.items() if key not in sections})]
        for key, section in sections.items():
            if isinstance(section, dict):
                parts.append(tomli_w.dumps({key: section}))
            else:
                parts += [_repeated_table(key, table) for table in section]
    except TypeError as error:
        raise ValueError(f"cannot write this as TOML: {error}") from None
    return "\n".join(filter(None, parts))


def _plain(value: Any) -> Any:
    if isinstance(value, Mapping):
        return {key: _plain(item) for key, item in value.items() if item is not None}
    if isinstance(value, list | tuple):
        return [_plain(item) for item in value]
    return os.fspath(value) if isinstance(value, os.PathLike) else value


def _is_list_of_tables(value: Any) -> bool:
    return isinstance(value, list) and bool(value) and all(isinstance(item, dict) for item in value)


def _repeated_table(key: str, table: dict[str, Any]) -> str:
    """Returns a table under the header `[[key]]`. tomli-w would write short tables as `key = [{...}]`. But the manual and our
    messages speak of `[[members]]` and `[[faults]]`, and a user could not append such a table to the other form."""
    header = tomli_w.dumps({key: {}})
    return f"[{header.strip()}]\n" + tomli_w.dumps({key: table}).removeprefix(header)
