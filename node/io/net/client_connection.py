"""A node's end of a connection to a client: queues replies, and limits the memory and the time that the client can use.

A client that does not read its replies, or that sends more than the node can queue, is disconnected. Refusing wrong commands
takes time that the node needs for its other clients. So it stops reading from a client that sends many, for a few seconds at a
time (`Mistakes`).
"""

from collections.abc import Callable
from typing import Any, Final

import trio

from consensus import wire
from node.io.net.intake import WAITING_BYTES
from node.io.net.memory import Account
from node.io.net.outbox import Outbox
from node.protocol import Goodbye, Ping, Rights
from node.requests.replies import in_frames, is_mistake

TOO_MANY_MISTAKES: Final = 500
"""The node stops reading from a client that has this many recent mistakes. Honest clients also make mistakes: if a session
expires, all its requests in flight are refused."""
FORGIVEN_PER_S: Final = 100
MAX_MISTAKES: Final = 700
"""The highest number that is counted. So the node reads again after 3 seconds at the latest, if no more mistakes are counted."""
INVALID_FRAME_MISTAKES: Final = 50
"""An invalid frame counts as this many mistakes, because the client then needs a new connection, with a TLS handshake."""

CLIENT_STUCK_S: Final = 10.0
"""A client that reads none of its queued messages for this long is disconnected."""
CLIENT_QUEUE_BYTES: Final = 32 << 20
"""Maximum number of bytes of messages that may wait to be sent to one client."""
CLIENT_FRAME_BYTES: Final = wire.MAX_FRAME_BYTES // 2 + (64 << 10)
"""Longest frame from or to a client. Nodes send a client's commands on to other nodes, together with more data, in one frame. So
a client's frame must be much shorter than the longest frame between nodes (`wire.MAX_FRAME_BYTES`)."""
UNPACKED: Final = 4
"""A queued request uses about this many times its encoded size in memory, because each command and each number is an object."""
PAUSE_PING_S: Final = 0.1
"""While the node does not read from a client, it sends a ping this often. Otherwise the client would take the node for dead."""
FINAL_MESSAGE_S: Final = 0.5
"""Longest time for sending the queued messages of a connection that is being closed."""


class Mistakes:
    """The number of recent mistakes of each certificate (`role/name`). `slowed(certificate)` is called when it reaches
    `TOO_MANY_MISTAKES`."""

    def __init__(self, slowed: Callable[[str], None] = lambda certificate: None) -> None:
        self._slowed = slowed
        self._numbers: dict[str, int] = {}

    def add(self, certificate: str, number: int = 1) -> None:
        # A node only forwards the requests of others, who are not to blame for each other.
        if certificate.startswith("node/"):
            return
        before = self._numbers.get(certificate, 0)
        self._numbers[certificate] = min(before + number, MAX_MISTAKES)
        if before < TOO_MANY_MISTAKES <= before + number:
            self._slowed(certificate)

    def too_many(self, certificate: str) -> bool:
        """Whether the node must not read from this client now."""
        return self._numbers.get(certificate, 0) >= TOO_MANY_MISTAKES

    def forgive(self) -> None:
        """Forget `FORGIVEN_PER_S` mistakes of every client. Must be called once a second."""
        self._numbers = {who: number - FORGIVEN_PER_S for who, number in self._numbers.items() if number > FORGIVEN_PER_S}


class ClientConnection:
    """A client's connection.

    The node sends replies with `deliver`. It reports with `brought` and `taken` how many bytes of requests wait for the replica,
    which handles them. It closes the connection with `finish`, `expel` or `drop`."""

    __slots__ = (
        "_ending", "_event", "_mistakes", "_progress_at", "_sent", "account", "expelled", "has_place", "outbox", "owner",
        "reason", "rights", "scope", "valid_from", "waiting",
    )  # fmt: skip

    def __init__(self, owner: str, outbox: Outbox, account: Account, mistakes: Mistakes, now: float) -> None:
        self.owner = owner
        """The client whose requests arrive on this connection: `role/name` of its certificate, which stays the same when the
        certificate is renewed. If another node forwards the requests, this is still the client, and not that node."""
        self.valid_from = 0
        """When the validity of the connection's certificate began, in Unix seconds."""
        self.rights = int(Rights.PROBE)
        """The `Rights` of that certificate."""
        self.outbox = outbox
        self.account = account
        self.waiting = 0
        """Bytes of this client's requests that the replica has not handled yet."""
        self._mistakes = mistakes
        self._event: trio.Event | None = None
        """Set when `room` can return."""
        self.scope = trio.CancelScope()
        """The scope in which the connection is served. Cancelling it closes the connection."""
        self.reason = ""
        """Why `expel` or `drop` ended the connection."""
        self.expelled = False
        """Whether `expel` was called."""
        self.has_place = True
        """Whether this connection counts towards the node's limit on clients (`limits.max_clients`). False after it was closed to
        make room for another client."""
        self._ending = False
        self._sent = 0
        self._progress_at = now
        """When the client was last seen to read messages, or had none to read. `_sent`: how many were sent by then."""

    @property
    def is_own(self) -> bool:
        """Whether the client itself sends its requests on this connection. If not, another node forwards them. Forwarded requests
        must not change the members of the cluster, because any node, even a removed one, can claim to speak for the operator."""
        return self.owner == self.account.owner

    def deliver(self, message: Any) -> None:
        """Queue a message for the client. If the queue is full, the client is disconnected."""
        if is_mistake(message):
            self._mistakes.add(self.account.owner)
        # A result can be far longer than its command: a failed compare-and-set returns the current value. So a message may be too
        # long for one frame, and is split.
        for part in in_frames(message):
            if self._ending:
                return
            body = wire.encode(part)
            if len(body) > CLIENT_FRAME_BYTES:
                self.drop(f"{type(part).__name__} of {len(body)} bytes does not fit in a frame")
            elif not self.outbox.put(body):
                self.drop("does not read what it is sent")

    def brought(self, size: int) -> None:
        """Requests of `size` bytes have arrived and wait for the replica. If there is no memory left for them, the client is
        disconnected."""
        if self.account.grow(UNPACKED * size):
            self.waiting += size
        else:
            self.drop("sends more than there is memory for")

    def taken(self, size: int) -> None:
        """The replica has handled requests of `size` bytes. Releases their memory."""
        self.account.shrink(UNPACKED * size)
        self.waiting -= size
        self._wake_reader()

    @property
    def must_wait(self) -> bool:
        """Whether the node must not read from this connection now: `WAITING_BYTES` or more bytes of its requests wait for the
        replica, or the client has made too many mistakes (`node.io.net.client_connection`)."""
        return self.waiting >= WAITING_BYTES or self._mistakes.too_many(self.account.owner)

    async def room(self) -> None:
        """Wait while `must_wait`. Meanwhile the caller reads nothing from the connection, so that TCP flow control slows the
        client down."""
        while self.must_wait:
            self._event = event = trio.Event()
            with trio.move_on_after(PAUSE_PING_S):
                await event.wait()
            if not event.is_set():
                self.deliver(Ping(0))

    def _wake_reader(self) -> None:
        if self._event is not None and not self.must_wait:
            self._event.set()
            self._event = None

    def expel(self, reason: str) -> None:
        """Disconnect the client with a reason. Queued messages are still sent, for at most `FINAL_MESSAGE_S`."""
        self.reason = self.reason or reason
        self.expelled = True
        self.finish(reason)
        self.scope.deadline = trio.current_time() + FINAL_MESSAGE_S

    def finish(self, reason: str) -> None:
        """Send `Goodbye` after all queued messages, and accept no more messages."""
        self._ending = True
        self.outbox.put(wire.encode(Goodbye(reason[:500])))
        self.outbox.finish()

    def drop(self, reason: str) -> None:
        """End the connection at once, without sending the queued messages or the reason to the client."""
        self._ending = True
        self.reason = self.reason or reason
        self.outbox.discard()  # frees the memory now, not when the sending task runs next
        self.scope.cancel()

    def check(self, now: float) -> None:
        """Disconnect the client if it has read none of its queued messages for `CLIENT_STUCK_S`, and let `room` return if its
        mistakes are forgiven. Called at regular intervals."""
        self._wake_reader()
        outbox = self.outbox
        if not outbox.queued or outbox.sent != self._sent:
            self._sent, self._progress_at = outbox.sent, now
        elif now - self._progress_at >= CLIENT_STUCK_S:
            self.drop(f"has read nothing for {CLIENT_STUCK_S:g} s, with {outbox.queued} bytes waiting")
