"""NATS JetStream as a competitor: one stream in files, with a replica on every node and `sync_interval: always`.

An update appends its value to one subject, so the server keeps no index of keys and removes no old value. The load client speaks
the text protocol itself (https://docs.nats.io/reference/reference-protocols/nats-protocol), because the library needs a task and
a future for each publication.

A batch is one message with several values. The server then syncs once for all of them, but cannot address them one by one.
"""

import json
import os
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final

from sim.bench.loads import READ, Load
from sim.bench.systems.peer import FinishedCall, Requests, RunningPeer, installed, started
from sim.bench.systems.system import NotOffered, Servers
from sim.systems.system import Node, System

MAX_REPLICAS: Final = 5
MAX_MESSAGE_BYTES: Final = 1 << 20
"""The default of the server's setting `max_payload`."""
SUBJECT: Final = b"kv.log"
"""One of the subjects of the stream that `sim.systems.nats.Nats.create` makes."""
_CONNECT: Final = b'CONNECT {"verbose":false,"pedantic":false,"headers":true,"no_responders":true}\r\n'
"""With `no_responders`, a publication that no leader listens to is refused at once."""


class Publications:
    """Publications on one connection, each acknowledged to a subject of its own. An `Exchange`."""

    def __init__(self) -> None:
        self._inbox = b"_INBOX.%s." % os.urandom(4).hex().encode()
        self._outgoing = [_CONNECT, b"SUB %s* 1\r\n" % self._inbox]
        self._incoming = b""
        self._number = 0
        self._open: dict[bytes, float] = {}
        """Subject of the acknowledgement -> intended start."""

    def start(self, body: bytes, intended: float) -> None:
        self._number += 1
        reply = b"%s%d" % (self._inbox, self._number)
        self._open[reply] = intended
        self._outgoing.append(b"PUB %s %s %d\r\n%s\r\n" % (SUBJECT, reply, len(body), body))

    def take(self) -> bytes:
        data = b"".join(self._outgoing)
        self._outgoing.clear()
        return data

    def receive(self, data: bytes) -> list[FinishedCall]:
        buffer, place = self._incoming + data, 0
        finished = []
        while (end := buffer.find(b"\r\n", place)) >= 0:
            words = buffer[place:end].split()
            if words[0] in (b"MSG", b"HMSG"):
                start, end = end + 2, end + 2 + int(words[-1])
                if end + 2 > len(buffer):
                    break
                if words[1] in self._open:
                    finished.append(FinishedCall(self._open.pop(words[1]), _error(buffer[start:end])))
            elif words[0] == b"PING":
                self._outgoing.append(b"PONG\r\n")
            elif words[0] == b"-ERR":
                raise ConnectionError(f"the server reports {buffer[place + 5 : end].decode(errors='replace')}")
            place = end + 2
        self._incoming = buffer[place:]
        return finished


def _error(reply: bytes) -> str:
    """Returns why a publication has failed; empty if the reply acknowledges it."""
    if reply.startswith(b'{"stream"') and b'"error"' not in reply:
        return ""
    if reply.startswith(b"NATS/1.0 503"):
        return "no leader of the stream listens"
    try:
        return str(json.loads(reply)["error"]["description"])
    except ValueError, KeyError, TypeError:
        return f"unexpected reply {reply[:80]!r}"


class RunningNats(RunningPeer):
    """A running cluster of NATS."""

    connections = 2

    def __init__(self, system: System, nodes: Sequence[Node], servers: Servers, size: int) -> None:
        super().__init__(system, nodes, servers, Requests(lambda port: Publications(), [os.urandom(size)]))
        self._created = False

    def leads(self, node: Node) -> bool:
        """Creates the stream first, if there is none."""
        try:
            with closing(self.system.connect(node)) as connection:
                if not self._created:
                    self.system.create(connection, self.nodes)
                    self._created = True
                return self.system.leads(connection)
        except Exception as error:  # a `System` may raise anything while its nodes start
            raise ConnectionError(str(error) or type(error).__name__) from error

    def prepare(self, load: Load, leader: Node) -> Requests:
        if load.operation == READ:
            raise NotOffered("JetStream promises no linearizable reads")
        body = self.writes.bodies[0] * load.batch
        if len(body) > MAX_MESSAGE_BYTES:
            raise NotOffered(f"a message has at most {MAX_MESSAGE_BYTES:,} bytes")
        return Requests(self.writes.exchange, [body])


@contextmanager
def running(folder: Path, nodes: int, size: int) -> Iterator[RunningNats]:
    """Run a cluster during `with`. `size`: bytes of a value. Raises Missing without NATS 2.10 or later, and NotOffered."""
    system = installed("nats")
    if nodes > MAX_REPLICAS:
        raise NotOffered(f"a stream has at most {MAX_REPLICAS} replicas")
    with started(system, folder, nodes) as (cluster, servers):
        yield RunningNats(system, cluster, servers, size)
