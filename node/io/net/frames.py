"""Sends and receives messages on a byte stream. A frame is a 4-byte big-endian length and a msgpack body (`consensus.wire`).

All frames that arrive in one read are decoded together, and all queued messages are sent in one write. With tens of thousands of
small messages per second, system calls take longer than copying the data. `connect` and `accept` open such streams over mutual
TLS (`node.io.security.tls`), and check the identity of the other side.
"""

import contextlib
import os
import ssl
import struct
from collections.abc import Callable, Collection, Sequence
from typing import Any, Final, Protocol

import trio

from consensus import wire
from consensus.core import RECEIVING_US
from node.io.net.host_names import open_stream
from node.io.net.intake import MESSAGE_COST_BYTES, Pace
from node.io.net.memory import Account
from node.io.security.certificates import Identity
from node.io.security.credentials import Credentials
from node.io.security.direct import Direct
from node.io.security.tls import (
    HANDSHAKE_TIMEOUT_S,
    HandshakeError,
    TlsStream,
    client_context,
    close_after_reading,
    explain,
    handshake,
    is_certificate_refusal,
    peer_identity,
    server_context,
)
from node.protocol import Goodbye

__all__ = [
    "FrameError",
    "FrameStream",
    "Frames",
    "HandshakeError",
    "Identity",
    "OtherNode",
    "TlsStream",
    "accept",
    "client_context",
    "connect",
    "peer_identity",
    "server_context",
]

_pack_length: Final = struct.Struct(">I").pack
_HEADER: Final = 4
_READ_SIZE: Final = 1 << 18
FIRST_FRAME_BYTES: Final = 4 << 10
"""Longest first frame from an untrusted sender (see `FrameStream`). It contains only the short message `Hello`."""
MAX_AT_ONCE: Final = 1024
"""Maximum number of messages of an untrusted sender that are decoded before other tasks may run."""
SLOW_BYTES: Final = 2048
"""See `FrameStream.is_slow`."""


class FrameError(Exception):
    """The other side sent an invalid frame or message, or a message to be sent is too long."""


class NoMemoryLeft(FrameError):
    """There is no memory for an incomplete frame. That is not the sender's fault."""


class Frames(Protocol):
    """The part of `FrameStream` that a client uses. The simulator has another class with this interface."""

    max_frame: int
    direct: Direct | None
    ended: str | None
    read_at: float

    @property
    def stream(self) -> Any:
        """The byte stream that carries the frames. Hostile test clients send invalid bytes with its method `send_all`."""

    def is_slow(self) -> bool: ...
    async def receive(self) -> list[Any]: ...
    async def send(self, bodies: Sequence[bytes]) -> None: ...
    async def aclose(self) -> None: ...


class FrameStream:
    """Messages over a byte stream. One task may receive and one may send at the same time.

    `ended`: after `receive` has returned an empty list, the reason why the stream ended.

    Three attributes restrict an untrusted sender; None means no limit. `accepted`: the kinds of messages
    (`consensus.wire.register`) that it may send. `account`: the memory for incomplete frames is charged to it. `pace`: limits how
    many bytes are decoded.

    `receiving`, if set, is called every `RECEIVING_US` while bytes keep arriving without completing a message."""

    __slots__ = (
        "_acknowledged", "_buffer", "_charged", "_failure", "_more", "_needed", "_unfinished_since", "accepted", "account",
        "bytes_received", "direct", "ended", "frames_received", "identity", "lacks_trust", "max_frame", "pace", "read_at",
        "receiving", "stream",
    )  # fmt: skip

    def __init__(self, stream: trio.abc.Stream, max_frame: int = wire.MAX_FRAME_BYTES, identity: Identity | None = None) -> None:
        self.stream = stream
        self.direct: Direct | None = stream.direct if isinstance(stream, TlsStream) and stream.fd >= 0 else None
        """Reads and writes without waiting. None unless the stream is TLS over a socket."""
        self.identity = identity
        """The other side's identity, from its certificate; None without TLS (tests, memory streams)."""
        self.max_frame = max_frame
        self.ended: str | None = None
        self.lacks_trust = False
        """Whether TLS has ended the stream because of a certificate. In TLS 1.3, a client learns that after its handshake."""
        self.frames_received = 0
        self.bytes_received = 0
        """Total size of all frames decoded so far."""
        self.read_at = 0.0
        """When any bytes last arrived, by trio's clock. A long message arrives in many parts."""
        self.accepted: Collection[int] | None = None
        self.account: Account | None = None
        self.pace: Pace | None = None
        self.receiving: Callable[[], None] | None = None
        self._unfinished_since: float | None = None  # the first read since the last message or call of `receiving`
        self._acknowledged = 0  # what `sent` returned at the last call of `is_slow`
        self._charged = 0  # bytes that are charged to `account`
        self._more = False  # whether the buffer may contain more complete frames
        self._buffer = bytearray()
        self._needed = _HEADER  # bytes that the buffer must have before decoding can continue
        self._failure: FrameError | None = None  # raised by the next `receive`

    def sent(self) -> tuple[int, int]:
        """Bytes that the other side has acknowledged, and bytes still on their way (see `TlsStream.sent`)."""
        return self.stream.sent() if isinstance(self.stream, TlsStream) else (0, 0)

    def is_slow(self) -> bool:
        """Whether the link is slow, and not silent: pings and their answers wait behind a long message. This is so if at least
        `SLOW_BYTES` bytes are still on their way, and the other side's kernel has acknowledged at least as many since the last
        call. Without the first condition, a proxy that accepts everything would hide that the other side is gone."""
        before, (self._acknowledged, under_way) = self._acknowledged, self.sent()
        return min(under_way, self._acknowledged - before) >= SLOW_BYTES

    async def receive(self) -> list[Any]:
        """Wait for messages. Returns those that have arrived completely, or an empty list if the stream has ended.

        Raises FrameError for a frame longer than `max_frame`, for a body that is not a valid message, and if there is no memory
        left for an incomplete frame. Messages that arrived before are returned first. After this error the stream cannot be
        used."""
        self._raise_failure()
        while True:
            data = b""
            try:
                if self._more:
                    await trio.lowlevel.checkpoint()
                else:
                    data = bytes(await self.stream.receive_some(_READ_SIZE))
                    self.read_at = trio.current_time()
            except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
                self.ended = explain(error)
                self.lacks_trust = is_certificate_refusal(error)
                return []
            if not data and not self._more:
                where = f" in the middle of a frame ({len(self._buffer)} bytes of it had arrived)" if self._buffer else ""
                self.ended = f"closed by the other side{where}"
                return []
            pace = self.pace
            while pace is not None and pace.left <= 0:
                await pace.renewed()
            if messages := self.take(data):
                return messages
            self._raise_failure()

    def _raise_failure(self) -> None:
        if self._failure is not None:
            raise self._failure

    @property
    def pending(self) -> bool:
        """Whether `receive` may have something to return or raise before more data arrives."""
        return self._more or self._failure is not None

    def take(self, data: bytes) -> list[Any]:
        """Add received data, and return the messages that are complete now. Raises no exception: an error is raised by the next
        `receive`, and `pending` is true until then."""
        messages = self._decode(data)
        if self.pace is not None:
            self.pace.left -= len(data) + MESSAGE_COST_BYTES * len(messages)
        if self.account is not None:
            self._charge(self.account)
        if messages:
            self._unfinished_since = None
        else:
            self.note_unfinished()
        return messages

    def note_unfinished(self) -> None:
        """Note that the bytes that arrived at `read_at` have completed no message."""
        if self._unfinished_since is None:
            self._unfinished_since = self.read_at
        elif self.receiving is not None and self.read_at - self._unfinished_since >= RECEIVING_US / 1e6:
            self._unfinished_since = self.read_at
            self.receiving()

    def _charge(self, account: Account) -> None:
        """Charge the account for the bytes in the buffer."""
        more = len(self._buffer) - self._charged
        if more < 0:
            account.shrink(-more)
        elif more and not account.grow(more):
            self._failure = NoMemoryLeft(f"no memory is left for a frame of which {len(self._buffer)} bytes have arrived")
            account.shrink(self._charged)
            self._buffer.clear()
        self._charged = len(self._buffer)

    def _decode(self, data: bytes) -> list[Any]:
        messages: list[Any] = []
        buffer = self._buffer
        if buffer:
            # A long frame arrives in many reads. They are collected until it is complete, so that it is not copied each time.
            buffer += data
            if len(buffer) < self._needed:
                return messages
            data = bytes(buffer)
            buffer.clear()
        size, position = len(data), 0
        longest, accepted = self.max_frame, self.accepted
        limit = longest if accepted is None or self.frames_received else min(FIRST_FRAME_BYTES, longest)
        self._more, self._needed = False, _HEADER
        while size - position >= _HEADER:
            if accepted is not None and len(messages) >= MAX_AT_ONCE:
                self._more = True
                break
            length = _length_at(data, position)
            if length > limit:
                self._failure = FrameError(f"a frame of {length} bytes is announced; the limit is {limit}")
                break
            end = position + _HEADER + length
            if end > size:
                self._needed = _HEADER + length
                break
            try:
                messages.append(wire.decode(data[position + _HEADER : end], accepted))
            except wire.WireError as error:
                self._failure = FrameError(f"a frame of {length} bytes holds no message: {error}")
                break
            limit = longest
            position = end
        if position < size:
            buffer += data[position:]
        self.frames_received += len(messages)
        self.bytes_received += position
        return messages

    async def send(self, bodies: Sequence[bytes]) -> None:
        """Send encoded messages (`wire.encode`) in one write, after the data that `Direct.send_now` has left over.

        Raises FrameError if a message is longer than `max_frame`; nothing is sent then. Raises trio.BrokenResourceError or
        trio.ClosedResourceError if the connection is closed."""
        data, direct = pack(bodies, self.max_frame), self.direct
        if data or (direct is not None and direct.unsent):
            await self.stream.send_all(data)

    async def farewell(self, reason: str, timeout_s: float = 0.5) -> None:
        """Send `Goodbye` with a reason, give the other side time to read it, and close the stream. Takes at most about twice
        `timeout_s`. Network errors are ignored."""
        with contextlib.suppress(trio.BrokenResourceError, trio.ClosedResourceError, trio.BusyResourceError):
            with trio.move_on_after(timeout_s):
                await self.send([wire.encode(Goodbye(reason[:500]))])
        await close_after_reading(self.stream, timeout_s)

    async def aclose(self) -> None:
        """Close the stream at once, without waiting for the other side."""
        await trio.aclose_forcefully(self.stream)


def pack(bodies: Sequence[bytes], limit: int) -> bytes:
    """Returns the frames of encoded messages. Raises FrameError if one is longer than `limit` bytes."""
    pieces: list[bytes] = []
    for body in bodies:
        if len(body) > limit:
            raise FrameError(f"a message of {len(body)} bytes cannot be sent; the limit is {limit}")
        pieces.append(_pack_length(len(body)))
        pieces.append(body)
    return b"".join(pieces)


def _length_at(data: bytes, at: int) -> int:
    """Returns the length that the frame at position `at` announces."""
    return data[at] << 24 | data[at + 1] << 16 | data[at + 2] << 8 | data[at + 3]


class OtherNode(HandshakeError):
    """A node of the right cluster answers with a valid certificate, but under another name than expected: `name`."""

    def __init__(self, text: str, name: str) -> None:
        super().__init__(text)
        self.name = name


async def connect(
    host: str,
    port: int,
    tls: Credentials | ssl.SSLContext,
    *,
    cluster: str,
    expect_node: str,
    timeout_s: float = HANDSHAKE_TIMEOUT_S,
    lookup_s: float | None = None,
    max_frame: int = wire.MAX_FRAME_BYTES,
) -> FrameStream:
    """Connect to the node `expect_node` of `cluster` by TCP and TLS, within `timeout_s`. If the first lookup of a host name
    takes more than `lookup_s` (default: half of that time), the call fails, and a later one uses the result
    (`node.io.net.host_names`).

    With TLS 1.3, the other side may refuse this process's certificate after this function has returned. The first `receive` then
    returns an empty list, and `FrameStream.ended` is the reason. Raises HandshakeError if the node is unreachable, if its
    certificate is invalid or revoked, or if the certificate is that of a client, of another cluster or of another node
    (`OtherNode`)."""
    where = f"{expect_node} at {host}:{port}"
    try:
        with trio.fail_after(timeout_s):
            tcp = await open_stream(host, port, timeout_s / 2 if lookup_s is None else lookup_s)
            context = tls.client if isinstance(tls, Credentials) else tls
            secured = await handshake(tcp, context, server_side=False, timeout_s=timeout_s)
    except trio.TooSlowError:
        raise HandshakeError(f"{where}: no connection within {timeout_s:g} s") from None
    except OSError as error:
        raise HandshakeError(f"{where}: cannot connect: {_os_text(error)}") from None
    except HandshakeError as error:
        raise type(error)(f"{where}: {error}") from None
    try:
        identity = peer_identity(secured)
        if identity.cluster != cluster:
            raise HandshakeError(f"belongs to cluster {identity.cluster}, not to {cluster}")
        if identity.role != "node":
            raise HandshakeError(f"{identity.role} {identity.name!r} answers; a node was expected")
        if isinstance(tls, Credentials):
            tls.admit(secured, member=True)
    except HandshakeError as error:
        await trio.aclose_forcefully(secured)
        raise type(error)(f"{where}: {error}") from None
    if identity.name != expect_node:
        await trio.aclose_forcefully(secured)
        raise OtherNode(f"{where}: node {identity.name!r} answers at this address; check [[members]]", identity.name)
    return FrameStream(secured, max_frame, identity)


async def accept(
    stream: trio.abc.Stream,
    tls: Credentials | ssl.SSLContext,
    *,
    cluster: str,
    timeout_s: float = HANDSHAKE_TIMEOUT_S,
    max_frame: int = wire.MAX_FRAME_BYTES,
) -> FrameStream:
    """Do the TLS handshake on a new connection from a node or client of `cluster`. `FrameStream.identity` is the identity of the
    other side.

    Raises HandshakeError, and closes `stream`, if the handshake takes too long, if the certificate is missing, invalid, revoked
    or of another cluster, or if it has expired and does not belong to a member."""
    context = tls.server if isinstance(tls, Credentials) else tls
    secured = await handshake(stream, context, server_side=True, timeout_s=timeout_s)
    try:
        identity = peer_identity(secured)
        if identity.cluster != cluster:
            raise HandshakeError(f"{identity.role} {identity.name!r} belongs to cluster {identity.cluster}, not to {cluster}")
        if isinstance(tls, Credentials):
            tls.admit(secured)
    except HandshakeError as error:
        await FrameStream(secured).farewell(str(error))
        raise
    return FrameStream(secured, max_frame, identity)


def _os_text(error: Exception) -> str:
    """Returns the reason why a TCP connection could not be opened."""
    # If there are several addresses, trio puts their errors into an exception group, which is the cause of the OSError.
    cause: BaseException = error.__cause__ or error
    while isinstance(cause, BaseExceptionGroup):
        cause = cause.exceptions[-1]
    if isinstance(cause, OSError) and cause.errno and cause.errno > 0:
        return os.strerror(cause.errno).lower()
    return str(error)
