"""A reader for EDN (Clojure's data notation), and for what Clojure prints beyond it. Errors name the line.

Lists and vectors become tuples, sets become `Set`, keywords `Keyword` and exact decimals (`1.5M`) `Exact`. Tags and metadata are
dropped, because histories do not need them.

Clojure prints much that it cannot read again, such as Java objects and keywords with spaces. As long as brackets and quotation
marks match, such text becomes an `Unreadable`, which is an error only in a field that the check needs.
"""

import re
import sys
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from decimal import Decimal, DecimalException
from typing import Any, Final


class EdnError(ValueError):
    """The text is not valid EDN. `line` counts from 1."""

    def __init__(self, line: int, text: str) -> None:
        super().__init__(text)
        self.line = line


@dataclass(frozen=True, slots=True)
class Unreadable:
    """Stands for a value that is invalid or contains an invalid one."""

    line: int
    reason: str


class Keyword(str):
    """A keyword without its colon. It never equals a plain string with the same letters."""

    __slots__ = ()

    def __eq__(self, other: object) -> bool:
        return other.__class__ is self.__class__ and str.__eq__(self, other)

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return str.__hash__(self) ^ 1

    def __repr__(self) -> str:
        return f":{self!s}"


class Symbol(Keyword):
    """A symbol, such as `foo`. Ratios (`1/3`), vars (`#'a/b`) and regular expressions are also read as symbols."""

    __slots__ = ()

    def __repr__(self) -> str:
        return str(self)


class Exact(Decimal):
    """A number with all its digits: a decimal (`1.5M`), or a number that a float would round to zero or infinity."""

    __slots__ = ()

    def __repr__(self) -> str:
        return f"{self!s}M"


def _ordered(value: Any) -> str:
    """Returns a sort key that is the same for equal values. (The `repr` of a map depends on the order in which it was
    written.)"""
    if isinstance(value, dict):
        return f"{{{', '.join(sorted(f'{_ordered(key)} {_ordered(one)}' for key, one in value.items()))}}}"
    if isinstance(value, tuple):
        return f"{'#' if isinstance(value, Set) else ''}({', '.join(map(_ordered, value))})"
    return repr(value)


class Set(tuple[Any, ...]):
    """A set. Its items are sorted, so equal sets are equal tuples."""

    __slots__ = ()

    def __new__(cls, items: Iterable[Any] = ()) -> Set:
        return super().__new__(cls, sorted(items, key=_ordered))

    def __repr__(self) -> str:
        return f"#{{{' '.join(map(repr, self))}}}"


DEPTH: Final = 100
"""Deeper nesting is rejected."""
MAX_VALUE: Final = 4 << 20
"""Maximum characters of an event or another top-level value."""
TOO_LARGE: Final = f"an event is longer than {MAX_VALUE >> 20} MiB; is a bracket or a quotation mark not closed?"
TOO_LONG: Final = f"an integer has more than {sys.get_int_max_str_digits():,} digits"
"""Error text for integers with more digits than Python converts."""

# The quantifiers are possessive, because `re` otherwise needs memory for each repetition.
_SKIP: Final = re.compile(r"[\s,\ufeff]*+(?:;[^\r\n]*+[\s,]*+)*+")
_TOKEN: Final = re.compile(
    _SKIP.pattern
    + r"""(?:(?P<atom>(?:\#'|[^\s,;"()\[\]{}\\^\#])[^\s,;"()\[\]{}]*+)
    |(?P<opening>[(\[{]|\#\{)
    |(?P<closing>[)\]}])
    |(?P<string>\#?"[^"\\]*+(?:\\.[^"\\]*+)*+")
    |(?P<dropped>\#_|\#?\^)
    |(?P<dispatch>\#[<=]|\#(?!")[^\s,;"()\[\]{}]*+)
    |(?P<character>\\(?:[a-zA-Z0-9]++|.))
    |(?P<end>\Z)
    |(?P<invalid>.))""",
    re.X | re.S,
)
_ANGLE: Final = re.compile(r"\#<|(?<!-)>(?=[\s,)\]}>]|\Z)")
_HEXADECIMAL: Final = re.compile(r"[+-]?0[xX][0-9a-fA-F]{1,64}\Z")
_NUMBER: Final = re.compile(r"[+-]?\d++(?:N|/\d++|(?:\.\d*+)?(?:[eE][+-]?\d++)?M?)\Z", re.A)
_DIGITS: Final = frozenset("0123456789")
_ESCAPE: Final = re.compile(r"\\(u[0-9a-fA-F]{4}|[0-3][0-7]{2}|.)", re.S)
_ESCAPES: Final = {"t": "\t", "r": "\r", "n": "\n", "b": "\b", "f": "\f", '"': '"', "\\": "\\"}
_CLOSING: Final = {"(": ")", "[": "]", "{": "}", "#{": "}"}
_CHARACTERS: Final = {"newline": "\n", "space": " ", "tab": "\t", "return": "\r", "formfeed": "\f", "backspace": "\b"}
_CONSTANTS: Final = {"nil": None, "true": True, "false": False}
_OBJECT: Final = "a Java object is printed without its contents, so it cannot be compared"
_SHORTENED: Final = "a value was shortened by *print-length* or *print-level*"


def real(text: str) -> float | Exact:
    """Convert a number with a decimal point or an exponent.

    A number that a float would turn into infinity or zero keeps its exact digits, so that two different numbers stay
    different. Raises OverflowError if the exponent is too large.
    """
    number = float(text)
    if number in _OUT_OF_RANGE and (kept := exact(text)) != number:
        return kept
    return number


_OUT_OF_RANGE: Final = (0.0, float("inf"), float("-inf"))
"""The floats to which numbers outside a float's range are rounded."""


def exact(text: str) -> Exact:
    """Convert a number and keep all its digits. Raises OverflowError if the exponent is too large."""
    try:
        return Exact(text)
    except DecimalException:
        raise OverflowError(f"the exponent of {text:.60} is too large") from None


def read_all(text: str, line: int = 1) -> Iterator[tuple[int, Any]]:
    """Yield every top-level value of a text with the line on which it begins. `line` is the number of the text's first line.
    Raises EdnError at the first mistake, after yielding the values before it."""
    for begins, value in _Reader(text, line).values():
        yield begins, _readable(value)


def read_first(text: str, line: int) -> tuple[Any, str]:
    """Return the first value of a text, and the text after it. Raises EdnError."""
    reader = _Reader(text, line)
    return _readable(reader.required_value("the function")), text[reader.at :]


def read_records(text: str) -> Iterator[tuple[int, Any]]:
    """Like `read_all`, for maps that may stand in one list or vector. Each map is a list of (key, value), in which a value may be
    `Unreadable`."""
    reader = _Reader(text, 1, records=True)
    kind, opening = reader.token()
    closing = _CLOSING[opening] if kind == "opening" and opening in "([" else ""
    if not closing:
        reader = _Reader(text, 1, records=True)
    count, line = 0, reader.line()
    for line, value in reader.values(closing):
        yield line, _readable(value)
        count += 1
    if reader.closed != closing:
        raise EdnError(line, f"the list is never closed by {closing!r}: is the file cut off? ({count} values were read)")
    if reader.token()[0] != "end":
        raise EdnError(reader.line(), f"there is text after the {closing!r} that ends the list")


def _readable(value: Any) -> Any:
    if type(value) is Unreadable:
        raise EdnError(value.line, value.reason)
    return value


_NOTHING = sentinel("_NOTHING")


class _Reader:
    """Reads values from a text. Every method raises EdnError if it cannot tell where a value ends."""

    def __init__(self, text: str, line: int, records: bool = False) -> None:
        self.text, self.at = text, 0
        self.began = 0
        """Position of the latest token."""
        self.closed = ""
        """The bracket at which `next_value` found nothing; empty at the end of the text."""
        self._records = records
        """Whether a map at this place is a record."""
        self._line, self._counted = line, 0
        self._limit = MAX_VALUE
        self._depth = 0
        """Current nesting depth. Tags, metadata and `#_` count, too."""

    def line(self) -> int:
        """Return the line of the latest token."""
        self._line += self.text.count("\n", self._counted, self.began)
        self._counted = self.began
        return self._line

    def token(self) -> tuple[str, str]:
        """Return the kind and the text of the next token."""
        match = _TOKEN.match(self.text, self.at)
        assert match is not None
        kind = match.lastgroup or ""
        self.began, self.at = match.span(kind)
        if self.at > self._limit:
            raise EdnError(self.line(), TOO_LARGE)
        return kind, match[kind]

    def values(self, closing: str = "") -> Iterator[tuple[int, Any]]:
        """Yield values with their lines, up to the end of the text or, with `closing`, a closing bracket."""
        while True:
            skipped = _SKIP.match(self.text, self.at)
            assert skipped is not None
            self.began = self.at = skipped.end()
            self._limit = self.at + MAX_VALUE
            line = self.line()
            if (value := self.next_value()) is _NOTHING:
                break
            yield line, value
        if self.closed and not closing:
            raise EdnError(self.line(), f"{self.closed!r} has no opening bracket")

    def next_value(self) -> Any:
        """Return the next value, or `_NOTHING` at a closing bracket or the end."""
        kind, found = self.token()
        while kind == "dropped":
            self.required_value(found)
            kind, found = self.token()
        if kind == "opening":
            return self.collection(found)
        if kind in ("closing", "end"):
            self.closed = found
            return _NOTHING
        if kind == "dispatch":
            return self.dispatched(found)
        if kind == "invalid":
            raise EdnError(self.line(), "the text ends after a backslash" if found == "\\" else "a string has no closing quote")
        try:
            if kind == "atom":
                return _atom(found)
            if kind == "string":
                return _string(found)
            return _character(found)
        except (ValueError, OverflowError) as error:
            return Unreadable(self.line(), str(error))

    def required_value(self, what: str) -> Any:
        """Return the next value, which must follow `what`."""
        self.enter()
        value = self.next_value()
        self._depth -= 1
        if value is _NOTHING:
            raise EdnError(self.line(), f"there is no value after {what:.60}")
        return value

    def enter(self) -> None:
        """Increase the nesting depth. The caller must decrease it again."""
        self._depth += 1
        if self._depth > DEPTH:
            raise EdnError(self.line(), f"nested deeper than {DEPTH}")

    def dispatched(self, found: str) -> Any:
        """Return the value that begins with `#`."""
        line = self.line()
        if found in ("##Inf", "##-Inf", "##NaN"):
            return float(found[2:])
        if found.startswith("##"):
            return Unreadable(line, f"unknown symbolic value {found:.60}")
        if found == "#":
            return Unreadable(line, _SHORTENED)
        if found == "#<":
            self.skip_angles(line)
            return Unreadable(line, _OBJECT)
        value = self.required_value(f"the tag {found}")
        if found == "#object":
            return Unreadable(line, _OBJECT)
        if found[1] == ":" and type(value) is dict:
            return {_qualified(found[2:], key): each for key, each in value.items()}
        return value

    def skip_angles(self, line: int) -> None:
        """Move past `#<Class text>`, as pprint and old versions of Clojure write objects."""
        depth = 1
        for match in _ANGLE.finditer(self.text, self.at, self._limit):
            depth += 1 if match[0] == "#<" else -1
            if not depth:
                self.at = match.end()
                return
        raise EdnError(line, "'#<' is never closed")

    def collection(self, opening: str) -> Any:
        line = self.line()
        self.enter()
        records, self._records = self._records, False
        items: list[Any] = []
        while (item := self.next_value()) is not _NOTHING:
            items.append(item)
        self._records = records
        self._depth -= 1
        if self.closed != _CLOSING[opening]:
            closed = f"is closed by {self.closed!r}" if self.closed else "is never closed"
            raise EdnError(line, f"{opening!r} {closed}")
        if records and opening == "{":
            return _record(items, line)
        for item in items:
            if type(item) is Unreadable:
                return item
        if opening != "{":
            return Set(items) if opening == "#{" else tuple(items)
        if len(items) % 2:
            return Unreadable(line, "a map has a key without a value")
        try:
            return dict(zip(items[::2], items[1::2], strict=True))
        except TypeError:
            return Unreadable(line, "a map has a map as its key, which cannot be read")


def _record(items: list[Any], line: int) -> list[tuple[Any, Any]] | Unreadable:
    pairs: list[tuple[Any, Any]] = []
    rest = iter(items)
    for key in rest:
        if pairs and type(key) in (Symbol, Unreadable):
            # A further word of the value before it: the keyword of "no leader" is printed as `:no leader`.
            pairs[-1] = (pairs[-1][0], Unreadable(line, "several words stand in the place of one value"))
        elif (value := next(rest, _NOTHING)) is _NOTHING:
            return Unreadable(line, "a map has a key without a value")
        else:
            pairs.append((key, value))
    return pairs


def _qualified(namespace: str, key: Any) -> Any:
    """Return a key of the map `#:namespace{...}` with its full name."""
    if not isinstance(key, Keyword):
        return key
    return type(key)(key.removeprefix("_/") if "/" in key else f"{namespace}/{key!s}")


def _atom(found: str) -> Any:
    if found[0] == ":":
        if len(found) == 1:
            raise ValueError("a keyword has no name")
        return Keyword(found[1:])
    if found[0] in _DIGITS or (found[0] in "+-" and found[1:2] in _DIGITS):
        return _number(found)
    if found == "...":
        raise ValueError(_SHORTENED)
    return _CONSTANTS[found] if found in _CONSTANTS else Symbol(found)


def _number(found: str) -> Any:
    if not _NUMBER.match(found):
        if _HEXADECIMAL.match(found):
            return int(found, 16)
        raise ValueError(f"{found!r:.60} is not a number")
    if "/" in found:
        return Symbol(found)
    body = found.rstrip("NM")
    if found[-1] == "M":
        return exact(body)
    try:
        return int(body) if body.lstrip("+-").isdigit() else real(body)
    except ValueError:
        raise ValueError(TOO_LONG) from None


def _character(found: str) -> str:
    name = found[1:]
    if len(name) == 1 or name in _CHARACTERS:
        return _CHARACTERS.get(name, name)
    if re.fullmatch(r"u[0-9A-Fa-f]{4}|o[0-7]{1,3}", name):
        return chr(int(name[1:], 16 if name[0] == "u" else 8))
    raise ValueError(f"unknown character {found:.60}")


def _string(found: str) -> str:
    if found[0] == "#":
        return Symbol(found)
    body = found[1:-1]
    if "\\" not in body:
        return body
    # As in Java, a character beyond U+FFFF is escaped as two halves.
    return _ESCAPE.sub(_escaped, body).encode("utf-16-le", "surrogatepass").decode("utf-16-le", "surrogatepass")


def _escaped(match: re.Match[str]) -> str:
    name = match[1]
    if len(name) > 1:
        return chr(int(name[1:], 16) if name[0] == "u" else int(name, 8))
    if name not in _ESCAPES:
        raise ValueError(f"unknown escape \\{name} in a string")
    return _ESCAPES[name]
