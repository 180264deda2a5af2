"""Reads messages from an established connection until it ends."""

from collections.abc import Callable, Sequence
from typing import Any

import trio

from node.io.net.client_connection import ClientConnection
from node.io.net.frames import FrameStream
from node.io.net.reactor import Reactor

type Handle = Callable[[list[Any]], str | None]
"""Handles messages. Returns None if the connection can continue. Otherwise returns the reason to close it, or an empty string if
the other side needs no reason."""


async def listen(
    frames: FrameStream,
    reactor: Reactor,
    handle: Handle,
    silence_s: float,
    messages: Sequence[Any] = (),
    client: ClientConnection | None = None,
) -> str:
    """Pass `messages`, and then all that arrive, to `handle`, until the connection must end or has ended. Returns the reason that
    `handle` gave, or "silent for N s" after `silence_s` without data, or "" if the other side has closed the connection.
    Raises FrameError if it sends an invalid frame.

    `client`: the connection, if it is that of a client. Reading pauses while it must wait (`ClientConnection.must_wait`)."""
    while True:
        if client is not None and client.must_wait:
            await client.room()
        if messages and (reason := handle(list(messages))) is not None:
            return reason
        messages = ()
        if not frames.pending and frames.direct is not None and frames.direct.fileno() >= 0:
            reader = _DirectReader(frames, reactor, handle, client)
            reason = await reader.run(silence_s)
            if reason is not None:
                return reason
            if reader.paused:
                # Do not go on with `receive`: it would regard a long message as silence until it is complete.
                if frames.pace is not None and frames.pace.left <= 0:
                    await frames.pace.renewed()
                continue
        if client is not None and client.must_wait:
            continue
        with trio.move_on_after(silence_s) as timeout:
            messages = await frames.receive()
        if timeout.cancelled_caught:
            return f"silent for {silence_s:g} s"
        if not messages:
            return ""


class _DirectReader:
    """Reads and handles messages directly in the reactor, the node's main loop. This is faster than waking the connection's task
    for each message. Meanwhile the task waits in `run`. It takes over again when the connection ends, an error occurs or a limit
    is reached."""

    def __init__(self, frames: FrameStream, reactor: Reactor, handle: Handle, client: ClientConnection | None) -> None:
        assert frames.direct is not None
        self._frames = frames
        self._direct = frames.direct
        self._fd = self._direct.fileno()
        self._reactor = reactor
        self._handle = handle
        self._client = client
        frames.read_at = trio.current_time()
        self.paused = False
        """Whether reading has stopped only because a limit was reached."""
        self._stopped = trio.Event()
        self._reason: str | None = None
        self._error: BaseException | None = None

    async def run(self, silence_s: float) -> str | None:
        """Returns the reason to close the connection, or None if the caller must continue with `FrameStream.receive`. Raises what
        `handle` raises."""
        self._reactor.watch(self._fd, self._ready)
        try:
            while not self._stopped.is_set():
                with trio.move_on_at(self._frames.read_at + silence_s):
                    await self._stopped.wait()
                if not self._stopped.is_set() and trio.current_time() >= self._frames.read_at + silence_s:
                    return f"silent for {silence_s:g} s"
        finally:
            self._reactor.forget(self._fd, self._ready)
        if self._error is not None:
            raise self._error
        return self._reason

    def _ready(self) -> None:
        """The reactor calls this when data has arrived or the connection has ended."""
        frames, client = self._frames, self._client
        if (frames.pace is not None and frames.pace.left <= 0) or (client is not None and client.must_wait):
            self.paused = True
            self._stop()
            return
        data = self._direct.receive_now()
        frames.read_at = self._reactor.now  # a part of a long message is a sign of life, too
        if data is None:
            frames.note_unfinished()  # on a narrow link, a single TLS record takes longer than a heartbeat
            return
        if data and (messages := frames.take(data)):
            try:
                self._reason = self._handle(messages)
            except BaseException as error:  # `run` raises it in the connection's task; other connections continue
                self._error = error
            if self._reason is not None or self._error is not None:
                self._stop()
                return
        if self._direct.ended or frames.pending:
            self._stop()

    def _stop(self) -> None:
        self._reactor.forget(self._fd, self._ready)
        self._stopped.set()
