"""The incoming connections of a node, in memory instead of over a network."""

from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing

from consensus import wire
from node.io.config.config import Address, Limits, Member, NodeConfig, TlsFiles
from node.io.net.frames import FrameStream, HandshakeError
from node.io.net.intake import Pace
from node.io.net.memory import Memory
from node.io.net.reactor import Reactor
from node.io.security.certificates import Identity
from node.io.server import incoming as module
from node.io.server.incoming import IncomingConnections
from node.protocol import Goodbye, Hello

CLUSTER = "3f2a9c01"
PATH = Path("none")
CONFIG = NodeConfig(
    cluster=CLUSTER,
    node="n1",
    listen=Address("127.0.0.1", 7001),
    data=PATH,
    tls=TlsFiles(PATH, PATH, PATH),
    members=tuple(Member(name, "A", Address("127.0.0.1", 7000)) for name in ("n1", "n2", "n3")),
    limits=Limits(max_clients=3),
)
CLIENT = Identity("client", CLUSTER, "c1")
PEER = Identity("node", CLUSTER, "n2")


class IncomingBench:
    """An `IncomingConnections`, and a record of everything that passed through it."""

    def __init__(self, nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch) -> None:
        self.nursery = nursery
        self.from_peers: list[tuple[str, list[Any]]] = []
        self.receiving: list[str] = []
        self.from_clients: list[list[Any]] = []
        self.visits: list[str] = []
        """`came` for each client that has connected, and `gone` for each that has disconnected."""
        self.connections: list[module.ClientConnection] = []
        self.lines: list[str] = []
        """Warnings and errors in the log."""
        self.memory = Memory(CONFIG.limits.connection_bytes)
        self.pace = Pace(lambda: self.pace.renew())
        reactor = Reactor()
        nursery.start_soon(reactor.drive)
        self.incoming = IncomingConnections(
            config=CONFIG,
            tls=None,
            from_peer=lambda peer, batch: self.from_peers.append((peer, batch)),  # type: ignore[arg-type]
            from_client=self._asked,
            client_connected=self._came,
            client_disconnected=lambda who: self.visits.append("gone"),
            memory=self.memory,
            pace=self.pace,
            peer_pace=self.pace,
            reactor=reactor,
            receiving=self.receiving.append,
        )
        self._next = CLIENT
        nursery.start_soon(self.incoming._check_clients)
        monkeypatch.setattr(module, "_await_first_byte", self._await_first_byte)
        monkeypatch.setattr(module, "accept", self._accept)
        for level in ("warning", "error"):
            monkeypatch.setattr(module.log, level, self._line, raising=False)

    def _asked(self, connection: module.ClientConnection, batch: list[Any], size: int) -> None:
        self.from_clients.append(batch)
        connection.taken(size)

    def _came(self, connection: module.ClientConnection) -> None:
        self.visits.append("came")
        self.connections.append(connection)

    def _line(self, event: str, **fields: Any) -> None:
        self.lines.append(f"{event}: {fields.get('reason', '')}")

    async def _await_first_byte(self, stream: Any) -> None:
        await trio.lowlevel.checkpoint()
        if stream.who is None:
            await trio.sleep_forever()

    async def _accept(self, stream: Any, context: Any, *, cluster: str) -> FrameStream:
        await trio.lowlevel.checkpoint()
        if isinstance(stream.who, str):
            await trio.aclose_forcefully(stream)
            raise HandshakeError(stream.who)
        return FrameStream(stream, identity=stream.who)

    def connect(self, who: Identity | str | None) -> RemoteEnd:
        """Open a connection. `who`: an identity, None for a connection that sends nothing, or the error of a failed handshake."""
        near, far = trio.testing.memory_stream_pair()
        far.who = who  # type: ignore[attr-defined]
        remote = RemoteEnd(FrameStream(near))

        async def serve() -> None:
            await self.incoming.serve(far)
            remote.closed = True

        self.nursery.start_soon(serve)
        return remote


class RemoteEnd:
    """The remote end of a connection."""

    def __init__(self, frames: FrameStream) -> None:
        self.frames = frames
        self.closed = False

    async def say(self, *messages: Any) -> None:
        await self.frames.send([wire.encode(message) for message in messages])

    async def greet(self, role: str = "client") -> None:
        await self.say(Hello(wire.VERSION, CLUSTER, role))

    async def hears(self) -> list[Any]:
        """Returns all messages until the connection is closed."""
        heard: list[Any] = []
        while messages := await self.frames.receive():
            heard += messages
        return heard

    async def refused(self) -> str:
        """Returns the reason that the node gave when it closed the connection."""
        with trio.fail_after(20):
            last = (await self.hears())[-1]
        assert type(last) is Goodbye
        await self.frames.aclose()
        return last.reason
