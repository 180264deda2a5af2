"""Measures how long the turns of a node's main loop take, and which part of a turn takes the most time."""

from __future__ import annotations

from typing import Final

SLOW_TURN_US: Final = 50_000
"""Time between two heartbeats. A turn that takes longer delays them, so it is counted and logged."""


class TurnTimes:
    """The times of the current turn, in microseconds, and the longest turn so far."""

    def __init__(self) -> None:
        self.began = 0
        self.longest = 0
        self._last = 0
        """Time when the last part ended."""
        self._took: dict[str, int] = {}

    def begin(self, now: int) -> None:
        """Call this when a turn begins."""
        self.began = self._last = now

    def done(self, part: str, now: int) -> None:
        """Call this when a part of the turn has ended."""
        self._took[part] = now - self._last
        self._last = now

    def slow_part(self) -> str:
        """Call this at the end of a turn. If the turn took longer than `SLOW_TURN_US`, returns the name of the part that took the
        most time. Otherwise returns an empty string."""
        took = self._last - self.began
        if took > self.longest:
            self.longest = took
        return max(self._took, key=self._took.__getitem__) if took > SLOW_TURN_US else ""
