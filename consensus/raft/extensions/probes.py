"""Measures a server's links, because plain Raft knows only whether a peer answers, and not how quickly.

Every server sends each voter a *probe* several times a second, and gets an echo at once. Both travel with the entries, and
through the same main loop. So a round trip grows with whatever would delay a write: a late, narrow or lossy link, or a process
that waits for its CPU. `slow_leader` sends the probes, and both it and `adaptive_timeouts` use the measurements.

When links suddenly become slow, the first echo takes a whole round trip. The peers' own probes show it in half the time, because
they arrive further apart than they were sent. The difference is the link's *lateness*. It needs no common clock.

The *distance* of a link is the shortest round trip that it has had. It belongs to the link and not to a quorum, so it outlasts a
change of the members. Both ends remember it, so it also outlasts a restart of one of them.
"""

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from consensus.core import NEVER, NodeId
from consensus.raft.records import Stamp
from consensus.wire import register

WINDOW: Final = 8
"""A measurement is recent for this many probes."""
FRESH_PROBES: Final = 4
"""A peer that has answered none of this many probes may have failed, so the time-outs no longer follow it."""
SILENT_PROBES: Final = 12
"""What has not been measured again after this many probes is forgotten. A silent peer has failed, and is not slow."""
SURPRISE_FACTOR: Final = 3
"""A sudden delay is added this many times more. If a retransmission is lost too, a link stands still three times as long."""
LONGEST_SURPRISE_US: Final = 240_000
"""But no more than this is added, which covers one retransmission. A leader outlasts a longer delay by `resumption`, and a larger
margin would only delay the failover if it has lost power meanwhile."""
DISTANCE_US: Final = 24 * 3600 * 1_000_000
"""A longer round trip that has lasted for this long counts as distance. The network may have been rebuilt."""


@register(16, added={"stamps": 11})
@dataclass(slots=True)
class Pulse:
    """A probe. It asks another voter for an `Echo`, and tells it what the sender has measured and concluded. Times are in
    microseconds. Scripts and traces know the class by this name."""

    term: int
    sent_at: int
    peers: list[str]
    round_trips: list[int]
    """The latest round trip to each of `peers`."""
    sync: int
    """How long a write to the sender's disk takes at present, or 0 if it writes nothing."""
    busy: int
    pace: int
    """This field and the one before are those of `consensus.core.WeighsLoad`."""
    slow: list[str]
    """The voters that the sender calls slow."""
    replaces: str
    """The leader of `term`, if the sender offers to take over from it. Otherwise empty."""
    padding: bytes
    """See `consensus.raft.extensions.slow_leader.bandwidth_probe`."""
    distances: list[int] = field(default_factory=list)
    """The shortest round trip that the link to each of `peers` has had."""
    received_bytes: int = 0
    """The most that the sender has lately received from a leader between two probes."""
    stamps: list[Stamp] = field(default_factory=list, repr=False)
    """What the sender remembers of the others' disks (`consensus.raft.extensions.stamps`)."""


@register(17, added={"stamp": 11})
@dataclass(slots=True)
class Echo:
    """The answer to the `Pulse` that was sent at `sent_at`, by the receiver's clock."""

    sent_at: int
    sync: int = 0
    """How long the sender's latest write has taken, or the one in progress so far."""
    stamp: Stamp | None = field(default=None, repr=False)
    """How far the sender's disk has got. It has found nothing against that disk in the probe's stamps."""


class Link:
    """The round trips to one peer. Times are in microseconds."""

    __slots__ = (
        "_distance_at",
        "_echoed",
        "_longest",
        "_probe_arrived_at",
        "_probe_sent_at",
        "_round_trips",
        "_sent_since_probe",
        "_unanswered",
        "distance",
        "lateness",
        "peer_sync_time",
    )

    def __init__(self) -> None:
        self._round_trips: deque[int] = deque(maxlen=WINDOW)
        self._unanswered = 0
        self._echoed = -NEVER  # when the newest probe was sent that the peer has answered
        self._longest = 0  # of the latest round trips that ended between the same two probes
        self._probe_sent_at = NEVER  # of the peer's latest probe, by the peer's clock
        self._probe_arrived_at = 0
        self._sent_since_probe = FRESH_PROBES
        self.lateness = 0
        """By how much the way from the peer has become longer."""
        self.peer_sync_time = 0
        self.distance = NEVER
        self._distance_at = 0

    @property
    def answers(self) -> bool:
        """Whether echoes arrive, however late."""
        return bool(self._round_trips)

    @property
    def is_fresh(self) -> bool:
        return self.answers and self._unanswered < FRESH_PROBES

    @property
    def gets_probes(self) -> bool:
        """Whether the peer's own probes arrive, so that `lateness` is up to date."""
        return self._sent_since_probe < FRESH_PROBES

    def sent(self) -> None:
        self._sent_since_probe += 1
        self._unanswered += 1
        if self._unanswered >= SILENT_PROBES:
            self._round_trips.clear()

    def probed(self, sent_at: int, now: int) -> None:
        """Note that a probe of the peer has arrived, which it has sent at `sent_at` by its own clock."""
        # Otherwise it is the first probe, a late copy, or from a peer that has started again with another clock.
        if sent_at > self._probe_sent_at:
            growth = (now - self._probe_arrived_at) - (sent_at - self._probe_sent_at)
            self.lateness = max(self.lateness + growth, 0)
        self._probe_sent_at, self._probe_arrived_at, self._sent_since_probe = sent_at, now, 0

    def echoed(self, echo: Echo, now: int) -> None:
        if echo.sent_at <= self._echoed:
            return  # a late copy says nothing about the link, because the same or a newer echo has come sooner

        round_trip = now - echo.sent_at
        # After a lost packet, several echoes arrive together, and only the first shows how long the link has stood still.
        self._longest = round_trip if self._unanswered else max(self._longest, round_trip)
        self._echoed, self._unanswered, self.peer_sync_time = echo.sent_at, 0, echo.sync
        self._round_trips.append(round_trip)
        self.lateness = min(self.lateness, round_trip // 2)  # or the drift between the two clocks would add up

        self.distance = round_trip if now - self._distance_at > DISTANCE_US else min(self.distance, round_trip)
        if 2 * round_trip <= 3 * self.distance:  # the record itself is seldom reached again
            self._distance_at = now

    def inherit_distance(self, probe: Pulse, ways: Mapping[NodeId, int], now: int) -> None:
        """Learn from the peer's probe how quick this link was before a restart. If the link is new, it is no longer than a detour
        over another voter. `ways`: voter -> its distance from this server, which is 0 for this server itself."""
        for voter, distance in zip(probe.peers, probe.distances, strict=False):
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
        sudden one a larger margin."""
        surprise = max(self._longest - self.shortest(), 0)
        return with_margin(self._longest) + min(SURPRISE_FACTOR * surprise, LONGEST_SURPRISE_US)


def with_margin(round_trip: int) -> int:
    """Return how long to wait for a round trip that is steady."""
    return round_trip + round_trip // 5
