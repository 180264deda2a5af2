"""Decides when a client's messages are sent."""

from __future__ import annotations

from collections.abc import Callable

import trio

from node.io.net.outbox import Outbox


class Sender:
    """Sends the new commands and the queued messages of a client. It does so right after messages from a node were handled, and
    otherwise in the next pass of trio's loop. So commands that are started without an `await` in between are sent together."""

    def __init__(self, collect: Callable[[], None]) -> None:
        """`collect` puts messages for all new commands into outboxes, the queues of the connections."""
        self._handling = False
        self._began = 0.0
        self._clock: Callable[[], float] = trio.lowlevel.current_clock().current_time
        self._collect = collect
        self._outboxes: list[Outbox] = []
        self._due = False
        self._event: trio.Event | None = None

    def now(self) -> float:
        """Returns the time by trio's clock. The clock is read only once for messages that are handled together, and for
        the commands that their callbacks start. Reading it takes longer than starting a command."""
        return self._began if self._handling else self._clock()

    def begin_handling(self) -> float:
        """Called before messages from a node are handled. Returns the time."""
        self._handling, self._began = True, self._clock()
        return self._began

    def end_handling(self) -> None:
        """Called after messages from a node were handled. Sends what they have caused."""
        try:
            self.flush()
        finally:
            self._handling = False

    def wake(self) -> None:
        """Called when there are new commands: send them soon."""
        self._due = True
        if self._event is not None and not self._handling:
            self._event.set()
            self._event = None

    def flush_soon(self, outbox: Outbox) -> None:
        """Called when there are new messages in `outbox`: send them soon."""
        self._outboxes.append(outbox)
        self.wake()

    def flush(self) -> None:
        """Send everything now, as far as the sockets take it."""
        self._collect()
        self._due = False
        for outbox in self._outboxes:
            outbox.flush()
        self._outboxes.clear()

    async def run(self) -> None:
        """Flush whenever there is something to send. Runs until cancelled."""
        while True:
            if self._due:
                await trio.lowlevel.checkpoint()
            else:
                self._event = event = trio.Event()
                await event.wait()
            self.flush()
