"""Notices that this server's disk is slow, or has stalled.

The paper's servers either work or have stopped. But heartbeats need no disk, so a server whose disk hangs looks healthy to its
peers, although it can neither vote nor store entries. So each server times its own writes.
"""

from consensus.raft.persistent import PersistentState
from consensus.raft.timing import Timeouts


class DiskSpeed:
    """How long the writes to a server's journal take. Times are in microseconds."""

    __slots__ = ("_finished_at", "_timeouts", "_took", "_writes")

    def __init__(self, state: PersistentState, timeouts: Timeouts) -> None:
        self._writes = state.unfinished_writes
        self._timeouts = timeouts
        self._finished_at = self._took = 0  # of the latest write that has finished

    def note_write_finished(self, now: int) -> None:
        """Note that the oldest write in progress has finished. Call it before `PersistentState.persisted`."""
        if self._writes:
            self._finished_at, self._took = now, now - self._writes[0].began_at

    def sync_time(self, since: int, now: int) -> int:
        """Return how long the latest write took if it finished after `since`, or the one in progress if that is longer."""
        finished = self._took if self._finished_at > since else 0
        return max(finished, now - self._writes[0].began_at) if self._writes else finished

    def is_slow_to_write(self, now: int, limit: int) -> bool:
        """Return whether a write is in progress, and it or the one before has taken longer than `limit`."""
        return bool(self._writes) and (self._took > limit or now - self._writes[0].began_at > limit)

    def is_stalled(self, now: int) -> bool:
        """Return whether a write is still not finished after `Timeouts.stall`."""
        return bool(self._writes) and now - self._writes[0].began_at > self._timeouts.stall
