"""Submits the writes that a node receives over HTTP. For each HTTP caller, the node runs a separate client of the cluster, so
that each caller has its own client session in the replicated log."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

import trio

from node.io.config.config import NodeConfig

if TYPE_CHECKING:
    from node.io.client.client import Client, Result
    from node.io.security.credentials import Credentials

MOST_CALLERS: Final = 16
"""Maximum number of callers whose clients run at once. Each client has a connection to every node, and a session."""
IDLE_S: Final = 300.0
"""A client is closed when its caller has sent no write for this long."""


@dataclass(slots=True, eq=False)
class _Writer:
    """The client of one caller."""

    caller: str
    client: Client | None = None
    """None until `ready` is set."""
    ready: trio.Event = field(default_factory=trio.Event)
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    """Cancelling it closes the client."""
    in_use: int = 0
    """Number of writes in progress."""


class Writers:
    """The clients of all callers. A client is created at the caller's first write, and closed when it has been idle for
    `IDLE_S`."""

    def __init__(self, config: NodeConfig, anonymous: str, tls: Credentials) -> None:
        """`anonymous`: the name that is used for all callers without a certificate. `tls`: shared by all clients, so that a new
        client can connect even while the certificate files are unusable."""
        self._config = config
        self._anonymous = anonymous
        self._tls = tls
        self._writers: dict[str, _Writer] = {}  # least recently used first
        self._nursery: trio.Nursery | None = None

    async def submit(self, command: bytes, deadline_s: float, caller: str) -> Result:
        """Submit a command in the caller's session and return its result. The command is applied at most once. `caller`:
        `client/NAME`, or "" for a caller without a certificate. Raises subclasses of `client_types.ClientError`."""
        from node.io.client.client import NotDone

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
        from node.io.client.client import Overloaded

        writer = self._writers.pop(caller, None)
        if writer is None or writer.scope.cancel_called:
            if len(self._writers) >= MOST_CALLERS:
                idle = next((other for other in self._writers.values() if not other.in_use), None)
                if idle is None:
                    raise Overloaded(
                        f"{MOST_CALLERS} other callers are writing through this node; try again later, or another node"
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
        from node.io.client.client import Signing, open_client

        config = self._config
        signing = None if config.committee is None else Signing(config.committee.lie, hash=config.storage.hash)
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
