"""A time-out that follows the world. Raft, the BFT log and the clients all use it.

A fixed time-out fails in a cluster that has become slow as a whole. Every attempt is given up just before it would have
succeeded, and repeating it adds to the load. So whoever waits for something reports how long such waits take, and the time-out
rises to that. It must fall again soon, because the next failure must be noticed as quickly as ever. If a measurement shows that
the trouble is over, it falls at once (`measured`). Otherwise it fades within seconds (`needed`, `relax`).

Only what has happened counts, never what has failed to happen. Silence therefore stretches nothing, and after a power cut or a
partition the time-outs are as short as before it.
"""

from typing import Final

LONGEST_US: Final = 20_000_000
"""The default limit of every time-out that grows."""
HALF_LIFE_US: Final = 1_000_000
"""A time-out halves whenever it has not been needed for this long."""
MEMORY_US: Final = 7_000_000
"""It stays at twice its configured value until this long after the need. That adds little to a failover, and rides out the next
retransmission on a link that loses packets now and then. A connection remembers its round trips for as long."""


class Patience:
    """One time-out. It is never below `configured`, and grows up to `longest`. If that is no more than `configured`, it is fixed.
    Times are in microseconds."""

    __slots__ = ("_longest", "_peak", "_peak_at", "configured", "timeout")

    def __init__(self, configured: int, longest: int) -> None:
        self.configured = configured
        self.timeout = configured
        """The time-out, as of the last call of a method."""
        self._longest = longest
        self._peak = 0  # the need from which the time-out is falling
        self._peak_at = 0

    def needed(self, duration: int, now: int) -> None:
        """Note that one wait has needed a time-out of this length. One call at most doubles the time-out, so that a single long
        pause of a machine does not delay the next failover by as much."""
        self._follow(min(duration, 2 * self.timeout), self._longest, now)

    def measured(self, duration: int, now: int, *, is_exact: bool = True) -> None:
        """Note that probes show a time-out of this length to be needed at present. The next probe soon corrects a wrong value,
        so the time-out follows at once, and what it remembers can at most double it. Without `is_exact`, the need may be
        greater, so the time-out only fades. It does not return to a peak that an exact measurement has shown to be over."""
        longest_remembered = 2 * max(duration, self.configured) if is_exact else self.timeout
        self._follow(duration, longest_remembered, now)

    def relax(self, now: int) -> None:
        """Let the time-out shrink if it has not been needed lately."""
        self.needed(0, now)

    def _follow(self, duration: int, longest_remembered: int, now: int) -> None:
        duration = min(duration, self._longest)
        faded = self._faded_peak(max(now - self._peak_at, 0))
        remembered = min(faded, longest_remembered)
        if duration >= remembered:
            self._peak, self._peak_at = duration, now
        self.timeout = max(self.configured, duration, remembered)

    def _faded_peak(self, age: int) -> int:
        if age >= MEMORY_US:
            return 0
        return max(self._peak >> (age // HALF_LIFE_US), min(self._peak, 2 * self.configured))
