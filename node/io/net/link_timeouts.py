"""The time-outs of a link, which keeps a connection open to one node: for opening it, and for silence on it. Clients and nodes
use the same rules. The limit for silence follows the measured round trips. Connecting needs no such memory, because attempts
with short and with long limits run side by side.

Unlike the time-outs of the protocols (`consensus.patience`), that limit does not fall as soon as the link is quick. The
protocols notice a dead node by themselves, and replacing a connection that is only slow again costs several slow round trips.
"""

from collections import deque
from collections.abc import Awaitable, Callable
from typing import Final

import trio

from consensus.patience import LONGEST_US, MEMORY_US
from node.io.net.frames import Frames, HandshakeError
from node.io.security.tls import HANDSHAKE_TIMEOUT_S

LONG_DIALS_S: Final = frozenset({8.0, HANDSHAKE_TIMEOUT_S})
"""For each of these limits, one attempt to connect may go on beside the newer ones. The shorter limit is for a node that gets
power again behind a slow link: it need not wait until an attempt that began during the outage has used up the longer one."""
URGENT_WAITS_S: Final = (0.15, 0.15, 0.15, 0.25, 0.25)
"""The times between the first attempts to replace a connection."""
FIRST_ANSWER_DIALS: Final = 1.2
"""The first answer on a connection needs a whole round trip, as the handshake did, and round trips vary. The margin is small,
because the handshake may only have met a stall, and the node may have lost power meanwhile."""


class LinkTimeouts:
    """See the module docstring. Times are in seconds, by trio's clock."""

    def __init__(self, *, silence_s: float, dial_s: float) -> None:
        self.silence_s = self._configured_s = silence_s
        """A connection on which nothing arrives for this long counts as lost."""
        self._dial_s = dial_s
        self._needs: deque[tuple[float, float]] = deque()
        """(when, limit) of the longer limits that were lately needed, unless a still longer one has followed."""

    def note_round_trip(self, seconds: float, now: float) -> None:
        """Note how long the answer to a ping has taken. A lost packet stops a connection for more than one round trip."""
        # One answer at most doubles the limit, because it may be this process that was paused.
        needed_s = min(2 * seconds, 2 * self.silence_s, LONGEST_US / 1e6)
        if needed_s > self._configured_s:
            while self._needs and self._needs[-1][1] <= needed_s:
                self._needs.pop()
            self._needs.append((now, needed_s))
        self._update_silence(now)

    def _update_silence(self, now: float) -> None:
        needs = self._needs
        while needs and now - needs[0][0] >= MEMORY_US / 1e6:
            needs.popleft()
        self.silence_s = needs[0][1] if needs else self._configured_s

    async def connect[F: Frames](
        self, dial: Callable[[], Awaitable[F]], failed: Callable[[Exception], float], *, is_urgent: bool = False
    ) -> tuple[F, float]:
        """Call `dial` until it returns a connection. Returns that, and how long its attempt took. `failed` returns the pause
        before the next attempt. It is called with the HandshakeError or OSError of a failed attempt, or with a TimeoutError if
        the node has only been silent.

        An attempt that takes too long may have met a node without power, or a link that has become slow. The first case needs
        a new attempt soon, and the second needs more time. So some late attempts go on beside the new ones.

        `is_urgent`: a connection has only just fallen silent. The first attempt may meet the last moment of a short outage, so
        the next ones do not wait for it to fail."""
        opened: list[tuple[F, float]] = []
        errors: list[Exception] = []
        limits_in_use: set[float] = set()

        async def attempt(ended: trio.Event) -> None:
            limit_s = max([self._dial_s, *(LONG_DIALS_S - limits_in_use)])
            limits_in_use.add(limit_s)
            began = trio.current_time()
            with trio.move_on_after(limit_s):
                try:
                    opened.append((await dial(), trio.current_time() - began))
                    nursery.cancel_scope.cancel()
                except (HandshakeError, OSError) as error:
                    errors.append(error)
            limits_in_use.discard(limit_s)
            ended.set()

        try:
            async with trio.open_nursery() as nursery:
                for wait_s in URGENT_WAITS_S if is_urgent else ():
                    nursery.start_soon(attempt, trio.Event())
                    await trio.sleep(wait_s)

                while not opened:
                    ended = trio.Event()
                    nursery.start_soon(attempt, ended)
                    with trio.move_on_after(self._dial_s):
                        await ended.wait()
                    await trio.lowlevel.checkpoint_if_cancelled()

                    # On a slow link, it is an earlier attempt that learns why the node refuses.
                    error = errors[-1] if errors else TimeoutError(f"no connection within {self._dial_s * 1000:.0f} ms")
                    errors.clear()
                    await trio.sleep(failed(error))
            self._update_silence(trio.current_time())
            return opened.pop(0)
        finally:
            for frames, _ in opened:  # two attempts have succeeded at once, or the caller is cancelled
                await frames.aclose()
