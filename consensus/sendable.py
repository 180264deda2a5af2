"""Checks that the wire format can carry a message, and that it arrives as it was sent. This is for the messages of plugin
protocols (`node.replica.output_check`). `consensus.wire` checks a message only when it arrives, far from the code that made it.

docs/reference/plugins.md has these rules as a table.
"""

import reprlib
from collections.abc import Callable
from functools import cache
from typing import Any, Final, get_origin

from consensus import wire
from consensus.nesting import (
    MAX_DEPTH,
    MAX_NESTED_VALUES,
    Convert,
    compile_fields,
    declared_types,
    inner_type,
    is_dataclass_type,
    to_array,
)
from consensus.signatures import signature_of

_PACKED_INTS: Final = range(-(1 << 63), 1 << 64)
_OVERHEAD_BYTES: Final = 9
"""msgpack needs at most this much for a number, or for the header of any other value."""
_NOT_SET = sentinel("_NOT_SET")


class Unsendable(ValueError):
    """A message cannot be sent, or would arrive as another one. The text names its class, the field and the rule."""


class _BadValue(Exception):
    """`path`: where the value is in its message, such as `.votes[2]['a']`. Each container adds its part on the way out."""

    def __init__(self, value: Any, rule: str) -> None:
        self.value, self.rule, self.path = value, rule, ""


type _Check = Callable[[Any], int]
"""Returns an upper bound on the encoded size of a value, so that only very long messages must be encoded. Raises _BadValue."""


def check_message(message: Any, untrusted: bool = False) -> None:
    """Check the class, the fields and the length of a message to a peer. `untrusted`: whether the receiver unpacks it within
    limits, as members of a Byzantine protocol do. Raises Unsendable."""
    cls: type = type(message)
    try:
        max_bytes = _OVERHEAD_BYTES + _check_of_message(cls)(message)
    except _BadValue as bad:
        if bad.value is _NOT_SET:
            raise Unsendable(f"{cls.__name__}{bad.path} is not set, but every field is sent") from None
        raise Unsendable(f"{cls.__name__}{bad.path} is {show(bad.value)}, but {bad.rule}") from None
    if max_bytes > wire.MAX_FRAME_BYTES:
        _check_length(message)
    if untrusted and max_bytes > _OVERHEAD_BYTES * MAX_NESTED_VALUES:  # every value has added its overhead
        _check_number_of_values(message)


def check_kind(message: Any) -> None:
    """Raises Unsendable if a real node would decode a registered message as another class. `wire.adopt` prevents that, unless the
    protocol reaches the class in a way that its code does not show, such as `getattr`."""
    cls, kind = type(message), wire.kind_of(message)
    other = wire.class_of_kind(kind)
    if other is not cls:
        raise Unsendable(f"message kind {kind} is taken by {other.__module__}.{other.__name__}; give {cls.__name__} another one")


def _check_number_of_values(message: Any) -> None:
    try:
        wire.round_trip(message, untrusted=True)
    except wire.WireError as error:
        raise Unsendable(f"the receiver would refuse {error}; send it in parts") from None


def _check_length(message: Any) -> None:
    cls: type = type(message)
    size = len(wire.encode(message))
    if size > wire.MAX_FRAME_BYTES:
        types = _types_of(cls)
        longest = max(types, key=lambda name: _check_for(types[name])(getattr(message, name)))
        raise Unsendable(
            f"{cls.__name__}.{longest} makes the message {size:,} bytes long, but the limit is {wire.MAX_FRAME_BYTES:,}: "
            "send it in parts"
        )


def as_received(message: Any, untrusted: bool = False) -> Any:
    """Returns the message as a peer gets it: an equal one that shares nothing changeable with it. Raises Unsendable."""
    check_message(message, untrusted)
    cls: type = type(message)
    try:
        return _copier_of_class(cls)(message)
    except Unsendable:
        raise
    except Exception as error:
        raise Unsendable(f"the receiver cannot make {cls.__name__} from its fields: {type(error).__name__}: {error}") from None


def _types_of(cls: type) -> dict[str, Any]:
    return wire.field_types(cls) or declared_types(cls)  # only `register` knows the exact types of a compiled class


@cache
def _copier_of_class(cls: type) -> Convert:
    types = _types_of(cls)
    copy = compile_fields("cls({})", {f"v.{name}": _copier(hint) for name, hint in types.items()}, {"cls": cls})
    if not hasattr(cls, "__post_init__"):
        return copy
    as_array = to_array(cls)  # a nested dataclass may have any `repr`

    def copy_and_compare(original: Any) -> Any:
        received = copy(original)
        for name, sent, arrived in zip(types, as_array(original), as_array(received), strict=True):
            if repr(sent) != repr(arrived):  # `!=` would hold for NaN, and not for 1 and 1.0
                raise Unsendable(
                    f"{cls.__name__}.{name} is {show(sent)}, but arrives as {show(arrived)}: __post_init__ runs again at the "
                    "receiver"
                )
        return received

    return copy_and_compare


def _copier(hint: Any) -> Convert | None:
    """Returns a function that copies a checked value of this type, or None if such a value cannot change."""
    if is_dataclass_type(hint):
        return _copier_of_class(hint)
    origin = get_origin(hint)
    if hint is Any or origin is dict:
        return _copied
    if origin is None:
        return None
    copy = _copier(inner_type(hint))
    if copy is None:
        return list.copy if origin is list else None
    if origin is list:
        return lambda items: list(map(copy, items))
    return lambda value: None if value is None else copy(value)


def _copied(value: Any) -> Any:
    if type(value) is dict:
        return {key: _copied(item) for key, item in value.items()}
    if type(value) is not list:
        return value
    if {list, dict}.isdisjoint(map(type, value)):
        return value.copy()
    return [_copied(item) for item in value]


def show(value: Any) -> str:
    """Returns a value and its type, cut to a length that suits an error message."""
    if value is None:
        return "None"
    if type(value) is int and value.bit_length() > 128:  # `repr` refuses very long numbers
        return f"an int of {value.bit_length()} bits"
    return f"{reprlib.repr(value)} ({type(value).__name__})"


@cache
def _check_of_message(cls: type) -> _Check:
    """Returns the check for a message class. Raises Unsendable if no message of this class can be sent."""
    if wire.field_types(cls) is None:
        raise Unsendable(
            f"the class {cls.__name__} is not registered: a message is a dataclass with @register(kind) as its first decorator, "
            f"and a kind of its own from {wire.FIRST_PLUGIN_KIND} on"
        )
    kind = wire.kind_of_class(cls)
    if kind < wire.FIRST_PLUGIN_KIND and kind not in wire.PEER_KINDS:
        raise Unsendable(f"{cls.__name__} has the kind {kind}, but those of a protocol begin at {wire.FIRST_PLUGIN_KIND}")
    return _check_of_class(cls)


def _check_of_class(cls: type) -> _Check:
    types = _types_of(cls)
    for field in getattr(cls, "__dataclass_fields__", {}).values():
        if field.name in types and (field.kw_only or not field.init) and not _takes_by_position(cls, len(types)):
            raise Unsendable(
                f"{cls.__name__}.{field.name} has kw_only=True or init=False, but the receiver passes all fields by position"
            )
    checks = [(name, _check_for(hint)) for name, hint in types.items()]

    def check(value: Any) -> int:
        if type(value) is not cls:
            raise _wrong_type(value, cls)
        max_bytes = _OVERHEAD_BYTES
        for name, check_field in checks:
            try:
                max_bytes += check_field(getattr(value, name, _NOT_SET))  # no check accepts `_NOT_SET`
            except _BadValue as bad:
                bad.path = f".{name}{bad.path}"
                raise
        return max_bytes

    return check


def _takes_by_position(cls: type, count: int) -> bool:
    try:
        signature_of(cls).bind(*range(count))
    except TypeError:
        return False
    return True


def _check_for(hint: Any) -> _Check:
    """Returns the check for one of the types that `wire.register` accepts."""
    if hint is Any:
        return _check_plain
    if is_dataclass_type(hint):
        return _check_of_class(hint)
    origin = get_origin(hint)
    if origin is None:
        return _single(hint)
    if origin is list:
        return _list_of(inner_type(hint))
    if origin is dict:
        return _check_dict
    inner = _check_for(inner_type(hint))
    return lambda value: _OVERHEAD_BYTES if value is None else inner(value)


def _wrong_type(value: Any, declared: type) -> _BadValue:
    name = declared.__name__
    if value is None:
        return _BadValue(value, f"the declared type is {name}; only `... | None` allows None")
    return _BadValue(value, f"the declared type is {name}, and the value must have exactly that type")


def _single(declared: Any) -> _Check:
    def check(value: Any) -> int:
        if type(value) is not declared:
            raise _wrong_type(value, declared)
        if declared is int and not 0 <= value <= wire.MAX_INT:
            raise _BadValue(value, "an int must be from 0 to 2**63 - 1")
        if declared is str:
            return _check_text(value)
        return _OVERHEAD_BYTES + len(value) if declared is bytes else _OVERHEAD_BYTES

    return check


def _check_text(text: str) -> int:
    try:
        return _OVERHEAD_BYTES + len(text.encode())
    except UnicodeEncodeError:
        raise _BadValue(text, "a str must be encodable as UTF-8") from None


def _list_of(hint: Any) -> _Check:
    check_item = _check_for(hint)

    def check(value: Any) -> int:
        if type(value) is not list:
            raise _wrong_type(value, list)
        if hint is bytes and wire.is_bytes_list(value):  # lists of entries are long
            return _OVERHEAD_BYTES * (1 + len(value)) + sum(map(len, value))
        max_bytes = _OVERHEAD_BYTES
        for place, item in enumerate(value):
            try:
                max_bytes += check_item(item)
            except _BadValue as bad:
                bad.path = f"[{place}]{bad.path}"
                raise
        return max_bytes

    return check


def _check_dict(value: Any) -> int:
    if type(value) is not dict:
        raise _wrong_type(value, dict)
    return _check_plain(value)


def _check_plain(value: Any, depth: int = 0) -> int:
    """Check a value whose type the wire format does not know: that of an `Any` field, or anything in a dict."""
    kind = type(value)
    if kind is list or kind is dict:
        return _check_container(value, depth)
    if kind is str:
        return _check_text(value)
    if kind is bytes:
        return _OVERHEAD_BYTES + len(value)
    if kind is int:
        if value not in _PACKED_INTS:
            raise _BadValue(value, "an int in a dict or an Any field must be from -2**63 to 2**64 - 1")
    elif is_dataclass_type(kind):
        raise _BadValue(value, "a dataclass cannot be in a dict or an Any field; declare a field of its type, or a list of them")
    elif value is not None and kind not in (bool, float):
        raise _BadValue(value, "only None, bool, int, float, str, bytes, list and dict arrive as they were sent")
    return _OVERHEAD_BYTES


def _check_container(value: Any, depth: int) -> int:
    if depth == MAX_DEPTH:
        raise _BadValue(value, f"lists and dicts may be nested at most {MAX_DEPTH} deep")
    is_dict = type(value) is dict
    max_bytes = _OVERHEAD_BYTES
    for key, item in value.items() if is_dict else enumerate(value):
        if is_dict and type(key) not in (str, bytes):
            raise _BadValue(value, f"the keys of a dict must be str or bytes, not {show(key)}")
        try:
            max_bytes += _check_plain(key) + _check_plain(item, depth + 1)
        except _BadValue as bad:
            bad.path = f"[{reprlib.repr(key)}]{bad.path}"[:80]
            raise
    return max_bytes
