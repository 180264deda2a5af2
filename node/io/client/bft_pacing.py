"""Lets a client of a BFT cluster collect a steady stream of commands into fewer bundles.

Every node verifies, stores and answers every bundle, so a bundle of four commands costs hardly more than a bundle of one. The
client therefore pauses after a bundle, but only while its commands overlap and keep coming during the pauses
(`consensus.bft.tuning.pauses`). A program that waits for its results before it sends more is not slowed down.
"""

from collections import deque
from typing import Final

from consensus.bft.tuning.pauses import Pauses

PAUSE: Final = 3
"""Time from one bundle to the next, as a multiple of the shortest recent latency."""
LONGEST_PAUSE_S: Final = 0.04
"""No pause is longer, and a client whose latency exceeds this does not pause."""
_SAMPLES: Final = 8
_MAX_UNJUDGED: Final = 16
"""A pause can be judged only if it began with a single unsettled bundle. This many others in a row count as a useless one."""


class BundlePacing:
    """See the module docstring. Times in seconds."""

    def __init__(self) -> None:
        self.until = 0.0
        """New commands wait until this time, unless they fill a bundle. 0 if there is no pause."""
        self._pauses = Pauses()
        self._latencies: deque[float] = deque(maxlen=_SAMPLES)
        self._settled_at = 0.0
        self._alone = False
        """Whether the latest bundle was the only unsettled one when it was sent."""
        self._unjudged = 0
        """Pauses in a row that began with several."""
        self._overlapped = False
        """Whether a new command already waited when the last bundle was settled."""

    def settled(self, latency: float, waiting: bool, now: float) -> None:
        """Note that a bundle was settled. `waiting`: whether new commands wait, before its callbacks add some."""
        self._latencies.append(latency)
        self._settled_at = now
        self._overlapped = waiting

    def sent(self, *, alone: bool, full: bool, last_begun: float, now: float) -> None:
        """Note that new commands were sent, and decide whether a pause follows. `alone`: no earlier command is unsettled.
        `full`: they are so many that more would save little. `last_begun`: when the latest of them was begun."""
        paused, self.until = self.until, 0.0
        if full or len(self._latencies) < _SAMPLES:
            return
        pauses, latency = self._pauses, min(self._latencies)
        overlapping = not alone
        if paused and self._alone:
            # All commands in progress were in one bundle. So a program that waits for results has begun none before that bundle
            # was settled, and all soon after it.
            overlapping = overlapping or self._overlapped or self._settled_at + latency <= last_begun < paused
            pauses.ended(overlapping)
            self._unjudged = 0
        elif paused:
            self._unjudged += 1
            if self._unjudged % _MAX_UNJUDGED == 0:
                pauses.ended(False)
        pauses.saw_writes(1 if overlapping else 0)
        self._alone = alone
        if latency <= LONGEST_PAUSE_S and pauses.take_chance():
            self.until = now + min(PAUSE * latency, LONGEST_PAUSE_S)
