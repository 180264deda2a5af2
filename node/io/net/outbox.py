"""The queue of outgoing messages of one connection."""

import ssl
from collections.abc import Callable
from typing import Final

import trio

from node.io.net.frames import Frames, pack
from node.io.net.memory import MESSAGE_BYTES, Account

LONG_BYTES: Final = 1 << 16
"""Each write makes a copy of its data. If the write has at least this many bytes, the copy also counts as used memory."""
WRITE_SIZE: Final = 1 << 18
"""Maximum number of bytes in one write, unless a single message is longer. Larger writes would use more memory, because up to
three copies of the data exist meanwhile."""
LONG_FLUSH_BYTES: Final = 3 << 20
"""`flush_bytes` for the few connections that carry commands to a node. Handing a write to a task takes longer than encrypting
it."""


class Outbox:
    """A queue of messages with a limit in bytes. `flush` sends as much as the socket accepts, without waiting. The task `run`
    sends the rest.

    If the queue is full, new messages are dropped, so that the caller never waits. The consensus protocols tolerate lost messages
    (rule 5 of `consensus.core`)."""

    __slots__ = (
        "_account", "_closing", "_direct", "_event", "_flush_bytes", "_flush_soon", "_frames", "_queue", "_writing", "dropped",
        "limit", "queued", "sent",
    )  # fmt: skip

    def __init__(
        self,
        frames: Frames,
        limit: int = 16 << 20,
        account: Account | None = None,
        flush_soon: Callable[[Outbox], None] | None = None,
        flush_bytes: int = WRITE_SIZE,
    ) -> None:
        """`account`: counts the memory of the queued messages. `flush_soon(self)` is called when a message is put into the empty
        queue, and must arrange that `flush` is called soon. Without it, only `run` sends. `flush_bytes`: see `flush`."""
        self._frames = frames
        self._direct = frames.direct
        self._account = account
        self._flush_soon = flush_soon
        self._flush_bytes = flush_bytes
        self._queue: list[bytes] = []
        self._writing = 0  # number of messages that were taken from the queue and are not written completely
        self._event: trio.Event | None = None  # `run` waits for it; None while `run` is sending, or is not running
        self._closing = False
        self.limit = limit
        self.queued = 0
        """Total bytes of the messages that are in the queue or being written."""
        self.dropped = 0
        """Number of messages that `put` has dropped so far."""
        self.sent = 0
        """Number of messages written to the connection so far."""

    def put(self, body: bytes) -> bool:
        """Queue an encoded message, without waiting. Returns False if it was dropped, because the queue is full, the message is
        too long, no memory is left, or the connection is closed."""
        size = len(body)
        if (
            self._closing
            or self.queued + size > self.limit
            or size > self._frames.max_frame
            or (self._account is not None and not self._account.grow(size + MESSAGE_BYTES))
        ):
            self.dropped += 1
            return False
        first = not self._queue
        self._queue.append(body)
        self.queued += size
        if self._flush_soon is None:
            self._wake()
        elif first:
            self._flush_soon(self)
        return True

    def flush(self) -> None:
        """Send as much as the socket accepts, without waiting. `run` sends the rest. If more than `flush_bytes` are queued,
        `run` sends them all."""
        direct, batch = self._direct, self._queue
        if not batch or self._event is None:
            return  # nothing to send, or `run` is sending and will take the new messages as well
        if direct is not None and direct.can_send_now and self.queued <= self._flush_bytes:
            data = pack(batch, self._frames.max_frame)
            try:
                complete = direct.send_now(data)
            except ssl.SSLError:
                complete = False  # `run` gets the same error and ends
            else:
                self._queue, self._writing = [], len(batch)
            if complete:
                self._written(self.queued)
                return
        self._wake()

    def finish(self) -> None:
        """Accept no more messages. `run` returns when the queue is empty."""
        self._closing = True
        self._wake()

    def discard(self) -> None:
        """Drop all queued messages and accept no more, because the connection is about to end."""
        self._queue.clear()
        self.finish()

    async def run(self) -> None:
        """Send queued messages. Returns when the connection breaks, or when the queue is empty after `finish` was called."""
        try:
            while True:
                if self._writing:
                    await self._frames.send(())  # sends the data that `flush` could not send
                    self._written(self.queued - sum(map(len, self._queue)))
                elif self._queue:
                    await self._write()
                elif self._closing:
                    return
                else:
                    self._event = event = trio.Event()
                    await event.wait()
        except trio.BrokenResourceError, trio.ClosedResourceError:
            return
        finally:
            self._closing = True
            self._event = None
            if self._account is not None:
                self._account.shrink(self.queued + MESSAGE_BYTES * (self._writing + len(self._queue)))
            self._queue.clear()

    async def _write(self) -> None:
        """Write the queued messages. If they are longer than `WRITE_SIZE` in total, write only the first ones."""
        batch, self._queue = self._queue, []
        size = sum(map(len, batch))
        if size > WRITE_SIZE and len(batch) > 1:
            batch, self._queue, size = _cut(batch)
        self._writing = len(batch)
        account, copies = self._account, size
        # While a long batch is written, another copy of it exists, in one piece. Count it as well.
        if account is None or size < LONG_BYTES or not account.grow(copies):
            copies = 0
        try:
            await self._frames.send(batch)
        finally:
            if copies and account is not None:
                account.shrink(copies)
        self._written(size)

    def _written(self, size: int) -> None:
        """Update the counters after a write has ended. `size`: total bytes of its messages."""
        self.queued -= size
        self.sent += self._writing
        if self._account is not None:
            self._account.shrink(size + MESSAGE_BYTES * self._writing)
        self._writing = 0

    def _wake(self) -> None:
        if self._event is not None:
            self._event.set()
            self._event = None


def _cut(queue: list[bytes]) -> tuple[list[bytes], list[bytes], int]:
    """Split a queue. Returns (messages to write now, remaining messages, size of the former in bytes)."""
    size = 0
    for position, body in enumerate(queue):
        if size and size + len(body) > WRITE_SIZE:
            return queue[:position], queue[position:], size
        size += len(body)
    return queue, [], size
