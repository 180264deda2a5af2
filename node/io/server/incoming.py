"""Connections that peers and clients open to this node. The node authenticates each with its certificate and first message
(Hello), and then reads messages until the connection ends.

No input can stop the node. It closes a connection that sends malformed data, is silent for too long, or does not read its
replies. This does not affect other connections. The number of connections, their memory and their waiting times are limited."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

import structlog
import trio

from consensus import wire
from node.io.config import plugins
from node.io.config.config import FORMAT_KEY, NodeConfig
from node.io.logs import RateLimitedLog
from node.io.net.client_connection import (
    CLIENT_FRAME_BYTES,
    CLIENT_QUEUE_BYTES,
    FINAL_MESSAGE_S,
    INVALID_FRAME_MISTAKES,
    ClientConnection,
    Mistakes,
)
from node.io.net.frames import FrameError, FrameStream, HandshakeError, NoMemoryLeft, accept
from node.io.net.intake import Pace
from node.io.net.listen import listen
from node.io.net.memory import CONNECTION_BYTES, Memory
from node.io.net.outbox import Outbox
from node.io.net.reactor import Reactor
from node.io.security.certificates import Identity
from node.io.security.credentials import Credentials, valid_from
from node.io.security.names import is_name
from node.io.security.rights import Permissions
from node.io.security.tls import HANDSHAKE_TIMEOUT_S, close_after_reading
from node.io.server.http_thread import MAX_CALLERS
from node.io.server.peers import STILL_READING
from node.protocol import (
    CERTIFICATE_REFUSED,
    SPEAKS_FOR,
    ChangeCommittee,
    ChangeMembers,
    ChunkRequest,
    CommitteeRequest,
    Goodbye,
    Hello,
    HistoryRequest,
    Introduce,
    MoveLeadership,
    OpenSession,
    Ping,
    Pong,
    Query,
    SharedSettings,
    SignedOpen,
    SignedSubmit,
    StateWanted,
    StatusRequest,
    Submit,
    ToLeader,
    UnreachableMembers,
)
from node.shares import Shares

GREETING_S: Final = HANDSHAKE_TIMEOUT_S
"""Longest time from accepting a connection until its Hello has arrived, including the TLS handshake."""
MAX_GREETING: Final = 64
"""Maximum number of connections that have not sent their Hello yet. When there is one more, one of them is closed
(`_least_promising`). So a stranger who opens many connections and sends nothing cannot keep others out."""
MAX_CLOSING: Final = 16
"""Maximum number of refused connections that stay open for a moment, so that the other side can read the reason. Further ones are
closed at once. The same limit holds for clients that lose their place to another."""
PEER_SILENCE_S: Final = 3.0
"""A connection of a peer is closed if nothing has arrived on it for this long, plus twice the time that its greeting took: a lost
packet stops it for more than a round trip. Peers send a ping every 0.1 s. A peer that loses power does not close its
connections."""
CLIENT_SILENCE_S: Final = 30.0
"""A client's connection is closed if nothing has arrived on it for this long."""
PONGS_BYTES: Final = 64 << 10
"""Maximum number of bytes of pongs that wait for a peer that does not read them."""
NODE_CONNECTIONS: Final = MAX_CALLERS
"""Number of client connections that another node may always open, even if the limit on clients is reached. It needs them to
submit the writes that it receives over HTTP."""
_PEER_FRAMES: Final = wire.PEER_KINDS | {40, 41, 42, 43, 44}
"""Message types that are decoded for a peer of a BFT cluster: those for the replica, and Hello, SharedSettings, Ping, Pong,
Goodbye."""
_REQUESTS: Final = frozenset(
    {OpenSession, Submit, Query, StatusRequest, Introduce, SignedOpen, SignedSubmit, UnreachableMembers, ToLeader}
    | {CommitteeRequest}
)
_OPERATOR_REQUESTS: Final = frozenset({ChangeMembers, ChangeCommittee, MoveLeadership, StateWanted, ChunkRequest, HistoryRequest})
"""Requests that change the members or fetch a backup. No node may pass them on (`ClientConnection.is_own`)."""
_CLIENT_KINDS: Final = frozenset({*range(40, 44), 46, 48, *range(60, 70), 95, 96, 97, 99})
"""Message types that are decoded for a client: Hello, Ping, Pong, Goodbye, ChunkRequest, StateWanted, and requests."""

log = structlog.get_logger()


@dataclass(slots=True, eq=False)
class _Greeting:
    """A connection that has not sent its Hello yet. Cancelling `scope` closes it."""

    scope: trio.CancelScope
    is_from_member: bool
    """Whether it comes from the address of a peer."""
    is_silent: bool = True
    """Whether no byte has arrived on it yet."""


@dataclass(slots=True)
class PeerConnection:
    """A connection that a peer has opened. `outbox` takes the answers to its pings, and cancelling `scope` closes it."""

    frames: FrameStream
    outbox: Outbox
    silence_s: float
    scope: trio.CancelScope


class IncomingConnections:
    """The connections that peers and clients have opened to this node. All methods must be called in the replica's thread."""

    def __init__(
        self,
        *,
        config: NodeConfig,
        tls: Credentials,
        from_peer: Callable[[str, list[Any]], None],
        from_client: Callable[[ClientConnection, list[Any], int], None],
        client_connected: Callable[[ClientConnection], None],
        client_disconnected: Callable[[ClientConnection], None],
        memory: Memory,
        pace: Pace,
        peer_pace: Pace,
        reactor: Reactor,
        heard_contact: Callable[[str, str], None] = lambda peer, contact: None,
        receiving: Callable[[str], None] = lambda peer: None,
        max_clients: int | None = None,
        agreed: Callable[[], SharedSettings] | None = None,
    ) -> None:
        """`from_peer(peer, messages)` and `from_client(connection, messages, size)` are called with decoded messages. `size`:
        length of the messages in bytes, which must be passed to `ClientConnection.taken` when they have been handled.
        `client_connected` and `client_disconnected` are called with the connection. None of these functions may block or raise.
        `pace` limits how much is decoded for clients, and `peer_pace` how much for peers in a BFT cluster, because these may be
        Byzantine. `heard_contact(peer, contact)` is called when a peer has said where it can be reached, and
        `receiving(peer)` while a message from it is slow to arrive (`FrameStream.receiving`). `max_clients` replaces the
        configured limit. `agreed` returns what this node tells its peers, if that is more than the configuration."""
        self._agreed = agreed or (lambda: SharedSettings(config.agreed()))
        self.formats: dict[str, int] = {}
        """Connected peer -> the newest format of commands that it knows."""
        self._max_clients = max_clients or config.limits.max_clients
        self._closing = 0
        self._config = config
        self._reactor = reactor
        self._tls = tls
        self._permissions = Permissions(config.machine)
        self._from_peer = from_peer
        self._from_client = from_client
        self._client_connected = client_connected
        self._client_disconnected = client_disconnected
        self._memory = memory
        self._pace = pace
        self._peer_pace = peer_pace
        self._connections = Shares()
        """Number of client connections of each certificate (`role/name`). If a node sends requests on behalf of clients, its own
        certificate counts, because a Byzantine node could invent any number of clients."""
        self._heard_contact = heard_contact
        self._receiving = receiving
        # If the members can change, this node's log may not name the present ones yet. So every node with a certificate is
        # accepted.
        self._peers = frozenset(member.id for member in config.peers) if plugins.is_plugin(config.protocol) else None
        self._rate_limited = RateLimitedLog(trio.current_time)
        self._mistakes = Mistakes(lambda who: self._rate_limited(log.warning, "client_slowed", who, who=who))
        self._hosts = {member.id: member.address.host for member in config.peers}
        """The address that each peer last connected from. Before its first connection: its configured host, which may be a host
        name and then matches no address."""
        self._greeting: list[_Greeting] = []
        """Connections that have not sent their Hello yet, oldest first."""
        self._peer_connections: dict[tuple[str, str], PeerConnection] = {}  # (peer, role) -> its newest connection
        self.clients: dict[ClientConnection, None] = {}
        """Open connections of clients, oldest first."""
        self._shutdown_reason = ""
        """What clients are told while this node shuts down. Empty otherwise."""
        self._accepting = trio.CancelScope()

    async def run(self, listeners: list[trio.SocketListener]) -> None:
        """Accept connections until `close` is called, and serve them until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._check_clients)
            with self._accepting:
                await trio.serve_listeners(self.serve, listeners, handler_nursery=nursery)

    def close(self) -> None:
        """Stop accepting connections."""
        self._accepting.cancel()

    async def _check_clients(self) -> None:
        while True:
            await trio.sleep(1)
            now = trio.current_time()
            self._mistakes.forgive()
            for connection in self.clients:
                connection.check(now)

    async def say_goodbye(self, reason: str, seconds: float) -> None:
        """Send `reason` to every client, after the replies that are queued for it. Returns when all clients have disconnected, or
        after `seconds`. From now on, new clients are refused."""
        self._shutdown_reason = reason
        for connection in self.clients:
            connection.finish(reason)
        with trio.move_on_after(seconds):
            while self.clients:
                await trio.sleep(0.005)

    # ------------------------------------------------------------------------------------------- one connection

    async def serve(self, tcp: trio.abc.Stream) -> None:
        """Serve one connection until it ends. Never raises."""
        try:
            await self._serve(tcp)
        except Exception as error:
            # This is a bug in the node. Log it, and keep serving the other connections.
            self._rate_limited(log.error, "connection_failed", repr(error), reason=repr(error), exc_info=error)
        finally:
            await trio.aclose_forcefully(tcp)

    async def _serve(self, tcp: trio.abc.Stream) -> None:
        greeted, host, began = None, _remote_host(tcp), trio.current_time()
        with trio.CancelScope(deadline=began + GREETING_S) as scope:
            if len(self._greeting) >= MAX_GREETING:
                displaced = _least_promising(self._greeting)
                self._greeting.remove(displaced)
                displaced.scope.cancel()
                self._rate_limited(log.warning, "too_many_greetings", "", most=MAX_GREETING)
            greeting = _Greeting(scope, is_from_member=host in self._hosts.values())
            self._greeting.append(greeting)
            try:
                await _await_first_byte(tcp)
                greeting.is_silent = False
                greeted = await self._exchange_hellos(tcp)
            finally:
                if greeting in self._greeting:
                    self._greeting.remove(greeting)
        if scope.cancelled_caught:
            late = trio.current_time() >= scope.deadline
            reason = (
                f"no Hello within {GREETING_S:g} s"
                if late
                else "closed before its Hello, because too many newer connections waited too"
            )
            self._rate_limited(log.warning, "connection_refused", reason, reason=reason)
        if greeted is None:
            return
        frames, hello, messages = greeted
        reason = self._refusal(frames, hello)
        if not reason:
            assert frames.identity is not None
            if hello.role in ("peer", "bulk"):
                peer = frames.identity.name
                self._hosts[peer] = host
                silence_s = round(PEER_SILENCE_S + 2 * (trio.current_time() - began), 1)
                reason = await self._serve_peer(frames, peer, hello.role, messages, silence_s)
            else:
                owner = _request_owner(frames.identity, hello.role)
                reason = await self._serve_client(frames, owner, messages)
        if reason:
            who = _describe(frames)
            self._rate_limited(log.warning, "connection_closed", who, who=who, reason=reason)
            await self._farewell(frames, reason)

    async def _farewell(self, frames: FrameStream, reason: str) -> None:
        if self._closing < MAX_CLOSING:
            self._closing += 1
            try:
                await frames.farewell(reason, FINAL_MESSAGE_S)
            finally:
                self._closing -= 1

    async def _exchange_hellos(self, tcp: trio.abc.Stream) -> tuple[FrameStream, Hello, list[Any]] | None:
        """Do the TLS handshake and exchange Hellos. Returns (stream, the other side's Hello, messages that arrived with it), or
        None if that fails."""
        try:
            frames = await accept(tcp, self._tls, cluster=self._config.cluster)
        except HandshakeError as error:
            self._rate_limited(log.warning, "connection_refused", str(error), reason=str(error))
            return None
        assert frames.identity is not None
        if frames.identity.role != "node":
            frames.max_frame = CLIENT_FRAME_BYTES
            frames.accepted = _CLIENT_KINDS
        elif self._config.committee is not None:
            frames.accepted, frames.pace = _PEER_FRAMES | plugins.message_kinds(self._config.protocol), self._peer_pace
        try:
            messages = await frames.receive()
            if not messages:
                return None
            hello = messages[0]
            if type(hello) is not Hello:
                reason = f"the first message must be Hello, not {type(hello).__name__}"
            elif hello.version < wire.OLDEST:
                # No Hello comes before this reason, because such a program stops reading at a version that it does not know.
                # And the errors of its writes show a reason only if that begins with these words.
                program = f"{CERTIFICATE_REFUSED} of {frames.identity.owner} is valid, but the program that uses it"
                reason = wire.too_old_text(program, hello.version)
            else:
                answer = Hello(min(hello.version, wire.VERSION), self._config.cluster, "node")
                await frames.send([wire.encode(answer)])
                return frames, hello, messages[1:]
        except FrameError as error:
            reason = f"bad frame: {error}"
        except trio.BrokenResourceError, trio.ClosedResourceError:
            return None  # the other side has disconnected; nothing to log
        who = _describe(frames)
        self._rate_limited(log.warning, "connection_closed", who, who=who, reason=reason)
        await frames.farewell(reason, FINAL_MESSAGE_S)
        return None

    def _refusal(self, frames: FrameStream, hello: Hello) -> str:
        """Returns why the sender of this Hello is refused, or an empty string if it is accepted."""
        config, identity = self._config, frames.identity
        assert identity is not None
        if not wire.speaks(hello.version):
            return f"wire version {hello.version}; this node speaks versions {wire.OLDEST} to {wire.VERSION}"
        if hello.cluster != config.cluster:
            return f"cluster {hello.cluster:.80}; this node belongs to {config.cluster}"
        if hello.role in ("peer", "bulk"):
            known = identity.name != config.node and (self._peers is None or identity.name in self._peers)
            if identity.role != "node" or not known:
                return f"{identity.role} {identity.name!r} is not a peer of {config.node}"
            return ""
        owner = _request_owner(identity, hello.role)
        if not owner:
            if hello.role.startswith(SPEAKS_FOR):
                return f"{identity.role} {identity.name!r} must not speak as {hello.role!r:.80}"
            return f"unknown role {hello.role!r:.80}; known: peer, bulk, client"
        if self._shutdown_reason:
            return self._shutdown_reason
        if self._make_room(identity.owner):
            return ""
        return f"{self._connections.total} clients are connected, which is the limit; try another node"

    def _make_room(self, certificate: str) -> bool:
        """Returns whether one more client may connect with this certificate. If the limit on clients is reached, tries to make
        room: closes the newest connection of the certificate that has the most."""
        connections = self._connections
        if connections.total < self._max_clients:
            return True
        if certificate.startswith("node/") and connections.held.get(certificate, 0) < NODE_CONNECTIONS:
            return True
        greedy = connections.gives_way(certificate)
        if greedy is None:
            return False
        newest = next(one for one in reversed(self.clients) if one.account.owner == greedy and one.has_place)
        close = newest.expel if len(self.clients) - connections.total < MAX_CLOSING else newest.drop
        close(f"{connections.held[greedy]} connections of {greedy}, the most of all, leave no room for others")
        newest.has_place = False
        connections.give(greedy)
        return True

    # ------------------------------------------------------------------------------------------------- peers

    async def _serve_peer(self, frames: FrameStream, peer: str, role: str, messages: list[Any], silence_s: float) -> str:
        """Read a peer's messages until the connection ends. Returns why this node must close it, or an empty string. `role`
        is what the peer uses the connection for, `peer` (the consensus protocol) or `bulk` (snapshots and tunnels). If
        the peer has an older connection with the same role, that one is closed, because it has probably failed."""
        older = self._peer_connections.get((peer, role))
        if older is not None:
            older.scope.cancel()
        if role == "peer":
            self.formats.pop(peer, None)
        else:
            frames.pace = self._peer_pace  # clients decide how much arrives in tunnels, and heartbeats must not wait behind it
        frames.receiving = lambda: self._still_reading(peer, frames.read_at)
        outbox = Outbox(frames, PONGS_BYTES, flush_soon=self._reactor.flush_soon)
        with trio.CancelScope() as scope:
            connection = self._peer_connections[peer, role] = PeerConnection(frames, outbox, silence_s, scope)
            try:
                return await self._read_peer(connection, peer, role, messages)
            finally:
                frames.receiving = None  # or a reference cycle would keep the stream's buffers until the next collection
                if self._peer_connections[peer, role] is connection:
                    del self._peer_connections[peer, role]
                    if role == "peer":
                        self.formats.pop(peer, None)
        return ""

    def _still_reading(self, peer: str, now: float) -> None:
        """A message from this peer is slow to arrive. The pings of both its connections may be waiting behind it, so neither side
        must take them for silent."""
        for role in ("peer", "bulk"):
            connection = self._peer_connections.get((peer, role))
            if connection is not None:
                connection.frames.read_at = now
                connection.outbox.put(wire.encode(Pong(STILL_READING)))
        self._receiving(peer)

    async def _read_peer(self, connection: PeerConnection, peer: str, role: str, messages: list[Any]) -> str:
        kind_of = wire.kind_of
        kinds = wire.PEER_KINDS | plugins.message_kinds(self._config.protocol)
        frames, outbox = connection.frames, connection.outbox

        def handle(messages: list[Any]) -> str | None:
            batch = []
            for message in messages:
                if kind_of(message) in kinds:
                    batch.append(message)
                elif type(message) is Ping:
                    outbox.put(wire.encode(Pong(message.stamp)))
                elif type(message) is Goodbye:
                    return ""
                elif type(message) is SharedSettings:
                    if difference := self._settings_difference(peer, message):
                        return difference
                    self._heard_contact(peer, message.contact)
                    if role == "peer":
                        self.formats[peer] = _formats(message)[1]
                else:
                    return f"a peer does not send {type(message).__name__}"
            if batch:
                self._from_peer(peer, batch)
            return None

        async with trio.open_nursery() as nursery:
            nursery.start_soon(outbox.run)
            try:
                reason = await listen(frames, self._reactor, handle, connection.silence_s, messages)
            except FrameError as error:
                reason = f"bad frame: {error}"
            nursery.cancel_scope.cancel()
        return reason

    def _settings_difference(self, peer: str, agreed: SharedSettings) -> str:
        """Returns an error message if settings that must be equal differ between this node and a peer, else ""."""
        ours, where = self._agreed(), self._config.node
        (needed_here, known_here), (needed_there, known_there) = _formats(ours), _formats(agreed)
        # Formats may differ, as long as each node knows the one that the other needs.
        apart = (f"{FORMAT_KEY}=",) if needed_here and needed_there else ()
        mine = ", ".join(line for line in ours.settings if line not in agreed.settings and not line.startswith(apart))
        theirs = ", ".join(line for line in agreed.settings if line not in ours.settings and not line.startswith(apart))
        if not mine and not theirs:
            for name, known, needed in ((peer, known_there, needed_here), (where, known_here, needed_there)):
                if known < needed:
                    return f"the cluster uses commands of format {needed}, and {name} knows only format {known}; upgrade {name}"
            return ""
        return f"all members must be configured alike: {mine or 'nothing'} at {where}, {theirs[:400] or 'nothing'} at {peer}"

    # ----------------------------------------------------------------------------------------------- clients

    async def _serve_client(self, frames: FrameStream, owner: str, messages: list[Any]) -> str:
        """Read a client's requests until the connection ends. `owner`: the client that has made them, as `role/name`. Returns the
        reason if the client cannot be served, and an empty string otherwise."""
        assert frames.identity is not None
        certificate = frames.identity.owner
        account = self._memory.open(certificate)
        outbox = Outbox(frames, CLIENT_QUEUE_BYTES, account, self._reactor.flush_soon)
        connection = ClientConnection(owner, outbox, account, self._mistakes, trio.current_time())
        connection.valid_from = valid_from(frames.stream)
        connection.rights = int(frames.identity.rights)
        account.drop = connection.drop
        if not account.grow(CONNECTION_BYTES):
            account.close()
            return "no memory is left for another connection; try another node"
        # Set these here as well, because `_exchange_hellos` does not set them if another node has connected as a client.
        frames.max_frame, frames.accepted = CLIENT_FRAME_BYTES, _CLIENT_KINDS
        frames.account, frames.pace = account, self._pace
        frames.receiving = lambda: connection.deliver(Ping(0))  # the client's own pings wait behind its long message
        self.clients[connection] = None
        self._connections.take(certificate)
        self._client_connected(connection)
        reason = ""
        try:
            with connection.scope:
                async with trio.open_nursery() as nursery:

                    async def write() -> None:
                        await outbox.run()
                        nursery.cancel_scope.cancel()

                    nursery.start_soon(write)
                    reason = await self._read_client(frames, connection, messages)
                    if reason:
                        # Send the reason after the replies that are already queued.
                        connection.finish(reason)
                        await trio.sleep(FINAL_MESSAGE_S)
                    nursery.cancel_scope.cancel()
                if reason or self._shutdown_reason or connection.expelled:
                    await close_after_reading(frames.stream, FINAL_MESSAGE_S)
        finally:
            frames.receiving = None  # as for peers
            del self.clients[connection]
            account.close()
            if connection.has_place:
                self._connections.give(certificate)
            self._client_disconnected(connection)
        reason = reason or connection.reason
        if reason:
            who = _describe(frames)
            self._rate_limited(log.warning, "connection_closed", who, who=who, reason=reason)
        return ""

    async def _read_client(self, frames: FrameStream, connection: ClientConnection, messages: list[Any]) -> str:
        received, screen = 0, self._permissions.screen

        def handle(messages: list[Any]) -> str | None:
            nonlocal received
            batch = []
            for message in messages:
                kind = type(message)
                if kind in _REQUESTS or (kind in _OPERATOR_REQUESTS and connection.is_own):
                    permitted, refusal = screen(message, connection.rights)
                    if refusal is not None:
                        connection.deliver(refusal)
                    if permitted is not None:
                        batch.append(permitted)
                elif kind is Ping:
                    connection.deliver(Pong(message.stamp))
                elif kind is Goodbye:
                    return ""
                elif kind is not Pong:
                    return f"a client does not send {kind.__name__}"
            size, received = frames.bytes_received - received, frames.bytes_received
            if batch:
                connection.brought(size)
                self._from_client(connection, batch, size)
            return None

        try:
            return await listen(frames, self._reactor, handle, CLIENT_SILENCE_S, messages, connection)
        except FrameError as error:
            if not isinstance(error, NoMemoryLeft):
                self._mistakes.add(connection.account.owner, INVALID_FRAME_MISTAKES)
            return f"bad frame: {error}"


async def _await_first_byte(tcp: trio.abc.Stream) -> None:
    """Wait until the other side has sent something, or has closed the connection."""
    if isinstance(tcp, trio.SocketStream):
        await trio.lowlevel.wait_readable(tcp.socket)


def _least_promising(greetings: list[_Greeting]) -> _Greeting:
    """Returns the connection that must make room for a new one. Those from the addresses of members come last.

    However slow a link is, the first bytes of a handshake follow the opening of the connection at once. So silent connections go
    first. But they keep up to half of the places, because every connection is silent for a moment."""
    candidates = [one for one in greetings if not one.is_from_member] or greetings
    silent = [one for one in candidates if one.is_silent]
    if 2 * len(silent) >= len(candidates):
        return silent[0]
    # Not the oldest. If a crowd of clients connects over slow links, each would be closed just before it has finished.
    shaking_hands = [one for one in candidates if not one.is_silent]
    return shaking_hands[len(shaking_hands) // 2]


def _formats(agreed: SharedSettings) -> tuple[int, int]:
    """Returns the format of commands that a node needs its peers to know, and the newest one that it knows. 0: it has none."""
    values = [value for key, _, value in (line.partition("=") for line in agreed.settings) if key == FORMAT_KEY]
    needed = int(values[0]) if values and values[0].isascii() and values[0].isdigit() and len(values[0]) < 10 else 0
    return needed, agreed.newest_format or needed


def _remote_host(tcp: trio.abc.Stream) -> str:
    """Returns the other side's IP address, or an empty string if the connection has already ended."""
    try:
        return str(tcp.socket.getpeername()[0]) if isinstance(tcp, trio.SocketStream) else ""
    except OSError:
        return ""


def _request_owner(identity: Identity, role: str) -> str:
    """Returns the client on whose behalf requests arrive on a connection. `role`: the role that the connection's Hello states.
    Returns an empty string if the certificate does not allow this role. A client sends only its own requests. A node also
    forwards requests that it has received over HTTP: on behalf of a client, or as `http/NODE` for callers without a
    certificate."""
    if role == "client":
        return identity.owner
    owner = role.removeprefix(SPEAKS_FOR)
    if owner == role or identity.role != "node":
        return ""
    kind, _, name = owner.partition("/")
    # Among several operators, a node passes on only the requests of its own operator's clients. Otherwise it could act as the
    # operator of another member.
    if identity.operator and kind == "client" and not Identity("client", identity.cluster, name).belongs_to(identity.operator):
        return ""
    return owner if (kind == "client" and is_name(name)) or owner == f"http/{identity.name}" else ""


def _describe(frames: FrameStream) -> str:
    identity = frames.identity
    return f"{identity.role} {identity.name}" if identity is not None else "?"
