"""The wire format: a table of message kinds. A message is encoded as the msgpack array [kind, *fields].

Message classes are `dataclass(slots=True)` with fields of plain types, or of other dataclasses (`consensus.nesting`). `register`
adds a class to the table and derives checks for its fields from their annotations. Untrusted bytes therefore either become a
message whose fields have the right types, or raise `WireError` with the reason. The length of a `bytes` field is not checked.

Kinds: 1-19 Raft, 20-39 the BFT protocol, 40-59 connections, state hashes and snapshots (any protocol), 60-99 clients, from 100 on
protocols defined outside this repository. Several of those may use the same kinds in one process (`adopt`).
"""

import dataclasses
from collections.abc import Callable, Collection, Mapping
from types import CodeType
from typing import Any, Final, cast, get_args, get_origin

import msgpack

from consensus import nesting
from consensus.message_owners import classes_used_by, place_of_registration
from consensus.nesting import MAX_DEPTH, FieldReader, depth_of, read_flat_list

VERSION: Final = 11
"""Version of the wire format. Peers exchange it in the first frame of every connection."""
OLDEST: Final = 10
"""The oldest version that this program also speaks: that of the last release, 0.8.0. So the nodes of a cluster can be upgraded
one by one. Later versions only add fields at the end of messages, and messages that a cluster can do without (`register`).

BFT journals store `Vote`, `Timeout` and `CheckpointVote` as they are encoded here. If one of these gets a field, it must keep its
entry in `added` even when `OLDEST` has passed that version."""


def speaks(version: int) -> bool:
    """Return whether this program can use this version of the wire format."""
    return OLDEST <= version <= VERSION


def too_old_text(who: str, version: int) -> str:
    """Return what an operator is told about a program whose version of the wire format is below `OLDEST`."""
    return (
        f"{who} speaks version {version} of the wire format, so it is older than 0.8.0. "
        "Upgrade through 0.8.0, or stop all nodes and upgrade nodes and clients together"
    )


MAX_FRAME_BYTES: Final = 8 << 20
"""Maximum length of an encoded message, in bytes. On a connection, each message is a frame: its length, then its body."""

PEER_KINDS: Final = frozenset(range(1, 40)) | frozenset(range(45, 58))
"""The built-in kinds that a node passes from a peer to its replica: the protocols, hashes of states, snapshots, tunnels."""
FIRST_PLUGIN_KIND: Final = 100
"""The kinds of protocols that are defined outside this repository begin here."""

MAX_INT: Final = (1 << 63) - 1
_QUICK_INT: Final = 0x3FFF_FFFF_FFFF_FFFF
"""Compiled code compares numbers up to this one in a single instruction."""

SHORT_BYTES: Final = 256
"""An untrusted message of up to this many bytes is unpacked without further limits: even the worst one takes little time."""
SMALL: Final = 2048
"""Encoded data inside an untrusted message (`unpack_arrays`) is unpacked without further limits if it has up to this many bytes.
The limit is higher than `SHORT_BYTES`, because such data is rarer."""
LONGEST_LIST: Final = 1 << 16
"""Maximum number of elements of a list in an untrusted message of a built-in kind. For plugins see `consensus.nesting`."""

_ONLY_BYTES: Final = {bytes}


class WireError(ValueError):
    """The bytes are not a valid message of this version. The text gives the reason."""


Check = Callable[[Any], bool]
Decoder = Callable[[list[Any]], Any]
"""Builds a message from the array [kind, *fields], whose length is already checked. Returns None if a field is invalid."""
Entry = tuple[type, Decoder, tuple[Check, ...], tuple[str, ...]]
"""(message class, decoder, a check for each field, names of the fields)"""
Table = dict[int, Entry]

_by_kind: Table = {}
"""What `decode` makes of each kind."""
_table_of: dict[type, Table] = {}
"""Message class -> a table that has only this class."""
_latest: dict[int, tuple[str, CodeType, int]] = {}
"""Kind of a plugin -> the name of its latest class, and the code and the line that registered it."""
_adopted: dict[int, tuple[object, Table]] = {}
"""`id` of a protocol -> it and its messages. Every simulated run loads its protocol, and the search for them is slow."""
_kind_of: dict[type, int] = {}
_fields_of: dict[type, Callable[[Any], list[Any]]] = {}
_types_of: dict[type, dict[str, Any]] = {}
"""Message class -> the declared type of each field."""
_added: dict[type, dict[str, int]] = {}
"""Message class -> its fields that older versions lack, with the version that added them."""
_since: dict[type, int] = {}
"""Message class -> the version that added it."""
_lists_of: dict[int, tuple[bool, ...] | None] = {}
"""For each kind: which of its fields are lists; None if one of them may be a map or of any type."""
_may_nest: dict[int, bool] = {}
"""For each kind: whether its fields are read within the limits of `consensus.nesting`, and not as flat lists."""
_depths_of: dict[type, tuple[int, ...]] = {}
"""Message class -> how many levels of containers each field may have."""


def _int(value: Any) -> bool:
    return type(value) is int and 0 <= value <= MAX_INT


def is_int_list(value: Any) -> bool:
    """Return whether `value` is a list of integers from 0 to `MAX_INT`."""
    if type(value) is not list:
        return False
    for item in value:
        if type(item) is not int:
            return False
        number: int = item
        if not 0 <= number <= _QUICK_INT and not 0 <= number <= MAX_INT:
            return False
    return True


def is_bytes_list(value: Any) -> bool:
    """Return whether `value` is a list of byte strings."""
    return type(value) is list and {*map(type, value)} <= _ONLY_BYTES


def _is(cls: type) -> Check:
    return lambda value: type(value) is cls


def _check_for(hint: Any, outer: tuple[type, ...]) -> Check:
    """Return the check for an unpacked value of this type. `outer`: the dataclasses that contain the value."""
    if hint is int:
        return _int
    if hint in (bytes, str, bool, float):
        return _is(hint)
    if hint is Any:
        return lambda value: True
    if nesting.is_dataclass_type(hint):
        return _check_of_dataclass(hint, outer)
    origin, args = get_origin(hint), get_args(hint)
    if origin is list:
        if args[0] in (int, bytes):  # these lists can be long
            return is_int_list if args[0] is int else is_bytes_list
        inner = _check_for(args[0], outer)
        return lambda value: type(value) is list and all(map(inner, value))
    if origin is dict:
        return _is(dict)
    if type(None) in args and len(args) == 2:
        inner = _check_for(nesting.inner_type(hint), outer)
        return lambda value: value is None or inner(value)
    allowed = "int, float, bool, str, bytes, Any, list[T], dict[str, T], T | None and dataclasses"
    raise TypeError(f"no wire check for a field of type {hint!r}; the wire format has {allowed}")


def _check_of_dataclass(cls: type, outer: tuple[type, ...]) -> Check:
    if cls in outer:  # its type would put no limit on the depth of a message
        raise TypeError(f"{cls.__name__} cannot contain itself; send a chain as a list")
    checks = [_check_of_field(cls, name, hint, outer) for name, hint in nesting.declared_types(cls).items()]
    return lambda value: _is_array_of(checks, value)


def _is_array_of(checks: list[Check], value: Any) -> bool:
    if type(value) is not list or len(value) != len(checks):
        return False
    return all(check(value[place]) for place, check in enumerate(checks))


def _check_of_field(cls: type, name: str, hint: Any, outer: tuple[type, ...] = ()) -> Check:
    try:
        return _check_for(hint, (*outer, cls))
    except TypeError as error:
        raise TypeError(f"{cls.__name__}.{name}: {error}") from None


_INLINE: Final = {
    int: "type(v[{i}]) is int and 0 <= v[{i}] <= MAX_INT",
    bytes: "type(v[{i}]) is bytes",
    str: "type(v[{i}]) is str",
    bool: "type(v[{i}]) is bool",
}
"""Type of a field -> source text of its check, for `_decoder`. `v` is the array [kind, *fields], `i` the field's position."""


def _decoder(cls: type, hints: list[Any], checks: tuple[Check, ...]) -> Decoder:
    """Compile one expression that checks all fields and builds the message. A loop that calls one check per field takes
    three times as long. `_INLINE` and `_check_for` must accept the same values."""
    terms = [f"({_INLINE[hint].format(i=i)})" if hint in _INLINE else f"c{i}(v[{i}])" for i, hint in enumerate(hints, 1)]
    names: dict[str, Any] = {f"c{i}": check for i, check in enumerate(checks, 1)}
    names |= {"cls": cls, "MAX_INT": MAX_INT}
    fields = {f"v[{i}]": nesting.converter(hint, nesting.from_array) for i, hint in enumerate(hints, 1)}
    is_valid = " and ".join(terms) or "True"
    return nesting.compile_fields("cls({}) if " + is_valid + " else None", fields, names)


def register[T](
    kind: int, exactly: Mapping[str, Any] | None = None, added: Mapping[str, int] | None = None, since: int = OLDEST
) -> Callable[[type[T]], type[T]]:
    """Return a class decorator that adds a message class to the table under `kind`. It raises ValueError if the kind is
    built in and taken, or occurs twice in one file, and TypeError if a field's type is not supported.

    Integers on the wire are never negative. A field annotated with `Any` must be checked by the code that reads it. `exactly`
    gives the types of all fields again. Classes compiled with mypyc need it, because they lose the element types of lists
    (`sim.native.constructors`). `added`: the fields that were added after version `OLDEST`, each with the version that added it.
    They must be the last fields of the class and need default values, which are used for messages of older nodes. `since`: the
    version that added the whole message. It is not sent to older nodes.
    """

    def enter(cls: type[T]) -> type[T]:
        _claim(kind, cls)
        hints = exactly if exactly is not None else nesting.declared_types(cast(type, cls))
        names = tuple(field.name for field in dataclasses.fields(cls))  # type: ignore[arg-type]
        if exactly is not None and exactly.keys() != set(names):
            raise TypeError(f"{cls.__name__} has the fields {', '.join(names)}, not {', '.join(exactly)}")
        checks = tuple(_check_of_field(cls, name, hints[name]) for name in names)
        entry: Entry = (cls, _decoder(cls, [hints[name] for name in names], checks), checks, names)
        _table_of[cls] = {kind: entry}
        # A module that runs again replaces its classes. Importing another protocol must not disturb the one that is running.
        if kind not in _by_kind or _by_kind[kind][0].__module__ == cls.__module__:
            _by_kind[kind] = entry
        _adopted.clear()
        _kind_of[cls], _since[cls] = kind, since
        _types_of[cls] = {name: hints[name] for name in names}
        _depths_of[cls] = tuple(depth_of(hints[name]) for name in names)
        if added:
            _added[cls] = dict(added)
        origins = [get_origin(hints[name]) for name in names]
        free = dict in origins or any(hints[name] is Any for name in names)
        _lists_of[kind] = None if free else tuple(origin is list for origin in origins)
        fields = {f"v.{name}": nesting.converter(hints[name], nesting.to_array) for name in names}
        has_dataclass = any(convert is not None for convert in fields.values())
        _may_nest[kind] = kind >= FIRST_PLUGIN_KIND or has_dataclass
        _fields_of[cls] = nesting.compile_fields("[kind, {}]", fields, {"kind": kind})
        return cls

    return enter


def _claim(kind: int, cls: type) -> None:
    """Raises ValueError if it is clear already that two messages of one protocol have this kind. `adopt` finds the rest."""
    if kind < FIRST_PLUGIN_KIND:
        if kind in _by_kind:
            raise ValueError(f"message kind {kind} is taken by {_by_kind[kind][0].__name__}")
        return
    code, line = place_of_registration()
    if kind in _latest:
        name, earlier_code, earlier_line = _latest[kind]
        if earlier_code is code and earlier_line != line:
            raise ValueError(f"message kind {kind} is taken by {name} in line {earlier_line}; give {cls.__name__} another one")
    _latest[kind] = (cls.__name__, code, line)


def adopt(protocol: object) -> None:
    """Let `decode` make the messages of this protocol from now on, although others may have the same kinds. `protocol`: the class
    or function that makes its cores. Raises ValueError if it uses two classes of one kind."""
    if len(_kind_of) == len(_by_kind):  # no kind has two classes
        return
    if id(protocol) not in _adopted:
        _adopted[id(protocol)] = (protocol, _table_for(protocol))
    _by_kind.update(_adopted[id(protocol)][1])


def _table_for(protocol: object) -> Table:
    used = set(classes_used_by(protocol))
    table: Table = {}
    for cls in plugin_classes():  # oldest first, so a class that was defined again replaces its former self
        if cls not in used:
            continue
        kind = _kind_of[cls]
        if kind in table and _full_name(table[kind][0]) != _full_name(cls):
            raise ValueError(f"message kind {kind} is taken by {_full_name(table[kind][0])}; give {_full_name(cls)} another one")
        table.update(_table_of[cls])
    return table


def _full_name(cls: type) -> str:
    return f"{cls.__module__}.{cls.__qualname__}"


def _show(value: Any) -> str:
    """Format a value for an error message. Containers are shown only by type: one from an untrusted sender may be deeply
    nested or very long."""
    if type(value) in (str, bytes):
        return f"{value[:40]!r}"
    if type(value) in (int, float, bool, type(None)):
        return repr(value)
    return f"a {type(value).__name__}"


_pack: Final = msgpack.Packer(use_bin_type=True, autoreset=True).pack
_unpack: Final = msgpack.unpackb


def pack(value: Any) -> bytes:
    """Like `msgpack.packb`, which takes longer to make a packer than to pack a short value."""
    packed: bytes = _pack(value)
    return packed


def encode(message: Any) -> bytes:
    """Encode a registered message. Raises KeyError if its class is not in the table."""
    return pack(_fields_of[type(message)](message))


def encode_for(message: Any, version: int) -> bytes:
    """Like `encode`, for a receiver that speaks `version`. Fields that were added in later versions are left out."""
    fields = _fields_of[type(message)](message)
    unknown = sum(since > version for since in _added.get(type(message), {}).values())
    return pack(fields[: len(fields) - unknown])


def is_known(message: Any, version: int) -> bool:
    """Return whether a receiver that speaks `version` knows this kind of message."""
    return _since[type(message)] <= version


def kind_of(message: Any) -> int:
    """Return the kind under which a message's class is registered."""
    return _kind_of[type(message)]


def kind_of_class(cls: type) -> int:
    """Return the kind under which a class is registered."""
    return _kind_of[cls]


def class_of_kind(kind: int) -> type:
    """Return the class that `decode` makes of a registered kind."""
    return _by_kind[kind][0]


def field_types(cls: type) -> dict[str, Any] | None:
    """Return the declared type of each field of a message class, or None if the class is not registered."""
    return _types_of.get(cls)


def decode(body: bytes, accepted: Collection[int] | None = None) -> Any:
    """Decode one message. Raises WireError if it is invalid. `accepted`: the message kinds that an untrusted sender may send, or
    None if the sender is trusted. Messages of untrusted senders are unpacked within limits, so an invalid one takes no longer
    than a valid one."""
    return _decode(body, accepted, _by_kind)


def round_trip(message: Any, untrusted: bool = False) -> Any:
    """Encode a message and decode it as its own class, whichever protocols share its kind. Raises as `encode` and `decode` do."""
    table = _table_of[type(message)]
    return _decode(encode(message), table if untrusted else None, table)


def _decode(body: bytes, accepted: Collection[int] | None, table: Table) -> Any:
    try:
        value = _unpack(body) if accepted is None else _unpack_untrusted(body, accepted, table)
    except WireError:
        raise
    except Exception as error:
        raise WireError(f"not msgpack: {str(error) or type(error).__name__}") from None
    if type(value) is not list or not value:
        raise WireError("not a message: expected an array [kind, *fields]")
    cls, decoder, checks, names = _entry(value[0], len(value), accepted, table)
    if len(value) <= len(names):
        for field in dataclasses.fields(cls)[len(value) - 1 :]:  # the sender speaks an older version
            value.append(field.default if field.default_factory is dataclasses.MISSING else field.default_factory())
    try:
        message = decoder(value)
    except Exception as error:  # a `__post_init__` may refuse a value, and a sender must not be able to stop a node with that
        raise WireError(f"{cls.__name__} cannot be made from its fields: {type(error).__name__}: {error}") from None
    if message is not None:
        return message
    place = next(place for place, check in enumerate(checks) if not check(value[place + 1]))
    raise WireError(f"{cls.__name__}.{names[place]}: bad value {_show(value[place + 1])}")


def _entry(kind: Any, length: int, accepted: Collection[int] | None, table: Table) -> Entry:
    """Return the table entry for a message that begins with `kind` and has `length` elements. Raises WireError if the
    kind is unknown or not accepted, or if the length is wrong."""
    entry = table.get(kind) if type(kind) is int else None
    if entry is None:
        raise WireError(f"unknown message kind {_show(kind)}")
    if accepted is not None and kind not in accepted:
        raise WireError(f"{entry[0].__name__} is not accepted from this sender")
    if length != len(entry[2]) + 1 and not 0 <= len(entry[2]) + 1 - length <= len(_added.get(entry[0], ())):
        raise WireError(f"{entry[0].__name__} has {len(entry[2])} fields, got {length - 1}")
    return entry


def _refuse_container(value: Any) -> Any:
    raise ValueError("an array or map where a single value belongs")


def _refuse_extension(code: int, data: bytes) -> Any:
    raise ValueError("an extension type")


def unpack_arrays(data: bytes, most: int, strict: bool = False) -> Any:
    """Unpack msgpack data from an untrusted sender. Raises ValueError or one of msgpack's exceptions if it is malformed, or
    if it contains a map or more than `most` arrays. Data of up to `SMALL` bytes may contain any number of both.

    `strict` also refuses extension types and false lengths at once, of which a few MiB would take seconds. Machines do not use
    it, because it changes the errors, and a stored command must keep its result."""
    if len(data) <= SMALL:
        return _unpack(data)
    left = most

    def count(value: list[Any]) -> list[Any]:
        nonlocal left
        left -= 1
        if left < 0:
            raise ValueError(f"more than {most} arrays")
        return value

    if not strict:
        return msgpack.unpackb(data, raw=False, use_list=True, max_map_len=0, list_hook=count, object_hook=_refuse_container)
    # msgpack allocates an array as soon as it reads its length. Skipping allocates nothing, and finds lengths that are false.
    skipper = msgpack.Unpacker(read_size=len(data), max_buffer_size=len(data))
    skipper.feed(data)
    skipper.skip()
    return msgpack.unpackb(
        data, max_map_len=0, max_ext_len=0, list_hook=count, object_hook=_refuse_container, ext_hook=_refuse_extension
    )


def _unpack_untrusted(body: bytes, accepted: Collection[int], table: Table) -> Any:
    if len(body) > SHORT_BYTES:
        return _unpack_fields(body, accepted, table)
    value = _unpack(body)
    if type(value) is not list or not value or type(value[0]) is not int or value[0] < FIRST_PLUGIN_KIND:
        return value
    # No later check looks into a dict or a field of any type, and even a short one can be too deep.
    depths = _depths_of[_entry(value[0], len(value), accepted, table)[0]]
    return _unpack_fields(body, accepted, table) if any(depth >= MAX_DEPTH for depth in depths) else value


def _unpack_fields(body: bytes, accepted: Collection[int], table: Table) -> Any:
    """Unpack a body field by field and return [kind, *fields]. Only list fields may hold several values, and their
    elements must not be containers. Otherwise 4 MiB of empty or nested arrays would take seconds to unpack. msgpack's
    own limits do not prevent that, because they apply to each container separately. A plugin's message, and one that
    contains a dataclass, may nest within the limits of `consensus.nesting`."""
    unpacker = msgpack.Unpacker(
        raw=False,
        read_size=len(body),
        max_buffer_size=len(body),
        max_array_len=0,
        max_map_len=0,
        max_ext_len=0,
        ext_hook=_refuse_extension,
        list_hook=_refuse_container,
        object_hook=_refuse_container,
    )
    unpacker.feed(body)
    length = unpacker.read_array_header()
    if not length:
        return []
    value = [unpacker.unpack()]
    cls = _entry(value[0], length, accepted, table)[0]
    count = length - 1  # a sender of an older version leaves out the last fields
    lists = _lists_of[value[0]]
    if _may_nest[value[0]]:
        reader = FieldReader(body, unpacker)
        try:
            value += [reader.field(depth) for depth in _depths_of[cls][:count]]
        except ValueError as error:
            raise WireError(f"{cls.__name__}: {error}") from None
    elif lists is None:
        raise WireError(f"a message of kind {value[0]} may have at most {SHORT_BYTES} bytes, got {len(body)}")
    else:
        value += [read_flat_list(unpacker, LONGEST_LIST) if is_list else unpacker.unpack() for is_list in lists[:count]]
    if unpacker.tell() != len(body):
        raise ValueError("extra bytes after the message")
    return value


def kinds() -> dict[int, str]:
    """Return the table as kind -> class name, for documents and tests."""
    return {kind: entry[0].__name__ for kind, entry in sorted(_by_kind.items())}


def plugin_classes() -> list[type]:
    """Return the message classes that plugins have registered."""
    return [cls for cls, kind in _kind_of.items() if kind >= FIRST_PLUGIN_KIND]
