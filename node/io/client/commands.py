"""Base class of a client's write paths, for Raft and BFT clusters: the queue of commands, their deadlines, and closing."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from typing import Final

from consensus import wire
from node.io.client.pending import Pending
from node.io.client.types import BadCommand, Budget, NotDone, Overloaded, Settings

LONGEST_COMMAND: Final = wire.MAX_FRAME // 2
"""Maximum length of a command in bytes. With a longer one, a node closes the connection, so all other commands would wait."""
NEVER: Final = float("inf")
TICK_S: Final = 0.01
"""While commands are unsettled (have no outcome yet), their deadlines and retries are checked this often."""


class Commands:
    """The unsettled commands of a client. Each is in one of two places: in `_fresh` until it is sent in the current session, then
    in `_open` until it has an outcome."""

    def __init__(
        self, settings: Settings, clock: Callable[[], float], wake: Callable[[], None], send: Callable[[], None] = lambda: None
    ) -> None:
        """`wake` lets new commands be sent soon, together with others that are started until then. `send` sends them at once."""
        self.leader: str | None = None
        """The node that commands are sent to first. In a Raft cluster, the leader."""
        self.session: int | None = None
        """The open session; None if there is none."""
        self._settings = settings
        self._most_fresh = settings.queue
        self._clock = clock
        self._wake = wake
        self._send_new = send
        self._part = NEVER
        """When this many new commands wait, they are sent at once."""
        self._fresh: deque[Pending] = deque()
        self._open: dict[int, Pending] = {}
        """Sequence number -> command, in ascending order."""
        self._next_seq = 1
        self._earliest = NEVER
        """No unsettled command has an earlier deadline."""
        self._closed: str | None = None
        """Why the client was closed; None if it was not."""
        self.budget = Budget(settings.retry_ratio, settings.retry_floor_per_s, cap=max(64.0, settings.window * 0.25))
        self.budget.start(clock())

    def begin(self, command: bytes, deadline_s: float = 30.0, callback: Callable[[Pending], None] | None = None) -> Pending:
        """See `Client.begin`."""
        fresh = self._fresh
        if self._closed is not None:
            raise NotDone(self._closed)
        if len(fresh) >= self._most_fresh:
            raise Overloaded(f"{len(fresh)} commands wait to be sent already; wait for some of them, or raise Settings.queue")
        if len(command) > LONGEST_COMMAND:
            raise BadCommand(f"the command has {len(command)} bytes; no node accepts more than {LONGEST_COMMAND}")
        deadline = self._clock() + deadline_s
        pending = Pending(command, deadline, callback)
        if deadline < self._earliest:
            self._earliest = deadline
        fresh.append(pending)
        if len(fresh) == self._part:
            self._send_new()
        elif len(fresh) == 1:  # later ones are sent together with the first
            self._wake()
        return pending

    @property
    def busy(self) -> bool:
        """Whether any command is unsettled."""
        return bool(self._open or self._fresh)

    def ticks(self) -> Iterator[float]:
        """Call `tick` regularly, until no command is unsettled. Yields when to continue (`node.io.net.reactor.run_timer`)."""
        while True:
            yield self._clock() + TICK_S
            self.tick()
            if not self.busy:
                return

    def tick(self) -> None:
        """Handle deadlines and retries."""
        raise NotImplementedError

    def close(self, reason: str) -> None:
        """Fail all unsettled commands, and accept no more."""
        self._closed = reason
        waiting = [*self._open.values(), *self._fresh]
        self._open.clear()
        self._fresh.clear()
        for pending in waiting:
            self._give_up(pending, reason)

    def _expire(self, now: float) -> None:
        """Fail the commands whose deadline has passed."""
        earliest = NEVER
        late: list[Pending] = []
        for pending in self._open.values():
            if pending.deadline <= now:
                late.append(pending)
            elif pending.deadline < earliest:
                earliest = pending.deadline
        for pending in late:
            del self._open[pending.seq]
        if any(pending.deadline <= now for pending in self._fresh):
            late += [pending for pending in self._fresh if pending.deadline <= now]
            self._fresh = deque(pending for pending in self._fresh if pending.deadline > now)
        self._earliest = min(earliest, min((pending.deadline for pending in self._fresh), default=NEVER))
        for pending in late:
            self._give_up(pending, "the deadline has passed")
        if late:
            self._wake()

    def _give_up(self, pending: Pending, why: str) -> None:
        """Fail a command that has no outcome, with the error that fits its state."""
        raise NotImplementedError
