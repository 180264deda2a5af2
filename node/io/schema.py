"""Converts the parsed content of a TOML or JSON file (`node.io.documents`) to dataclasses, and explains every mistake in it.

The fields of a dataclass are the keys of a table. A field's type says what its value may be, including its bounds:

    @dataclass(frozen=True)
    class Timing:
        heartbeat_ms: Annotated[int, Whole(1, 60_000)] = 50

`Reader` knows bool, int, float, str, Path, Any, `X | None`, `tuple[X, ...]`, `dict[str, X]` and dataclasses. `Annotated` replaces
the check of a type by a `Check`, by `ParsedText` or by `Keys`. The field of a key such as `from` is called `from_`.
"""

import dataclasses
import difflib
import os
import re
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Union, get_args, get_origin, get_type_hints

MAX_SHOWN: Final = 80
"""Maximum number of characters of a wrong value in an error message."""
MAX_SUMMARISED: Final = 5
"""Maximum number of problems in `Reader.summary`."""


# ---------------------------------------------------------------------------------------------------------------- messages


def shown(value: Any) -> str:
    """Returns a wrong value as text for an error message, shortened if necessary."""
    try:
        text = repr(value)
    except ValueError, RecursionError:
        # `repr` fails for numbers with thousands of digits and for very deep nesting.
        return "a value that cannot be shown"
    return text if len(text) <= MAX_SHOWN else f"{text[: MAX_SHOWN - 3]}..."


def suggest(word: str, known: Collection[str], otherwise: str = "") -> str:
    """Returns the end of an error message about an unknown name: a suggestion if a known name is similar. If none is, returns
    `otherwise`, or the list of all known names if `otherwise` is empty."""
    return _similar(word, known).rstrip() or otherwise or f"known: {', '.join(known)}"


def _similar(word: str, known: Collection[str]) -> str:
    near = difflib.get_close_matches(word[:MAX_SHOWN], known, 1)
    return f"did you mean {near[0]!r}? " if near else ""


def must_be(allowed: str, value: Any) -> str:
    """Returns what a `Check` says about a wrong value."""
    if value is None:
        written = "null"
    elif type(value) is bool:
        written = str(value).lower()
    else:
        written = shown(value)
    return f"is {written}; it must be {allowed}"


# ------------------------------------------------------------------------------------------------------------------ checks

Check = Callable[[Any], str]
"""Returns what is wrong with a value and what is allowed, or an empty string if it is valid."""


@dataclass(slots=True, frozen=True)
class Number:
    """The check for a number from `low` to `high`. Booleans and `nan` are rejected."""

    low: float
    high: float

    def __str__(self) -> str:
        return " to ".join(str(int(end) if end == int(end) else end) for end in (self.low, self.high))

    def __call__(self, value: Any) -> str:
        if type(value) not in (int, float):
            return must_be(f"a number from {self}", value)
        return "" if self.low <= value <= self.high else must_be(f"from {self}", value)


class Whole(Number):
    """The check for an integer from `low` to `high`."""

    def __call__(self, value: Any) -> str:
        return super().__call__(value) if type(value) is int else must_be(f"an integer from {self}", value)


SHARE: Final = Number(0, 1)


def flag(value: Any) -> str:
    """Checks that a value is `true` or `false`."""
    return "" if type(value) is bool else must_be("true or false", value)


def word(value: Any) -> str:
    """Checks that a value is a text that is not blank."""
    return "" if type(value) is str and value.strip() else must_be("a non-empty string", value)


def texts(value: Any) -> str:
    """Checks that a value is a list of texts that are not blank. The list may be empty."""
    good = isinstance(value, list | tuple) and not any(map(word, value))
    return "" if good else must_be("a list of non-empty strings", value)


def pair(low: int, high: int) -> Check:
    """Returns a check for two integers from `low` to `high`, the lower one first."""
    each = Whole(low, high)

    def check(value: Any) -> str:
        good = isinstance(value, list | tuple) and len(value) == 2 and not any(map(each, value)) and value[0] <= value[1]
        return "" if good else must_be(f"a pair of integers from {each}, the lower one first", value)

    return check


def one_of(*allowed: str) -> Check:
    """Returns a check for one of the given texts."""
    choices = " or ".join(map(repr, allowed))

    def check(value: Any) -> str:
        if type(value) is not str:
            return must_be(choices, value)
        return "" if value in allowed else f"{shown(value)} is not known; {_similar(value, allowed)}it must be {choices}"

    return check


def text_of_form(accepts: Callable[[str], object], form: str) -> Check:
    """Returns a check for a text for which `accepts` is true. `form` describes such texts."""

    def check(value: Any) -> str:
        if type(value) is not str:
            return word(value)
        return "" if accepts(value) else f"{shown(value)} is invalid; it must be {form}"

    return check


@dataclass(slots=True, frozen=True)
class ParsedText:
    """The file has a text, and the field has what `parse` makes of it. `parse` raises ValueError with the reason."""

    parse: Callable[[str], Any]


@dataclass(slots=True, frozen=True, eq=False)
class Keys:
    """The field is a dictionary with some of these keys, each with its check."""

    checks: Mapping[str, Check]


Share = Annotated[float, SHARE]
Word = Annotated[str, word]


@cache
def _types(kind: type) -> dict[str, Any]:
    return get_type_hints(kind, include_extras=True)


def bounds(kind: type) -> dict[str, Number]:
    """Returns the numeric fields of a dataclass with their bounds."""
    found = {name: get_args(_without_none(hint))[1:] for name, hint in _types(kind).items()}
    return {name: extras[0] for name, extras in found.items() if extras and isinstance(extras[0], Number)}


def _without_none(hint: Any) -> Any:
    if get_origin(hint) not in (Union, UnionType):
        return hint
    (other,) = (one for one in get_args(hint) if one is not NoneType)
    return other


# ------------------------------------------------------------------------------------------------------------------ reader

_BY_TYPE: Final[Mapping[Any, Check]] = {
    bool: flag,
    int: lambda value: "" if type(value) is int else must_be("an integer", value),
    float: lambda value: "" if type(value) in (int, float) else must_be("a number", value),
    str: lambda value: "" if type(value) is str else must_be("a string", value),
    Any: lambda value: "",
}
_PLAIN_KEY: Final = re.compile(r"[\w -]{1,80}")


class Reader:
    """Reads the content of one file, and collects all its `problems`, each as `timing.heartbeat_ms: what is wrong`.

    It goes on after a problem, so that its caller can check the rest: a field whose value is invalid or missing gets its default,
    or None if it has none. So ask `valid` before using a required field, and use nothing if there are problems in the end."""

    def __init__(self, base: Path = Path(), *, json: bool = False) -> None:
        """`base`: the folder at which relative paths start. `json`: the file is JSON. Its lists are counted from 0, as JSON tools
        do, and the tables of a TOML file from 1."""
        self.problems: list[str] = []
        self._base = base
        self._json = json
        self._invalid: set[str] = set()

    def problem(self, key: str, text: str) -> None:
        """Record a problem. `key`: its full name, as in `members[2].id`."""
        self._invalid.add(key)
        self.problems.append(f"{key}: {text}" if key else text)

    def check(self, check: Check, value: Any, key: str) -> bool:
        """Returns whether a value passes a check. Records the problem if not."""
        if wrong := check(value):
            self.problem(key, wrong)
        return not wrong

    def valid(self, *keys: str) -> bool:
        """Whether none of these keys has a problem. The keys inside them may have."""
        return self._invalid.isdisjoint(keys)

    def summary(self) -> str:
        """Returns the first problems in one line."""
        more = len(self.problems) - MAX_SUMMARISED
        return "; ".join(self.problems[:MAX_SUMMARISED]) + (f"; and {more} more" if more > 0 else "")

    def read[T](
        self,
        kind: type[T],
        values: Mapping[str, Any],
        key: str = "",
        *,
        given: Mapping[str, Any] = frozendict(),
        apart: Collection[str] = (),
    ) -> T:
        """Returns the dataclass `kind`, made from a table. `key`: the full name of the table. `given`: the values of fields that
        are not read from it. `apart`: further keys that it may have, which the caller reads."""
        dataclass_: Any = kind
        fields = {item.name.removesuffix("_"): item for item in dataclasses.fields(dataclass_)}
        made = dict(given)
        types = {name: _types(dataclass_)[item.name] for name, item in fields.items() if name not in made}
        found = self._table(types | dict.fromkeys(apart, Any), values, key)
        for name, hint in types.items():
            item = fields[name]
            if name in found or item.default is item.default_factory is dataclasses.MISSING:
                made[item.name] = found.get(name)
                if name not in values:
                    inner = _inside(key, name)
                    table = dataclasses.is_dataclass(hint) and not self._json
                    self.problem(inner, f"is missing; add a table [{inner}]" if table else "is missing")
        return kind(**made)

    def value(self, hint: Any, value: Any, key: str) -> Any:
        """Returns a value, converted to the type `hint`. Returns None after a problem with `key`."""
        if (inner := _without_none(hint)) is not hint:
            return None if value is None else self.value(inner, value, key)
        origin, arguments = get_origin(hint), get_args(hint)
        if origin is Annotated:
            return self._annotated(arguments[1], value, key)
        if origin is tuple:
            return self._list(arguments[0], value, key)
        if hint is Path:
            return self._base / value if self.check(self._path, value, key) else None
        if hint in _BY_TYPE:
            return value if self.check(_BY_TYPE[hint], value, key) else None
        if not self._is_table(value, key):
            return None
        if origin is dict:
            return self._table(dict.fromkeys(value, arguments[1]), value, key)
        return self.read(hint, value, key)

    def _path(self, value: Any) -> str:
        """Checks a path. One that was written as on Windows would name another file here."""
        if wrong := word(value):
            return wrong
        if re.search(r"[\x00-\x1f]", value):
            return f"{shown(value)} has a control character, because a backslash begins an escape; write / between folders"
        try:
            os.fsencode(value)
        except UnicodeEncodeError:
            return f"{shown(value)} has characters that file names cannot have in this locale; set LC_ALL=C.UTF-8"
        path = self._base / value
        if "\\" in value and any("\\" in part.name and not os.path.lexists(part) for part in (path, *path.parents)):
            return f"{shown(value)} has a backslash; write / between folders"
        return ""

    def _annotated(self, how: Check | ParsedText | Keys, value: Any, key: str) -> Any:
        if isinstance(how, Keys):
            types = {name: Annotated[Any, check] for name, check in how.checks.items()}
            return self._table(types, value, key) if self._is_table(value, key) else None
        if not isinstance(how, ParsedText):
            if not self.check(how, value, key):
                return None
            return tuple(value) if isinstance(value, list) else value
        try:
            return how.parse(value) if self.check(word, value, key) else None
        except ValueError as error:
            self.problem(key, str(error))
            return None

    def _list(self, hint: Any, value: Any, key: str) -> tuple[Any, ...] | None:
        tables = dataclasses.is_dataclass(hint)
        if isinstance(value, list) and (not tables or all(isinstance(item, dict) for item in value)):
            items = {f"{key}[{place}]": item for place, item in enumerate(value, 0 if self._json else 1)}
            found = tuple(self.value(hint, item, name) for name, item in items.items())
            if self.valid(*items):
                return found
            self._invalid.add(key)  # so that no caller gets a list with None in it
            return None
        if not tables:
            allowed = "a list"
        elif self._json:
            allowed = "a list of objects"
        else:
            allowed = f"tables written as [[{key}]]"
        self.problem(key, must_be(allowed, value))
        return None

    def _is_table(self, value: Any, key: str) -> bool:
        if not isinstance(value, dict):
            self.problem(key, must_be("an object" if self._json else f"a table [{key}]", value))
        return isinstance(value, dict)

    def _table(self, types: Mapping[str, Any], values: Mapping[str, Any], key: str) -> dict[str, Any]:
        """Returns the valid values of a table. `types`: the type of each key that it may have."""
        found = {}
        for name, value in values.items():
            inner = _inside(key, name)
            if name not in types:
                self.problem(inner, f"is not a known key; {_similar(name, types)}known here: {', '.join(types)}")
                continue
            converted = self.value(types[name], value, inner)
            if self.valid(inner):
                found[name] = converted
        return found


def _inside(table: str, name: str) -> str:
    """Returns the full name of a key, fit for one line of a message."""
    name = name if _PLAIN_KEY.fullmatch(name) else shown(name)
    return f"{table}.{name}" if table else name
