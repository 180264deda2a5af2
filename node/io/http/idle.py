"""Waits for the next request on all idle HTTP connections, with a single epoll descriptor.

Waking a trio task for each connection would take longer than refusing a request. Under overload, most requests are refused, so
this would leave less time for the requests that the node can handle.
"""

from __future__ import annotations

import select
from collections.abc import Callable
from typing import Final

import trio

from node.io.http.connection import Connection

MOST_AT_ONCE: Final = 64
"""Number of connections handled in a row before other tasks, such as requests in progress, may run."""
_EVENTS: Final = select.EPOLLIN | select.EPOLLRDHUP | select.EPOLLONESHOT


class IdleWatch:
    """Calls `ready(connection)` when data has arrived on an idle connection, or when its client has disconnected."""

    def __init__(self, ready: Callable[[Connection], None]) -> None:
        self._ready = ready
        self._epoll = select.epoll()
        self._connections: dict[int, Connection] = {}

    def add(self, connection: Connection) -> None:
        """Watch a connection until `ready` has been called for it once."""
        number = connection.socket.fileno()
        if number in self._connections:
            self._epoll.modify(number, _EVENTS)
        else:
            self._connections[number] = connection
            self._epoll.register(number, _EVENTS)

    def remove(self, connection: Connection) -> None:
        """Remove a connection. Call this before its socket is closed."""
        number = connection.socket.fileno()
        if self._connections.pop(number, None) is not None:
            self._epoll.unregister(number)

    async def run(self) -> None:
        """Watch the connections until cancelled."""
        while True:
            await trio.lowlevel.wait_readable(self._epoll.fileno())
            for number, _ in self._epoll.poll(0, MOST_AT_ONCE):
                connection = self._connections.get(number)
                if connection is not None:  # `ready` may have closed it when it was called for an earlier connection
                    self._ready(connection)

    def close(self) -> None:
        """Close the epoll descriptor. Call this after all connections were removed."""
        self._epoll.close()
