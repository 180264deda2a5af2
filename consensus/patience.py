"""A time-out that follows the world. Raft, the BFT log and the clients all use it.

A fixed time-out fails in a cluster that has become slow as a whole. Every attempt is given up just before it would have
succeeded, and repeating it adds to the load. So whoever waits for something reports how long it has lately *needed*, and the
time-out covers the longest of these times.

Only what has happened counts, never what has failed to happen. Silence therefore stretches nothing, and after a power cut or a
partition the time-outs are as short as before it.
"""

from __future__ import annotations

from typing import Final

LONGEST_US: Final = 20_000_000
"""The default limit of every time-out that grows."""
MEMORY_US: Final = 20_000_000
"""A need is remembered for at least this long, and at most twice as long. That spans the snapshots and other slow work of a busy
node, and yet a cluster has its configured time-outs back within a minute."""


class Patience:
    """One time-out. It is never below `configured`, and grows up to `longest`. If that is no more than `configured`, it is fixed.
    Times are in microseconds."""

    __slots__ = ("_earlier_peak", "_longest", "_peak", "_period", "configured", "timeout")

    def __init__(self, configured: int, longest: int) -> None:
        self.configured = configured
        self.timeout = configured
        """The time-out, as of the last call of `needed` or `relax`."""
        self._longest = longest
        self._period = 0  # time is divided into periods of `MEMORY_US`
        self._peak = 0  # the longest need of this period
        self._earlier_peak = 0  # and of the one before

    def needed(self, duration: int, now: int) -> None:
        """Note that a time-out of this length was needed. One call at most doubles the time-out, so that a single long pause of
        a machine does not delay the next failover by as much."""
        self._peak = max(self._peak_at(now), min(duration, 2 * self.timeout, self._longest))
        self.timeout = max(self.configured, self._peak, self._earlier_peak)

    def relax(self, now: int) -> None:
        """Let the time-out shrink if it has not been needed lately."""
        self.needed(0, now)

    def _peak_at(self, now: int) -> int:
        """Begin a new period if it is time, and return the longest need of the current one."""
        period = now // MEMORY_US
        if period == self._period:
            return self._peak
        self._earlier_peak = self._peak if period == self._period + 1 else 0
        self._period = period
        return 0
