"""Encodes plain Python data so that it comes back with the same types and in the same order. Decoding runs no foreign code.

This is a stored format: the byte 0xC1, a byte with the version, and one msgpack value. No msgpack or UTF-8 text begins with 0xC1,
so other machines do not mistake these bytes for a command of theirs. A scalar stands for itself, and an integer beyond 64 bits is
the extension type 0. A container is an array that begins with its tag:

    [tag, *items]                   list, tuple, set, frozenset; the items of a set are sorted by their encoding
    [tag, *keys, *values]           dict, OrderedDict, Counter
    [tag, factory, *keys, *values]  defaultdict
    [tag, maxlen, *items]           deque
    [tag, bytes]                    bytearray
    [0, number]                     the same object as an earlier mutable container, counted in the order in which they end
"""

import reprlib
from collections import Counter, OrderedDict, defaultdict, deque
from typing import Any, Final

import msgpack

from node.formats import check_version

VERSION: Final = 1
MAX_DEPTH: Final = 50
"""How deeply containers may be nested. This is far from Python's limit on recursion, which replicas reach at different depths."""

_MAGIC: Final = b"\xc1"
_SAME: Final = 0
_TYPES: Final[dict[int, Any]] = {
    1: list, 2: tuple, 3: set, 4: frozenset, 5: dict, 6: OrderedDict, 7: Counter, 8: defaultdict, 9: deque, 10: bytearray,
}  # fmt: skip
_TAGS: Final = {kind: tag for tag, kind in _TYPES.items()}
_SCALARS: Final = frozenset({type(None), bool, int, float, str, bytes})
_MAPPINGS: Final = frozenset({dict, OrderedDict, Counter, defaultdict})
_IMMUTABLE: Final = frozenset({tuple, frozenset})
_FACTORIES: Final[dict[str | None, Any]] = {None: None} | {
    kind.__name__: kind for kind in (bool, int, float, str, bytes, *_TYPES.values())
}


class NotPlainData(TypeError):
    """A value cannot be encoded. `path`: the keys and indexes that lead to the part that is at fault."""

    def __init__(self, problem: str) -> None:
        super().__init__(problem)
        self.path: list[object] = []

    def explain(self, name: str, skip: int = 0) -> str:
        """Returns the problem as a sentence. `name`: what the user calls the value to which the first `skip` steps lead."""
        steps = "".join(f"[{reprlib.repr(step)}]" for step in self.path[skip : skip + 4])
        return f"{name}{steps} {self}"


def encode(value: object, *, state: bool = False) -> bytes:
    """Encode plain data. Raises NotPlainData.

    A `state` must come back exactly, so a container that occurs twice in it stays one object. In other values it is copied, and
    numpy's scalars become Python's."""
    return _MAGIC + bytes([VERSION]) + _pack(_flatten(value, {} if state else None, 0))


def decode(data: bytes, what: str, *, state: bool = False) -> Any:
    """Decode the result of `encode`. `what` names the data in error messages. Raises ValueError."""
    if len(data) < 2 or data[:1] != _MAGIC:
        raise ValueError(f"{what} is not in the format of a StateMachine")
    check_version(what, data[1], VERSION)
    try:
        tree = msgpack.unpackb(data[2:], ext_hook=_read_big_integer, unicode_errors="surrogatepass")
        return _build(tree, [] if state else None, 0)
    except ValueError, TypeError, LookupError, OverflowError, msgpack.UnpackException:
        # Without the library's words, because this text can become a result, which must be the same on all replicas.
        raise ValueError(f"{what} is malformed") from None


def split_state(state: bytes) -> dict[str, bytes]:
    """Returns attribute -> its part of an encoded state. This builds no values, and so is much quicker than `decode`."""
    _, *items = msgpack.unpackb(state[2:], unicode_errors="surrogatepass")
    names, trees = items[: len(items) // 2], items[len(items) // 2 :]
    return {name: _pack(tree) for name, tree in zip(names, trees, strict=True) if isinstance(name, str)}


def _pack(tree: object) -> bytes:
    packed: bytes = msgpack.packb(tree, default=_write_big_integer, unicode_errors="surrogatepass")
    return packed


def _write_big_integer(number: int) -> Any:
    return msgpack.ExtType(0, number.to_bytes(number.bit_length() // 8 + 1, "big", signed=True))


def _read_big_integer(code: int, data: bytes) -> int:
    if code != 0:
        raise ValueError("unknown extension type")
    return int.from_bytes(data, "big", signed=True)


def _flatten(value: Any, seen: dict[int, int] | None, depth: int) -> Any:
    """Returns a value as scalars and tagged lists. `seen`: for a state, the id of each mutable container -> its number."""
    kind = type(value)
    if kind in _SCALARS:
        return value
    if kind not in _TAGS:
        if seen is None and kind.__module__ == "numpy" and getattr(value, "shape", None) == () and value.dtype.kind in "biufSU":
            return float(value) if value.dtype.kind == "f" else value.item()
        raise NotPlainData(
            f"has a value of type {kind.__name__}, which is not plain data; "
            "use None, bool, int, float, str, bytes, list, tuple, dict or set"
        )
    if seen is not None and id(value) in seen:
        return [_SAME, seen[id(value)]]
    if depth >= MAX_DEPTH:
        raise NotPlainData(f"contains itself, or is nested more than {MAX_DEPTH} deep")
    items = [*value, *value.values()] if kind in _MAPPINGS else [bytes(value)] if kind is bytearray else [*value]
    for place, item in enumerate(items):
        if type(item) not in _SCALARS:
            try:
                items[place] = _flatten(item, seen, depth + 1)
            except NotPlainData as error:
                error.path = _path_through(value, place, error.path)
                raise
    if kind is set or kind is frozenset:
        items.sort(key=_pack)
    elif kind is deque:
        items.insert(0, value.maxlen)
    elif kind is defaultdict:
        items.insert(0, _factory_name(value.default_factory))
    if seen is not None and kind not in _IMMUTABLE:
        seen[id(value)] = len(seen)
    return [_TAGS[kind], *items]


def _path_through(container: Any, place: int, rest: list[object]) -> list[object]:
    """Returns the path from a container through its encoded item at `place`. No path leads to a key, or into a set."""
    if isinstance(container, dict):
        return [list(container)[place - len(container)], *rest] if place >= len(container) else []
    return [] if isinstance(container, set | frozenset) else [place, *rest]


def _factory_name(factory: object) -> str | None:
    for name, known in _FACTORIES.items():
        if factory is known:
            return name
    raise NotPlainData("is a defaultdict whose factory cannot be stored; use a type such as int or list, or dict.setdefault")


def _build(tree: Any, seen: list[object] | None, depth: int) -> Any:
    """The reverse of `_flatten`. `seen`: for a state, the mutable containers so far."""
    if type(tree) in _SCALARS:
        return tree
    if type(tree) is not list:
        raise ValueError("neither a scalar nor a container")
    if tree[0] == _SAME and seen is not None:
        return seen[tree[1]]
    if depth >= MAX_DEPTH:
        raise ValueError("nested too deeply")
    kind = _TYPES[tree[0]]
    items = [item if type(item) in _SCALARS else _build(item, seen, depth + 1) for item in tree[1:]]
    value: object
    if kind is defaultdict:
        value = kind(_FACTORIES[items[0]], _paired(items[1:]))
    elif kind in _MAPPINGS:
        value = kind(_paired(items))
    elif kind is deque:
        value = kind(items[1:], items[0])
    elif kind is bytearray:
        value = kind(b"".join(items))
    else:
        value = kind(items)
    if seen is not None and kind not in _IMMUTABLE:
        seen.append(value)
    return value


def _paired(items: list[object]) -> dict[object, object]:
    half = len(items) // 2
    return dict(zip(items[:half], items[half:], strict=True))
