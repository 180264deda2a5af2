"""Connects a node's HTTP server with its replica. They run in two threads, each with its own trio loop.

`Front` passes requests from the HTTP server to the replica, and returns the answers. `FrontThread` starts and stops the HTTP
server's thread. The modules of the HTTP server are imported in that thread, so the node joins its cluster without waiting for the
import.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import threading
from collections import deque
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Final

import structlog
import trio

from node.io.config.config import NodeConfig
from node.io.http.writers import Writers
from node.protocol import Answer, Consistency, Query, QueryRefused, Status, StatusRequest
from node.replica.finality import NoProof, to_json

if TYPE_CHECKING:
    from node.io.client.client import Result
    from node.io.server.server import Node

STOP_S: Final = 1.5
"""Longest time that the node waits for the HTTP thread to end. Slightly longer than requests in progress may take."""

log = structlog.get_logger()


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


class Front:
    """Gives the HTTP server access to this node: queries, writes, status, finality proofs and metrics. Implements
    `node.io.http.calls.Backend`.

    The first group of methods is called in the replica's thread, the others in the HTTP thread."""

    def __init__(self, node: Node) -> None:
        config: NodeConfig = node.config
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
        self.writers = Writers(config, self._anonymous.owner, node.writing_tls)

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
        self, query: bytes, consistency: Consistency, max_age_us: int, patience_us: int, caller: str, min_index: int = 0
    ) -> Answer | QueryRefused:
        """Send a query of `caller` to this node's replica. Returns its answer or refusal. `max_age_us`: the highest acceptable
        age of the state, for `Consistency.BOUNDED` only. `patience_us`: the replica answers or refuses within this time.
        `min_index`: the state must contain the log entry with this index."""
        message = Query(next(self._numbers), int(consistency), max_age_us, patience_us, query, 0, min_index)
        answer: Answer | QueryRefused = await self._ask(caller, message)
        return answer

    async def status(self) -> dict[str, Any]:
        answer: Status = await self._ask("", StatusRequest(next(self._numbers)))
        return {**answer.status, **self._running_node.figures(), "stopping": self._running_node.leaving}

    async def submit(self, command: bytes, deadline_s: float, caller: str) -> Result:
        """Submit a command in the caller's session. Returns its result after it was committed and applied. It is applied at most
        once.

        Raises NotDone if the command was not applied and never will be; BadCommand, NoDiskSpace and Overloaded are special cases.
        Raises OutcomeUnknown (or its special case SessionLost) if the command may have been applied, or may be applied later."""
        return await self.writers.submit(command, deadline_s, caller)

    async def proof(self, index: int) -> dict[str, Any]:
        """Returns the finality proof of log entry `index`, as JSON values. With it and the public keys of the members, anyone can
        check that the entry is committed and will never change.

        Raises NoProof if this node cannot make one, for example because the entry is not committed yet."""
        pending = _PendingRequest()

        def make() -> None:
            try:
                pending.answer = to_json(self._running_node.prove(index))
            except NoProof as error:
                pending.answer = error
            with contextlib.suppress(trio.RunFinishedError):
                self._http_loop.run_sync_soon(pending.event.set)

        self._running_node.reactor.call_soon(make)
        await pending.event.wait()
        if isinstance(pending.answer, NoProof):
            raise pending.answer
        answer: dict[str, Any] = pending.answer
        return answer

    def render_metrics(self) -> bytes:
        """Returns the metrics in the Prometheus text format."""
        assert self._running_node.metrics is not None
        return self._running_node.metrics.render()


class FrontThread:
    """Starts and stops the thread of the HTTP server. Its methods are called in the replica's thread."""

    def __init__(self, node: Node, listeners: Sequence[trio.SocketListener]) -> None:
        """`listeners`: sockets bound to the node's `http` address; this object takes ownership. Must be called within trio."""
        self._node = node
        self._listeners = listeners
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
        from node.io.http.api import Limits, serve_http
        from node.io.monitoring.metrics import Metrics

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
            front = Front(self._node)
            allowed = self._node.client_limits
            limits = Limits(connections=allowed.http, new_connections=max(1, allowed.http_new // len(self._listeners)))
            writing = trio.CancelScope(shield=True)

            async def write() -> None:
                with writing:
                    await front.writers.run()

            async with trio.open_nursery() as writers:
                writers.start_soon(write)
                try:
                    async with trio.open_nursery() as nursery:
                        serve = functools.partial(
                            serve_http, names=config.http_names, metrics=metrics, limits=limits, listeners=self._listeners
                        )
                        await nursery.start(serve, front, config.http, self._node.http_tls)
                        self._replica_loop.run_sync_soon(self._node.settled)
                finally:
                    writing.cancel()  # not earlier, so that HTTP writes in progress can still finish
