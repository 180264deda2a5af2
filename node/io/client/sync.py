"""A blocking client for scripts and notebooks. It runs trio in a background thread, and can be called from any thread."""

from __future__ import annotations

import contextlib
import ssl
import threading
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import replace
from functools import partial
from os import PathLike
from types import TracebackType
from typing import Any, Final, Self

import trio

from node.io import fork
from node.io.client import arguments, green_threads
from node.io.client.client import Client, open_client
from node.io.client.commands import PendingCommand
from node.io.client.types import ClientError, EventHook, QueryResult, Result, Settings, Signing
from node.io.config.config import Member, TlsFiles
from node.io.security.keys import SigningKey
from node.protocol import Consistency
from node.replica.status import StatusFields

_CLOSED: Final = "this client is closed"


class _ForksWhileIdle(trio.abc.Instrument):
    """Lets other threads fork only while this loop waits. At other times it may hold a lock that the child will need."""

    def before_io_wait(self, timeout: float) -> None:
        fork.allow()

    def after_io_wait(self, timeout: float) -> None:
        fork.postpone()


class _ClientThread:
    """A `Client` in a background thread. The constructor returns when the client is running, or raises its error."""

    def __init__(self, name: str, opened: AbstractAsyncContextManager[Client]) -> None:
        green_threads.refuse()
        self.client: Client
        self._stop: trio.Event
        self._token: trio.lowlevel.TrioToken | None = None
        self._failure: BaseException | None = None
        self._closing = False
        self._ready = threading.Event()
        self._thread = threading.Thread(target=self._work, args=(opened,), name=f"ridethrough-client-{name}", daemon=True)
        self._thread.start()
        self._ready.wait()
        if self._failure is not None:
            raise self._failure

    def _work(self, opened: AbstractAsyncContextManager[Client]) -> None:
        try:
            with fork.postponed():
                trio.run(self._main, opened, instruments=[_ForksWhileIdle()])
        except BaseException as error:
            self._failure = error
        finally:
            self._token = None
            self._ready.set()

    async def _main(self, opened: AbstractAsyncContextManager[Client]) -> None:
        async with opened as client:
            self.client, self._stop = client, trio.Event()
            self._token = trio.lowlevel.current_trio_token()
            self._ready.set()
            await self._stop.wait()

    def run[T](self, ask: Callable[[Client], Awaitable[T]]) -> T:
        """See `SyncClient.run`."""
        token = self._token
        if token is None:
            raise ClientError(_CLOSED + self._cause()) from self._failure
        try:
            return trio.from_thread.run(ask, self.client, trio_token=token)
        except trio.RunFinishedError, trio.Cancelled:
            raise ClientError("this client was closed during the call" + self._cause()) from None

    def _cause(self) -> str:
        """Returns why the thread has ended, if that was not `close` and the reason is known."""
        return "" if self._closing else green_threads.likely_cause()

    def close(self) -> None:
        """See `SyncClient.close`."""
        self._closing = True
        token = self._token
        if token is not None:
            with contextlib.suppress(trio.RunFinishedError):
                token.run_sync_soon(self._stop.set)
        self._thread.join()


class PendingWrite:
    """A command that `SyncClient.begin` has started."""

    def __init__(self, client: SyncClient, pending: PendingCommand) -> None:
        self._client = client
        self._pending = pending

    @property
    def done(self) -> bool:
        """Whether it has an outcome, so that `wait` returns or raises at once."""
        return self._pending.done

    @property
    def acknowledged(self) -> bool:
        """Whether the cluster has confirmed it by now."""
        return self._pending.done and self._pending.error is None

    def wait(self) -> Result:
        """Wait for its outcome. Returns and raises what `submit` would have."""
        if self._pending.done:  # the client may be closed by now
            return self._pending.outcome()
        return self._client.run(lambda _: self._pending.wait())

    def __repr__(self) -> str:
        if not self.done:
            return "<PendingWrite under way>"
        return f"<PendingWrite {'acknowledged' if self.acknowledged else repr(self._pending.error)}>"


class SyncClient:
    """The methods of `node.io.client.client.Client` as blocking calls. Use it in a `with` block, or call `close` at the end.

    Several threads may call methods at the same time. Ctrl-C ends a call with KeyboardInterrupt. The client stays usable, and a
    command that was sent before may still be applied. `events` is called in the background thread.

    In a forked child, the first call opens new connections. The child has a session of its own, and with `signing` a new key.
    Commands that were under way at the fork remain the parent's, and `close` affects only the process that calls it.

    The arguments are those of `open_client`. The constructor returns when the client is running. It raises the same errors as
    `open_client`, and ClientError if gevent or eventlet has patched the standard library."""

    def __init__(
        self,
        members: Sequence[Member],
        tls: ssl.SSLContext | TlsFiles,
        *,
        cluster: str,
        name: str = "client",
        settings: Settings | None = None,
        seed: int | None = None,
        events: EventHook | None = None,
        signing: Signing | None = None,
    ) -> None:
        members = members if isinstance(members, str | PathLike) else tuple(members)  # `open_client` refuses the former
        self._open = partial(open_client, tls=tls, cluster=cluster, name=name, settings=settings, events=events)
        self._name = name
        self._signing = signing
        self._closed = False
        self._locks = fork.ProcessLocks()
        self._threads = {fork.this_process(): _ClientThread(name, self._open(members, seed=seed, signing=signing))}
        """Process -> its thread. Those of ancestors do not run here, and are never touched."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.close()

    def close(self) -> None:
        """Close the connections and end the background thread. Does nothing if the client is closed already."""
        with self._locks.own():
            self._closed = True
            thread = self._threads.get(fork.this_process())
        if thread is not None:
            thread.close()

    def submit(self, command: bytes, *, deadline_s: float = 30.0) -> Result:
        """See `Client.submit`."""
        return self.run(lambda client: client.submit(command, deadline_s=deadline_s))

    def begin(self, command: bytes, *, deadline_s: float = 30.0) -> PendingWrite:
        """Like `submit`, but return at once. The command is sent in the background, and again if necessary."""

        async def begin(client: Client) -> PendingWrite:
            return PendingWrite(self, client.begin(command, deadline_s=deadline_s))

        return self.run(begin)

    def submit_many(self, commands: Sequence[bytes], *, deadline_s: float = 30.0) -> list[Result]:
        """See `Client.submit_many`."""
        batch = arguments.command_list(commands)  # a generator runs in the caller's thread
        return self.run(lambda client: client.submit_many(batch, deadline_s=deadline_s))

    def call(self, name: str, /, *args: Any, deadline_s: float = 30.0, **kwargs: Any) -> Any:
        """See `Client.call`."""
        return self.run(lambda client: client.call(name, *args, deadline_s=deadline_s, **kwargs))

    def query(
        self,
        query: bytes,
        consistency: Consistency = Consistency.ANY,
        *,
        max_age_ms: int = 0,
        patience_ms: int = 500,
        hedge_ms: int | None = 50,
        prefer: str | None = None,
        fallback: Consistency | None = None,
        fallback_after_ms: int = 200,
        min_index: int = 0,
    ) -> QueryResult:
        """See `Client.query`."""
        return self.run(
            lambda client: client.query(
                query, consistency, max_age_ms=max_age_ms, patience_ms=patience_ms, hedge_ms=hedge_ms,
                prefer=prefer, fallback=fallback, fallback_after_ms=fallback_after_ms, min_index=min_index,
            )
        )  # fmt: skip

    def ask(
        self,
        name: str,
        /,
        *args: Any,
        consistency: Consistency = Consistency.LINEARIZABLE,
        max_age_ms: int = 0,
        patience_ms: int = 5000,
        prefer: str | None = None,
        **kwargs: Any,
    ) -> Any:
        """See `Client.ask`."""
        return self.run(
            lambda client: client.ask(
                name, *args, consistency=consistency, max_age_ms=max_age_ms, patience_ms=patience_ms, prefer=prefer, **kwargs
            )
        )

    def status(self, node: str, *, timeout_s: float = 1.0) -> StatusFields:
        """See `Client.status`."""
        return self.run(lambda client: client.status(node, timeout_s=timeout_s))

    def wait_connected(self, count: int | None = None, *, leader: bool = False, timeout_s: float = 10.0) -> None:
        """See `Client.wait_connected`."""
        self.run(lambda client: client.wait_connected(count, leader=leader, timeout_s=timeout_s))

    @property
    def closed(self) -> bool:
        """Whether `close` has been called."""
        return self._closed

    @property
    def leader(self) -> str | None:
        """See `Client.leader`."""
        thread = self._own_thread()
        return None if thread is None else thread.client.leader

    @property
    def connected(self) -> tuple[str, ...]:
        """See `Client.connected`."""
        thread = self._own_thread()
        return () if thread is None else thread.client.connected

    def run[T](self, ask: Callable[[Client], Awaitable[T]]) -> T:
        """Run `ask(client)` in the background thread, and return its result or raise its error. Raises ClientError if the client
        is closed."""
        thread = self._own_thread()
        if thread is None:
            raise ClientError(_CLOSED)
        return thread.run(ask)

    def _own_thread(self) -> _ClientThread | None:
        """Returns the thread of this process, after starting it in a forked child. None if the client was closed before that."""
        process = fork.this_process()
        if process not in self._threads:
            with self._locks.own():
                if process not in self._threads and not self._closed:
                    self._threads[process] = self._start_in_child()
        return self._threads.get(process)

    def _start_in_child(self) -> _ClientThread:
        signing = self._signing
        if signing is not None:
            # Sessions belong to a key. With the parent's, the two would end each other's sessions, or share one.
            signing = replace(signing, key=SigningKey())
        # The members with which the parent began may all have been replaced since.
        members = [link.member for link in [*self._threads.values()][-1].client.links]
        # Without the seed, or all children would retry at the same moments.
        return _ClientThread(self._name, self._open(members, seed=None, signing=signing))
