"""A client's connection to a node's HTTP server: waits for requests, reads them, sends responses, and detects whether the client
has disconnected."""

import select
import socket
import time
from collections.abc import Callable
from typing import Final

import trio

from node.io.http.wire import MAX_HEAD_BYTES, Head, WireError, parse_head
from node.io.security.tls import TlsStream
from node.protocol import Rights

READ_BYTES: Final = 1 << 16
"""Maximum number of bytes read from a socket at once."""
LINGER_S: Final = 1.0
"""Before a connection is closed, the client has this much time to read the last response."""
MAX_LINGERING_BYTES: Final = 8 << 20
"""Maximum number of bytes from the client that are read and discarded in that time."""
MAX_FRAMING_BYTES: Final = 64 << 10
"""Maximum number of bytes of a chunked body that are not content: chunk sizes and trailers."""
LINES_AT_ONCE: Final = 256
"""Number of chunk sizes and trailers that are read from one connection before other tasks may run."""
_TCP_ESTABLISHED: Final = 1
_LAST_DATA_RECEIVED: Final = slice(52, 56)
"""Position of `tcpi_last_data_recv` in Linux' `struct tcp_info`: milliseconds since data last arrived."""

IDLE_AT_ONCE: Final = 64
"""Number of idle connections handled in a row before other tasks, such as requests in progress, may run."""
STAY_S: Final = 0.004
NEXT_S: Final = 0.001
"""While requests are answered without tasks, `IdleWatch` waits up to `NEXT_S` for the next one without returning to trio, whose
loop takes as long as a ranking. It returns after `STAY_S`, so that new connections are accepted and timers run."""


class Disconnected(Exception):
    """The client has closed its connection."""


def has_disconnected(sock: socket.socket) -> bool:
    """Whether the client has closed its end of the connection, or this process has closed the socket."""
    return sock.fileno() < 0 or sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)[0] != _TCP_ESTABLISHED


def waited(sock: socket.socket) -> float:
    """Returns the seconds since the client's last bytes reached this machine, or since it connected. The kernel measures this
    time, so it includes the time before this process has read the data."""
    info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _LAST_DATA_RECEIVED.stop)
    return int.from_bytes(info[_LAST_DATA_RECEIVED], "little") / 1000


class HttpConnection:
    """A client's connection, plain or over TLS."""

    def __init__(self, sock: socket.socket) -> None:
        self.socket = sock
        self.tls: TlsStream | None = None
        self.caller = ""
        """`client/NAME` from the client's certificate; empty for plain HTTP, which has no certificates."""
        self.rights = Rights.PROBE
        """Those of that certificate or, for plain HTTP, of the client's account."""
        self.scope = trio.CancelScope(shield=True)
        """Cancels the task that serves this connection. It is shielded, so that a request in progress can finish within
        `Limits.drain_s` after the HTTP server has been stopped."""
        self.has_task = False
        """Whether a task serves this connection. Without one, `IdleWatch` waits for the next request."""
        self.idle_since = 0.0
        """Time (`time.monotonic`) since which the server has waited for the client to send or read data."""
        self.owes_response = False
        """Whether a request has been received whose response has not been sent yet."""
        self.followed = False
        """Whether the next request had already been read when the response to the previous one was sent."""
        self.offered = False
        """Whether the next request has been offered for a direct response already."""
        self.unsent = b""
        """The part of a response for which `send_now` found no room."""
        self._data = bytearray()
        """Bytes received and not yet parsed. A bytearray, because removing its first bytes does not copy the rest."""
        self._request_size = 0
        """Length of the request that `next_request` returned."""
        self._framing = self._lines = 0
        """Number of bytes and lines between the chunks of the body that is being read."""

    def has_disconnected(self) -> bool:
        """Whether the connection has ended."""
        return has_disconnected(self.socket)

    def waited(self) -> float:
        """See the function `waited`."""
        return waited(self.socket)

    def waited_if_open(self) -> float | None:
        """Like `waited`, but returns None if the client has disconnected. One system call tells both."""
        info = self.socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _LAST_DATA_RECEIVED.stop)
        return int.from_bytes(info[_LAST_DATA_RECEIVED], "little") / 1000 if info[0] == _TCP_ESTABLISHED else None

    def waited_unread(self) -> float:
        """Returns how many seconds the next request waited before this process read it. This shows whether the node is late. A
        request that was read together with an earlier one only waited for that one's response."""
        return 0.0 if self.followed else self.waited()

    def receive_now(self) -> bool:
        """Read the data that has arrived on a plain connection into the buffer, without waiting. Returns False if the client has
        disconnected."""
        try:
            data = self.socket.recv(READ_BYTES)
        except BlockingIOError:
            return True
        except OSError:
            return False
        self._data += data
        return bool(data)

    def send_now(self, data: bytes) -> bool:
        """Send a response on a plain connection, without waiting. Returns False if it could not be sent completely; the rest is
        then in `unsent`."""
        try:
            self.unsent = data[self.socket.send(data) :]
        except OSError:
            self.unsent = data
        return not self.unsent

    async def send(self, data: bytes) -> None:
        """Send bytes. Raises OSError or trio.BrokenResourceError if the client has disconnected."""
        if self.tls is not None:
            await self.tls.send_all(data)
            return
        while data:
            try:
                data = data[self.socket.send(data) :]
            except BlockingIOError:
                await trio.lowlevel.wait_writable(self.socket)

    async def linger(self) -> None:
        """Call this before closing a connection whose client may still be sending. Gives the client `LINGER_S` to read the last
        response. Closing a socket with unread data sends a TCP reset, and the client's kernel would discard that response."""
        with trio.move_on_after(LINGER_S):
            self.socket.shutdown(socket.SHUT_WR)
            room = MAX_LINGERING_BYTES
            while room > 0 and (data := await self._receive()):
                room -= len(data)

    # ---------------------------------------------------------------------------------------------- requests

    async def read_head(self) -> Head:
        """Wait for the next request's head and return it. Raises WireError if it is malformed or too long, and Disconnected if
        the client closes the connection."""
        while True:
            self._skip_empty_lines()
            end = self._data.find(b"\r\n\r\n", 0, MAX_HEAD_BYTES)
            if end >= 0:
                return parse_head(self._data.take_bytes(end + 4)[:-4])
            if len(self._data) >= MAX_HEAD_BYTES:
                raise WireError(431, f"the headers are longer than {MAX_HEAD_BYTES} bytes", "too_large")
            await self._receive_more()

    def next_request(self) -> tuple[Head, bytes] | None:
        """Returns the head and body of the next request in the buffer, or None if the request is incomplete or malformed, or has
        a chunked body. The request stays in the buffer until `skip_request` is called."""
        self._skip_empty_lines()
        end = self._data.find(b"\r\n\r\n", 0, MAX_HEAD_BYTES)
        if end < 0:
            return None
        try:
            head = parse_head(bytes(self._data[:end]))
        except WireError:
            return None
        self._request_size = end + 4 + head.length
        if head.length < 0 or self._request_size > len(self._data):
            return None
        return head, bytes(self._data[end + 4 : self._request_size])

    def skip_request(self) -> None:
        """Remove the request that `next_request` returned from the buffer."""
        del self._data[: self._request_size]

    def _skip_empty_lines(self) -> None:
        """Remove empty lines before a request, because some clients send one after a body."""
        while self._data.startswith(b"\r\n"):
            del self._data[:2]

    @property
    def has_more(self) -> bool:
        """Whether part of the next request has been received."""
        return bool(self._data)

    def take_body(self, head: Head) -> bytes | None:
        """Remove the request's body from the buffer and return it. Returns None if it is incomplete or chunked. `head`: the
        request's head, which `read_head` has already removed."""
        if not 0 <= head.length <= len(self._data):
            return None
        return self._data.take_bytes(head.length)

    async def read_body(self, head: Head, limit: int) -> bytes:
        """Wait for the request's body and return it. Raises WireError if it is malformed or longer than `limit` bytes, and
        Disconnected if the client closes the connection."""
        if head.length > limit:
            raise _too_long(limit)
        if "100-continue" in head.headers.get("expect", "").lower():
            await self.send(b"HTTP/1.1 100 Continue\r\n\r\n")
        if head.length >= 0:
            return await self._receive_exactly(head.length)
        self._framing = self._lines = 0
        parts: list[bytes] = []
        room = limit
        while size := await self._chunk_size():
            room -= size
            if room < 0:
                raise _too_long(limit)
            parts.append(await self._receive_exactly(size))
            if await self._receive_exactly(2) != b"\r\n":
                raise WireError(400, "a chunk is longer than its announced size", "bad_request")
        while await self._line():
            pass  # ignore trailers
        return b"".join(parts)

    async def _chunk_size(self) -> int:
        digits = (await self._line()).partition(b";")[0].strip(b" \t")
        if not 1 <= len(digits) <= 8 or digits.strip(b"0123456789abcdefABCDEF"):
            raise WireError(400, f"{digits!r:.40} is not a chunk size; it must be 1 to 8 hexadecimal digits", "bad_request")
        return int(digits, 16)

    async def _line(self) -> bytes:
        """Returns the next line between the chunks of a body: a chunk size, or a trailer."""
        while (end := self._data.find(b"\r\n", 0, 1000)) < 0:
            if len(self._data) >= 1000:
                raise WireError(400, "a line between the chunks of a body is too long", "bad_request")
            await self._receive_more()
        line = self._data.take_bytes(end + 2)[:-2]
        if b"\n" in line or b"\r" in line:
            # Some gateways end a line at a bare CR or LF. They would read the following bytes as a separate request.
            raise WireError(400, "a line between the chunks of a body must end with CR LF", "bad_request")
        self._framing += end + 2
        if self._framing > MAX_FRAMING_BYTES:
            text = f"the body has more than {MAX_FRAMING_BYTES} bytes around its chunks; send longer chunks"
            raise WireError(413, text, "too_large")
        self._lines += 1
        if not self._lines % LINES_AT_ONCE:
            await trio.lowlevel.checkpoint()
        return line

    async def _receive_exactly(self, size: int) -> bytes:
        while len(self._data) < size:
            await self._receive_more()
        return self._data.take_bytes(size)

    async def _receive_more(self) -> None:
        more = await self._receive()
        if not more:
            raise Disconnected
        self._data += more

    async def _receive(self) -> bytes:
        """Wait for data and return it. Returns b"" if the client has closed the connection."""
        if self.tls is not None:
            return await self.tls.receive_some()
        while True:
            # Wait before reading: usually the next data has not arrived yet, and meanwhile other tasks can run.
            await trio.lowlevel.wait_readable(self.socket)
            try:
                return self.socket.recv(READ_BYTES)
            except BlockingIOError:
                pass


def _too_long(limit: int) -> WireError:
    return WireError(413, f"the body is longer than {limit} bytes; send less at a time", "too_large")


class IdleWatch:
    """Calls `ready` with the idle connections on which data has arrived, or whose client has disconnected. It must read or remove
    each. It returns whether it has sent a direct response, and no connection has a task.

    One epoll descriptor watches them all. Waking a trio task for each connection would take longer than refusing a request. Under
    overload, most requests are refused, so this would leave less time for the requests that the node can handle."""

    def __init__(self, ready: Callable[[list[HttpConnection]], bool]) -> None:
        self._ready = ready
        self._epoll = select.epoll()
        self._connections: dict[int, HttpConnection] = {}

    def add(self, connection: HttpConnection) -> None:
        """Watch a connection until it is removed."""
        number = connection.socket.fileno()
        if number not in self._connections:
            self._connections[number] = connection
            self._epoll.register(number, select.EPOLLIN | select.EPOLLRDHUP)

    def remove(self, connection: HttpConnection) -> None:
        """Remove a connection. Call this before its socket is closed."""
        number = connection.socket.fileno()
        if self._connections.pop(number, None) is not None:
            self._epoll.unregister(number)

    async def run(self) -> None:
        """Watch the connections until cancelled."""
        while True:
            await trio.lowlevel.wait_readable(self._epoll.fileno())
            until = time.monotonic() + STAY_S
            stay = self._serve(0)
            while stay and time.monotonic() < until:
                stay = self._serve(NEXT_S)

    def _serve(self, seconds: float) -> bool:
        """Block for at most `seconds`, and call `ready` if connections have data. Returns its result."""
        events = self._epoll.poll(seconds, IDLE_AT_ONCE)
        return bool(events) and self._ready([self._connections[number] for number, _ in events])

    def close(self) -> None:
        """Close the epoll descriptor. Call this after all connections were removed."""
        self._epoll.close()
