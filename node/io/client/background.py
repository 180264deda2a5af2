"""Runs a client's trio loop in a thread of its own, for callers that block and for those under asyncio."""

import contextlib
import threading
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from typing import Any, Final
lazy import asyncio

import trio

from node.io import fork
from node.io.client import green_threads
from node.io.client.types import ClientError

CLOSED: Final = "this client is closed"


class _ForksWhileIdle(trio.abc.Instrument):
    """Lets other threads fork only while this loop waits. At other times it may hold a lock that the child will need."""

    def before_io_wait(self, timeout: float) -> None:
        fork.allow()

    def after_io_wait(self, timeout: float) -> None:
        fork.postpone()


class ClientThread[Client]:
    """A client in a background thread. The constructor returns when the client is running, or raises its error."""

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
        """Run `ask(client)` in the thread, and block until it has ended. Raises ClientError if the client is closed."""
        try:
            return trio.from_thread.run(ask, self.client, trio_token=self._running_token())
        except trio.RunFinishedError, trio.Cancelled:
            raise self._closed_meanwhile() from None

    async def run_for_asyncio[T](self, ask: Callable[[Client], Awaitable[T]]) -> T:
        """Like `run`, but only the calling asyncio task waits. If that is cancelled, so is `ask`."""
        token = self._running_token()
        future: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        scope = trio.CancelScope()
        try:
            token.run_sync_soon(self._start, ask, scope, future)
        except trio.RunFinishedError:
            raise self._closed_meanwhile() from None

        try:
            return await future
        except asyncio.CancelledError:
            with contextlib.suppress(trio.RunFinishedError):
                token.run_sync_soon(scope.cancel)
            raise
        finally:
            del future  # or it would form a cycle with its error's traceback, and keep the caller's frames in memory

    def _start[T](self, ask: Callable[[Client], Awaitable[T]], scope: trio.CancelScope, future: asyncio.Future[T]) -> None:
        try:
            trio.lowlevel.spawn_system_task(self._fulfil, ask, scope, future, name="call")
        except RuntimeError:  # the loop is ending
            _settle_soon(future, future.set_exception, self._closed_meanwhile())

    async def _fulfil[T](self, ask: Callable[[Client], Awaitable[T]], scope: trio.CancelScope, future: asyncio.Future[T]) -> None:
        try:
            with scope:
                _settle_soon(future, future.set_result, await ask(self.client))
        except trio.Cancelled:
            _settle_soon(future, future.set_exception, self._closed_meanwhile())
            raise
        except Exception as error:
            _settle_soon(future, future.set_exception, error)
        finally:
            del future  # as in `run_for_asyncio`

    def _running_token(self) -> trio.lowlevel.TrioToken:
        token = self._token
        if token is None:
            raise ClientError(CLOSED + self._cause()) from self._failure
        return token

    def _closed_meanwhile(self) -> ClientError:
        return ClientError("this client was closed during the call" + self._cause())

    def _cause(self) -> str:
        """Returns why the thread has ended, if that was not `close` and the reason is known."""
        return "" if self._closing else green_threads.likely_cause()

    def close(self) -> None:
        """Close the client, and wait for the end of the thread."""
        self._closing = True
        token = self._token
        if token is not None:
            with contextlib.suppress(trio.RunFinishedError):
                token.run_sync_soon(self._stop.set)
        self._thread.join()


def call_soon(loop: asyncio.AbstractEventLoop, function: Callable[..., object], *arguments: object) -> None:
    """Let an asyncio loop in another thread call a function, unless that loop has been closed."""
    with contextlib.suppress(RuntimeError):
        loop.call_soon_threadsafe(function, *arguments)


def _settle_soon(future: asyncio.Future[Any], settle: Callable[[Any], None], outcome: object) -> None:
    call_soon(future.get_loop(), _settle, future, settle, outcome)


def _settle(future: asyncio.Future[Any], settle: Callable[[Any], None], outcome: object) -> None:
    if not future.cancelled():
        settle(outcome)
