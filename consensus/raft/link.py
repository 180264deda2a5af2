"""What a Raft server has measured of its link to one peer, from the echoes of its pulses (`consensus.raft.pulses`). The rule
against slow leaders and the time-outs both use it.

The *distance* of a link is the shortest round trip that it has had. It belongs to the link and not to a quorum, so it outlasts a
change of the members. Both ends remember it, so it also outlasts a restart of one of them.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from typing import Final

from consensus.core import NEVER, NodeId
from consensus.raft.messages import Echo, Pulse

WINDOW: Final = 8
"""A measurement is recent for this many pulses."""
FRESH_PULSES: Final = 4
"""A peer that has answered none of this many pulses may have failed, so the time-outs no longer follow it."""
SILENT_PULSES: Final = 12
"""What has not been measured again after this many pulses is forgotten. A silent peer has failed, and is not slow."""
SURPRISE_FACTOR: Final = 3
"""A sudden delay is added this many times more. If a retransmission is lost too, a link stands still three times as long."""
DISTANCE_US: Final = 24 * 3600 * 1_000_000
"""A longer round trip that has lasted for this long counts as distance. The network may have been rebuilt."""


class Link:
    """The round trips to one peer. Times are in microseconds."""

    __slots__ = ("_distance_at", "_echoed", "_longest", "_round_trips", "_unanswered", "distance", "peer_sync_time")

    def __init__(self) -> None:
        self._round_trips: deque[int] = deque(maxlen=WINDOW)
        self._unanswered = 0
        self._echoed = -NEVER  # when the newest pulse was sent that the peer has answered
        self._longest = 0  # of the latest round trips that ended between the same two pulses
        self.peer_sync_time = 0
        self.distance = NEVER
        self._distance_at = 0

    @property
    def answers(self) -> bool:
        """Whether echoes arrive, however late."""
        return bool(self._round_trips)

    @property
    def is_fresh(self) -> bool:
        return self.answers and self._unanswered < FRESH_PULSES

    def sent(self) -> None:
        self._unanswered += 1
        if self._unanswered >= SILENT_PULSES:
            self._round_trips.clear()

    def echoed(self, echo: Echo, now: int) -> None:
        if echo.sent_at <= self._echoed:
            return  # a late copy says nothing about the link, because the same or a newer echo has come sooner
        round_trip = now - echo.sent_at
        # After a lost packet, several echoes arrive together, and only the first shows how long the link has stood still.
        self._longest = round_trip if self._unanswered else max(self._longest, round_trip)
        self._echoed, self._unanswered, self.peer_sync_time = echo.sent_at, 0, echo.sync
        self._round_trips.append(round_trip)
        self.distance = round_trip if now - self._distance_at > DISTANCE_US else min(self.distance, round_trip)
        if 2 * round_trip <= 3 * self.distance:  # the record itself is seldom reached again
            self._distance_at = now

    def inherit_distance(self, pulse: Pulse, ways: Mapping[NodeId, int], now: int) -> None:
        """Learn from the peer's pulse how quick this link was before a restart. If the link is new, it is no longer than a detour
        over another voter. `ways`: voter -> its distance from this server, which is 0 for this server itself."""
        for voter, distance in zip(pulse.peers, pulse.distances, strict=False):
            if ways.get(voter, NEVER) + distance < self.distance:
                self.distance, self._distance_at = ways[voter] + distance, now

    def shortest(self) -> int:
        """Return the shortest of the recent round trips, or NEVER if none is known."""
        return min(self._round_trips, default=NEVER)

    def latest(self) -> int:
        """Return the longer one of the last two round trips. The peers measure at different moments, so with only one, a quorum
        would hardly ever agree on a node that stalls often and briefly."""
        return max(list(self._round_trips)[-2:], default=NEVER)

    def longest_expected(self) -> int:
        """Return how long the next round trip may take. As in TCP (RFC 6298), a steady delay needs only a small margin, and a
        sudden one a large margin."""
        surprise = max(self._longest - self.shortest(), 0)
        return self._longest + self._longest // 5 + SURPRISE_FACTOR * surprise
