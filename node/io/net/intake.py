"""Queues clients' requests for the replica, and limits how many of them are handled in one turn of the node's main loop.

The same loop sends heartbeats. So each turn spends a limited time on requests, and the rest waits for the next turn. Clients are
served in rotation, so that one that sends very many requests does not delay the others. Two more limits keep the work between two
turns small: how many bytes are decoded for all clients together, and how many bytes of requests one connection may have in the
queue before the node stops reading from it.
"""

from collections.abc import Callable, Sequence
from typing import Any, Final, Protocol

import trio

from node.shares import FairQueue

TURN_US: Final = 10_000
"""A turn stops handling clients' requests after this time. Proposing the collected commands to the cluster then takes about as
long again."""
READ_BYTES: Final = 1 << 20
"""Maximum number of bytes from clients that are decoded between two turns, including `MESSAGE_COST_BYTES` for each message. In a
BFT cluster, the same limit applies to the bytes from peers."""
MESSAGE_COST_BYTES: Final = 256
"""Bytes that are added to the size of each message, because decoding takes some time even for an empty one."""
WAITING_BYTES: Final = 1 << 20
"""The node stops reading from a connection while this many bytes of its requests are in the queue."""


class Asker(Protocol):
    """A sender of requests: a client's connection, or a caller of the node's HTTP server."""

    owner: str
    """The client, as `role/name`. All connections of one owner count as one client in the rotation."""

    def taken(self, size: int) -> None:
        """Called when the replica has handled requests of `size` bytes."""


class Intake:
    """The queue of requests. `wake` is called when requests arrive, and must start the next turn."""

    def __init__(self, wake: Callable[[], None]) -> None:
        self._wake = wake
        self._queue: FairQueue[tuple[Asker, Any, int]] = FairQueue()

    def __len__(self) -> int:
        return len(self._queue)

    def put(self, asker: Asker, messages: Sequence[Any], size: int = 0) -> None:
        """Queue messages. `size`: their total length in bytes. `asker.taken(size)` is called when the last one has been
        handled."""
        last = len(messages) - 1
        for position, message in enumerate(messages):
            self._queue.put(asker.owner, (asker, message, size if position == last else 0))
        self._wake()

    def forget(self, asker: Asker) -> None:
        """Remove the requests of a closed connection from the queue."""
        if self._queue:
            self._queue.clear(lambda item: item[0] is asker)

    def serve(self, handle: Callable[[Any, Any], None], clock: Callable[[], int]) -> None:
        """Pass requests to `handle(asker, message)` until the queue is empty or `TURN_US` have passed. `clock` returns
        microseconds."""
        queue = self._queue
        until = clock() + TURN_US
        while queue:
            asker, message, size = queue.take()
            handle(asker, message)
            if size:
                asker.taken(size)
            if clock() >= until:
                return


class Pace:
    """Limits how many bytes from untrusted senders are decoded before the replica's next turn. `wake` starts that turn."""

    def __init__(self, wake: Callable[[], None]) -> None:
        self._wake = wake
        self._event: trio.Event | None = None
        self.left = READ_BYTES
        """Bytes that may still be decoded. The decoder subtracts what it has used."""

    async def renewed(self) -> None:
        """Start the next turn, and wait until `renew` is called."""
        if self._event is None:
            self._event = trio.Event()
        event = self._event
        self._wake()
        await event.wait()

    def renew(self) -> None:
        """Reset the limit, and wake the tasks that wait in `renewed`. The limit for clients is reset in every turn. That for
        peers is reset only when all their messages have been handled."""
        self.left = READ_BYTES
        if self._event is not None:
            self._event.set()
            self._event = None
