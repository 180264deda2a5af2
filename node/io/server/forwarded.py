"""Puts the requests that followers pass on (`node.replica.tunnels`) into the queue of all clients' requests. So a client
gets the same share of a turn and of the node's memory on both ways, and the messages of the protocol go first."""

from collections.abc import Callable
from typing import Final

from node.io.net.intake import Intake
from node.io.net.memory import Account, Memory
from node.protocol import FromClient

WAITING_BYTES: Final = 8 << 20
"""A forwarded request is dropped if this many bytes wait from the same connection. That ends its tunnel. Our client sends less
before it waits (`node.io.client.tunnel.WINDOW_BYTES`)."""
MESSAGE_BYTES: Final = 512
"""Approximate memory of a waiting message, without its body."""


class RemoteClient:
    """A client of `follower`, while requests of it wait here. It is a `node.io.net.intake.Asker`."""

    def __init__(self, follower: str, owner: str, account: Account, done: Callable[[], None]) -> None:
        """`done` is called when no request waits any more."""
        self.follower = follower
        self.owner = owner
        self.account = account
        self.waiting = 0
        self._done = done

    def taken(self, size: int) -> None:
        self.account.shrink(size)
        self.waiting -= size
        if not self.waiting:
            self._done()


class ForwardedRequests:
    """The clients of other nodes whose requests wait in `intake`."""

    def __init__(self, intake: Intake, memory: Memory) -> None:
        self._intake = intake
        self._memory = memory
        self._clients: dict[tuple[str, int], RemoteClient] = {}

    def put(self, follower: str, message: FromClient) -> None:
        """Queue a request, or drop it if there is no room."""
        key = (follower, message.connection)
        client = self._clients.get(key)
        if client is None:
            account = self._memory.open(message.certificate)
            account.drop = lambda reason: self._forget(key)
            client = self._clients[key] = RemoteClient(follower, message.owner, account, lambda: self._forget(key))
        if client.waiting >= WAITING_BYTES:
            return
        size = len(message.body) + MESSAGE_BYTES
        if client.account.grow(size):
            client.waiting += size
            self._intake.put(client, [message], size)
        else:
            self._forget(key)

    def _forget(self, key: tuple[str, int]) -> None:
        client = self._clients.pop(key, None)
        if client is None:
            return
        if client.waiting:
            self._intake.forget(client)
        client.account.close()
