"""A detailed record of a simulated run, for reports: one `Moment` for each event, in order.

Only some runs, such as replays and short drills, record moments. In other runs `World.trace` is None and costs nothing.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final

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
    """Returns the simple fields of a message and the lengths of its lists, as text of at most 120 characters."""
    words = []
    for name in getattr(message, "__dataclass_fields__", ()):
        value = getattr(message, name)
        if isinstance(value, bool | int | str) or value is None:
            words.append(f"{name}={value}")
        elif isinstance(value, list):
            words.append(f"{name}[{len(value)}]")
    return " ".join(words)[:120]
