"""Connects the project's own client (`node.io.client`) to simulated nodes. A `Dialler` takes the place of its network code."""

from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import replace
from typing import Any, Final

import trio

from consensus import wire
from node.io.client.client import Client as ProjectClient
from node.io.client.client import open_client
from node.io.client.types import EventHook, Settings, Signing
from node.io.config.config import Address, Member
from node.io.net.frames import SLOW_BYTES
from node.io.security.direct import Direct
from node.protocol import Answer, Hello, Outcome, Ping, Pong, QueryRefused, Refused, SessionOpened, SignedOpen, SignedSubmit
from sim.faults.byzantine.committee import notary
from sim.virtual.clients.connection import HANG_UP, SimulatedConnection
from sim.virtual.context import RunContext
from sim.virtual.determinism.trio_clock import TimelineClock
from sim.virtual.hosts.host import CLUSTER, Host

ADDRESS: Final = Address("virtual", 1)
"""Simulated nodes are found by their names, so all have the same address."""
_REPLIES: Final = (Outcome, Refused, SessionOpened, Answer, QueryRefused)


class Frames:
    """Implements `node.io.net.frames.Frames` over a simulated connection."""

    max_frame: int = wire.MAX_FRAME_BYTES
    direct: Direct | None = None

    def __init__(self, dialler: Dialler, connection: SimulatedConnection) -> None:
        self.ended: str | None = None
        self.read_at = 0.0
        """When a message or a part of one last arrived, by trio's clock."""
        self._sent_bytes = 0
        self._acknowledged_bytes = 0  # as of the last call of `is_slow`
        self._dialler = dialler
        self._connection = connection
        self._received: list[Any] = []
        self._event: trio.Event | None = None
        self._awaits_hello = False

    def is_slow(self) -> bool:
        """See `node.io.net.frames.FrameStream.is_slow`."""
        under_way = self._connection.bytes_under_way()
        before, self._acknowledged_bytes = self._acknowledged_bytes, self._sent_bytes - under_way
        return min(under_way, self._acknowledged_bytes - before) >= SLOW_BYTES

    def note_arrival(self) -> None:
        """Note that bytes from the node have arrived."""
        self.read_at = self._dialler.world.timeline.now / 1e6

    def arrive(self, message: Any) -> None:
        """Receive a message from the node."""
        self.note_arrival()
        if type(message) is Hello:
            self._awaits_hello = False
        elif type(message) is Pong and self._awaits_hello:
            # A fault has dropped a `Hello`. TCP delivers nothing after a gap, so the client never repeats it, and heartbeats
            # would keep a useless connection alive forever.
            self.break_off("a message was lost")
            return
        self._received.append(message)
        self._notify()

    def break_off(self, why: str) -> None:
        """Close the connection. `why`: the reason that the client sees."""
        self.ended = why
        self._notify()

    def _notify(self) -> None:
        if self._event is not None:
            self._event.set()
            self._event = None
            self._dialler.clock.wake()

    async def receive(self) -> list[Any]:
        """Wait for messages from the node, and return all that have arrived. The list is empty if the connection has ended."""
        while not self._received and self.ended is None:
            self._event = event = trio.Event()
            await event.wait()
        came, self._received = self._received, []
        return came

    async def send(self, bodies: Sequence[bytes]) -> None:
        """Send encoded messages to the node."""
        signed = self._dialler.world.signed  # requests that nodes may apply; an oracle reports others
        for body in bodies:
            self._sent_bytes += len(body)
            message = wire.decode(body)
            kind = type(message)
            if kind is SignedSubmit:
                signed[message.signature] = (
                    message.key, message.session, message.low, tuple(message.seqs), tuple(message.commands),
                )  # fmt: skip
            elif kind is SignedOpen:
                signed[message.signature] = (message.key, message.nonce)
            elif kind is Hello:
                self._awaits_hello = True
            self._connection.to_node(message)

    @property
    def stream(self) -> Frames:
        """The raw byte stream of the connection. It only supports `send_all`."""
        return self

    async def send_all(self, data: bytes) -> None:
        """Raw bytes are not a valid message, so the node closes the connection."""
        self._connection.to_node(HANG_UP)
        self.break_off("sent invalid data")

    async def aclose(self) -> None:
        """Close the connection."""
        if not self._connection.closed:
            self._connection.closed = True
            self._connection.to_node(HANG_UP)
        self._dialler.forget(self._connection)


class Dialler:
    """The network endpoint of one client: opens connections to nodes and passes their messages on. In `World.clients` it takes
    the place of a `sim.virtual.clients.client.Client`."""

    def __init__(self, world: RunContext, hosts: dict[str, Host], name: str, *, repeats_lies: bool = False) -> None:
        """`repeats_lies`: each reply of a Byzantine node arrives so often that it convinces a client that counts replies
        instead of nodes."""
        self.world, self.name = world, name
        self._hosts = hosts
        self._copies_of_lie = world.may_lie + 1 if repeats_lies else 1
        self.clock: TimelineClock
        """Runs the client's tasks on virtual time. Must be woken when a message has arrived for one of them. Set by the code that
        creates the clock."""
        self.active = True
        self.done = 0
        """Number of acknowledged writes, if the user of this class counts them."""
        self.client: ProjectClient | None = None
        """The client that uses this endpoint, if the user of this class has set it."""
        self._open: dict[SimulatedConnection, Frames] = {}
        for host in hosts.values():
            link = host.network.links[host.name, name]
            link.deliver, link.deliver_part = self._hear, self._hear_part

    @property
    def epoch(self) -> int:
        """The epoch of the newest committee that `client` knows, or 0."""
        return 0 if self.client is None or self.client.roster is None else self.client.roster.epoch

    def members(self) -> list[Member]:
        """Returns the nodes in the form of a client's configuration."""
        paths, listed = self.world.power.paths, self.world.members
        return [Member(node, path.split("/")[1], ADDRESS) for node, path in paths.items() if node in listed]

    def open_client(
        self, name: str, seed: int, events: EventHook | None = None, settings: Settings | None = None
    ) -> AbstractAsyncContextManager[ProjectClient]:
        """Open the project's own client so that it uses this endpoint. See `node.io.client.client.open_client`."""
        world = self.world
        signing = None
        if world.protocol.requests is not None:
            # The client only signs with its key, so a simulated signer is enough.
            key: Any = notary(tuple(world.names), world.plan.clients).client(name)
            signing = Signing(world.may_lie, key, lambda: world.timeline.now * 1000, world.settings.hash, verify=None)
            if world.lineage is not None:
                # Half of the clients have only a configuration, and must get their first roster from the nodes.
                roster = world.lineage.newest if world.streams.of(f"roster/{name}").random() < 0.5 else None
                signing = replace(signing, roster=roster, verify=notary(tuple(world.names), world.plan.clients).verify_key)
        return open_client(
            self.members(),
            cluster=CLUSTER,
            name=name,
            settings=settings,
            seed=seed,
            events=events,
            dial=self.dial,
            signing=signing,
        )

    async def dial(self, member: Member) -> Frames:
        """Connect to a node. Waits forever if the node does not answer, for example because it has no power. See
        `node.io.client.link.Dial`."""
        connection = SimulatedConnection(self.name, self._hosts[member.id])
        frames = self._open[connection] = Frames(self, connection)
        try:
            connection.to_node(Ping(0))  # one round trip, like the handshake on a real connection
            while not any(type(message) is Pong for message in await frames.receive()):
                if frames.ended is not None:  # the node's process has ended meanwhile
                    raise ConnectionResetError(frames.ended)
        except BaseException:
            self.forget(connection)
            raise
        return frames

    def connection_to(self, node: str) -> SimulatedConnection | None:
        """Returns a sound connection to a node (`SimulatedConnection.is_sound`), if there is one."""
        return next((connection for connection in self._open if connection.host.name == node and connection.is_sound), None)

    def forget(self, connection: SimulatedConnection) -> None:
        """Remove a closed connection."""
        self._open.pop(connection, None)

    def reset(self, node: str) -> None:
        """Close all connections to a node without delay, because its process has ended while its machine still runs."""
        for connection, frames in list(self._open.items()):
            if connection.host.name == node:
                frames.break_off("reset by the other side")

    def explain(self) -> str:
        """Returns one line about the client, for the description of a run that makes no progress."""
        return f"{self.name}: {len(self._open)} connections"

    def _hear_part(self, carried: tuple[SimulatedConnection, Any]) -> None:
        frames = self._open.get(carried[0])
        if frames is not None:
            frames.note_arrival()

    def _hear(self, carried: tuple[SimulatedConnection, Any]) -> None:
        connection, message = carried
        frames = self._open.get(connection)
        if frames is None:
            return
        may_be_lie = connection.host.lies is not None and type(message) in _REPLIES
        for _ in range(self._copies_of_lie if may_be_lie else 1):
            frames.arrive(message)
