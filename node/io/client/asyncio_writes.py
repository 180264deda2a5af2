"""`Client.begin` under asyncio, where the command is sent and settled by another thread than the caller's."""

import asyncio
from collections.abc import Callable
from typing import Any, Protocol, cast

from node.io.client.background import ClientThread, call_soon
from node.io.client.commands import PendingCommand
from node.io.client.types import Result

type Callback = Callable[[PendingCommand], None]


class Begins(Protocol):
    """A client."""

    def begin(self, command: bytes, *, deadline_s: float, callback: Callback | None) -> PendingCommand: ...


class AsyncioCommand:
    """Has the fields and methods of a `PendingCommand`, which is compiled, and so cannot be inherited from."""

    def __init__(self, thread: ClientThread[Any], pending: PendingCommand) -> None:
        self._thread = thread
        self._pending = pending

    def __getattr__(self, name: str) -> Any:
        return getattr(self._pending, name)

    async def wait(self) -> Result:
        """Wait for the outcome. Returns and raises what `submit` would have. Cancelling the wait does not cancel the command."""
        if self._pending.done:  # the client may be closed by now
            return self._pending.outcome()
        return await self._thread.run_for_asyncio(lambda _: self._pending.wait())


def begin(thread: ClientThread[Any], command: bytes, deadline_s: float, callback: Callback | None) -> PendingCommand:
    """Hand a command to the client's thread. `callback` is called in the caller's asyncio loop."""
    loop = asyncio.get_running_loop()

    def settled(_: PendingCommand) -> None:
        assert callback is not None
        call_soon(loop, lambda: callback(begun))

    async def begin_there(client: Begins) -> PendingCommand:
        return client.begin(command, deadline_s=deadline_s, callback=None if callback is None else settled)

    begun = cast(PendingCommand, AsyncioCommand(thread, thread.run(begin_there)))
    return begun
