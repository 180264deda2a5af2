"""One direction of one connection through the relay, which forwards all network traffic of a local cluster. A direction that a
fault has silenced is *dead*: it never forwards anything again. The numbered rules are listed in `sim.local.network.relay`."""

from __future__ import annotations

import errno
import socket
import struct
from collections import deque
from dataclasses import dataclass
from typing import Final

import trio

from sim.local.network.direction import Direction
from sim.local.network.links import now_us

CHUNK: Final = 64 * 1024
"""Maximum number of bytes read from a socket at once."""

DARK_WINDOW: Final = 256 * 1024
"""Number of bytes that a dead direction reads before it stops reading (rule 5)."""

DELAY_WINDOW: Final = 4 << 20
"""Number of bytes per connection that a slow direction buffers before it stops reading (rule 7)."""

_LINGER_RESET: Final = struct.pack("ii", 1, 0)
_TCP_ESTABLISHED: Final = 1
_CLOSE_POLL_SECONDS: Final = 0.1


@dataclass(slots=True)
class LinkCounts:
    """Statistics of a link since the relay started, for both directions together."""

    connections: int = 0
    forwarded: int = 0
    """Bytes that the relay has sent on."""
    dropped: int = 0
    """Bytes that were read but not forwarded."""
    dials_refused: int = 0
    """Connections that the relay could not open to the node."""
    swallowed_ends: int = 0
    """Ends of connections (FIN or reset) that the relay did not forward."""
    born_dead: int = 0
    """Connections opened while the link was silent (rule 4)."""


@dataclass(slots=True)
class _Delayed:
    """An item that waits in a slow direction: bytes, or the end of the connection."""

    due: int
    """When to forward it (`now_us`)."""
    data: bytes
    end: bool = False
    reset: bool = False


class Flow:
    """Forwards bytes from `reader` to `writer` while this direction of the connection is alive. A fault that silences the
    direction ends this permanently (rule 3)."""

    __slots__ = (
        "_delayed", "_delayed_bytes", "_last_due", "_nursery", "_pump_running", "_room", "_scope", "alive", "cause", "counts",
        "direction", "discarded", "opposite", "reader", "writer",
    )  # fmt: skip

    def __init__(self, direction: Direction, counts: LinkCounts, cause: str | None) -> None:
        """`cause`: label of the fault because of which this direction is dead from the start, or None."""
        self.direction = direction
        self.counts = counts
        self.alive = cause is None
        self.cause = cause
        self.reader: socket.socket | None = None
        self.writer: socket.socket | None = None
        self.opposite: Flow = self
        """The other direction of the same connection. Set by the relay."""
        self.discarded = 0
        """Bytes that were read but not forwarded."""
        self._scope: trio.CancelScope | None = None
        self._nursery: trio.Nursery | None = None
        self._delayed: deque[_Delayed] = deque()
        self._delayed_bytes = 0
        self._last_due = 0
        self._room = trio.Event()
        self._pump_running = False
        direction.enter(self)

    def die(self, cause: str) -> bool:
        """Stop forwarding because of fault `cause`. Returns whether the direction was alive.

        Takes effect before this returns, because `alive` is checked before each send.
        """
        if not self.alive:
            return False
        self.alive, self.cause = False, cause
        lost, self._delayed, self._delayed_bytes = self._delayed, deque(), 0
        for item in lost:
            if item.end:
                self._ended(item.reset)
            else:
                self._lost(len(item.data))
        if self._scope is not None:
            self._scope.cancel()
        self._room.set()
        return True

    def _lost(self, size: int) -> None:
        self.discarded += size
        self.counts.dropped += size
        if self.cause is not None and size:
            self.direction.ledger.toll(self.cause, self.direction.pair).dropped_bytes += size

    async def run(self, buffer: memoryview, nursery: trio.Nursery) -> None:
        """Forward until the sender closes or the connection is gone. All flows share `buffer`. `nursery` runs the task that
        forwards delayed data."""
        self._nursery = nursery
        reset = False
        while self.reader is not None:
            if not self.alive and self.discarded >= DARK_WINDOW:
                await self._await_close(self.reader)
                break
            try:
                await trio.lowlevel.wait_readable(self.reader)
                reader: socket.socket | None = self.reader
                if reader is None:
                    return  # the opposite flow closed it after this one was woken
                size = reader.recv_into(buffer)
            except BlockingIOError:
                continue
            except trio.ClosedResourceError:
                return
            except OSError:
                reset, size = True, 0
            if size == 0:
                break
            if self.alive and (self._pump_running or self.direction.shaped):
                await self._delay(bytes(buffer[:size]))
            else:
                await self._forward(buffer[:size])
        if self.reader is not None:
            if self.alive and self._pump_running:
                self._push(_Delayed(self._last_due, b"", True, reset))
            else:
                self._ended(reset)

    # Delayed data

    async def _delay(self, data: bytes) -> None:
        """Add bytes to the delayed data. Waits while there is more of it than `DELAY_WINDOW`."""
        piece = self.direction.piece_size() or len(data)
        now = now_us()
        for start in range(0, len(data), piece):
            part = data[start : start + piece]
            if not self.alive:
                self._lost(len(part))
                continue
            # Jitter must not change the order within a connection.
            self._last_due = max(self._last_due, self.direction.due(len(part), now))
            self._push(_Delayed(self._last_due, part))
        while self.alive and self._delayed_bytes > DELAY_WINDOW:
            self._room = trio.Event()
            await self._room.wait()

    def _push(self, item: _Delayed) -> None:
        self._delayed.append(item)
        self._delayed_bytes += len(item.data)
        if not self._pump_running:
            assert self._nursery is not None
            self._pump_running = True
            self._nursery.start_soon(self._pump)

    async def _pump(self) -> None:
        """Forward buffered items at their planned times."""
        try:
            while self._delayed:
                late = self._delayed[0].due - now_us()
                if late > 0:
                    with trio.CancelScope() as self._scope:
                        await trio.sleep(late / 1e6)
                    self._scope = None
                    continue  # the connection may have died in the meantime
                item = self._delayed.popleft()
                self._delayed_bytes -= len(item.data)
                if item.end:
                    self._ended(item.reset)
                else:
                    await self._forward(memoryview(item.data))
                self._room.set()
        finally:
            self._pump_running = False
            self._room.set()

    # Immediate forwarding

    async def _forward(self, data: memoryview) -> None:
        """Send `data`. Its buffer is shared and may be overwritten as soon as this function waits, so the rest is copied
        first."""
        rest: memoryview = data
        while rest and self.alive and self.writer is not None:
            try:
                sent = self.writer.send(rest)
                self.counts.forwarded += sent
                rest = rest[sent:]
            except BlockingIOError:
                if rest.obj is data.obj:
                    rest = memoryview(bytes(rest))
                with trio.CancelScope() as self._scope:
                    try:
                        await trio.lowlevel.wait_writable(self.writer)
                    except trio.ClosedResourceError:
                        break
            except OSError:
                # The receiver is gone. The sender learns this through the opposite direction.
                self.opposite._ended(reset=True)
                break
        self._scope = None
        self._lost(len(rest))

    def _ended(self, reset: bool) -> None:
        """Handle the FIN or, with `reset`, the RST of the sender: forward it if this direction is alive (rule 2), else count it
        as swallowed."""
        if self.alive and reset:
            self._close_both(abort=True)
        elif self.alive and self.writer is not None:
            try:
                self.writer.shutdown(socket.SHUT_WR)
            except OSError:
                self._close_both(abort=True)
        elif not self.alive:
            self.counts.swallowed_ends += 1
            if self.cause is not None:
                self.direction.ledger.toll(self.cause, self.direction.pair).ends_swallowed += 1
            if reset or not self.opposite.alive:
                # The sender has closed its own side and will never get data again. So it does not notice that the relay closes.
                self._close_reader()

    def _close_reader(self) -> None:
        if self.reader is not None:
            close(self.reader, abort=False)
        self.reader = self.opposite.writer = None

    def _close_both(self, abort: bool) -> None:
        for sock in (self.reader, self.writer):
            if sock is not None:
                close(sock, abort)
        self.reader = self.writer = self.opposite.reader = self.opposite.writer = None

    async def _await_close(self, sock: socket.socket) -> None:
        """Wait until the peer has closed a socket that is no longer read."""
        while sock.fileno() >= 0 and sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)[0] == _TCP_ESTABLISHED:
            await trio.sleep(_CLOSE_POLL_SECONDS)


def close(sock: socket.socket, abort: bool) -> None:
    """Close a socket. With `abort`, the peer gets a reset instead of a FIN. Tasks that wait for the socket are woken."""
    if sock.fileno() < 0:
        return
    if abort:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _LINGER_RESET)
    trio.lowlevel.notify_closing(sock)
    sock.close()


def prepare(sock: socket.socket) -> None:
    """Configure a socket for the relay: non-blocking, and without Nagle's algorithm, so that small pieces do not wait."""
    sock.setblocking(False)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)


async def dial(address: tuple[str, int]) -> socket.socket | None:
    """Connect to an address. Returns None if that fails, for example because the connection is refused."""
    try:
        dialled = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
    except OSError:
        return None
    try:
        prepare(dialled)
        code = dialled.connect_ex(address)
        if code == errno.EINPROGRESS:
            await trio.lowlevel.wait_writable(dialled)
            code = dialled.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
    except BaseException:
        dialled.close()
        raise
    if code:
        dialled.close()
        return None
    return dialled
