"""What the competitors with a network protocol share: their start, and a load client that needs little CPU time.

The client connects to the leader only, so that no request is forwarded. If the leader will be killed, it connects to the other
nodes instead. Neither clients nor nodes use TLS, which is to the competitor's advantage.
"""

import os
import select
import socket
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from sim.bench.loads import Load, LoadRecorder
from sim.bench.systems.system import DRAIN_S, START_S, BenchError, LoadResults, Meter, Missing, Servers, killed, timer
from sim.local.folder.ports import HOST, find_row
from sim.systems import lookup
from sim.systems.system import PORTS, Node, System, SystemUnavailable


@dataclass(slots=True)
class FinishedCall:
    """A call that has ended."""

    intended: float
    """When the call was meant to start, as passed to `Exchange.start`."""
    error: str
    """Why the call failed; empty if it has not."""


class Exchange(Protocol):
    """The calls on one connection, without I/O."""

    def start(self, body: bytes, intended: float) -> None:
        """Start a call with an encoded request."""
        ...

    def take(self) -> bytes:
        """Returns the bytes to send."""
        ...

    def receive(self, data: bytes) -> list[FinishedCall]:
        """Process received bytes. Returns the calls that have ended. Raises ConnectionError."""
        ...


class PeerSocket:
    """A non-blocking socket with its calls."""

    def __init__(self, port: int, calls: Exchange) -> None:
        """Connect. Raises OSError."""
        self.socket = socket.create_connection((HOST, port), timeout=1.0)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket.setblocking(False)
        self.calls = calls
        self._unsent = bytearray()
        self.blocked = False
        """Whether the socket's buffer is full."""

    def flush(self) -> bool:
        """Send what is waiting. Returns whether everything was sent."""
        self._unsent += self.calls.take()
        if self._unsent:
            try:
                del self._unsent[: self.socket.send(self._unsent)]
            except BlockingIOError:
                return False
        return not self._unsent

    def read(self) -> bytes:
        """Returns received bytes. Raises ConnectionError if the server has closed the connection."""
        data = self.socket.recv(1 << 18)
        if not data:
            raise ConnectionError("the server closed the connection")
        return data


def call(port: int, calls: Exchange, body: bytes) -> None:
    """Make a single call on a new connection. Raises OSError if it fails or the server is silent for a second."""
    connection = PeerSocket(port, calls)
    with connection.socket:
        calls.start(body, 0.0)
        connection.flush()
        connection.socket.settimeout(1.0)
        while not (finished := calls.receive(connection.read())):
            connection.flush()
        if finished[0].error:
            raise ConnectionError(finished[0].error)


def drive(connections: Sequence[PeerSocket], recorder: LoadRecorder, request: Callable[[int], bytes]) -> None:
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


@dataclass(frozen=True, slots=True)
class Requests:
    """The requests of a load. They are encoded before it begins, because this project's own client also gets encoded commands."""

    exchange: Callable[[int], Exchange]
    """Makes the calls for a new connection to a port."""
    bodies: Sequence[bytes]
    """Used in turn."""


class RunningPeer(ABC):
    """A running cluster of a competitor."""

    cores_per_server = os.cpu_count() or 1
    connections: int
    """Connections of the load client. It uses only one if one operation is in flight."""

    def __init__(self, system: System, nodes: Sequence[Node], servers: Servers, writes: Requests) -> None:
        self.system = system
        self.nodes = nodes
        self.servers = servers
        self.writes = writes
        self.version = system.version()

    @abstractmethod
    def leads(self, node: Node) -> bool:
        """Returns whether a node is the leader. Raises OSError."""

    @abstractmethod
    def prepare(self, load: Load, leader: Node) -> Requests:
        """Returns the requests of a load, after writing what they need. Raises BenchError."""

    def leader(self) -> Node:
        """Returns the leader. Raises BenchError if there is none within `START_S`."""
        deadline = time.monotonic() + START_S
        error = "no leader"
        while time.monotonic() < deadline:
            for node in self.nodes:
                try:
                    if self.leads(node):
                        return node
                except OSError as caught:
                    error = str(caught)
            time.sleep(0.05)
        raise BenchError(f"it did not start within {START_S:g} s: {error}")

    def measure(self, load: Load, warm_up: float, seconds: float) -> LoadResults:
        """Put a load on the leader, or on the other nodes if the leader will be killed. The first `warm_up` seconds are not
        measured, the next `seconds` are. Raises BenchError."""
        leader = self.leader()
        asked = [node for node in self.nodes if node != leader] if load.failover else [leader]
        requests = self.prepare(load, leader)
        meter = Meter(os.getpid(), self.servers.pids)
        recorder = LoadRecorder(load, time.perf_counter(), warm_up, seconds)
        with killed(lambda: self.servers.processes[leader.name], recorder) if load.failover else nullcontext():
            self.run(asked, requests, recorder)
        return LoadResults(recorder, meter.read())

    def run(self, nodes: Sequence[Node], requests: Requests, recorder: LoadRecorder) -> None:
        """Connect to these nodes, and run the load of `recorder`. Raises BenchError."""
        bodies = requests.bodies
        with ExitStack() as stack:
            try:
                connections = []
                for number in range(self.connections if recorder.load.in_flight != 1 else 1):
                    port = nodes[number % len(nodes)].port
                    connections.append(PeerSocket(port, requests.exchange(port)))
                    stack.enter_context(connections[-1].socket)
                drive(connections, recorder, lambda number: bodies[number % len(bodies)])
            except OSError as error:
                raise BenchError(str(error)) from error

    def first_write(self) -> None:
        """Write an update while the nodes are starting, and return as soon as it is acknowledged. Raises BenchError after
        `START_S`."""
        deadline = time.monotonic() + START_S
        while time.monotonic() < deadline:
            for node in self.nodes:
                with suppress(OSError):
                    call(node.port, self.writes.exchange(node.port), self.writes.bodies[0])
                    return
            time.sleep(0.005)
        raise BenchError(f"no update was acknowledged within {START_S:g} s of the start")


def installed(name: str) -> System:
    """Returns the shipped system with this name. Raises Missing if its program or library is not installed, or too old."""
    try:
        system = lookup.find(name)
        system.version()
    except SystemUnavailable as error:
        raise Missing(str(error)) from None
    return system


@contextmanager
def started(system: System, folder: Path, count: int) -> Iterator[tuple[list[Node], Servers]]:
    """Run `count` nodes during `with`, with their files in `folder`."""
    base = find_row(PORTS * count)
    nodes = [
        Node(number, HOST, tuple(range(first, first + PORTS)), folder / f"n{number}/data", folder / f"n{number}")
        for number, first in enumerate(range(base, base + PORTS * count, PORTS), 1)
    ]
    for node in nodes:
        node.data.mkdir(parents=True)
    with Servers(folder, {node.name: [str(word) for word in system.command(node, nodes)] for node in nodes}) as servers:
        yield nodes, servers
