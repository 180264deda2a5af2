"""Checks what the core of a plugin protocol wants to send and to store, so that a mistake is reported at the node that makes it,
and as the protocol's. The built-in protocols run without these checks."""

from collections.abc import Collection, Sequence
from typing import Any, Final

from consensus import wire
from consensus.core import NodeId, Record
from consensus.sendable import Unsendable, as_received, check_kind, check_message, show
from node.effects import Effects
from node.storage.segment import MAX_KIND

_BYTES: Final = (bytes, bytearray, memoryview)
NO_STATE_TRANSFER: Final = (
    "cannot fetch a snapshot: a Byzantine protocol of your own has no state transfer, so leave `out.install` and `out.lender` "
    "alone, and let a member that is behind ask its peers for blocks"
)


class ProtocolError(Exception):
    """A core has made a message that cannot be sent, or a record that cannot be stored. The text says which, and the rule."""


def check_records(records: Sequence[Record], source: str) -> None:
    """Raises ProtocolError if the journal cannot store one of the records. `source`: where the core has put them."""
    if not isinstance(records, (list, tuple)):
        raise ProtocolError(f"cannot store {source}: it is {show(records)}, but must be a list of records")
    for record in records:
        if problem := _problem_of(record):
            raise ProtocolError(f"cannot store a record of {source}: {problem}")


def _problem_of(record: Any) -> str:
    if not isinstance(record, (tuple, list)) or len(record) != 2:
        return f"it is {show(record)}, but a record is a pair (kind, data)"
    kind, data = record
    if not isinstance(kind, int) or not 0 <= kind <= MAX_KIND:
        return f"its kind is {show(kind)}, but a kind is an int from 0 to {MAX_KIND}"
    if not isinstance(data, _BYTES):
        return f"its kind is {kind} and its data {show(data)}, but the data must be bytes"
    return ""


def check_pairs(messages: Sequence[Any]) -> None:
    """Raises ProtocolError unless every element is a pair (receiver, message)."""
    for pair in messages:
        if not isinstance(pair, (tuple, list)) or len(pair) != 2:
            raise ProtocolError(f"cannot send {show(pair)}: `out.now` and `out.wait` hold pairs (receiver, message)")


class MessageCheck:
    """The check of a simulated node: every broken rule is an error. `byzantine`: whether the protocol tolerates Byzantine
    members, whose messages have further limits."""

    def __init__(self, node: NodeId, members: Collection[NodeId], byzantine: bool = False) -> None:
        self._byzantine = byzantine
        self._peers = [name for name in members if name != node]

    def check(self, effects: Effects) -> None:
        """Check the messages of a turn, and replace them by copies. Raises ProtocolError."""
        effects.peers[:] = self.received(effects.peers)

    def received(self, messages: Sequence[tuple[NodeId, Any]]) -> list[tuple[NodeId, Any]]:
        """Returns (receiver, message) pairs as they arrive. The simulated network passes objects on, so without copies two nodes
        would share a list, and see each other's changes. Raises ProtocolError."""
        check_pairs(messages)
        copies = []
        for dest, message in messages:
            try:
                self._check_receiver(dest, message)
                copies.append((dest, as_received(message, untrusted=self._byzantine)))
            except Unsendable as error:
                raise ProtocolError(f"cannot send a message: {error}") from None
        return copies

    def _check_receiver(self, dest: Any, message: Any) -> None:
        if dest not in self._peers:
            others = ", ".join(self._peers) or "there is none"
            raise Unsendable(f"{type(message).__name__} is for {show(dest)}, but the receiver must be another member ({others})")


class RealMessageCheck(MessageCheck):
    """The check of a real node. It stops the node only for a message that no receiver could read. The node survives one that is
    too long or has no receiver (it is lost), or that arrives with other types, and emits the event `bad_message`."""

    def __init__(self, node: NodeId, members: Collection[NodeId], byzantine: bool = False) -> None:
        super().__init__(node, members, byzantine)
        self._reported: set[type] = set()

    def check(self, effects: Effects) -> None:
        """Check the messages of a turn. Raises ProtocolError."""
        check_pairs(effects.peers)
        checked = object()
        for dest, message in effects.peers:
            try:
                if message is not checked:  # the same one often goes to all peers
                    check_message(message, untrusted=self._byzantine)
                    check_kind(message)
                    checked = message
                self._check_receiver(dest, message)
            except Unsendable as error:
                if not isinstance(dest, str) or not _is_readable(message):
                    raise ProtocolError(f"cannot send a message: {error}") from None
                if type(message) not in self._reported:
                    self._reported.add(type(message))
                    effects.events.append(("bad_message", {"reason": str(error)}))


def _is_readable(message: Any) -> bool:
    """Whether a peer can decode the message, and passes it to its core."""
    try:
        check_kind(message)
        kind = wire.kind_of(wire.decode(wire.encode(message)))
    except Exception:  # msgpack raises many kinds, and the constructor of a message may raise any
        return False
    return kind >= wire.FIRST_PLUGIN_KIND or kind in wire.PEER_KINDS
