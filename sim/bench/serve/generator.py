"""A load generator for HTTP/1.1 on loopback. It sends prepared bytes, and reads only the length of a response and a mark in it,
because a general client needs more CPU time than the servers."""

import contextlib
import os
import select
import socket
import time
from collections import deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from sim.bench.loads import LoadRecorder
from sim.bench.systems.system import BenchError, timer
from sim.local.folder.ports import HOST

DRAIN_S: Final = 1.0
"""How long answers may take after the end of a load."""
CONNECT_S: Final = 2.0
DEGRADED: Final = "degraded"
"""The error for a response with status 200 that lacks the mark."""
WARM_UP: Final = "in the warm-up"
"""Stands for every error of a request that began before the measured time."""
_LENGTH: Final = b"\r\ncontent-length: "


@dataclass(slots=True, eq=False)
class _Connection:
    socket: socket.socket
    port: int
    intended: float | None = None
    """When its request was meant to start; None if it has none."""
    received: bytes = b""


class Stream:
    """Requests of one kind. One that is due while all connections are busy waits, and that time is part of its latency."""

    def __init__(self, recorder: LoadRecorder, ports: Sequence[int], requests: Iterator[bytes], mark: bytes) -> None:
        """`ports`: one for each connection. `mark`: what a response must contain to count."""
        self.recorder = recorder
        self.ports = ports
        self.idle: deque[_Connection] = deque()
        self._requests = requests
        self._mark = mark
        self._waiting: deque[float] = deque()

    def start_due(self, now: float) -> None:
        self._waiting += self.recorder.due(now)
        self.send_waiting()

    def send_waiting(self) -> None:
        while self._waiting and self.idle:
            connection = self.idle.popleft()
            connection.intended = self._waiting.popleft()
            try:  # noqa: SIM105 - quicker than `suppress`
                connection.socket.sendall(next(self._requests))
            except OSError:
                pass  # `receive` finds the connection closed

    def receive(self, connection: _Connection) -> bool:
        """Read what has arrived. Returns False if the connection has ended."""
        try:
            more = connection.socket.recv(1 << 16)
        except OSError:
            more = b""
        if not more or connection.intended is None:
            if connection.intended is None:
                self.idle.remove(connection)
            else:
                self._finish(connection.intended, "connection closed")
            return False
        data = connection.received = connection.received + more
        if is_whole(data):
            if data[9:12] != b"200":
                error = f"status {data[9:12].decode()}"
            elif self._mark in data:
                error = ""
            else:
                error = DEGRADED
            self._finish(connection.intended, error)
            connection.intended, connection.received = None, b""
            self.idle.append(connection)
            self.send_waiting()
        return True

    def _finish(self, intended: float, error: str) -> None:
        now, recorder = time.perf_counter(), self.recorder
        if error and intended < recorder.measure_from:
            error = WARM_UP
        if recorder.finish(intended, now, error):
            self._waiting.append(now)


def is_whole(response: bytes) -> bool:
    """Whether all of a response has arrived. Raises BenchError if it does not state its length."""
    end = response.find(b"\r\n\r\n")
    if end < 0:
        return False
    start = response.find(_LENGTH, 0, end)
    if start < 0:
        raise BenchError(f"a response has no content-length: {response[:200]!r}")
    return len(response) >= end + 4 + int(response[start + len(_LENGTH) : response.find(b"\r", start + 2)])


def exchange(port: int, request: bytes, timeout_s: float) -> bytes:
    """Send one request, and return the body of the response. Raises OSError and BenchError."""
    with socket.create_connection((HOST, port), timeout_s) as connection:
        connection.sendall(request)
        data = b""
        while not is_whole(data):
            if not (more := connection.recv(1 << 16)):
                raise ConnectionResetError("closed without a response")
            data += more
    return data.partition(b"\r\n\r\n")[2]


def drive(streams: Sequence[Stream]) -> None:
    """Run the loads of all streams at the same time, and return at most `DRAIN_S` after their end. A connection that cannot be
    opened is left out."""
    clock, end = time.perf_counter, max(stream.recorder.end for stream in streams)
    watched: dict[int, tuple[Stream, _Connection]] = {}

    def connect(stream: Stream, port: int) -> None:
        with contextlib.suppress(OSError):
            connection = _Connection(socket.create_connection((HOST, port), CONNECT_S), port)
            connection.socket.setblocking(False)
            connection.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            watched[connection.socket.fileno()] = stream, connection
            epoll.register(connection.socket, select.EPOLLIN)
            stream.idle.append(connection)

    def start_due(among: Sequence[Stream]) -> None:
        for stream in among:
            stream.start_due(clock())
        alarm.set(min(end if clock() < end else end + DRAIN_S, *(stream.recorder.next_at for stream in streams)))

    with select.epoll() as epoll, timer() as alarm:
        try:
            epoll.register(alarm.descriptor, select.EPOLLIN)
            for stream in streams:
                for port in stream.ports:
                    if clock() < end:
                        connect(stream, port)
            scheduled = [stream for stream in streams if stream.recorder.load.rate]
            start_due(streams)
            while (now := clock()) < end or (now < end + DRAIN_S and any(stream.recorder.open for stream in streams)):
                for number, _ in epoll.poll(DRAIN_S):
                    if number == alarm.descriptor:
                        os.read(number, 8)
                        start_due(scheduled)
                        continue
                    stream, connection = watched[number]
                    if not stream.receive(connection):
                        del watched[number]
                        connection.socket.close()
                        if clock() < end:
                            connect(stream, connection.port)
                        stream.send_waiting()
        finally:
            for _, connection in watched.values():
                connection.socket.close()
    for stream in streams:
        stream.recorder.give_up()
