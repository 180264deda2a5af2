"""Unpacks the fields of a plugin's message whose sender may be Byzantine.

The built-in messages have only flat lists (`consensus.wire`), but those of a plugin may nest. msgpack limits each container
separately, so it would spend seconds on 8 MiB of empty lists, and deliver values that are too deep to compare or to pack again.
Here every container is counted before its elements are read.
"""

from __future__ import annotations

from itertools import islice
from typing import Any, Final, get_args, get_origin

import msgpack

MAX_DEPTH: Final = 100
"""How deeply lists and dicts may be nested in a field of any type. msgpack has a higher limit, which depends on its version."""
LONGEST_FLAT_LIST: Final = 1 << 20
"""Maximum number of elements of a field that is declared as a list of single values. Older releases had no such limit, so it must
admit every block that they could commit: no frame has room for this many valid payloads with their kinds."""
MAX_NESTED_VALUES: Final = 1 << 18
"""Maximum number of elements, keys and values in all other lists and dicts of a message together."""

# The first byte of a value in msgpack tells its type.
_ARRAYS: Final = frozenset({*range(0x90, 0xA0), 0xDC, 0xDD})
_MAPS: Final = frozenset({*range(0x80, 0x90), 0xDE, 0xDF})


def depth_of(hint: Any) -> int:
    """Return how many levels of containers a field of this type may have."""
    if hint is Any or get_origin(hint) is dict:
        return MAX_DEPTH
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
