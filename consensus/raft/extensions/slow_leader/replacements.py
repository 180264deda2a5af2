"""What a server remembers of slow leaders that were replaced, so that the leadership does not go round in circles.

Every voter keeps its own record, from the offers that it sees in the probes. A restart forgets it. All times are counted in
probes, of which there are 400 a minute with a node's default settings.
"""

from typing import Final

FIRST_PAUSE: Final = 32
PAUSE_FACTOR: Final = 4
LONGEST_PAUSE: Final = 4000
"""After a replacement, the next one waits for a pause. That grows with each replacement that has not helped."""
HELPED_AFTER: Final = 400
"""A replacement has helped if no other follows this soon after its pause. So a slowness that wanders from node to node
cannot go on causing more than one election a minute."""
FIRST_BAN: Final = 400
LONGEST_BAN: Final = 24_000
"""For the time of a ban, `priority` does not bring the leadership back to a replaced leader's domain. A narrow link, for
example, may show only while it carries a leader's load. The ban doubles with each relapse."""


class Replacements:
    """One server's record."""

    __slots__ = ("_ban", "_banned_until", "_pause", "_paused_until", "_probes", "_term")

    def __init__(self) -> None:
        self._probes = 0
        self._term = 0  # the latest term in which somebody has offered to take over
        self._pause = 0
        self._paused_until = 0
        self._ban: dict[str, int] = {}
        self._banned_until: dict[str, int] = {}

    def tick(self) -> None:
        """Let the time of one probe pass."""
        self._probes += 1

    def offered(self, term: int, domain: str) -> None:
        """Note that somebody has offered to take over from the leader of `term`, which is in `domain`."""
        if term <= self._term:
            return
        self._term = term

        was_futile = self._pause > 0 and self._probes < self._paused_until + HELPED_AFTER
        self._pause = min(PAUSE_FACTOR * self._pause, LONGEST_PAUSE) if was_futile else FIRST_PAUSE
        self._paused_until = self._probes + self._pause

        is_relapse = domain in self._ban and self._probes < self._banned_until[domain] + LONGEST_BAN
        self._ban[domain] = min(2 * self._ban[domain], LONGEST_BAN) if is_relapse else FIRST_BAN
        self._banned_until[domain] = self._probes + self._ban[domain]

    def allows_offer(self, term: int) -> bool:
        """Return whether the leader of `term` may be replaced now."""
        return term == self._term or self._probes >= self._paused_until

    def is_banned(self, domain: str) -> bool:
        return self._probes < self._banned_until.get(domain, 0)
