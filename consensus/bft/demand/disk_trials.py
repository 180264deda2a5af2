"""While the chain rests, nothing would show that a member's disk hangs or has become slow. So the member writes a short record
once a second, and its probes report how long that takes (`health`)."""

from typing import Final

from consensus.bft.storage.ledger import Ledger
from consensus.bft.tuning.health import Health
from consensus.core import Out

INTERVAL_US: Final = 1_000_000
"""Short enough for a node to report within five seconds that no write can succeed. A trial has 73 bytes in the journal."""


class DiskTrials:
    """See the module docstring. Times in microseconds."""

    def __init__(self, ledger: Ledger, health: Health) -> None:
        self._journal = ledger.journal
        self._timing = ledger.timing
        self._health = health
        self._ticket = 0
        """The latest write that was measured."""
        self._latest_time = 0
        self._usual_time = 0
        """The shorter time of the last two writes, because a healthy disk also stalls now and then."""
        self._due_at = 0

    def update(self, rests: bool, now: int, out: Out) -> None:
        """Measure the latest write, and begin a trial if one is due. `rests`: whether this member does."""
        journal = self._journal
        is_idle = journal.durable == journal.ticket
        if is_idle and journal.ticket != self._ticket:
            self._measure(now)

        self._health.idle_write_time = self._usual_time if rests else 0
        if rests and is_idle and now >= self._due_at:
            journal.repeat_commit(out, now)

    def _measure(self, now: int) -> None:
        before, latest = self._latest_time, self._journal.latest_write_time(since=0)
        self._ticket, self._latest_time, self._usual_time = self._journal.ticket, latest, min(before, latest)

        if latest > 2 * before + self._timing.margin:
            self._due_at = now + self._timing.idle  # find out soon whether the disk stays slow
        else:
            self._due_at = now + max(INTERVAL_US, self._timing.idle)
