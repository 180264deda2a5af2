"""Connections of a node's HTTP server: accept them, read requests, send responses, close them.

Even an overloaded node reads the requests on its open connections immediately, because it must see which are health checks.
`node.io.http.slots` and `node.io.http.overload` then decide which requests are handled.

Accepting a connection takes a node longer than handling most requests. Under overload, clients time out and connect again several
times a second. A node that accepted all these connections would have no time left to answer requests. So an overloaded node stops
listening for some milliseconds (`Acceptor`). The kernel then refuses new connections at almost no cost. A client that opens a
pool of connections looks the same at first, but soon stops. `Burst` tells the two apart.
"""

import contextlib
import errno
import socket
import time
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import replace
from types import TracebackType
from typing import Any, Final, Protocol, Self

import structlog
import trio

from node.io.config.config import Address, ConfigError, TlsFiles
from node.io.http.calls import Request
from node.io.http.connection import Disconnected, HttpConnection, IdleWatch, has_disconnected, waited
from node.io.http.limits import Limits
from node.io.http.wire import RETRY_AFTER, Head, HttpError, Response, WireError
from node.io.logs import RateLimitedLog
from node.io.security.accounts import Accounts
from node.io.security.certificates import Identity
from node.io.security.credentials import Credentials
from node.io.security.tls import HandshakeError, handshake, peer_identity
from node.protocol import Rights

BACKLOG: Final = 4096
"""Maximum number of connections that the kernel queues until they are accepted."""
REFILL_S: Final = 8.0
"""Time in which a `Burst` that was used up becomes whole again."""
LATE_S: Final = 0.03
"""If a connection has waited for longer than this in the kernel's queue, the node is overloaded."""
ERROR_PAUSE_S: Final = 0.1
"""Pause before the next attempt after `accept` or `listen` has failed."""
_BROKEN: Final = frozenset({errno.EBADF, errno.EINVAL, errno.ENOTSOCK, errno.EOPNOTSUPP})
"""Errors that mean that the listening socket is unusable. All others concern one connection or are temporary."""

MAX_AT_ONCE: Final = 32
"""Number of new connections set up in a row before other tasks, such as requests in progress, may run."""
BATCH: Final = 16
"""Maximum number of requests that are read before the first of them is answered."""
MAX_UNUSED: Final = 32
"""Maximum number of connections whose client has not sent anything yet. Without this limit, thousands of clients could connect
faster than the node can read their requests. All of them would time out and connect again. For the pools of
clients, a `Burst` may exceed this limit, up to half of all connections."""
UNUSED_S: Final = 0.25
"""When `MAX_UNUSED` is reached, the oldest of these connections is closed to make room for another, if it is at least this
old."""
NO_ROOM_S: Final = 0.005
"""When the limit on connections is reached, new connections wait for this long before the node refuses further ones."""


type Answer = Callable[[Request], Awaitable[Response]]
"""Returns the response to a request. Raises nothing but trio.Cancelled."""

type OverloadResponse = Callable[[Head, bytes, float, str], bytes]
"""Called with a request's head, its body, and the seconds that it waited in the kernel before it was read. If the node is too
busy to handle the request, returns a complete response: popular items, or a refusal. Otherwise returns b"". It must be fast,
because an overloaded node answers most requests in this way. The connection stays open, because a new one would take longer than
the response."""

type Accepted = tuple[socket.socket, tuple[Any, ...]]
"""A new connection, and the address of its client."""

type Offer = tuple[Head, bytes, float]
"""A request's head, its body, and the seconds since it arrived."""
type DirectResponses = Callable[[list[Offer], bool], list[bytes]]
"""Called with requests, and whether more may be waiting than the server would queue. Returns for each a complete response if the
request is not late and needs no waiting, and otherwise b""."""

log = structlog.get_logger()


class Burst:
    """A token bucket of new connections that are admitted although they exceed a limit. It is enough for a client's pool. A flood
    empties it at once, and then meets the limits."""

    def __init__(self, size: int) -> None:
        self._size = size
        self._left = float(size)
        self._counted_at = trio.current_time()

    def take(self, count: int) -> bool:
        """Returns whether `count` more connections are admitted, and if so, counts them."""
        now = trio.current_time()
        self._left = min(self._size, self._left + (now - self._counted_at) * self._size / REFILL_S)
        self._counted_at = now
        if self._left < count:
            return False
        self._left -= count
        return True


class Acceptor:
    """Accepts the connections of one listening socket."""

    def __init__(self, listening: trio.socket.SocketType, most: int, burst: int = 0) -> None:
        """`most`: maximum number of connections accepted at once. If more are waiting, the node is overloaded. `burst`: size of
        the `Burst` that is used up before the node stops listening for that reason, or because it is late."""
        self._most = most
        self._burst = Burst(burst)
        # Trio's own `accept` returns only one connection per iteration of trio's loop. Under load, an iteration takes many
        # milliseconds.
        self._socket = socket.fromfd(listening.fileno(), listening.family, socket.SOCK_STREAM)
        self._address = self._socket.getsockname()
        self._has_stopped = False
        self._began = trio.current_time()
        self._rate_limited = RateLimitedLog(trio.current_time)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self._socket.close()

    async def accept(self) -> list[Accepted]:
        """Wait for new connections and return them, oldest first. The list may be empty. Listens again first if `stop_listening`
        was called. Stops listening afterwards if the node is overloaded. Raises OSError if the listening socket is unusable."""
        if self._has_stopped and not self._listen_again():
            await trio.sleep(ERROR_PAUSE_S)
            return []
        await trio.lowlevel.wait_readable(self._socket)
        new: list[Accepted] = []
        try:
            while len(new) < self._most:
                new.append(self._socket.accept())
        except BlockingIOError, ConnectionAbortedError:
            pass
        except OSError as error:
            if error.errno in _BROKEN:
                raise
            self._rate_limited(log.warning, "http_accept_failed", "", reason=str(error))
            if not new:
                await trio.sleep(ERROR_PAUSE_S)
        # Connections that arrived before this object was created have waited for the node's start, which is no sign of overload.
        late = bool(new) and min(waited(new[0][0]), trio.current_time() - self._began) > LATE_S
        if (late or len(new) == self._most) and not self._burst.take(len(new)):
            self.stop_listening()
        return new

    def stop_listening(self) -> None:
        """The kernel refuses all queued and new connections until `accept` is called."""
        if not self._has_stopped:
            self._socket.shutdown(socket.SHUT_RDWR)
            self._has_stopped = True

    def _listen_again(self) -> bool:
        """Let the kernel queue new connections again. Returns False if this fails, for example because another process has taken
        the port in the meantime."""
        try:
            try:
                self._socket.bind(self._address)  # `shutdown` has released the port if the kernel had chosen it
            except OSError as error:
                if error.errno != errno.EINVAL:  # EINVAL: the socket is still bound
                    raise
            self._socket.listen(BACKLOG)
        except OSError as error:
            self._rate_limited(log.warning, "http_listen_failed", "", reason=str(error))
            return False
        self._has_stopped = False
        return True


class Service(Protocol):
    """What the connections need to know about the program that answers their requests."""

    limits: Limits
    connections: int
    """Number of open connections. Set by `HttpServer`."""

    @property
    def cluster(self) -> str:
        """With TLS, only client certificates of this cluster are accepted."""


class HttpServer:
    """The listening sockets of an HTTP server, such as a node's, and their connections."""

    def __init__(
        self,
        *,
        state: Service,
        answer: Answer,
        overload_response: OverloadResponse,
        address: Address,
        tls: Credentials | TlsFiles | None,
        listeners: Sequence[trio.SocketListener] = (),
        further_accounts: Sequence[str] = (),
        direct_responses: DirectResponses = lambda offers, is_crowded: [b""] * len(offers),
    ) -> None:
        """`answer` returns the response to a request. `direct_responses` and `overload_response` are tried before it.
        `listeners`: sockets already bound to `address`, which this object takes over. Without them, `run` binds the address.
        `further_accounts`: see `Accounts`. Over plain HTTP, the requests of all others have only `Rights.PROBE`, and no body.

        Raises ConfigError for plain HTTP on an address that other machines can reach, and CertificateError for unusable
        certificate files."""
        if tls is None and not address.is_loopback:
            raise ConfigError("http", [_plain_http_refused(str(address))])
        self._tls = Credentials(tls, protocols=["http/1.1"]) if isinstance(tls, TlsFiles) else tls
        self._accounts = Accounts(further_accounts)
        self._state = state
        self._answer = answer
        self._overload_response = overload_response
        self._direct_responses = direct_responses
        self._address = address
        self._listeners = list(listeners)
        self._limits = state.limits
        self._open: dict[HttpConnection, None] = {}
        self._idle: OrderedDict[HttpConnection, None] = OrderedDict()
        """Connections on which the server waits for the client to send a request or read a response. The longest wait comes
        first."""
        self._unused: OrderedDict[HttpConnection, None] = OrderedDict()
        """Connections whose client has not sent anything yet, oldest first."""
        self._burst = Burst(self._limits.burst)
        self._arriving: dict[trio.CancelScope, int] = {}
        """The bodies that are still being received, oldest first: cancel scope -> bytes reserved for the body. Cancelling the
        scope drops the body, and its client gets an error response."""
        self._tasks = 0
        """Number of connections that have a task."""
        self._stopping = False
        self._nursery: trio.Nursery | None = None
        self._idle_watch = IdleWatch(self._on_data)
        self._rate_limited = RateLimitedLog(trio.current_time)

    async def run(self, task_status: trio.TaskStatus[Address], background: Iterable[Callable[[], Awaitable[None]]] = ()) -> None:
        """Serve until cancelled, and run the tasks `background` meanwhile. Reports the bound address through `task_status`.
        Raises OSError if the server cannot listen."""
        listeners = await self._listen()
        port = listeners[0].socket.getsockname()[1]
        try:
            async with trio.open_nursery() as nursery:
                self._nursery = nursery
                try:
                    nursery.start_soon(self._close_silent_connections)
                    nursery.start_soon(self._idle_watch.run)
                    for task in background:
                        nursery.start_soon(task)
                    if self._tls is not None:
                        nursery.start_soon(self._tls.watch)
                    for listener in listeners:
                        nursery.start_soon(self._accept, listener)
                    task_status.started(Address(self._address.host, port))
                    await trio.sleep_forever()
                finally:
                    self._stopping = True
                    end = trio.current_time() + self._limits.drain_s
                    for connection in self._open:
                        connection.scope.deadline = end
                    for connection in list(self._idle):
                        if not connection.owes_response:
                            self._close_idle(connection)
        finally:
            self._idle_watch.close()
            self._accounts.close()

    async def _listen(self) -> list[trio.SocketListener]:
        address = self._address
        try:
            listeners = self._listeners or await trio.open_tcp_listeners(address.port, host=address.host_to_bind, backlog=BACKLOG)
        except OSError as error:
            reason = (error.strerror or str(error)).lower()
            raise OSError(
                error.errno,
                f"cannot listen on {address} (http): {reason}. Is another node running with this configuration?"
                " Choose another port if not",
            ) from None
        # A host name can resolve to any address, so check the address that was actually bound.
        bound = [Address(*listener.socket.getsockname()[:2]) for listener in listeners]
        public = [place for place in bound if not place.is_loopback]
        if self._tls is None and public:
            for listener in listeners:
                listener.socket.close()
            raise ConfigError("http", [_plain_http_refused(f"{address} ({public[0]})")])
        return listeners

    # ------------------------------------------------------------------------------------------- connections

    async def _accept(self, listener: trio.SocketListener) -> None:
        """Accept connections until cancelled. While the limit on open connections is reached, the kernel refuses new ones."""
        async with listener:
            with Acceptor(listener.socket, self._limits.new_connections, self._limits.burst) as acceptor:
                while True:
                    new = await acceptor.accept()
                    try:
                        while new:
                            if not self._has_room():
                                await trio.sleep(NO_ROOM_S)
                                while not self._has_room():
                                    acceptor.stop_listening()
                                    await trio.sleep(NO_ROOM_S)
                            # Newest first: these clients have waited for the shortest time, so they will time out last.
                            self._add(*new.pop())
                            if new and not len(new) % MAX_AT_ONCE:  # after the last one, `accept` lets others run
                                await trio.lowlevel.checkpoint()
                    finally:
                        for accepted, _ in new:
                            accepted.close()

    def _has_room(self) -> bool:
        """Whether another connection may be opened. If a limit is reached, tries to make room: it closes a connection whose
        client has been silent for long. It never closes a new one, because its client must get time to send a request."""
        if len(self._unused) >= MAX_UNUSED:
            in_burst = len(self._unused) < self._limits.connections // 2 and self._burst.take(1)
            if not in_burst and not self._close_if_silent(self._unused, UNUSED_S):
                return False
        return len(self._open) < self._limits.connections or self._close_if_silent(self._idle, self._limits.silent_s)

    def _close_if_silent(self, connections: OrderedDict[HttpConnection, None], silent_s: float) -> bool:
        """Close the first connection if its client has been silent for `silent_s`. Returns whether it was closed."""
        first = next(iter(connections), None)
        if first is None or first.idle_since > time.monotonic() - silent_s:
            return False
        self._close_idle(first)
        return True

    def _add(self, accepted: socket.socket, peer: tuple[Any, ...]) -> None:
        is_admitted = self._tls is None and self._accounts.admit(accepted, peer)
        if not is_admitted and has_disconnected(accepted):
            accepted.close()
            return
        accepted.setblocking(False)
        # Otherwise a response that follows another one waits for the client's delayed acknowledgement, about 40 ms.
        accepted.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection = HttpConnection(accepted)
        if is_admitted:
            connection.rights = Rights.OPERATOR
        self._open[connection] = self._unused[connection] = None
        self._state.connections = len(self._open)
        self._start_idle_time(connection)
        if is_admitted:
            self._serve_without_tasks([connection], self._is_crowded(len(self._open)))
        else:
            self._start_task(connection)

    def _is_crowded(self, requests: int) -> bool:
        """Whether the node has more requests than it admits at once. Otherwise the time that one has waited to be read is no sign
        of overload: the node was ranking for the others, or had no CPU for a moment. Where the server cannot tell how many
        connections have a request, it counts all that are open."""
        return requests > self._limits.reads + self._limits.queue

    def _on_data(self, connections: list[HttpConnection]) -> bool:
        """Called when data has arrived on connections that have no task. Returns what `IdleWatch` expects."""
        is_crowded, directly = self._is_crowded(len(connections) + self._tasks), False
        for start in range(0, len(connections), BATCH):
            directly |= self._serve_without_tasks(connections[start : start + BATCH], is_crowded)
        return directly and not self._tasks

    def _serve_without_tasks(self, connections: list[HttpConnection], is_crowded: bool) -> bool:
        """Read from plain connections of admitted accounts, and offer the first request of each for a direct response. Returns
        whether one got it."""
        asking: list[HttpConnection] = []
        offers: list[Offer] = []
        for connection in connections:
            if not connection.receive_now():
                self._close(connection)
                continue
            request = connection.next_request()
            if request is not None and (offer := self._offer_of(connection, *request)):
                asking.append(connection)
                offers.append(offer)
            else:
                self._serve_rest(connection, is_crowded)
        try:
            responses = self._direct_responses(offers, is_crowded) if offers else []
        except Exception:  # then tasks answer the requests, and report the error
            responses = [b""] * len(offers)
        for connection, response in zip(asking, responses, strict=True):
            connection.offered = not response
            if not response:
                self._serve_rest(connection, is_crowded)
            elif self._send_now(connection, response) and not connection.has_more:
                self._idle_watch.add(connection)
            else:  # a task answers the client's further requests, and lets others have their turn
                self._start_task(connection)
        return any(responses)

    def _serve_rest(self, connection: HttpConnection, is_crowded: bool) -> None:
        """Send overload responses to the requests that have been read from a connection. Starts a task for the first request that
        needs another response, or that is still incomplete."""
        while connection.has_more:
            request, response = connection.next_request(), b""
            if request is not None and request[0].keep_alive:
                with contextlib.suppress(Exception):  # then a task answers the request, and reports the error
                    late_s = connection.waited_unread() if is_crowded else 0.0
                    response = self._overload_response(*request, late_s, connection.caller)
            if not response or not self._send_now(connection, response):
                self._start_task(connection)
                return
        self._idle_watch.add(connection)

    def _offer_of(self, connection: HttpConnection, head: Head, body: bytes) -> Offer | None:
        """Returns None if a request must not get a direct response."""
        if connection.offered or not head.keep_alive or self._stopping or (waited := connection.waited_if_open()) is None:
            return None
        return head, body, waited

    def _send_now(self, connection: HttpConnection, response: bytes) -> bool:
        """Answer the request that `HttpConnection.next_request` has returned. Returns False if a task must send the rest."""
        is_sent = connection.send_now(response)
        connection.skip_request()
        connection.offered, connection.followed = False, connection.has_more
        self._unused.pop(connection, None)
        self._start_idle_time(connection)
        return is_sent

    def _start_task(self, connection: HttpConnection) -> None:
        self._idle_watch.remove(connection)
        if connection.has_more:
            self._unused.pop(connection, None)
        connection.has_task = True
        self._tasks += 1
        connection.scope = trio.CancelScope(shield=True)
        assert self._nursery is not None
        self._nursery.start_soon(self._serve, connection)

    def _start_idle_time(self, connection: HttpConnection) -> None:
        """Start the client's time limit, `Limits.idle_s`, for reading a response and sending the next request."""
        connection.idle_since = time.monotonic()
        self._idle[connection] = None
        self._idle.move_to_end(connection)

    def _close_idle(self, connection: HttpConnection) -> None:
        """Close a connection on which the server waits for the client."""
        self._idle.pop(connection, None)
        self._unused.pop(connection, None)  # now, because a cancelled task ends later; only then does it call `_close`
        if connection.has_task:
            connection.scope.cancel()
        else:
            self._close(connection)

    def _close(self, connection: HttpConnection) -> None:
        self._idle_watch.remove(connection)
        connection.socket.close()
        self._idle.pop(connection, None)
        self._unused.pop(connection, None)
        del self._open[connection]
        self._state.connections = len(self._open)

    async def _close_silent_connections(self) -> None:
        """Close connections whose client has been silent for `Limits.idle_s`."""
        while True:
            await trio.sleep(self._limits.idle_s / 10)
            late = time.monotonic() - self._limits.idle_s
            while self._idle and (longest := next(iter(self._idle))).idle_since < late:
                self._close_idle(longest)

    async def _serve(self, connection: HttpConnection) -> None:
        """The task of a connection: does the TLS handshake, if any, and answers requests. At the end, closes the connection or
        gives it to `IdleWatch`, which waits for the next request."""
        keep_open = False
        try:
            with connection.scope:
                if self._tls is None or connection.tls is not None or await self._do_handshake(connection, self._tls):
                    keep_open = await self._answer_requests(connection)
        except Disconnected, OSError, trio.BrokenResourceError, trio.ClosedResourceError:
            pass  # the client has disconnected
        except Exception:
            # A bug in handling one connection must not affect the others.
            log.exception("http_connection_failed")
        connection.has_task = False
        self._tasks -= 1
        # `scope` may have been cancelled, to close the connection, after its last response was sent.
        if keep_open and not self._stopping and not connection.scope.cancel_called:
            self._idle_watch.add(connection)
        else:
            self._close(connection)

    async def _do_handshake(self, connection: HttpConnection, tls: Credentials) -> bool:
        """Do the TLS handshake and check the client's certificate. Returns whether the client is accepted."""
        stream = trio.SocketStream(trio.socket.from_stdlib_socket(connection.socket))
        try:
            connection.tls = await handshake(stream, tls.server, server_side=True)
            identity = peer_identity(connection.tls)
            reason = self._refusal(identity)
            if not reason:
                tls.admit(connection.tls)
        except HandshakeError as error:
            reason = str(error)
        if not reason:
            connection.caller, connection.rights = identity.owner, identity.rights
            self._unused.pop(connection, None)
            return True
        self._rate_limited(log.info, "http_connection_refused", reason, reason=reason)
        if connection.tls is not None:
            await connection.send(HttpError(403, reason, "wrong_certificate").response().render(keep_alive=False))
            await connection.linger()
        return False

    def _refusal(self, identity: Identity) -> str:
        """Returns why a client with this certificate is refused, or an empty string if it is accepted. The signature of the
        certificate has been checked before."""
        cluster = self._state.cluster
        if identity.cluster != cluster:
            return f"the certificate belongs to cluster {identity.cluster:.40}; this node belongs to {cluster}"
        if identity.role != "client":
            return (
                f"this is the certificate of a {identity.role}; HTTP needs one of a client (see clients/ in the cluster's folder)"
            )
        return ""

    # ---------------------------------------------------------------------------------------------- requests

    async def _answer_requests(self, connection: HttpConnection) -> bool:
        """Answer requests. Returns whether the connection stays open.

        Over TLS, and for a stranger, answers all requests of the connection. Otherwise returns when all requests that have
        arrived are answered, because `IdleWatch` can wait for the next one."""
        is_stranger = connection.rights == Rights.PROBE
        if connection.unsent:
            unsent, connection.unsent, connection.owes_response = connection.unsent, b"", True
            await self._reply(connection, unsent)
            if not connection.has_more:
                return True
        keep_alive = True
        while keep_alive:
            with_body = True
            try:
                head = await connection.read_head()
                with_body = head.method != "HEAD"
                if is_stranger:
                    self._unused.pop(connection, None)
                    # No health check has a body. So that of a stranger is not awaited, and ends the connection.
                    head = replace(head, length=0, keep_alive=False) if head.length else head
                body = connection.take_body(head)
                if body is None:
                    self._start_idle_time(connection)  # the time before this request does not count
                    body = await self._wait_for_body(connection, head)
                waited, caller = connection.waited(), connection.caller
                late_s = connection.waited_unread() if self._is_crowded(len(self._open)) else 0.0
                ready = b""
                if head.keep_alive and connection.rights >= Rights.APPLICATION:  # both shortcuts answer with rankings
                    offer = self._offer_of(connection, head, body)
                    ready = self._direct_responses([offer], True)[0] if offer else b""
                    ready = ready or self._overload_response(head, body, late_s, caller)
                connection.offered = False
                if ready:
                    await self._reply(connection, ready)
                else:
                    self._idle.pop(connection, None)
                    connection.owes_response = True
                    request = Request(head, body, connection.caller, waited, connection.has_disconnected, connection.rights)
                    response = await self._answer(request)
                    keep_alive = head.keep_alive and not self._stopping
            except WireError as error:
                response = error.response()
                keep_alive, ready = False, b""
            if not ready:
                if connection.has_disconnected():
                    return False
                await self._reply(connection, response.render(keep_alive=keep_alive, with_body=with_body))
            if keep_alive and self._tls is None and not is_stranger and not connection.has_more:
                return True
        await connection.linger()
        return False

    async def _reply(self, connection: HttpConnection, data: bytes) -> None:
        """Send a complete response. Raises OSError or trio.BrokenResourceError if the client has disconnected."""
        self._start_idle_time(connection)
        await connection.send(data)
        connection.owes_response = False
        connection.followed = connection.has_more
        if connection.has_more:
            await trio.lowlevel.checkpoint()  # let other connections have their turn

    async def _wait_for_body(self, connection: HttpConnection, head: Head) -> bytes:
        """Receive a body that has not arrived completely, and return it. Until then, the request has no slot (`RequestSlots`),
        and its connection may be closed to make room for another. If all bodies being received exceed `Limits.arriving_bytes`
        together, the oldest is dropped, so that slow senders cannot block others.

        Raises WireError if the body is malformed, too long, too slow or dropped, and Disconnected if the client has closed the
        connection."""
        limits, arriving = self._limits, self._arriving
        size = min(head.length, limits.body_bytes) if head.length >= 0 else limits.body_bytes
        while arriving and sum(arriving.values()) + size > limits.arriving_bytes:
            oldest = next(iter(arriving))
            del arriving[oldest]
            oldest.cancel()
        with trio.move_on_after(limits.body_s) as scope:
            arriving[scope] = size
            try:
                return await connection.read_body(head, limits.body_bytes)
            finally:
                was_dropped = arriving.pop(scope, None) is None
        if was_dropped:
            text = "this node is receiving too many long requests; try again later, or another node"
            raise WireError(503, text, "busy", headers=RETRY_AFTER)
        raise WireError(408, f"the body did not arrive within {limits.body_s:g} s", "too_slow")


def _plain_http_refused(where: str) -> str:
    return (
        f"{where} is not loopback, so plain HTTP is refused; use 127.0.0.1, or add [http_tls] with ca, certificate and"
        " key (client certificates are then required)"
    )
