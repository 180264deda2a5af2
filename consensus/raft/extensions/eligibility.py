"""Keeps the leadership away from a server that should not have it.

In the paper, every voter is as good a leader as any other. But a real one may be shutting down, run on battery power, or be a
witness, which has no state machine. Such a server still votes and stores the log.
"""

from typing import Final

from consensus.raft.extensions.disk_space import DiskSpace
from consensus.raft.extensions.disk_speed import DiskSpeed
from consensus.raft.persistent import PersistentState
from consensus.raft.timing import Timeouts

HOLD_BACK_TIMEOUTS: Final = 20
"""A leader that has made way for another server asks for no votes for this many vote time-outs. That must be long, because
servers that cannot commit either may be elected first, and make way in turn."""


class Eligibility:
    """Whether, and how much, a server wants to lead."""

    __slots__ = ("_disk_space", "_disk_speed", "_state", "_timeouts", "made_way_at", "own_priority", "priority", "resigned")

    def __init__(self, state: PersistentState, timeouts: Timeouts, disk_space: DiskSpace, disk_speed: DiskSpeed) -> None:
        self._state = state
        self._timeouts = timeouts
        self._disk_space = disk_space
        self._disk_speed = disk_speed
        self.resigned = False
        """Whether this server must not ask for votes. A witness has resigned for good."""
        self.own_priority = 1
        """The configured priority as a leader, or 0 while the server runs on battery power."""
        self.priority = 1
        """The priority that the leader is told. It is 0 while the server has resigned, so that it is not asked to take over."""
        self.made_way_at: int | None = None
        """When this server last stepped down so that another one could be elected."""

    def set_priority(self, priority: int) -> None:
        self.own_priority = priority
        self.priority = 0 if self.resigned else priority

    def set_resigned(self, resigned: bool) -> None:
        self.resigned = resigned
        self.set_priority(self.own_priority)

    def holds_back(self, now: int) -> bool:
        """Return whether this server must not campaign when its election timer expires."""
        if self.resigned:
            return True
        return self.made_way_at is not None and now - self.made_way_at < HOLD_BACK_TIMEOUTS * self._timeouts.vote

    def can_take_over(self, now: int) -> bool:
        """Return whether this server may replace a leader that has not failed."""
        if self.priority == 0:
            return False
        if self._disk_space.full or self._disk_speed.is_stalled(now):
            return False
        return self._state.vote_durable and self._state.may_lead()
