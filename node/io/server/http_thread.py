"""Connects a node's HTTP server with its replica. They run in two threads, each with its own trio loop.

`NodeBackend` passes requests from the HTTP server to the replica, and returns the answers. `Writers` submits its writes.
`HttpThread` starts and stops the thread. The modules of the HTTP server and of the client are imported in that thread, so the
node joins its cluster without waiting for the import.

In the main loop, 200 HTTP requests that arrive together would delay heartbeats by a tenth of a second. So HTTP has a thread of
its own, and a request costs the main loop at most a query. The threads still share Python's interpreter lock, and a turn that had
to wait for it several times would be tens of milliseconds late. That is why the node lowers Python's switch interval from 5 ms to
0.5 ms. It is also why the HTTP thread has no lower priority than the main loop: it would hold the lock while it waits for a CPU.
"""

import contextlib
import functools
import itertools
import threading
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, Protocol

import trio

from node.io.config.config import NodeConfig
from node.io.http.limits import Limits
from node.io.net.reactor import Reactor
from node.io.security.credentials import Credentials
from node.protocol import Answer, Consistency, Query, QueryRefused, Status, StatusRequest
from node.replica.finality import NoProof, Proof
from node.requests.queries import Read

# Dataclasses and protocols evaluate the annotations of their fields, so those name these classes in quotes.
lazy from consensus.bft.epochs.lineage import Lineage
lazy from node.io.client.client import Client, NotDone, Overloaded, Result, Signing, open_client
lazy from node.io.http.api import serve_http
lazy from node.io.monitoring.metrics import Metrics

MAX_CALLERS: Final = 16
"""Maximum number of callers whose clients run at once. Each client has a connection to every node, and a session."""
IDLE_S: Final = 300.0
"""A client is closed when its caller has sent no write for this long."""

STOP_S: Final = 1.5
"""Longest time that the node waits for the HTTP thread to end. Slightly longer than requests in progress may take."""


@dataclass(slots=True, eq=False)
class _Writer:
    """The client of one caller."""

    caller: str
    client: "Client | None" = None  # noqa: UP037
    """None until `ready` is set."""
    ready: trio.Event = field(default_factory=trio.Event)
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    """Cancelling it closes the client."""
    in_use: int = 0
    """Number of writes in progress."""


class Writers:
    """Submits the writes that a node receives over HTTP. Each caller has a separate client of the cluster, and so its own session
    in the replicated log. A client is created at the caller's first write, and closed when it has been idle for `IDLE_S`."""

    def __init__(self, config: NodeConfig, anonymous: str, tls: Credentials, lineage: Lineage | None = None) -> None:
        """`anonymous`: the name that is used for all callers without a certificate. `tls`: shared by all clients, so that a new
        client can connect even while the certificate files are unusable. `lineage`: the committees that the node knows."""
        self._lineage = lineage
        self._config = config
        self._anonymous = anonymous
        self._tls = tls
        self._writers: dict[str, _Writer] = {}  # least recently used first
        self._nursery: trio.Nursery | None = None

    async def submit(self, command: bytes, deadline_s: float, caller: str) -> Result:
        """Submit a command in the caller's session and return its result. The command is applied at most once. `caller`:
        `client/NAME`, or "" for a caller without a certificate. Raises subclasses of ClientError."""
        began = trio.current_time()
        writer = self._writer_of(caller or self._anonymous)
        writer.in_use += 1
        try:
            with trio.move_on_after(deadline_s):
                await writer.ready.wait()
            if writer.client is None:
                raise NotDone("this node could not connect to the cluster in time")
            remaining = deadline_s - (trio.current_time() - began)
            return await writer.client.submit(command, deadline_s=max(remaining, 0.001))
        finally:
            writer.in_use -= 1
            writer.scope.deadline = trio.current_time() + IDLE_S

    def _writer_of(self, caller: str) -> _Writer:
        """Returns the caller's client, which is created if needed. If too many clients run, closes the one that has been idle
        for longest. Raises Overloaded if none is idle."""
        writer = self._writers.pop(caller, None)
        if writer is None or writer.scope.cancel_called:
            if len(self._writers) >= MAX_CALLERS:
                idle = next((other for other in self._writers.values() if not other.in_use), None)
                if idle is None:
                    raise Overloaded(
                        f"{MAX_CALLERS} other callers are writing through this node; try again later, or another node"
                    )
                del self._writers[idle.caller]
                idle.scope.cancel()
            writer = _Writer(caller)
            assert self._nursery is not None
            self._nursery.start_soon(self._run_client, writer)
        self._writers[caller] = writer
        writer.scope.deadline = float("inf")
        return writer

    async def run(self) -> None:
        """Run the clients, and keep their certificates up to date, until cancelled. Must run while `submit` is used."""
        async with trio.open_nursery() as self._nursery:
            await self._tls.watch()

    async def _run_client(self, writer: _Writer) -> None:
        """Open the client and keep it open until `writer.scope` is cancelled or has expired."""
        config = self._config
        signing = None
        if config.committee is not None:
            roster = None if self._lineage is None else self._lineage.newest
            signing = Signing(config.committee.lie, hash=config.storage.hash, roster=roster)
        with writer.scope:
            async with open_client(
                config.members,
                self._tls,
                cluster=config.cluster,
                name=f"front-{config.node}/{writer.caller}",
                signing=signing,
                speaks_for=writer.caller,
            ) as client:
                writer.client = client
                writer.ready.set()
                await trio.sleep_forever()
        if self._writers.get(writer.caller) is writer:
            del self._writers[writer.caller]


class RunningNode(Protocol):
    """What the HTTP thread needs from `node.io.server.server.Node`, which documents these members."""

    config: NodeConfig
    lineage: "Lineage | None"  # noqa: UP037
    reactor: Reactor
    http_tls: Credentials | None
    writing_tls: Credentials | None
    metrics: "Metrics | None"  # noqa: UP037
    leaving: bool
    settled: Callable[[], None]

    def from_client(self, connection: Any, batch: list[Any]) -> None: ...
    def read_now[T](self, read: Read[T]) -> tuple[Answer, list[T]] | None: ...
    def between_turns[T](self, look: Callable[[], T]) -> T | None: ...
    def current_machine(self) -> object: ...
    def request_trial(self) -> None: ...
    def figures(self) -> dict[str, int]: ...
    def prove(self, index: int) -> Proof: ...
    def report_connections(self) -> None: ...


class _PendingRequest:
    """A request from the HTTP thread that waits for its answer from the replica's thread."""

    __slots__ = ("answer", "event")

    def __init__(self) -> None:
        self.event = trio.Event()
        self.answer: Any = None


class CrossThreadQueue:
    """Passes items to the trio loop of another thread. Items that arrive close together are handled in one call, because waking
    the other loop often takes longer than handling an item."""

    def __init__(self, call_soon: Callable[[Callable[[], object]], None], handle: Callable[[list[Any]], None]) -> None:
        """`call_soon(function)` calls the function in the other loop. `handle(items)` is called there with the items."""
        self._call_soon = call_soon
        self._handle = handle
        self._items: deque[Any] = deque()
        self._woken = False

    def put(self, item: Any) -> None:
        """Pass an item to the other loop. Call this from one thread only."""
        self._items.append(item)
        if not self._woken:
            self._woken = True
            with contextlib.suppress(trio.RunFinishedError):
                self._call_soon(self._handle_items)

    def _handle_items(self) -> None:
        # Reset this before the items are taken. Otherwise an item that is put at this moment could be left in the queue.
        self._woken = False
        items = []
        while self._items:
            items.append(self._items.popleft())
        if items:
            self._handle(items)


class Caller:
    """The sender of an HTTP request. For the replica, it takes the place of a client's connection
    (`node.io.net.intake.Asker`)."""

    __slots__ = ("deliver", "owner")

    def __init__(self, owner: str, deliver: Callable[[Any], None]) -> None:
        self.owner = owner
        """`client/NAME` from its certificate; `http/NODE` for all loopback requests without a certificate."""
        self.deliver = deliver
        """Called by the replica with each message for this sender."""

    def taken(self, size: int) -> None:
        """Called when the replica has taken a request of this many bytes from the queue. Nothing to do: the HTTP server limits
        how many requests wait."""


class NodeBackend:
    """Gives the HTTP server access to this node: queries, writes, status, finality proofs and metrics. Implements
    `node.io.http.calls.Backend`.

    The first group of methods is called in the replica's thread, the others in the HTTP thread."""

    def __init__(self, node: RunningNode) -> None:
        config = node.config
        self.node = config.node
        self.cluster = config.cluster
        self.domain = config.me.domain
        self.machine = config.machine
        self.protocol = config.protocol
        self.fresh_us = config.timing.fresh_ms * 1000
        self._running_node = node
        self._http_loop = trio.lowlevel.current_trio_token()
        self._numbers = itertools.count(1)
        self._pending: dict[int, _PendingRequest] = {}
        self._to_replica = CrossThreadQueue(node.reactor.call_soon, self._receive_requests)
        self._to_http = CrossThreadQueue(self._http_loop.run_sync_soon, self._receive_answers)
        self._anonymous = Caller(f"http/{config.node}", self._deliver)
        assert node.writing_tls is not None
        self.writers = Writers(config, self._anonymous.owner, node.writing_tls, node.lineage)

    # -- in the replica's thread

    def _receive_requests(self, items: list[tuple[Caller, Any]]) -> None:
        for caller, message in items:
            self._running_node.from_client(caller, [message])

    def _deliver(self, message: Any) -> None:
        """Pass an answer from the replica to the HTTP thread. Messages that answer no request, such as a new leader, are
        dropped."""
        if getattr(message, "request", None):
            self._to_http.put(message)

    # -- in the HTTP thread

    def _receive_answers(self, messages: list[Any]) -> None:
        for message in messages:
            pending = self._pending.get(message.request)
            if pending is not None:
                pending.answer = message
                pending.event.set()

    async def _ask(self, caller: str, message: Any) -> Any:
        """Send a request to the replica on behalf of `caller` ("": a caller without a certificate), and return the answer."""
        pending = self._pending[message.request] = _PendingRequest()
        try:
            self._to_replica.put((Caller(caller, self._deliver) if caller else self._anonymous, message))
            await pending.event.wait()
            return pending.answer
        finally:
            del self._pending[message.request]

    async def query(
        self, query: bytes, consistency: Consistency, max_age_us: int, timeout_us: int, caller: str, min_index: int = 0
    ) -> Answer | QueryRefused:
        message = Query(next(self._numbers), int(consistency), max_age_us, timeout_us, query, 0, min_index)
        answer: Answer | QueryRefused = await self._ask(caller, message)
        return answer

    def read_now[T](self, read: Read[T]) -> tuple[Answer, list[T]] | None:
        return self._running_node.read_now(read)

    def between_turns[T](self, look: Callable[[], T]) -> T | None:
        return self._running_node.between_turns(look)

    def current_machine(self) -> object:
        return self._running_node.current_machine()

    async def status(self, *, tries_write: bool = False) -> dict[str, Any]:
        if tries_write:
            self._running_node.request_trial()
        answer: Status = await self._ask("", StatusRequest(next(self._numbers)))
        return {**answer.status, **self._running_node.figures(), "stopping": self._running_node.leaving}

    async def submit(self, command: bytes, deadline_s: float, caller: str) -> Result:
        return await self.writers.submit(command, deadline_s, caller)

    async def proof(self, index: int) -> Proof:
        pending = _PendingRequest()

        def make() -> None:
            try:
                pending.answer = self._running_node.prove(index)
            except NoProof as error:
                pending.answer = error
            with contextlib.suppress(trio.RunFinishedError):
                self._http_loop.run_sync_soon(pending.event.set)

        self._running_node.reactor.call_soon(make)
        await pending.event.wait()
        if isinstance(pending.answer, NoProof):
            raise pending.answer
        answer: Proof = pending.answer
        return answer

    def render_metrics(self) -> bytes:
        assert self._running_node.metrics is not None
        return self._running_node.metrics.render()


class HttpThread:
    """Starts and stops the thread of the HTTP server. Its methods are called in the replica's thread."""

    def __init__(self, node: RunningNode, listeners: Sequence[trio.SocketListener], limits: Limits) -> None:
        """`listeners`: sockets bound to the node's `http` address; this object takes ownership. Must be called within trio."""
        self._node = node
        self._listeners = listeners
        self._limits = limits
        self._replica_loop = trio.lowlevel.current_trio_token()
        self._ended = trio.Event()
        self._error: BaseException | None = None
        self._lock = threading.Lock()
        """Protects `_stop` and `_stopped`."""
        self._stop: tuple[trio.lowlevel.TrioToken, trio.CancelScope] | None = None
        """The loop of the HTTP thread, and the scope whose cancellation ends it. None before the thread has started."""
        self._stopped = False

    async def run(self) -> None:
        """Serve until `stop` is called, or until cancelled. If the HTTP thread fails, raises its error."""
        threading.Thread(target=self._thread, name="http", daemon=True).start()
        try:
            await self._ended.wait()
        finally:
            self.stop()
            with trio.CancelScope(shield=True), trio.move_on_after(STOP_S):
                await self._ended.wait()
        if self._error is not None:
            raise self._error

    @property
    def ended(self) -> bool:
        """Whether the thread has ended and no longer uses its sockets."""
        return self._ended.is_set()

    def stop(self) -> None:
        """Accept no more requests, and end the thread when those in progress are answered. Does not wait."""
        with self._lock:
            self._stopped = True
            if self._stop is not None:
                token, scope = self._stop
                with contextlib.suppress(trio.RunFinishedError):
                    token.run_sync_soon(scope.cancel)

    def _thread(self) -> None:
        try:
            trio.run(self._serve)
        except BaseException as error:
            while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:
                error = error.exceptions[0]
            self._error = error
        finally:
            with contextlib.suppress(trio.RunFinishedError):
                self._replica_loop.run_sync_soon(self._ended.set)

    async def _serve(self) -> None:
        with trio.CancelScope() as scope:
            with self._lock:
                self._stop = (trio.lowlevel.current_trio_token(), scope)
                if self._stopped:
                    return
            config = self._node.config
            assert config.http is not None
            metrics = Metrics(config.node, config.cluster)
            self._node.metrics = metrics
            self._node.reactor.call_soon(self._node.report_connections)
            backend = NodeBackend(self._node)
            writing = trio.CancelScope(shield=True)

            async def write() -> None:
                with writing:
                    await backend.writers.run()

            async with trio.open_nursery() as writers:
                writers.start_soon(write)
                try:
                    async with trio.open_nursery() as nursery:
                        serve = functools.partial(
                            serve_http,
                            names=config.http_names,
                            further_accounts=config.http_accounts,
                            metrics=metrics,
                            limits=self._limits,
                            listeners=self._listeners,
                        )
                        await nursery.start(serve, backend, config.http, self._node.http_tls)
                        self._replica_loop.run_sync_soon(self._node.settled)
                finally:
                    writing.cancel()  # not earlier, so that HTTP writes in progress can still finish
