"""Records the events of a running cluster and passes them on to watchers."""

from __future__ import annotations

import contextlib
import json
from typing import Any, Final, TextIO

import trio

from sim.local.network.links import now_us

_BACKLOG: Final = 4096
"""Number of unread events after which a watcher is disconnected."""


class EventLog:
    """Writes each event as a line of JSON."""

    def __init__(self, file: TextIO | None) -> None:
        """`file`: where to write the events. With None, only watchers get them."""
        self._file = file
        self._watchers: dict[trio.MemorySendChannel[dict[str, Any]], None] = {}

    def emit(self, event: str, at: int | None = None, **fields: Any) -> None:
        """Record an event that happened now, or at the time `at` in microseconds (`now_us`)."""
        record = {"event": event, "at_us": now_us() if at is None else at, **fields}
        if self._file is not None:
            with contextlib.suppress(OSError):  # on a full disk, lose events but keep the cluster running
                self._file.write(json.dumps(record) + "\n")
                self._file.flush()
        for channel in list(self._watchers):
            try:
                channel.send_nowait(record)
            except (trio.WouldBlock, trio.BrokenResourceError):
                channel.close()
                del self._watchers[channel]

    def subscribe(self) -> trio.MemoryReceiveChannel[dict[str, Any]]:
        """Returns a channel of all events from now on. It is closed if the reader is `_BACKLOG` events behind."""
        send, receive = trio.open_memory_channel[dict[str, Any]](_BACKLOG)
        self._watchers[send] = None
        return receive
