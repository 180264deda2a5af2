"""Reads the TOML and JSON files that people write or edit, within limits, and writes simple TOML.

Every such file is read by `read_toml` or `read_json`. `node.io.schema` converts the result to dataclasses.
"""

from __future__ import annotations

import json
import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from node.io.schema import shown

MAX_TOML_BYTES: Final = 1 << 20
MAX_JSON_BYTES: Final = 16 << 20
"""Most JSON files read here are plans of simulated runs, and have a few KiB."""
MAX_DOTS: Final = 500
"""Maximum number of dots in a line of TOML. Keys with thousands of parts keep the standard library's parser busy for minutes."""
MAX_DEPTH: Final = 24
"""Maximum number of levels of nested lists and objects in JSON. Deeper values could exceed the recursion limit of later code."""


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


def read_json(path: Path) -> Any:
    """Returns the content of a JSON file. Raises ValueError with the reason."""
    return parse_json(read_text(path, MAX_JSON_BYTES))


def read_text(path: Path, limit: int = MAX_TOML_BYTES, *, pipe: bool = False) -> str:
    """Returns the text of a file of at most `limit` bytes. `pipe`: also read from a pipe or a device, although that might never
    end. Raises UnreadableFile."""
    try:
        if not pipe and path.exists() and not path.is_file():
            raise UnreadableFile("not a file")
        with path.open("rb") as file:
            data = file.read(limit + 1)
    except OSError as error:
        kind = MissingFile if isinstance(error, FileNotFoundError) else UnreadableFile
        raise kind((error.strerror or str(error)).lower()) from None
    if len(data) > limit:
        raise UnreadableFile(f"more than {limit:,} bytes")
    try:
        return data.decode("utf-8")
    except UnicodeDecodeError as error:
        raise UnreadableFile(f"not UTF-8 text at byte {error.start}; save it as UTF-8") from None


def parse_toml(text: str) -> dict[str, Any]:
    """Parse TOML text. Raises ValueError with the reason."""
    if any(line.count(".") > MAX_DOTS for line in text.splitlines()):
        raise ValueError("not TOML: nested too deeply")
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise ValueError(f"not TOML: {error}") from None
    except RecursionError:
        raise ValueError("not TOML: nested too deeply") from None
    except ValueError:
        raise ValueError("not TOML: a number in it has too many digits") from None


def parse_json(text: str) -> Any:
    """Parse JSON text. Raises ValueError with the reason, also for duplicate keys and values that are nested too deeply."""
    try:
        found = json.loads(text, object_pairs_hook=_object)
        level = [found]
        for _ in range(MAX_DEPTH):
            level = [inner for outer in level for inner in _inside(outer)]
            if not level:
                return found
    except RecursionError:
        pass
    except ValueError as error:
        raise ValueError(f"the JSON cannot be read: {error}") from None
    raise ValueError(f"the JSON cannot be read: lists and objects are nested more than {MAX_DEPTH} deep")


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for key, value in pairs:
        if key in found:
            raise ValueError(f"the key {shown(key)} appears twice in one object")
        found[key] = value
    return found


def _inside(value: Any) -> list[Any]:
    """Returns the lists and objects directly inside a value."""
    values = value.values() if isinstance(value, dict) else value if isinstance(value, list) else ()
    return [one for one in values if isinstance(one, (dict, list))]


def dump(values: Mapping[str, Any]) -> str:
    """Returns a table as TOML text. It may contain scalars, paths, arrays of these, and one level of tables and arrays of tables.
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
    if isinstance(value, str) or hasattr(value, "__fspath__"):
        text = str(value)
        return '"' + "".join(_ESCAPES.get(c) or (f"\\u{ord(c):04x}" if ord(c) < 32 or ord(c) == 127 else c) for c in text) + '"'
    raise ValueError(f"cannot write {value!r:.60} as TOML")
