"""A minimal gRPC client for benchmarks: unary calls of one method over one HTTP/2 connection, without I/O.

Python's grpcio needs so much CPU time that a benchmark would measure grpcio, not the server. Here a request costs a few
microseconds: the request headers are encoded once, and only the frame headers of a response are parsed. `Calls` is a pure state
machine: it turns requests into bytes, and received bytes into finished calls. Formats: RFC 9113 (HTTP/2), RFC 7541 (HPACK), gRPC
over HTTP/2, and Protocol Buffers (https://protobuf.dev/programming-guides/encoding/) as far as the benchmark of etcd needs them.
"""

from collections import deque
from typing import Final

from sim.bench.systems.peer import FinishedCall

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
END_STREAM: Final = 0x1
ACK: Final = 0x1
END_HEADERS: Final = 0x4
_INITIAL_WINDOW_SIZE: Final = 4
_WINDOW_BYTES: Final = 65_535
"""Bytes that a peer may send before the first WINDOW_UPDATE. RFC 9113, section 6.9.2."""
_FRAME_BYTES: Final = 16_384
"""The largest frame that every server takes."""
_LARGE_BYTES: Final = 1 << 30
"""Bytes that this client lets the server send without a WINDOW_UPDATE. Large, so that the server never waits."""


def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return len(payload).to_bytes(3) + bytes((kind, flags)) + stream.to_bytes(4) + payload


def _string(text: str) -> bytes:
    """Returns a string literal of HPACK, without Huffman coding."""
    data = text.encode("ascii")
    if len(data) >= 127:
        raise ValueError(f"{text!r} is too long")
    return bytes((len(data),)) + data


def request_headers(authority: str, path: str) -> tuple[bytes, bytes]:
    """Returns the header blocks of the first and of all later requests on a connection. The first adds the fields to the server's
    dynamic table, and the later ones refer to them, one byte for each field."""
    method_post, scheme_http = b"\x83", b"\x86"  # complete entries 3 and 6 of the static table
    fields = (
        b"\x44" + _string(path),  # 0x40: add to the dynamic table; 4: the static name `:path`
        b"\x41" + _string(authority),  # 1: `:authority`
        b"\x5f" + _string("application/grpc"),  # 31: `content-type`
        b"\x40" + _string("te") + _string("trailers"),
    )
    # The table's newest entry has the index 62.
    again = bytes(0x80 | 62 + place for place in reversed(range(len(fields))))
    return method_post + scheme_http + b"".join(fields), method_post + scheme_http + again


def message(body: bytes) -> bytes:
    """Returns an uncompressed gRPC message with its prefix."""
    return b"\0" + len(body).to_bytes(4) + body


class Calls:
    """The calls on one connection. Send the bytes of `take`, and pass what arrives to `receive`."""

    def __init__(self, authority: str, path: str) -> None:
        self._headers, self._later = request_headers(authority, path)
        settings = _INITIAL_WINDOW_SIZE.to_bytes(2) + _LARGE_BYTES.to_bytes(4)
        window = frame(WINDOW_UPDATE, 0, 0, _LARGE_BYTES.to_bytes(4))
        self._outgoing = bytearray(PREFACE + frame(SETTINGS, 0, 0, settings) + window)
        self._incoming = bytearray()
        self._stream = -1
        """The latest stream. Those of a client have odd numbers."""
        self._open: dict[int, tuple[float, bool]] = {}
        """Stream -> (intended start, whether a message has arrived)."""
        self._window = _WINDOW_BYTES
        """Bytes that the server accepts on the connection."""
        self._first_stream_window = _WINDOW_BYTES
        self._blocked: deque[tuple[bytes, float]] = deque()
        """Calls that wait until the server accepts more bytes."""
        self._unsent = memoryview(b"")
        """The rest of the request on the latest stream. The next call begins when all of it has been sent."""
        self._stream_window = 0
        """Bytes that the server accepts on that stream."""
        self._received = 0
        """Bytes of DATA since the last WINDOW_UPDATE that was sent."""
        self.last_message = b""
        """The latest message that the server returned, without prefix."""

    def start(self, body: bytes, intended: float) -> None:
        """Start a call with an encoded request. `intended`: when the call was meant to start, for `FinishedCall`."""
        self._blocked.append((body, intended))
        self._send_blocked()

    def _send_blocked(self) -> None:
        """Send as much as the windows of the connection and of the stream allow. RFC 9113, section 6.9."""
        while self._window > 0 and (self._unsent or self._blocked):
            if not self._unsent:
                self._open_stream(*self._blocked.popleft())
            size = min(self._window, self._stream_window, _FRAME_BYTES)
            if size <= 0:
                return
            part, self._unsent = bytes(self._unsent[:size]), self._unsent[size:]
            self._window -= len(part)
            self._stream_window -= len(part)
            self._outgoing += frame(DATA, 0 if self._unsent else END_STREAM, self._stream, part)

    def _open_stream(self, body: bytes, intended: float) -> None:
        self._stream += 2
        self._outgoing += frame(HEADERS, END_HEADERS, self._stream, self._headers)
        self._headers = self._later
        self._open[self._stream] = (intended, False)
        self._unsent, self._stream_window = memoryview(message(body)), self._first_stream_window

    def _abandon(self, stream: int) -> None:
        """Send no more on a stream that the server has ended. It would never widen its window, so later calls would wait."""
        if stream == self._stream and self._unsent:
            self._unsent = memoryview(b"")
            self._send_blocked()

    def _on_settings(self, payload: bytearray) -> None:
        self._outgoing += frame(SETTINGS, ACK, 0, b"")
        for place in range(0, len(payload), 6):
            if int.from_bytes(payload[place : place + 2]) == _INITIAL_WINDOW_SIZE:
                window = int.from_bytes(payload[place + 2 : place + 6])
                self._stream_window += window - self._first_stream_window
                self._first_stream_window = window
        self._send_blocked()

    def take(self) -> bytes:
        """Returns the bytes to send."""
        data = bytes(self._outgoing)
        self._outgoing.clear()
        return data

    def receive(self, data: bytes) -> list[FinishedCall]:
        """Process received bytes. Returns the calls that have ended. Raises ConnectionError if the server announces that it
        closes the connection (GOAWAY)."""
        self._incoming += data
        finished: list[FinishedCall] = []
        buffer, place, length = self._incoming, 0, len(self._incoming)
        while length - place >= 9:
            end = place + 9 + int.from_bytes(buffer[place : place + 3])
            if end > length:
                break
            stream = int.from_bytes(buffer[place + 5 : place + 9])
            self._on_frame(buffer[place + 3], buffer[place + 4], stream, buffer[place + 9 : end], finished)
            place = end
        del buffer[:place]
        return finished

    def _on_frame(self, kind: int, flags: int, stream: int, payload: bytearray, finished: list[FinishedCall]) -> None:
        if kind == DATA:
            self._open[stream] = (self._open[stream][0], True)
            self.last_message = bytes(payload[5:])
            self._received += len(payload)
            if self._received > _LARGE_BYTES // 2:
                self._outgoing += frame(WINDOW_UPDATE, 0, 0, self._received.to_bytes(4))
                self._received = 0
        elif kind == HEADERS and flags & END_STREAM:
            intended, answered = self._open.pop(stream)
            finished.append(FinishedCall(intended, "" if answered else "refused by the server"))
            self._abandon(stream)
        elif kind == RST_STREAM and stream in self._open:
            finished.append(FinishedCall(self._open.pop(stream)[0], "reset by the server"))
            self._abandon(stream)
        elif kind == WINDOW_UPDATE and stream == 0:
            self._window += int.from_bytes(payload)
            self._send_blocked()
        elif kind == WINDOW_UPDATE and stream == self._stream:
            self._stream_window += int.from_bytes(payload)
            self._send_blocked()
        elif kind == SETTINGS and not flags & ACK:
            self._on_settings(payload)
        elif kind == PING and not flags & ACK:
            self._outgoing += frame(PING, ACK, 0, bytes(payload))
        elif kind == GOAWAY:
            raise ConnectionError(f"the server closed the connection: {bytes(payload[8:]).decode('ascii', 'replace')}")


def varint(value: int) -> bytes:
    """Encode a non-negative integer: seven bits per byte, the lowest first."""
    data = bytearray()
    while value > 127:
        data.append(value & 127 | 128)
        value >>= 7
    return bytes((*data, value))


def field(number: int, value: bytes) -> bytes:
    """Encode a field whose value is a string, bytes or another message. `number`: the field's number in its message."""
    return varint(number << 3 | 2) + varint(len(value)) + value


def parse(data: bytes) -> dict[int, int | bytes]:
    """Decode a message. Returns field number -> value; for a repeated field, the last value. Raises ValueError for malformed
    data."""
    fields: dict[int, int | bytes] = {}
    place = 0

    def read() -> int:
        nonlocal place
        value = shift = 0
        while place < len(data):
            byte = data[place]
            place += 1
            value |= (byte & 127) << shift
            shift += 7
            if byte < 128:
                return value
        raise ValueError("the message ends within a number")

    while place < len(data):
        key = read()
        number, kind = key >> 3, key & 7
        if kind == 0:
            fields[number] = read()
            continue
        size = read() if kind == 2 else {1: 8, 5: 4}.get(kind, -1)
        if size < 0 or place + size > len(data):
            raise ValueError(f"field {number} is malformed")
        fields[number] = data[place : place + size]
        place += size
    return fields
