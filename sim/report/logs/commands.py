"""Says in a few words what a log entry contains, such as `put x=1`.

A Byzantine node or a protocol under test may have written any bytes. What cannot be decoded is shown as it is.
"""

from collections.abc import Callable
from typing import Any, Final

import msgpack

from consensus.core import EntryKind, entry_kind, entry_payload
from consensus.raft import membership
from node.kv import machine as kv
from node.methods.calls import Call
from node.state import blocks
from sim.report.facts import clean
lazy from node.ranking.commands import Kind

VALUE_CHARS: Final = 24
ENTRY_CHARS: Final = 100
NAMED_COMMANDS: Final = 4
"""Further commands of an entry are only counted."""

_WITHOUT_PAYLOAD: Final[dict[int, str]] = {
    EntryKind.NOOP: "no-op",
    EntryKind.DIGEST: "digest",
    EntryKind.CHECKPOINT: "checkpoint",
}
_GROUPS: Final = {
    blocks.OPEN: "new session",
    blocks.SIGNED_OPEN: "new session",
    blocks.EXPIRE: "end of a session",
    blocks.LIMITS: "limits",
}
_UNREADABLE: Final = (ValueError, TypeError, LookupError, msgpack.UnpackException)


def entry_in_words(entry: bytes, machine: str) -> str:
    """Returns the contents of an encoded entry. `machine`: the state machine, as a plan names it."""
    kind, payload = entry_kind(entry), entry_payload(entry)
    if not payload and kind in _WITHOUT_PAYLOAD:
        return _WITHOUT_PAYLOAD[kind]
    try:
        if kind == EntryKind.MEMBERS:
            return clean(f"members {', '.join(membership.decode(payload).texts)}", ENTRY_CHARS)
        return _block(payload, _reader_of(machine))
    except _UNREADABLE:
        return _value(payload, ENTRY_CHARS)


def _block(payload: bytes, read: Callable[[bytes], str]) -> str:
    parts: list[str | bytes] = []
    for group in blocks.decode_block(payload):
        if group[0] in (blocks.COMMANDS, blocks.SIGNED_COMMANDS):
            _, _, _, _, commands, *_ = group
            parts += commands
        elif group[0] == blocks.FIRST:
            parts.append(group[1])
        else:
            parts.append(_GROUPS[group[0]])

    named = [_command(part, read) if isinstance(part, bytes) else part for part in parts[:NAMED_COMMANDS]]
    words = clean("; ".join(named), ENTRY_CHARS)
    if len(parts) > len(named):
        words += f", and {len(parts) - len(named):,} more"
    return words


def _command(command: bytes, read: Callable[[bytes], str]) -> str:
    try:
        return read(command)
    except _UNREADABLE:
        return _value(command)


def _reader_of(machine: str) -> Callable[[bytes], str]:
    if machine == "kv":
        return _of_store
    if machine.partition("/")[0] == "ranking":
        return _of_model
    return lambda command: str(Call.decode(command))


def _of_store(command: bytes) -> str:
    match msgpack.unpackb(command):
        case [kv.PUT, key, value]:
            return f"put {_value(key)}={_value(value)}"
        case [kv.APPEND, key, value]:
            return f"append {_value(key)}+={_value(value)}"
        case [kv.CAS, key, None, value]:
            return f"cas {_value(key)}={_value(value)} if it is new"
        case [kv.CAS, key, expected, value]:
            return f"cas {_value(key)}={_value(value)} if it is {_value(expected)}"
    raise ValueError("no command of the store")


def _of_model(command: bytes) -> str:
    number, *fields = msgpack.unpackb(command)
    kind = Kind(number)
    if kind in (Kind.OBSERVE, Kind.OBSERVE_SIGNED):
        pairs = [f"{_value(user)}: {_value(item)}" for user, item in zip(fields[0], fields[1], strict=True)]
        return f"observe {', '.join(pairs)}"
    if kind == Kind.CONFIGURE:
        return "configure the model"
    return " ".join([kind.name.lower(), *(_value(field) for field in fields if field is not None)])


def _value(value: Any, most: int = VALUE_CHARS) -> str:
    """Returns bytes as the text that they encode, or else their length."""
    if isinstance(value, bytes):
        text = value.decode(errors="replace")
        if not text.isprintable() or "\N{REPLACEMENT CHARACTER}" in text:
            return f"<{len(value):,} bytes>"
        value = text or '""'
    return clean(value, most)
