"""The nested values in a plugin's message: how dataclasses travel, and the limits for a sender that may be Byzantine.

A dataclass inside a message travels as the array of its fields. The declared type tells the receiver which class to make of it.

The built-in messages have only flat lists (`consensus.wire`), but those of a plugin may nest. msgpack limits each container
separately, so it would spend seconds on 8 MiB of empty lists, and deliver values that are too deep to compare or to pack again.
Here every container is counted before its elements are read.
"""

import dataclasses
from collections.abc import Callable
from functools import cache
from itertools import islice
from typing import Any, Final, get_args, get_origin, get_type_hints

import msgpack

MAX_DEPTH: Final = 100
"""How deeply lists and dicts may be nested in a field of any type. msgpack has a higher limit, which depends on its version."""
LONGEST_FLAT_LIST: Final = 1 << 20
"""Maximum number of elements of a field that is declared as a list of single values. A stored block may be older than this limit,
so it must admit every block that was ever committed: no frame has room for this many valid payloads with their kinds."""
MAX_NESTED_VALUES: Final = 1 << 18
"""Maximum number of elements, keys and values in all other lists, dicts and dataclasses of a message together."""

# The first byte of a value in msgpack tells its type.
_ARRAYS: Final = frozenset({*range(0x90, 0xA0), 0xDC, 0xDD})
_MAPS: Final = frozenset({*range(0x80, 0x90), 0xDE, 0xDF})

type Convert = Callable[[Any], Any]


def is_dataclass_type(hint: Any) -> bool:
    return isinstance(hint, type) and dataclasses.is_dataclass(hint)


@cache
def declared_types(cls: type) -> dict[str, Any]:
    """Return the type of each field of a dataclass, in the order of the fields. Raises TypeError."""
    try:
        hints = get_type_hints(cls)
    except NameError as error:
        advice = (
            "define or import the types of its fields before it, at the top level of the module and not under TYPE_CHECKING; "
            "a class cannot contain itself"
        )
        raise TypeError(f"{cls.__name__}: {error}; {advice}") from None
    return {field.name: hints[field.name] for field in dataclasses.fields(cls)}


def inner_type(hint: Any) -> Any:
    """Return the T of `list[T]` or `T | None`."""
    first, *others = get_args(hint)
    return others[0] if first is type(None) else first


def converter(hint: Any, for_class: Callable[[type], Convert]) -> Convert | None:
    """Return a function that converts each dataclass in a value of this type, or None if the type has none. `for_class` is
    `to_array` or `from_array`."""
    if is_dataclass_type(hint):
        return for_class(hint)
    if get_origin(hint) in (None, dict):
        return None
    convert = converter(inner_type(hint), for_class)
    if convert is None:
        return None
    if get_origin(hint) is list:
        return lambda items: list(map(convert, items))
    return lambda value: None if value is None else convert(value)


def compile_fields(template: str, fields: dict[str, Convert | None], names: dict[str, Any]) -> Convert:
    """Compile a function of `v`, which is several times as fast as a loop over the fields. `template`: its expression, with `{}`
    for the list of values. `fields`: the expression of each value -> what converts it, if anything. `names`: its globals."""
    scope, values = dict(names), []
    for place, (value, convert) in enumerate(fields.items()):
        scope[f"convert{place}"] = convert
        values.append(value if convert is None else f"convert{place}({value})")
    compiled: Convert = eval(f"lambda v: {template.format(', '.join(values))}", scope)
    return compiled


def to_array(cls: type) -> Convert:
    """Return a function that turns an instance of a dataclass into the array of its fields."""
    fields = {f"v.{name}": converter(hint, to_array) for name, hint in declared_types(cls).items()}
    return compile_fields("[{}]", fields, {})


def from_array(cls: type) -> Convert:
    """Return the inverse of `to_array`, for arrays that have been checked."""
    fields = {f"v[{place}]": converter(hint, from_array) for place, hint in enumerate(declared_types(cls).values())}
    return compile_fields("cls({})", fields, {"cls": cls})


def depth_of(hint: Any) -> int:
    """Return how many levels of containers a field of this type may have."""
    if hint is Any or get_origin(hint) is dict:
        return MAX_DEPTH
    if is_dataclass_type(hint):
        return 1 + max(map(depth_of, declared_types(hint).values()), default=0)
    inner = max(map(depth_of, get_args(hint)), default=0)
    return inner + 1 if get_origin(hint) is list else inner


def read_flat_list(unpacker: msgpack.Unpacker, most: int) -> list[Any]:
    """Read a list from an unpacker that refuses containers. Raises ValueError if it has more than `most` elements."""
    count = unpacker.read_array_header()
    if count > most:
        raise ValueError(f"a list of {count} elements; the limit is {most}")
    elements = list(islice(unpacker, count))
    if len(elements) != count:
        raise ValueError("the body ends within a list")
    return elements


class FieldReader:
    """Reads the fields of one message. `unpacker` holds all of `body`, stands at the first field, and must refuse containers."""

    def __init__(self, body: bytes, unpacker: msgpack.Unpacker) -> None:
        self._body = body
        self._unpacker = unpacker
        self._values_left = MAX_NESTED_VALUES

    def field(self, depth: int) -> Any:
        """Return the next field, which may have `depth` levels of containers. Raises ValueError if it exceeds a limit, and
        various exceptions if it is malformed."""
        if depth == 1 and self._body[self._unpacker.tell()] in _ARRAYS:
            return read_flat_list(self._unpacker, LONGEST_FLAT_LIST)
        return self._value(depth)

    def _value(self, depth: int) -> Any:
        first = self._body[self._unpacker.tell()]
        if first not in _ARRAYS and first not in _MAPS:
            return self._unpacker.unpack()
        if depth == 0:
            raise ValueError("lists and dicts are nested more deeply than the type of their field allows")
        if first in _ARRAYS:
            count = self._unpacker.read_array_header()
            self._spend(count)
            return [self._value(depth - 1) for _ in range(count)]
        count = self._unpacker.read_map_header()
        self._spend(2 * count)
        return {self._key(): self._value(depth - 1) for _ in range(count)}

    def _key(self) -> str | bytes:
        key = self._unpacker.unpack()
        if not isinstance(key, (str, bytes)):
            raise ValueError("the keys of a dict must be str or bytes")
        return key

    def _spend(self, count: int) -> None:
        self._values_left -= count
        if self._values_left < 0:
            raise ValueError(f"more than {MAX_NESTED_VALUES:,} values in nested lists and dicts")
