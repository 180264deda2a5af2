"""A detailed record of a simulated run, for reports: one `Moment` for each event, in order.

Only some runs, such as replays and short drills, record moments. In other runs `World.trace` is None and costs nothing.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final
from zlib import crc32

from consensus.core import ENTRY_HEADER_SIZE, EntryKind, entry_position

KINDS: Final = (
    "send",  # node -> peer; data: id, message (class name), note (its fields, see `note_of`)
    "deliver",  # at peer, from node; data: id
    "drop",  # node -> peer; data: id, message, why (cut, lost, corrupt, queue full), fault (its number or None)
    "role",  # the role, term or leader of a node has changed; data: role, term, leader
    "log",  # the log of a node has changed; data: last_index, durable_index, commit_index, applied_index
    "write",  # bytes handed to the disk; data: bytes, file
    "sync",  # data became durable; data: file, took (microseconds)
    "boot",  # a process starts; data: life (the process's number, `Host.life`), notes (what was repaired)
    "down",  # a process has ended; data: why (power or kill), unsynced (bytes)
    "pause",  # data: until (virtual time); a pause until now ends the one before it
    "fault",  # a fault starts; data: number, name, text
    "calm",  # a fault ends; data: number
    "bite",  # a fault had a certain effect for the first time; data: number, what (the effect)
    "event",  # an event that a node reports (its state is wrong, a snapshot is installed, ...); data: name, fields
    "mark",  # a rarely taken branch (`consensus.marks`) was taken; data: name
    "phase",  # the next part of the run begins; data: name (`World.phase`), text
    "violation",  # the run has failed; data: oracle, text, nodes
)

NOTE_CHARS: Final = 200
FIELD_CHARS: Final = 130
"""One field takes at most this much of a note, so that the fields after it are seen, too."""
SHORT_LIST: Final = 4
"""Of a longer list, a note has only the first and the last element."""
SHORT_BYTES: Final = 8
"""Of more bytes, a note has the length and a checksum, by which a reader recognises equal values."""
NOTE_DEPTH: Final = 4
"""How many levels of lists, dicts and dataclasses a note shows."""
_MAX_POSITION: Final = 1 << 40
"""No run reaches this index or term, and the first bytes of a hash or a text nearly always exceed it."""
_MAX_ENTRY_KIND: Final = int(max(EntryKind))


@dataclass(slots=True)
class Moment:
    """One event. `kind`: one of `KINDS`. `at`: virtual microseconds. `node`: where it happened; empty for events of the whole
    run. `peer`: the receiver of a message."""

    at: int
    kind: str
    node: str = ""
    peer: str = ""
    data: dict[str, Any] = field(default_factory=dict)


LogIndexes = tuple[int, int, int, int]
"""Log indexes of a node: (last entry, last durable one, last committed one, last applied one)."""


@dataclass(slots=True)
class Trace:
    """All recorded moments, oldest first."""

    moments: list[Moment] = field(default_factory=list)
    _logs: dict[str, LogIndexes] = field(default_factory=dict)
    _marks: dict[str, int] = field(default_factory=dict)

    def tell(self, at: int, kind: str, node: str = "", peer: str = "", **data: Any) -> None:
        """Record a moment."""
        self.moments.append(Moment(at, kind, node, peer, data))

    def tell_sent(self, at: int, source: str, dest: str, number: int, message: Any) -> None:
        """Record that message `number` was sent."""
        body = message[1] if type(message) is tuple else message
        self.tell(at, "send", source, dest, id=number, message=type(body).__name__, note=note_of(body))

    def tell_log(self, at: int, node: str, indexes: LogIndexes) -> None:
        """Record the indexes of a node's log if they have changed."""
        if indexes != self._logs.get(node, (0, 0, 0, 0)):
            self._logs[node] = indexes
            last, durable, commit, applied = indexes
            self.tell(
                at, "log", node, last_index=last, durable_index=durable, commit_index=commit, applied_index=applied,
            )  # fmt: skip

    def tell_marks(self, at: int, node: str, reached: Mapping[str, int]) -> None:
        """Record the rarely taken branches whose counts have changed since the last call. `reached`: branch -> its count."""
        for name, count in reached.items():
            if self._marks.get(name) != count:
                self._marks[name] = count
                self.tell(at, "mark", node, name=name)


def note_of(message: Any) -> str:
    """Returns the contents of a message, as text of at most `NOTE_CHARS` characters."""
    # The bytes in built-in messages are signatures, hashes and clients' data, which would crowd out the rest.
    shows_bytes = not type(message).__module__.startswith(("consensus.", "node."))
    words = []
    for name, declared in getattr(message, "__dataclass_fields__", {}).items():
        if not declared.repr:
            continue
        value = getattr(message, name, None)
        if type(value) is int:  # most fields
            words.append(f"{name}={value}")
        elif type(value) is list and not value:
            words.append(f"{name}=[]")
        elif shows_bytes or not _is_opaque(value):
            words.append(f"{name}={_cut(_shown(value, NOTE_DEPTH), FIELD_CHARS)}")
        elif type(value) is list:
            words.append(f"{name}[{len(value)}]")
    return _cut(" ".join(words), NOTE_CHARS)


def _cut(text: str, most: int) -> str:
    return text if len(text) <= most else f"{text[: most - 3]}..."


def _is_opaque(value: Any) -> bool:
    """Whether a value is bytes other than a log entry, or a list that begins with such bytes."""
    first = value[0] if type(value) is list else value
    return type(first) is bytes and not _is_entry(first)


def _is_entry(data: bytes) -> bool:
    """Whether bytes look like a result of `encode_entry`. The type of a field does not tell."""
    if len(data) < ENTRY_HEADER_SIZE:
        return False
    index, term, kind = entry_position(data)
    return 0 < index < _MAX_POSITION and term < _MAX_POSITION and kind <= _MAX_ENTRY_KIND


def _shown(value: Any, depth: int) -> str:
    """Returns a value as text. `depth`: how many levels of containers to show."""
    if type(value) is bytes:
        return _shown_bytes(value)
    names = getattr(value, "__dataclass_fields__", None)
    if names is None and type(value) is not list and type(value) is not dict:
        return str(value)
    if depth == 0:
        return "..."
    if names is not None:
        fields = [f"{name}={_shown(getattr(value, name, None), depth - 1)}" for name in names]
        return f"{type(value).__name__}({' '.join(fields)})"
    if type(value) is dict:
        if len(value) > SHORT_LIST:
            return f"<{len(value)} keys>"
        return "{" + ", ".join([f"{key}: {_shown(item, depth - 1)}" for key, item in value.items()]) + "}"
    if len(value) > SHORT_LIST:
        return f"[{_shown(value[0], depth - 1)}, {len(value) - 2} more, {_shown(value[-1], depth - 1)}]"
    return "[" + ", ".join([_shown(item, depth - 1) for item in value]) + "]"


def _shown_bytes(data: bytes) -> str:
    if _is_entry(data):
        index, term, _ = entry_position(data)
        return f"<index {index} term {term}>"
    if len(data) <= SHORT_BYTES:
        return repr(data)
    return f"<{len(data)} bytes {crc32(data) & 0xFFFF:04x}>"
