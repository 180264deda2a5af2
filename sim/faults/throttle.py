"""A slow CPU, in every world: the process is stopped for a share of each short period, and runs at full speed in between."""

from collections.abc import Awaitable, Callable
from typing import Final

import trio

PERIOD_US: Final = 40_000
"""Much shorter than an election timeout."""


class Throttle:
    """The throttling of one process."""

    def __init__(self, share: float) -> None:
        """`share`: how much of its CPU time the process loses."""
        self.stop_us = round(share * PERIOD_US)
        """For how long the process is stopped in each period."""
        self.taken_us = 0
        """For how long it has been stopped so far."""
        self.ended = False

    async def run(self, stop: Callable[[], Awaitable[int]], go_on: Callable[[], Awaitable[int]]) -> None:
        """Throttle a real process until `ended` is set. Whoever sets it must let the process go on. Both functions return the
        time at which they took effect."""
        while not self.ended:
            stopped_us = await stop()
            await trio.sleep(self.stop_us / 1e6)
            if not self.ended:
                self.taken_us += await go_on() - stopped_us
                await trio.sleep((PERIOD_US - self.stop_us) / 1e6)
