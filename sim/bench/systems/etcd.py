"""etcd as a competitor: three or more nodes with their default settings, and a load client that needs little CPU time.

The client connects to the leader only, so that no request is forwarded. If the leader will be killed, the client connects to the
other nodes instead.
Neither clients nor nodes use TLS. This is to etcd's advantage.
"""

from __future__ import annotations

import os
import select
import socket
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from pathlib import Path
from typing import Final

from sim.bench.loads import READ, Load, LoadRecorder
from sim.bench.systems.grpc import Calls, field, parse
from sim.bench.systems.system import (
    DRAIN_S,
    READ_KEYS,
    START_S,
    BenchError,
    Measured,
    Meter,
    Missing,
    Servers,
    fill,
    key,
    keys_for,
    killed,
    timer,
)
from sim.local.folder.ports import HOST, find_row
from sim.systems.etcd import Etcd
from sim.systems.system import PORTS, Node, SystemUnavailable

PUT: Final = "/etcdserverpb.KV/Put"
RANGE: Final = "/etcdserverpb.KV/Range"
STATUS: Final = "/etcdserverpb.Maintenance/Status"
CONNECTIONS: Final = 8
"""Connections of the load client. It uses only one if one operation is in flight."""


def put(number: int, value: bytes) -> bytes:
    """Returns an encoded PutRequest for key `number`."""
    return field(1, key(number)) + field(2, value)


def linearizable_range(number: int) -> bytes:
    """Returns an encoded RangeRequest for key `number`. Reads are linearizable unless the request says otherwise."""
    return field(1, key(number))


class Connection:
    """A non-blocking socket with its gRPC calls."""

    def __init__(self, port: int, path: str) -> None:
        """Connect. Raises OSError."""
        self.socket = socket.create_connection((HOST, port), timeout=1.0)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket.setblocking(False)
        self.calls = Calls(f"{HOST}:{port}", path)
        self._unsent = b""
        self.blocked = False
        """Whether the socket's buffer is full."""

    def flush(self) -> bool:
        """Send what is waiting. Returns whether everything was sent."""
        self._unsent += self.calls.take()
        if self._unsent:
            try:
                self._unsent = self._unsent[self.socket.send(self._unsent) :]
            except BlockingIOError:
                return False
        return not self._unsent

    def read(self) -> bytes:
        """Returns received bytes. Raises ConnectionError if the server has closed the connection."""
        data = self.socket.recv(1 << 18)
        if not data:
            raise ConnectionError("the server closed the connection")
        return data


def call(port: int, path: str, body: bytes) -> bytes:
    """Make a single call and return the encoded response. Raises OSError if it fails or the server is silent for a second."""
    connection = Connection(port, path)
    with connection.socket:
        connection.calls.start(body, 0.0)
        connection.flush()
        connection.socket.settimeout(1.0)
        while not (finished := connection.calls.receive(connection.read())):
            connection.flush()
        if finished[0].error:
            raise ConnectionError(finished[0].error)
        return connection.calls.last_message


def drive(connections: Sequence[Connection], recorder: LoadRecorder, request: Callable[[int], bytes]) -> None:
    """Run a load. The operations that `LoadRecorder.due` returns are spread over the connections in turn. In a closed loop, each
    answer starts the next operation on the same connection. `request` returns the n-th encoded request."""
    clock = time.perf_counter
    by_descriptor = {connection.socket.fileno(): connection for connection in connections}
    number = 0
    with select.epoll() as poll, timer() as alarm:
        for descriptor in by_descriptor:
            poll.register(descriptor, select.EPOLLIN)
        poll.register(alarm.descriptor, select.EPOLLIN)
        alarm.set(clock())
        while recorder.open or not number or recorder.next_at < recorder.end:
            events = poll.poll(1.0)
            if clock() > recorder.end + DRAIN_S:
                recorder.give_up()
                return
            for descriptor, event in events:
                if descriptor == alarm.descriptor:
                    os.read(descriptor, 8)
                    for at in recorder.due(clock()):
                        connections[number % len(connections)].calls.start(request(number), at)
                        number += 1
                    if recorder.next_at < recorder.end:
                        alarm.set(recorder.next_at)
                    continue
                connection = by_descriptor[descriptor]
                if event == select.EPOLLOUT:
                    continue
                if finished := connection.calls.receive(connection.read()):
                    now = clock()
                    for done in finished:
                        if recorder.finish(done.intended, now, done.error):
                            connection.calls.start(request(number), now)
                            number += 1
            for descriptor, connection in by_descriptor.items():
                if connection.flush() == connection.blocked:
                    connection.blocked = not connection.blocked
                    poll.modify(descriptor, select.EPOLLIN | (select.EPOLLOUT if connection.blocked else 0))


class RunningEtcd:
    """A running cluster of etcd."""

    cores_per_server = os.cpu_count() or 1

    def __init__(self, servers: Servers, ports: Sequence[int], size: int, version: str) -> None:
        self.servers = servers
        self._ports = ports
        self._value = os.urandom(size)
        self._keys = keys_for(size)
        self._filled = False
        self.version = version

    def leader(self) -> int:
        """Returns the port of the leader. Raises BenchError if there is none within `START_S`."""
        deadline = time.monotonic() + START_S
        error = "no leader"
        while time.monotonic() < deadline:
            for port in self._ports:
                try:
                    status = parse(call(port, STATUS, b""))
                except OSError as caught:
                    error = str(caught)
                    continue
                header = status[1]
                assert isinstance(header, bytes)
                if status.get(4) == parse(header)[2]:  # the leader's id, and the id of the node that answers
                    return port
            time.sleep(0.05)
        raise BenchError(f"etcd did not start within {START_S:g} s: {error}")

    def measure(self, load: Load, warm_up: float, seconds: float) -> Measured:
        """Put a load on the leader, or on the other nodes if the leader will be killed. The first `warm_up` seconds are not
        measured, the next `seconds` are. Raises BenchError."""
        leader = self.leader()
        ports = [port for port in self._ports if port != leader] if load.failover else [leader]
        if load.operation == READ and not self._filled:
            filling = fill(min(READ_KEYS, self._keys))
            self._run(ports, PUT, filling)
            if filling.errors:
                raise BenchError(f"the keys to read could not be written: {dict(filling.errors)}")
            self._filled = True
        meter = Meter(os.getpid(), self.servers.pids)
        recorder = LoadRecorder(load, time.perf_counter(), warm_up, seconds)
        process = list(self.servers.processes.values())[self._ports.index(leader)]
        with killed(lambda: process, recorder) if load.failover else nullcontext():
            self._run(ports, RANGE if load.operation == READ else PUT, recorder)
        return Measured(recorder, meter.read())

    def _run(self, ports: Sequence[int], path: str, recorder: LoadRecorder) -> None:
        """Connect to the nodes at these ports, and run the load of `recorder`. `path`: the gRPC method to call."""
        writes = path == PUT
        known = self._keys if writes else min(READ_KEYS, self._keys)
        # Encode the requests before the load begins, because this project's own client also gets encoded commands.
        requests = [put(number, self._value) if writes else linearizable_range(number) for number in range(known)]
        with ExitStack() as stack:
            try:
                count = CONNECTIONS if recorder.load.in_flight != 1 else 1
                connections = [Connection(ports[number % len(ports)], path) for number in range(count)]
                for connection in connections:
                    stack.enter_context(connection.socket)
                drive(connections, recorder, lambda number: requests[number % known])
            except OSError as error:
                raise BenchError(f"etcd: {error}") from error

    def first_write(self) -> None:
        """Write an update while the nodes are starting, and return as soon as it is acknowledged. Raises BenchError after
        `START_S`."""
        deadline = time.monotonic() + START_S
        while time.monotonic() < deadline:
            for port in self._ports:
                with suppress(OSError):
                    call(port, PUT, put(0, self._value))
                    return
            time.sleep(0.005)
        raise BenchError(f"etcd did not acknowledge an update within {START_S:g} s")


@contextmanager
def running(folder: Path, nodes: int, size: int) -> Iterator[RunningEtcd]:
    """Run a cluster during `with`. `size`: bytes of a value. Raises Missing if etcd is not installed."""
    system = Etcd()
    system.flags_when_alone = ()  # also a single node is measured with the default settings
    try:
        system.check()
        version = system.version()
    except SystemUnavailable as error:
        raise Missing(str(error)) from None
    base = find_row(PORTS * nodes)
    cluster = [
        Node(number, HOST, tuple(range(first, first + PORTS)), folder / f"n{number}", folder)
        for number, first in enumerate(range(base, base + PORTS * nodes, PORTS), 1)
    ]
    with Servers(folder, {node.name: [str(word) for word in system.command(node, cluster)] for node in cluster}) as servers:
        yield RunningEtcd(servers, [node.port for node in cluster], size, version)
