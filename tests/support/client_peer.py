"""A small cluster of scripted nodes, for tests of the client. The nodes speak `node.protocol` over memory streams.

All nodes share one `PeerWorld`: the current leader, and a log that applies each (session, sequence number) once, as real replicas
do. A test can replace a node's reaction to one kind of message by a script.
"""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

import trio
import trio.testing

from consensus import wire
from node.io.client.client import Client, ClientError, Event, PendingCommand, Settings, Signing, open_client
from node.io.config.config import Address, Member
from node.io.net.frames import FrameStream, HandshakeError
from node.protocol import (
    Answer,
    Code,
    Hello,
    Leader,
    OpenSession,
    Outcome,
    Ping,
    Pong,
    Query,
    Refused,
    SessionOpened,
    Status,
    StatusRequest,
    Submit,
)

CLUSTER = "3f2a9c01"
CHAIN = b"c" * 32
Script = Callable[["Peer", Any], list[Any] | None]
"""(node, message) -> the node's replies, or None for those of a correct node."""


class PeerWorld:
    """The state that all nodes share."""

    def __init__(self, *domains: str) -> None:
        self.leader: str | None = "n1"
        self.term = 1
        self.sessions: list[int] = []
        self.log: list[tuple[int, int, bytes]] = []
        self.done: dict[tuple[int, int], tuple[int, bytes]] = {}
        """(session, sequence number) -> (index, result) of each applied command."""
        self.peers = {f"n{i}": Peer(self, f"n{i}", domain) for i, domain in enumerate(domains, 1)}
        self.members = [
            Member(peer.name, peer.domain, Address("127.0.0.1", 7000 + i)) for i, peer in enumerate(self.peers.values())
        ]
        self.nursery: trio.Nursery | None = None

    async def dial(self, member: Member) -> FrameStream:
        """Connect to a node. Clients use this instead of a network connection."""
        await trio.lowlevel.checkpoint()
        peer = self.peers[member.id]
        peer.dials += 1
        if not peer.reachable:
            if peer.silent:
                await trio.sleep_forever()
            raise HandshakeError(f"{member.id}: cannot connect: scripted")
        if peer.round_trip_s:
            await trio.sleep(2 * peer.round_trip_s)  # TCP and TLS
        near, far = trio.testing.memory_stream_pair()
        assert self.nursery is not None
        self.nursery.start_soon(peer.serve, FrameStream(far))
        return FrameStream(near)

    def lead(self, name: str | None, tell: bool = True) -> None:
        """Begin a new term with this leader. `tell`: all nodes announce it to their clients."""
        self.leader = name
        self.term += 1
        if tell:
            for peer in self.peers.values():
                peer.push(Leader(name, self.term))

    def open_session(self) -> int:
        self.sessions.append(len(self.sessions) + 101)
        return self.sessions[-1]

    def expire_sessions(self) -> None:
        self.sessions[:] = [0] * len(self.sessions)  # the length stays, so that later sessions get new numbers

    def apply(self, session: int, seq: int, command: bytes) -> tuple[int, bytes]:
        """Apply a command, once for every (session, sequence number). Returns (index, result)."""
        if (session, seq) not in self.done:
            self.log.append((session, seq, command))
            self.done[session, seq] = (len(self.log), b"did " + command)
        return self.done[session, seq]

    def submits(self) -> list[Submit]:
        return [message for peer in self.peers.values() for message in peer.heard if type(message) is Submit]


class Peer:
    """One scripted node."""

    def __init__(self, world: PeerWorld, name: str, domain: str) -> None:
        self.world = world
        self.name = name
        self.domain = domain
        self.reachable = True
        self.silent = False
        """Whether it accepts messages but never replies. If it is not `reachable` either, connecting to it never ends."""
        self.round_trip_s = 0.0
        """Everything that the node sends arrives this much later."""
        self.dials = 0
        self.heard: list[Any] = []
        self.scripts: dict[type, Script] = {}
        self.streams: list[FrameStream] = []
        self._outboxes: list[tuple[FrameStream, trio.MemorySendChannel[tuple[float, bytes]]]] = []

    def push(self, message: Any) -> None:
        """Send a message to all connected clients. A silent node sends nothing."""
        self.push_raw(wire.encode(message))

    def push_raw(self, body: bytes) -> None:
        if not self.silent:
            for _, outbox in self._outboxes:
                outbox.send_nowait((trio.current_time(), body))

    async def cut_connections(self) -> None:
        """Close all connections."""
        for stream in list(self.streams):
            await stream.aclose()

    async def serve(self, stream: FrameStream) -> None:
        send, receive = trio.open_memory_channel[tuple[float, bytes]](1_000_000)
        self.streams.append(stream)
        self._outboxes.append((stream, send))
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._write, stream, receive)
                while messages := await stream.receive():
                    for message in messages:
                        self.heard.append(message)
                        if self.silent:
                            continue
                        for answer in self.answer(message):
                            send.send_nowait((trio.current_time(), wire.encode(answer)))
                nursery.cancel_scope.cancel()
        finally:
            self.streams.remove(stream)
            self._outboxes.remove((stream, send))
            await stream.aclose()

    async def _write(self, stream: FrameStream, receive: trio.MemoryReceiveChannel[tuple[float, bytes]]) -> None:
        async for sent_at, body in receive:
            if self.round_trip_s:
                await trio.sleep_until(sent_at + self.round_trip_s)
            try:
                await stream.send([body])
            except trio.BrokenResourceError, trio.ClosedResourceError:
                return

    # ------------------------------------------------------------------------------------------------ answers

    def answer(self, message: Any) -> list[Any]:
        script = self.scripts.get(type(message))
        if script is not None:
            answers = script(self, message)
            if answers is not None:
                return answers
        return self.usual(message)

    def usual(self, message: Any) -> list[Any]:
        """Returns the replies of a correct node."""
        world = self.world
        match message:
            case Hello():
                leader = [Leader(world.leader, world.term)] if world.leader else []
                return [Hello(wire.VERSION, CLUSTER, "peer"), *leader]
            case Ping():
                return [Pong(message.stamp)]
            case OpenSession():
                if world.leader != self.name:
                    return [self.refused(message.request, 0, [], Code.NOT_LEADER)]
                return [SessionOpened(message.request, world.open_session(), 1, CHAIN)]
            case Submit():
                if world.leader != self.name:
                    return [self.refused(0, message.session, message.seqs, Code.NOT_LEADER)]
                if message.session not in world.sessions:
                    return [self.refused(0, message.session, message.seqs, Code.UNKNOWN_SESSION)]
                return self.apply(message)
            case Query():
                return [Answer(message.request, 7, CHAIN, 1000, "fresh", self.name.encode())]
            case StatusRequest():
                return [Status(message.request, {"node": self.name})]
        return []

    def apply(self, message: Submit) -> list[Any]:
        done = [self.world.apply(message.session, *pair) for pair in zip(message.seqs, message.commands, strict=True)]
        return [
            Outcome(message.session, index, CHAIN, [seq], [0], [result])
            for seq, (index, result) in zip(message.seqs, done, strict=True)
        ]

    def refused(self, request: int, session: int, seqs: list[int], code: Code, leader: str | None = "known") -> Refused:
        """Returns a refusal. It names `leader`, which is the current leader by default, as the node to ask."""
        hint = self.world.leader if leader == "known" else leader
        return Refused(request, session, seqs, int(code), f"scripted {code.name}", hint)


@asynccontextmanager
async def client_of(
    world: PeerWorld, events: list[Event] | None = None, signing: Signing | None = None, **settings: Any
) -> AsyncIterator[Client]:
    """A client that is connected to all reachable nodes. `events`: a list that its events are added to."""
    async with open_client(
        world.members,
        cluster=CLUSTER,
        dial=world.dial,
        seed=1,
        settings=Settings(**settings),
        signing=signing,
        events=None if events is None else events.append,
    ) as client:
        await client.wait_connected(sum(peer.reachable for peer in world.peers.values()))
        yield client


async def gather(pendings: list[PendingCommand]) -> list[bytes | type]:
    """Returns each command's result, or the type of its error."""
    results: list[bytes | type] = []
    for pending in pendings:
        try:
            results.append((await pending.wait()).result)
        except ClientError as error:
            results.append(type(error))
    return results
