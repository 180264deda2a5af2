"""Decides whether a pause before the next block, or before a client's next bundle, is worth its time.

A block costs about the same CPU time whether it has one write or fifty. A pause lets more writes share it, but only if writes
keep arriving. A client that waits for its answers sends nothing during a pause, and merely loses that time. The two kinds of load
look alike until somebody pauses. So a pause is also an experiment, which is repeated less and less often while it fails.
"""

from typing import Final

RESTS: Final = (0, 0, 0, 16, 256)
"""Number of useless pauses -> how many chances to pause are passed up after the last one. Writes that arrive at random leave some
gaps, so the first useless pauses after useful ones have no effect."""
ENOUGH_OVERLAP: Final = 6
MAX_OVERLAP: Final = 12
"""A write that overlaps another adds two points, up to this number, and one that is alone takes one away. Pauses need
ENOUGH_OVERLAP points."""
FULL_BYTES: Final = 32 << 10
"""When this many bytes wait, they cost more than their block does, and nobody pauses."""


class Pauses:
    """What a leader or a client has learned from its writes and from its earlier pauses."""

    def __init__(self) -> None:
        self._overlap = 0
        self._useless = 2  # until a pause has been useful, the first useless one begins a rest
        self._rest = 0

    @property
    def writes_overlap(self) -> bool:
        """Whether recent writes often began before earlier ones had ended."""
        return self._overlap >= ENOUGH_OVERLAP

    def saw_writes(self, overlapping: int) -> None:
        """Note new writes. `overlapping`: how many of them began before another had ended; 0 for a write that was alone."""
        points = 2 * overlapping if overlapping else -1
        self._overlap = max(0, min(self._overlap + points, MAX_OVERLAP))

    def take_chance(self) -> bool:
        """Return whether to pause at this chance. After a pause, the caller must call `ended`."""
        if not self.writes_overlap:
            return False
        if self._rest:
            self._rest -= 1
            return False
        return True

    def ended(self, useful: bool) -> None:
        """Note the end of a pause. `useful`: writes still arrived when all answers to earlier ones had long been delivered."""
        if useful:
            self._useless = max(0, self._useless - 2)
        else:
            self._useless = min(self._useless + 1, len(RESTS) - 1)
            self._rest = RESTS[self._useless]
