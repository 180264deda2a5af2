"""A command in progress. The class is kept small, because clients create tens of thousands of these per second."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import trio

from node.io.client.link import Channel
from node.io.client.types import ClientError, Result


class Pending:
    """A command in progress. It is settled when `done` becomes true. Then either `error` is set, or all of these: the
    `index` of its log entry, its `place` in the entry, a hash of the log up to there (`chain`), and its `result`."""

    __slots__ = (
        "_event", "attempts", "awaiting", "callback", "chain", "command", "deadline", "done", "error", "index", "last_problem",
        "maybe_applied", "place", "reports", "result", "sent_at", "seq", "session",
    )  # fmt: skip

    sent_at: float
    """When the latest copy was sent."""
    index: int
    place: int
    chain: bytes
    result: bytes

    def __init__(self, command: bytes, deadline: float, callback: Callable[[Pending], None] | None) -> None:
        self.command = command
        self.deadline = deadline
        self.callback = callback
        self.done = False
        self.error: ClientError | None = None
        self.attempts = 0
        """How many copies were sent."""
        self.seq = 0
        """Its sequence number in the session; 0 before the command is sent."""
        self.session: int | None = None
        """The session that `seq` belongs to; None before the command is sent."""
        self.awaiting: Channel | None = None
        """In a Raft cluster: the connection over which the latest copy was sent, while its answer can still arrive."""
        self.maybe_applied = False
        """In a Raft cluster: whether a copy may have been applied, not counting the one that `awaiting` stands for."""
        self.last_problem = ""
        """The latest refusal or connection error, for error messages."""
        self.reports: dict[str, Any] | None = None
        """In a BFT cluster: what each node has reported about this command."""
        self._event: trio.Event | None = None

    def outcome(self) -> Result:
        """Returns the result of a command that is `done`. Raises `error` if it failed."""
        if self.error is not None:
            raise self.error
        return Result(self.index, self.place, self.chain, self.result, self.attempts)

    async def wait(self) -> Result:
        """Wait until the command is settled, and return its result. Raises NotDone, OutcomeUnknown or a subclass. Cancelling the
        wait does not cancel the command."""
        if not self.done:
            if self._event is None:
                self._event = trio.Event()
            await self._event.wait()
        return self.outcome()

    def settle(self) -> None:
        """Mark the command as done, wake the waiting tasks, and call the callback."""
        self.done = True
        self.awaiting = None
        if self._event is not None:
            self._event.set()
        if self.callback is not None:
            self.callback(self)

    def fail(self, error: ClientError) -> None:
        """Settle with an error."""
        self.error = error
        self.settle()
