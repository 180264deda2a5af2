"""Slows down clients that send many wrong commands. Refusing these takes time that the node needs for its other clients. So it
stops reading from such a client for a few seconds at a time."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from node.protocol import Code, Refused

AT_ONCE: Final = 500
"""The node stops reading from a client that has this many recent mistakes. `PER_S` of them are forgotten every second. Honest
clients also make mistakes: if a session expires, all its requests in flight are refused."""
PER_S: Final = 100
MOST: Final = 700
"""The highest number that is counted. So the node reads again after 3 seconds at the latest, if no more mistakes are counted."""
MALFORMED: Final = 50
"""An invalid frame counts as this many mistakes, because the client then needs a new connection, with a TLS handshake."""
_WRONG: Final = frozenset({Code.UNKNOWN_SESSION, Code.BAD_COMMAND, Code.FORGOTTEN})
"""Refusals of commands that are the client's fault. Refused queries do not count: refusing one is as fast as answering it."""


def is_mistake(reply: Any) -> bool:
    """Whether `reply` refuses commands that were wrong."""
    return type(reply) is Refused and reply.code in _WRONG


class Mistakes:
    """The number of recent mistakes of each certificate (`role/name`). `slowed(certificate)` is called when it reaches
    `AT_ONCE`."""

    def __init__(self, slowed: Callable[[str], None] = lambda certificate: None) -> None:
        self._slowed = slowed
        self._numbers: dict[str, int] = {}

    def add(self, certificate: str, number: int = 1) -> None:
        # A node only forwards the requests of others, who are not to blame for each other.
        if certificate.startswith("node/"):
            return
        before = self._numbers.get(certificate, 0)
        self._numbers[certificate] = min(before + number, MOST)
        if before < AT_ONCE <= before + number:
            self._slowed(certificate)

    def too_many(self, certificate: str) -> bool:
        """Whether the node must not read from this client now."""
        return self._numbers.get(certificate, 0) >= AT_ONCE

    def forgive(self) -> None:
        """Forget `PER_S` mistakes of every client. Must be called once a second."""
        self._numbers = {who: number - PER_S for who, number in self._numbers.items() if number > PER_S}
