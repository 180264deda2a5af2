"""How long a block may be, given what the cluster has recently carried.

An entry travels in one piece, so a long one holds up a narrow link. But with short ones only, a quick cluster under full load
commits a seventh less. So blocks are short until the cluster has shown that it commits a longer one in a few dozen milliseconds.
"""

from typing import Final

SHORT_BYTES: Final = 64 << 10
"""The limit never falls below this, unless the state machine demands it."""
PERIOD_US: Final = 250_000
CARRIED_IN_US: Final = 50_000
"""A block may have as many bytes as the cluster has carried in this time, on average over the last period."""


class BlockLimit:
    """The limit for the blocks of one node. Times are in microseconds."""

    __slots__ = ("_most", "applied", "bytes", "due", "proposed")

    def __init__(self, most: int) -> None:
        """`most`: the limit that the state machine sets."""
        self._most = most
        self.bytes = min(SHORT_BYTES, most)
        self.due = PERIOD_US
        """When the current period ends. Call `follow` from then on."""
        self.proposed = 0
        """Bytes that this node has proposed in the current period. The caller adds to it."""
        self.applied = 0
        """Bytes that this node has applied in the current period. The caller adds to it."""

    def follow(self, now: int) -> None:
        """Set the limit from the period that has passed, and begin the next one."""
        elapsed = PERIOD_US + now - self.due
        # Either number alone can be high on a narrow link: a backlog is proposed at once, and a restart applies the journal.
        carried = min(self.proposed, self.applied) * CARRIED_IN_US // elapsed
        self.bytes = min(max(carried, SHORT_BYTES), self._most)
        self.due = now + PERIOD_US
        self.proposed = self.applied = 0
