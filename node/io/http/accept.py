"""Accepts new connections of a node's HTTP server, and stops listening for some milliseconds when too many arrive.

Accepting a connection takes a node longer than handling most requests. Under overload, clients time out and connect again several
times a second. A node that accepted all these connections would have no time left to answer requests. So an overloaded node stops
listening for some milliseconds. The kernel then refuses new connections at almost no cost, and the node answers the requests on
its open connections.

A client that opens a pool of connections looks the same at first, but soon stops. `Burst` tells the two apart.
"""

from __future__ import annotations

import errno
import socket
from types import TracebackType
from typing import Final, Self

import structlog
import trio

from node.io.http.connection import waited
from node.io.logs import RateLimitedLog
from node.io.server.descriptors import HTTP_NEW

BACKLOG: Final = 4096
"""Maximum number of connections that the kernel queues until they are accepted."""
REFILL_S: Final = 8.0
"""Time in which a `Burst` that was used up becomes whole again."""
LATE_S: Final = 0.03
"""If a connection has waited for longer than this in the kernel's queue, the node is overloaded."""
ERROR_PAUSE_S: Final = 0.1
"""Pause before the next attempt after `accept` or `listen` has failed."""
_BROKEN: Final = frozenset({errno.EBADF, errno.EINVAL, errno.ENOTSOCK, errno.EOPNOTSUPP})
"""Errors that mean that the listening socket is unusable. All others concern one connection or are temporary."""

log = structlog.get_logger()


class Burst:
    """A token bucket of new connections that are admitted although they exceed a limit. It is enough for a client's pool. A flood
    empties it at once, and then meets the limits."""

    def __init__(self, size: int) -> None:
        self._size = size
        self._left = float(size)
        self._counted_at = trio.current_time()

    def take(self, count: int) -> bool:
        """Returns whether `count` more connections are admitted, and if so, counts them."""
        now = trio.current_time()
        self._left = min(self._size, self._left + (now - self._counted_at) * self._size / REFILL_S)
        self._counted_at = now
        if self._left < count:
            return False
        self._left -= count
        return True


class Acceptor:
    """Accepts the connections of one listening socket."""

    def __init__(self, listening: trio.socket.SocketType, most: int = HTTP_NEW, burst: int = 0) -> None:
        """`most`: maximum number of connections accepted at once. If more are waiting, the node is overloaded. `burst`: size of
        the `Burst` that is used up before the node stops listening for that reason, or because it is late."""
        self._most = most
        self._burst = Burst(burst)
        # Trio's own `accept` returns only one connection per iteration of trio's loop. Under load, an iteration takes many
        # milliseconds.
        self._socket = socket.fromfd(listening.fileno(), listening.family, socket.SOCK_STREAM)
        self._address = self._socket.getsockname()
        self._has_stopped = False
        self._began = trio.current_time()
        self._rate_limited = RateLimitedLog(trio.current_time)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self._socket.close()

    async def accept(self) -> list[socket.socket]:
        """Wait for new connections and return them, oldest first. The list may be empty. Listens again first if `stop_listening`
        was called. Stops listening afterwards if the node is overloaded. Raises OSError if the listening socket is unusable."""
        if self._has_stopped and not self._listen_again():
            await trio.sleep(ERROR_PAUSE_S)
            return []
        await trio.lowlevel.wait_readable(self._socket)
        new: list[socket.socket] = []
        try:
            while len(new) < self._most:
                new.append(self._socket.accept()[0])
        except (BlockingIOError, ConnectionAbortedError):
            pass
        except OSError as error:
            if error.errno in _BROKEN:
                raise
            self._rate_limited(log.warning, "http_accept_failed", "", reason=str(error))
            if not new:
                await trio.sleep(ERROR_PAUSE_S)
        # Connections that arrived before this object was created have waited for the node's start, which is no sign of overload.
        late = bool(new) and min(waited(new[0]), trio.current_time() - self._began) > LATE_S
        if (late or len(new) == self._most) and not self._burst.take(len(new)):
            self.stop_listening()
        return new

    def stop_listening(self) -> None:
        """The kernel refuses all queued and new connections until `accept` is called."""
        if not self._has_stopped:
            self._socket.shutdown(socket.SHUT_RDWR)
            self._has_stopped = True

    def _listen_again(self) -> bool:
        """Let the kernel queue new connections again. Returns False if this fails, for example because another process has taken
        the port in the meantime."""
        try:
            try:
                self._socket.bind(self._address)  # `shutdown` has released the port if the kernel had chosen it
            except OSError as error:
                if error.errno != errno.EINVAL:  # EINVAL: the socket is still bound
                    raise
            self._socket.listen(BACKLOG)
        except OSError as error:
            self._rate_limited(log.warning, "http_listen_failed", "", reason=str(error))
            return False
        self._has_stopped = False
        return True
