"""The shipped client on virtual time, with the methods of `SyncClient`."""

import contextlib
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from typing import Final

import trio

from node.io.client.client import Client
from node.io.client.sync import SyncClient
from node.io.client.types import ClientError, NodeUnavailable
from sim.script.stepping import Stepper
from sim.virtual.determinism.trio_clock import TimelineClock

__tracebackhide__ = True  # for pytest: these frames only pass a call on

CONNECT_SECONDS: Final = 0.01
"""How long a new client gets to connect, as a real one does in the background while the script goes on."""


class VirtualClient(SyncClient):
    """A `SyncClient` whose calls run in the loop of a `VirtualCluster`, instead of a thread of its own."""

    def __init__(self, stepper: Stepper, clock: TimelineClock, opened: AbstractAsyncContextManager[Client]) -> None:
        self._stepper = stepper
        self._closed = False
        self._scope = trio.CancelScope()

        async def keep_open(task_status: trio.TaskStatus[Client]) -> None:
            with self._scope:
                async with opened as client:
                    task_status.started(client)
                    await trio.sleep_forever()

        async def start() -> Client:
            client: Client = await clock.nursery.start(keep_open)
            with contextlib.suppress(NodeUnavailable):
                await client.wait_connected(leader=True, timeout_s=CONNECT_SECONDS)
            return client

        self.inner = stepper.call(start)

    def run[T](self, ask: Callable[[Client], Awaitable[T]]) -> T:
        """Run `ask(client)` on virtual time, and return its result or raise its error."""
        if self._closed or self._stepper.closed:
            raise ClientError("this client is closed")
        return self._stepper.call(lambda: ask(self.inner))

    def close(self) -> None:
        """Close the connections. Does nothing if the client is closed already."""

        async def cancel() -> None:
            self._scope.cancel()

        if not self._closed and self._stepper.usable:
            self._stepper.call(cancel)
        self._closed = True

    def describe(self) -> str:
        return self.inner.describe()

    @property
    def leader(self) -> str | None:
        return self.inner.leader

    @property
    def connected(self) -> tuple[str, ...]:
        return self.inner.connected
