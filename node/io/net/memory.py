"""Limits the memory that all connections of a node use together: send queues, partly received frames, requests that wait for the
replica, and a fixed amount for each connection.

When the limit is reached, the client that uses the most loses its largest connection. If no client uses much, the new allocation
is refused. If it was for a message to a peer, the message is dropped, and the consensus protocol sends it again later. But each
connection to a peer may always queue one message, however much the clients use.
"""

from collections.abc import Callable
from typing import Final

from node.shares import Shares

CONNECTION_BYTES: Final = 64 << 10
"""Memory that is counted for an idle connection: TLS state, buffers, tasks."""
MESSAGE_BYTES: Final = 64
"""Memory that is counted for a queued message, in addition to its bytes."""
MUCH_BYTES: Final = 512 << 10
"""A client's connection is closed to make room for others only if all connections of that client use at least this many bytes
together. A connection to a peer that uses less may always queue another message, of any length."""


class Memory:
    """The memory used by all connections, in bytes. All methods must be called in the same thread. Any thread may read the
    attributes."""

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self.used = 0
        self.peak = 0
        """The highest value of `used` so far."""
        self._accounts: dict[Account, None] = {}

    def open(self, owner: str, drop: Callable[[str], None] | None = None) -> Account:
        """Create the account of a connection. `owner`: the client or peer, as `role/name`. `drop(reason)` must close the
        connection. Without it, the connection is never closed to make room for others."""
        account = Account(self, owner, drop)
        self._accounts[account] = None
        return account

    def close(self, account: Account) -> None:
        """Release the memory of an account. Later allocations on it are refused."""
        if account in self._accounts:
            del self._accounts[account]
            self.used -= account.held
            account.held, account.is_open = 0, False

    def make_room(self, account: Account, size: int) -> bool:
        """Called when the limit is exceeded because `account` has allocated `size` bytes. Closes connections until the limit is
        kept. If that is impossible, undoes the allocation and returns False. Also returns False if `account` itself was closed. A
        peer's connection may exceed the limit if it had less than `MUCH_BYTES` bytes before."""
        if account.drop is None and account.held < MUCH_BYTES:
            self.peak = max(self.peak, self.used)
            return True  # heartbeats to peers must be sent in any case
        while self.used > self.limit:
            shares = Shares()
            for other in self._accounts:
                if other.drop is not None:
                    shares.take(other.owner, other.held)
            # Compare the totals of clients: a client can have hundreds of connections that each use little.
            greedy = shares.greediest() if shares.total else ""
            if shares.held.get(greedy, 0) < MUCH_BYTES:
                if account.drop is None and account.held - size < MUCH_BYTES:
                    break  # a message with log entries can be longer than `MUCH_BYTES`, and the peer would never get it
                account.shrink(size)
                return False
            largest = max(
                (other for other in self._accounts if other.owner == greedy and other.drop is not None),
                key=lambda other: other.held,
            )
            drop = largest.drop
            self.close(largest)
            assert drop is not None
            drop(
                f"the connections of {greedy} use {shares.held[greedy]} bytes, the most of all; all connections may use"
                f" {self.limit} bytes together"
            )
        self.peak = max(self.peak, self.used)
        return account.is_open


class Account:
    """The memory used by one connection. `held`: number of bytes."""

    __slots__ = ("_memory", "drop", "held", "is_open", "owner")

    def __init__(self, memory: Memory, owner: str, drop: Callable[[str], None] | None) -> None:
        self._memory = memory
        self.owner = owner
        self.drop = drop
        self.held = 0
        self.is_open = True

    def grow(self, size: int) -> bool:
        """Count `size` more bytes. If this exceeds the limit, closes connections (`Memory.make_room`). Returns False if that does
        not free enough, or if this account is closed; nothing is counted then."""
        if not self.is_open:
            return False
        memory = self._memory
        self.held += size
        used = memory.used = memory.used + size
        if used > memory.limit:
            return memory.make_room(self, size)
        if used > memory.peak:
            memory.peak = used
        return True

    def shrink(self, size: int) -> None:
        """Count `size` bytes less."""
        if self.is_open:
            self.held -= size
            self._memory.used -= size

    def close(self) -> None:
        """See `Memory.close`."""
        self._memory.close(self)
