"""A Raft server's present time-outs, which follow the speed of the cluster (an addition to Raft).

Each time-out has its configured value, unless what it waits for takes longer (`consensus.patience`). The echoes of a server's
pulses (`consensus.raft.link`) give the two measurements:

round trip  to the quickest quorum, or to the leader if that is longer. It includes queues on the links, and waits for a CPU.
sync time   of the disks of the quickest quorum. A write that is still in progress counts with the time that it has taken so far.

A quorum decides, because one slow or dead node must be replaced and not be waited for. And the disks never stretch the election
time-out, because signs of life do not wait for them. So a dead leader is noticed as soon with slow disks as with quick ones.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from consensus import quorum
from consensus.core import NEVER, NodeId
from consensus.patience import Patience
from consensus.raft.link import Link
from consensus.raft.membership import Membership
from consensus.raft.timing import Timing

BALLOT_SYNCS: Final = 2
"""An answer to a vote request can wait for this many syncs: the one in progress, and its own."""
STALL_SYNCS: Final = 4
"""A disk has stalled if a write takes this many times as long as at a quorum. Beginning a new segment takes several syncs."""


class Timeouts:
    """The time-outs of one server, in microseconds. They change only in `tick`."""

    __slots__ = ("_ballot", "_election", "_stall", "ballot", "election", "round_trip", "silence", "stall", "sync_time", "timing")

    def __init__(self, timing: Timing) -> None:
        self.timing = timing
        self.election = timing.election
        """For what needs only the links, such as a heartbeat or a pre-vote. See `Timing.election`."""
        self.silence = timing.election
        """What `election` would be without any memory. A server makes others wait only for this long."""
        self.ballot = timing.election
        """For what also needs a write at the peer, such as a vote or an acknowledgement."""
        self.stall = timing.stall
        """For a write to this server's disk. See `Timing.stall`."""
        self.round_trip = 0
        self.sync_time = 0
        """The latest round trip to a quorum, and the sync time of a quorum. Both are 0 if no quorum is heard."""
        self._election = Patience(timing.election, timing.longest)
        self._ballot = Patience(timing.election, timing.longest)
        self._stall = Patience(timing.stall, timing.longest)

    def tick(
        self, node: NodeId, members: Membership, leader: NodeId | None, links: Mapping[NodeId, Link], own_sync_time: int, now: int
    ) -> None:
        """Update the time-outs of the server `node`. Called with each of its pulses. `links`: those whose echoes are fresh."""
        round_trips = {name: link.shortest() for name, link in links.items()} | {node: 0}
        waits = {name: link.longest_expected() for name, link in links.items()} | {node: 0}
        syncs = {name: link.peer_sync_time for name, link in links.items()} | {node: own_sync_time}
        self.round_trip = _of_quickest_quorum(members, round_trips)
        self.sync_time = _of_quickest_quorum(members, syncs)
        # Only a leader's links carry entries, so a follower's other links say little about when a heartbeat comes.
        links_need = max(_of_quickest_quorum(members, waits), waits.get(leader or node, 0))

        self._election.needed(links_need, now)
        self._ballot.needed(links_need + BALLOT_SYNCS * self.sync_time, now)
        self._stall.needed(STALL_SYNCS * self.sync_time, now)
        self.election, self.ballot, self.stall = self._election.timeout, self._ballot.timeout, self._stall.timeout
        self.silence = max(self.timing.election, min(links_need, self.election))


def _of_quickest_quorum(members: Membership, times: Mapping[NodeId, int]) -> int:
    time = quorum.time_of_quickest(members.quorums, times)
    return 0 if time == NEVER else time
