"""Takes the messages of an unknown protocol apart, so that a forger can change them.

A message becomes a tree of lists. Bytes that hold a list or map in msgpack are opened, too, because protocols often nest their
certificates in that way. Only two kinds of leaves can be recognized: signatures by their length, and the requests of clients by
their format.
"""

import dataclasses
from collections.abc import Callable, Iterable, Iterator
from typing import Any, cast

import msgpack

from consensus.sendable import Unsendable, as_received
from node.state.blocks import SIGNED_COMMANDS, SIGNED_OPEN
from sim.faults.byzantine.keys import KEY_SIZE, SIGNATURE_SIZE

type Tree = list[Any]


class Packed(list[Any]):
    """Bytes in msgpack. The only element is the value that they hold."""


class Pairs(list[Any]):
    """A map, as a list of [key, value]."""


class Fields(list[Any]):
    """The fields of a dataclass within a message."""

    def __init__(self, cls: type, values: Iterable[Any]) -> None:
        super().__init__(values)
        self.cls = cls


class Request(bytes):
    """The payload of a log entry. It is not opened, because only its client could sign it again."""


def is_signature(value: Any) -> bool:
    return type(value) is bytes and len(value) == SIGNATURE_SIZE


def tree_of(message: Any) -> Tree:
    """Returns the fields of a message. The result shares no list with the message."""
    return [_opened(getattr(message, field.name)) for field in dataclasses.fields(message)]


def messages_of(cls: type, *trees: Tree) -> list[Any]:
    """Returns a message for each tree, except for those that a real node would drop because a field has the wrong type."""
    messages = []
    for tree in trees:
        try:
            messages.append(as_received(cls(*map(_closed, tree))))
        except Unsendable, ValueError, TypeError, AssertionError:  # the class may check its fields itself
            continue
    return messages


def lists_in(tree: Tree) -> Iterator[Tree]:
    """Yields the tree and all lists below it."""
    yield tree
    for value in tree:
        if isinstance(value, list):
            yield from lists_in(value)


def places(tree: Tree, wanted: Callable[[Any], bool]) -> list[tuple[Tree, int]]:
    """Returns the list and the position of each wanted value."""
    return [(parent, place) for parent in lists_in(tree) for place, value in enumerate(parent) if wanted(value)]


def requests_in(tree: Tree) -> list[tuple[Tree, int]]:
    return places(tree, lambda value: type(value) is Request)


def signatures_in(tree: Tree) -> list[bytes]:
    return [parent[place] for parent, place in places(tree, is_signature)]


def copied[T](value: T) -> T:
    if not isinstance(value, list):
        return value
    parts = map(copied, value)
    return cast(T, Fields(value.cls, parts) if isinstance(value, Fields) else type(value)(parts))


def _opened(value: Any) -> Any:
    if type(value) is list:
        return [_opened(one) for one in value]
    if type(value) is dict:
        return Pairs([key, _opened(one)] for key, one in value.items())
    if dataclasses.is_dataclass(value):
        return Fields(type(value), tree_of(value))
    if type(value) is not bytes or not value or not (0x80 <= value[0] <= 0x9F or 0xDC <= value[0] <= 0xDF):  # maps and arrays
        return value
    try:
        inner = msgpack.unpackb(value)
    except ValueError, TypeError:
        return value
    if _is_request(inner):
        return Request(value)
    return Packed([_opened(inner)]) if msgpack.packb(inner) == value else value


def _is_request(groups: Any) -> bool:
    match groups:
        case [*_, [int(kind), bytes(key), int(), bytes()]]:
            return kind == SIGNED_OPEN and len(key) == KEY_SIZE
        case [*_, [int(kind), int(), int(), list(), list(), bytes(key), bytes()]]:
            return kind == SIGNED_COMMANDS and len(key) == KEY_SIZE
    return False


def _closed(value: Any) -> Any:
    if type(value) is Packed:
        return msgpack.packb(_closed(value[0]))
    if type(value) is Fields:
        return value.cls(*map(_closed, value))
    if type(value) is Pairs:
        return {key: _closed(one) for key, one in value}
    if type(value) is list:
        return [_closed(one) for one in value]
    return bytes(value) if type(value) is Request else value
