"""Estimates how long each voter would take to commit a write if it led (an addition to Raft).

Every voter sends every other one a `Pulse` several times a second, and gets an `Echo` at once. Both travel with the entries, and
through the same main loop. So a round trip grows with whatever would delay a write: a late, narrow or lossy link, or a process
that waits for its CPU. A pulse also carries what its sender has measured, so each voter knows all links and all disks.

`consensus.raft.health` draws the conclusions.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from consensus import quorum
from consensus.core import NEVER, NodeId
from consensus.raft.membership import Membership
from consensus.raft.messages import Pulse
from consensus.raft.reach import Domains

WINDOW: Final = 8
"""A figure is made from the samples of this many pulses."""
OUTLIERS: Final = 2
"""This many of the highest samples are ignored, because a healthy machine also stalls now and then."""
SILENT_PULSES: Final = 12
"""What has not been measured again after this many pulses is forgotten. A silent peer has failed, and is not slow."""


def typical(samples: list[int]) -> int:
    """Return the highest sample that is no outlier, or 0 if there are too few."""
    return sorted(samples)[-1 - OUTLIERS] if len(samples) > OUTLIERS else 0


def remember(samples: list[int], sample: int) -> None:
    """Append a sample, and drop those that have left the window."""
    samples.append(sample)
    del samples[:-WINDOW]


class Link:
    """The latest round trips to one peer. Times are in microseconds."""

    __slots__ = ("_round_trips", "_unanswered")

    def __init__(self) -> None:
        self._round_trips: dict[int, int] = {}
        """When a pulse was sent -> its round trip, or NEVER while its echo is missing."""
        self._unanswered = SILENT_PULSES

    @property
    def answers(self) -> bool:
        """Whether echoes arrive, however late."""
        return self._unanswered < SILENT_PULSES

    def sent(self, now: int) -> None:
        self._round_trips[now] = NEVER
        self._unanswered += 1
        if len(self._round_trips) > WINDOW:
            del self._round_trips[min(self._round_trips)]

    def echoed(self, sent_at: int, now: int) -> None:
        self._unanswered = 0
        if self._round_trips.get(sent_at) == NEVER:
            self._round_trips[sent_at] = now - sent_at

    def round_trip_of(self, sent_at: int) -> int:
        """Return the round trip of one pulse, or NEVER if it is not known."""
        return self._round_trips.get(sent_at, NEVER)

    def shortest(self) -> int:
        """Return the shortest of the latest round trips, or NEVER if none is known."""
        return min(self._round_trips.values(), default=NEVER)

    def typical(self, now: int) -> int:
        """Return the typical round trip. A missing echo counts with the time for which it has been awaited."""
        # But it counts as no quicker than those that have arrived, or a distant peer would seem near just after a start.
        shortest = self.shortest()
        least = 0 if shortest == NEVER else shortest
        samples = [max(least, min(took, now - sent_at)) for sent_at, took in self._round_trips.items()]
        return typical(samples) if len(samples) > OUTLIERS else max(samples, default=0)


class Estimates:
    """What follows from the latest pulses of the voters. A time is NEVER if the server is not known to reach a quorum."""

    __slots__ = ("_domains", "_membership", "_pulses", "_round_trips")

    def __init__(self, pulses: Mapping[NodeId, Pulse], membership: Membership, domains: Domains) -> None:
        self._pulses = pulses
        self._membership = membership
        self._domains = domains
        self._round_trips: dict[NodeId, dict[NodeId, int]] = {node: {} for node in pulses}
        for node, pulse in pulses.items():
            for peer, measured in zip(pulse.peers, pulse.round_trips, strict=False):
                if peer in pulses:
                    # The worse view of a link counts. A process that is often stopped sends pulses only while it runs, so it
                    # measures short round trips itself.
                    longest = max(measured, self._round_trips[node].get(peer, 0))
                    self._round_trips[node][peer] = self._round_trips[peer][node] = longest

    def commit_time(self, node: NodeId) -> int:
        """Return how long a write would take if `node` led: until it is on the disks of a quorum, and on the leader's own."""
        own_sync = self._pulses[node].sync
        acknowledged = {peer: took + self._pulses[peer].sync for peer, took in self._round_trips[node].items()}
        return max(own_sync, self.quorum_time(node, acknowledged))

    def distance(self, node: NodeId) -> int:
        """Return the round trip from `node` to a quorum."""
        return self.quorum_time(node, self._round_trips[node])

    def quorum_time(self, node: NodeId, answers: Mapping[NodeId, int]) -> int:
        """Return when `node` has enough answers for a commit. `answers`: peer -> when it answers."""
        # The functions of `quorum` find the highest value that a quorum has reached, so the times are negated.
        negated = {voter: 0 if voter == node else -answers.get(voter, NEVER) for voter in self._membership.voters}
        reached = quorum.reached_by_quorum(self._membership.quorums, negated)
        if self._domains.needed > 1:
            reached = min(reached, quorum.reached_in_domains(negated, self._domains.of, self._domains.needed))
        return -reached
