"""The time-outs of a link, which keeps a connection open to one node: for opening it, and for silence on it. Clients and nodes
use the same rules. Both time-outs start at their configured values, and follow the measured round trips (`consensus.patience`).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final, Generic, TypeVar

import trio

from consensus.patience import Patience
from node.io.net.frames import Frames, HandshakeError

LONGEST_SILENCE_S: Final = 5.0
"""The limit for silence does not grow beyond this. It need not cover long messages, because their parts are signs of life."""
LONGEST_DIAL_S: Final = 8.0
"""No attempt to connect takes longer, unless that is configured."""

F = TypeVar("F", bound=Frames)


class LinkTimeouts:
    """See the module docstring. Times are in seconds, by trio's clock."""

    def __init__(self, *, silence_s: float, dial_s: float) -> None:
        self._silence = Patience(round(silence_s * 1e6), round(LONGEST_SILENCE_S * 1e6))
        self._dial = Patience(round(dial_s * 1e6), round(LONGEST_DIAL_S * 1e6))

    @property
    def silence_s(self) -> float:
        """A connection on which nothing arrives for this long is given up."""
        return self._silence.timeout / 1e6

    def note_round_trip(self, seconds: float, now: float) -> None:
        """Note how long the answer to a ping has taken."""
        took_us, now_us = int(seconds * 1e6), int(now * 1e6)
        self._silence.needed(2 * took_us, now_us)
        self._dial.needed(3 * took_us, now_us)  # TCP and TLS need one round trip each

    async def connect(self, dial: Callable[[], Awaitable[F]], failed: Callable[[Exception], float]) -> tuple[F, float]:
        """Call `dial` until it returns a connection. Returns that, and how long its attempt took. `failed` is called with the
        HandshakeError or OSError of each failed attempt, and returns the pause before the next one.

        An attempt that takes too long may have met a node without power, or a link that has become slow. The first case needs
        a new attempt soon, and the second needs more time. So one late attempt goes on beside the new ones."""
        opened: list[tuple[F, float]] = []
        try:
            async with trio.open_nursery() as nursery:
                late: _Attempt[F] | None = None
                while not opened:
                    self._dial.relax(int(trio.current_time() * 1e6))
                    timeout_s = self._dial.timeout / 1e6
                    attempt = _Attempt(dial, timeout_s)
                    nursery.start_soon(attempt.run, opened, nursery.cancel_scope)
                    with trio.move_on_after(timeout_s):
                        await attempt.ended.wait()
                    await trio.lowlevel.checkpoint_if_cancelled()
                    if late is None or late.ended.is_set():
                        late = attempt
                    else:
                        attempt.scope.cancel()
                    await trio.sleep(failed(attempt.error))
            self._silence.relax(int(trio.current_time() * 1e6))
            return opened.pop(0)
        finally:
            for frames, _ in opened:  # two attempts have succeeded at once, or the caller is cancelled
                await frames.aclose()


class _Attempt(Generic[F]):
    """One attempt to connect. `error` says why it has not succeeded so far."""

    def __init__(self, dial: Callable[[], Awaitable[F]], timeout_s: float) -> None:
        self.error: Exception = HandshakeError(f"no connection within {timeout_s * 1000:.0f} ms")
        self.ended = trio.Event()
        self.scope = trio.move_on_after(max(timeout_s, LONGEST_DIAL_S))
        self._dial = dial

    async def run(self, opened: list[tuple[F, float]], all_attempts: trio.CancelScope) -> None:
        began = trio.current_time()
        with self.scope:
            try:
                frames = await self._dial()
            except (HandshakeError, OSError) as error:
                self.error = error
            else:
                opened.append((frames, trio.current_time() - began))
                all_attempts.cancel()
        self.ended.set()
