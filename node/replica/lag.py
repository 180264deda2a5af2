"""Finds the voters that a leader hears, but that could not soon help it to commit.

If such a voter were needed for a quorum, writes would stop until it has caught up. So the leader measures how long that takes, in
laps like the rounds in which a new server catches up (Raft thesis, 4.2.1). In each *lap*, a voter must get onto its disk what was
committed when the lap began. Then its next lap begins. A voter is *behind* from when a lap takes too long, until it finishes one
in half that time or has all that is committed.

A voter that receives less than the load needs longer for each lap than for the one before, so its lag is several laps long before
one of them is too long. Therefore a slow lap is also judged by its pace: how long would the voter need for all that it lacks now?

A number of entries would be no measure: an import commits thousands in the time in which a narrow link carries one. And a lap
ends at a committed entry, which a quorum has, so nobody is behind in a cluster that is slow as a whole.

For the same reason, laps cannot find a voter that every quorum needs: nothing is committed without it. So if the writes have
stopped, the voters that lack the first uncommitted entry are behind, too.
"""

from dataclasses import dataclass, replace
from typing import Final

from consensus.core import CoreView, NodeId

LOOK_US: Final = 250_000
LAP_US: Final = 1_500_000
"""A lap may take this long in a quick cluster. That is more than the hiccups of a healthy machine under full load."""
PACE_US: Final = LAP_US // 2
"""A lap that has taken this long shows the voter's pace. In a shorter one, the voter may have waited for entries."""
PACE_ROUND_TRIPS: Final = 3
"""It must also have taken this many of the present round trips, because the voter may just have become distant."""
LAP_ROUND_TRIPS: Final = 8
"""Or this many round trips, if that is longer. When a burst begins, the window of a distant voter needs them to open."""
LONGEST_LAP_US: Final = 5_000_000
"""No round trip excuses more. That would not be soon, and the queue of a very narrow link can pass for a distance."""
LAP_SYNCS: Final = 2
"""This many syncs of the quickest quorum are added: the one that is under way, and the next."""
STOPPED_US: Final = 4_000_000
"""The writes have stopped if an entry has waited this long to be committed next. No sync time excuses more, because that of the
quickest quorum keeps growing while a disk that it needs hangs."""


@dataclass(slots=True, frozen=True, kw_only=True)
class _Lap:
    began_at: int
    start_index: int
    """Up to which entry the voter had the log on its disk when the lap began."""
    goal_index: int
    round_trip_us: int
    """The round trip to the voter when the lap began."""
    distance_us: int
    """The round trip to the voter, without the time in a queue."""
    is_behind: bool | None
    """None: it is too early to tell."""


class LagWatch:
    """What a leader has found out about the voters in its term, including itself."""

    def __init__(self) -> None:
        self.due = 0
        """From when on `look` should be called."""
        self._term = 0
        self._laps: dict[NodeId, _Lap] = {}
        self._awaited_index: int | None = None  # the first uncommitted entry, if there is one
        self._awaited_since = 0

    def look(self, view: CoreView, now: int) -> dict[NodeId, bool | None]:
        """Return voter -> whether it is behind, or None if it is too early to tell. Empty on a node that does not lead."""
        self.due = now + LOOK_US
        before = self._laps if view.term == self._term else {}
        self._term, self._laps = view.term, {}
        if view.role != "leader" or not view.match_index:
            return {}

        for group in view.quorums or (view.members,):
            for voter in group:
                lap = before.get(voter) or _first_lap(view, voter, now)
                self._laps[voter] = _present_lap(lap, view, voter, now)

        awaited_index = view.commit_index + 1 if view.last_index > view.commit_index else None
        if awaited_index != self._awaited_index or not before:
            self._awaited_index, self._awaited_since = awaited_index, now
        unable = set(view.full)
        if awaited_index is not None and now - self._awaited_since > STOPPED_US:
            unable.update(voter for voter in self._laps if _stored_index(view, voter) < awaited_index)
        return {voter: voter in unable or lap.is_behind for voter, lap in self._laps.items()}


def _stored_index(view: CoreView, voter: NodeId) -> int:
    return view.durable_index if voter == view.node else view.match_index.get(voter, 0)


def _first_lap(view: CoreView, voter: NodeId, now: int) -> _Lap:
    # A new leader may not know yet how much of its log is committed, so this lap goes to the end of the log.
    round_trip_us = view.round_trips.get(voter, 0)
    return _Lap(
        began_at=now,
        start_index=0,
        goal_index=view.last_index,
        round_trip_us=round_trip_us,
        distance_us=round_trip_us,
        is_behind=None,
    )


def _with_delays(quick_us: int, lap: _Lap, view: CoreView) -> int:
    """Return what a time that suits a quick cluster should be with this voter's distance and the present disks."""
    return min(max(quick_us, LAP_ROUND_TRIPS * lap.distance_us), LONGEST_LAP_US) + LAP_SYNCS * view.sync_time


def _present_lap(lap: _Lap, view: CoreView, voter: NodeId, now: int) -> _Lap:
    """Return `lap` with the present verdict, or the next lap if the voter has finished this one."""
    stored_index = _stored_index(view, voter)
    lacks_committed = stored_index < view.commit_index
    took_us = now - lap.began_at
    allowed_us = _with_delays(LAP_US, lap, view)
    round_trip_us = view.round_trips.get(voter, 0)

    # The first lap began at no known entry, so it shows no pace.
    gained, lacking = stored_index - lap.start_index, view.commit_index - stored_index
    loses_ground = lap.start_index > 0 and 0 < gained < lacking
    needed_us = took_us
    if loses_ground and took_us > _with_delays(max(PACE_US, PACE_ROUND_TRIPS * round_trip_us), lap, view):
        needed_us = took_us * lacking // gained

    if stored_index < lap.goal_index:
        has_lost_entries = stored_index < lap.start_index
        if has_lost_entries or needed_us > allowed_us:
            return replace(lap, is_behind=lacks_committed)
        return lap

    # The queue of a narrow link lengthens the round trips, too. They show a distance only while the voter keeps up with them.
    distance_us = min(round_trip_us, lap.round_trip_us)
    if took_us > 2 * distance_us + LOOK_US:
        distance_us = min(distance_us, lap.distance_us)
    was_late = needed_us > (allowed_us // 2 if lap.is_behind else allowed_us)
    is_behind: bool | None = was_late and lacks_committed
    if lap.start_index == 0 and lacks_committed and not was_late:
        is_behind = None  # the first lap had no load to carry, because an election stops the writes
    if lap.is_behind is not False and loses_ground and not was_late:
        is_behind = lap.is_behind  # a short lap proves nothing if the next one is longer
    return _Lap(
        began_at=now,
        start_index=stored_index,
        goal_index=view.commit_index,
        round_trip_us=round_trip_us,
        distance_us=distance_us,
        is_behind=is_behind,
    )
