"""A Raft server's present time-outs, which follow the speed of the cluster (an addition to Raft).

Each time-out has its configured value, or covers what it waits for has lately taken, if that is longer (`consensus.patience`).
The echoes of a server's pulses (`consensus.raft.pulses`) give the two measurements:

round trip  to the quickest quorum, or to the leader if that is longer. It includes queues on the links, and waits for a CPU.
sync time   of the disks of the quickest quorum. A write that is still in progress counts with the time that it has taken so far.

A quorum decides, because one slow or dead node must be replaced and not be waited for. And the disks never stretch the election
time-out, because signs of life do not wait for them. So a dead leader is noticed as soon with slow disks as with quick ones.
"""

from __future__ import annotations

from typing import Final

from consensus import quorum
from consensus.core import NEVER, NodeId
from consensus.patience import Patience
from consensus.raft.membership import Membership
from consensus.raft.timing import Timing

BALLOT_SYNCS: Final = 2
"""An answer to a vote request can wait for this many syncs: the one in progress, and its own."""
STALL_SYNCS: Final = 4
"""A disk has stalled if a write takes this many times as long as at a quorum. Beginning a new segment takes several syncs."""
FRESH_TICKS: Final = 4
"""A peer's measurement counts for this many ticks. Without a newer one, the peer may have failed."""


class _Peer:
    """The measurements of one peer. Times are in microseconds."""

    __slots__ = ("echo_tick", "echoed", "link_needs", "sync_time", "usual_round_trip")

    def __init__(self) -> None:
        self.usual_round_trip = 0
        self.link_needs = 0
        """The election time-out that its latest echoes call for."""
        self.sync_time = 0
        self.echo_tick = -FRESH_TICKS
        """The tick after which its latest echo has arrived."""
        self.echoed = -NEVER
        """When the newest pulse that it has echoed was sent."""


class Timeouts:
    """The time-outs of one server, in microseconds. They change only in `tick`."""

    __slots__ = ("_ballot", "_election", "_peers", "_stall", "_ticks", "ballot", "election", "stall", "sync_time", "timing")

    def __init__(self, timing: Timing) -> None:
        self.timing = timing
        self.election = timing.election
        """For what needs only the links, such as a heartbeat or a pre-vote. See `Timing.election`."""
        self.ballot = timing.election
        """For what also needs a write at the peer, such as a vote or an acknowledgement."""
        self.stall = timing.stall
        """For a write to this server's disk. See `Timing.stall`."""
        self.sync_time = 0
        """The latest sync time of a quorum; 0 if no quorum is heard."""
        self._election = Patience(timing.election, timing.longest)
        self._ballot = Patience(timing.election, timing.longest)
        self._stall = Patience(timing.stall, timing.longest)
        self._peers: dict[NodeId, _Peer] = {}
        self._ticks = 0

    def on_echo(self, sender: NodeId, sent_at: int, sync_time: int, now: int) -> None:
        """Note how long the echo of a pulse has taken, and what it reports of the peer's disk."""
        peer = self._peers.get(sender)
        if peer is None or sent_at > now:  # the pulse may be from before a restart, and so from another clock
            return
        if sent_at <= peer.echoed:
            return  # a late copy says nothing about the link, because the same or a newer echo has come sooner
        peer.echoed = sent_at
        round_trip = now - sent_at
        if peer.usual_round_trip == 0:
            peer.usual_round_trip = round_trip
        # As in TCP (RFC 6298), a steady delay needs only a small margin. A sudden one counts twice, as the next may be longer.
        surprise = max(round_trip - peer.usual_round_trip, 0)
        needs = round_trip + round_trip // 5 + surprise
        peer.usual_round_trip += (round_trip - peer.usual_round_trip) // 8
        is_first_since_tick = peer.echo_tick != self._ticks
        if is_first_since_tick or needs > peer.link_needs:
            peer.link_needs = needs
        peer.sync_time, peer.echo_tick = sync_time, self._ticks

    def tick(self, node: NodeId, members: Membership, leader: NodeId | None, own_sync_time: int, now: int) -> None:
        """Update the time-outs of the server `node`. Called with each of its pulses."""
        self._peers = {name: self._peers.get(name) or _Peer() for name in members.voters if name != node}
        heard = {name: peer for name, peer in self._peers.items() if peer.echo_tick > self._ticks - FRESH_TICKS}
        links = {name: peer.link_needs for name, peer in heard.items()}
        disks = {name: peer.sync_time for name, peer in heard.items()}
        links[node], disks[node] = 0, own_sync_time
        self._ticks += 1

        # Only a leader's links carry entries, so a follower's other links say little about when a heartbeat comes.
        links_need = max(_of_quickest_quorum(members, links), links.get(leader or node, 0))
        self.sync_time = _of_quickest_quorum(members, disks)
        self._election.needed(links_need, now)
        self._ballot.needed(links_need + BALLOT_SYNCS * self.sync_time, now)
        self._stall.needed(STALL_SYNCS * self.sync_time, now)
        self.election, self.ballot, self.stall = self._election.timeout, self._ballot.timeout, self._stall.timeout


def _of_quickest_quorum(members: Membership, times: dict[NodeId, int]) -> int:
    """Return the shortest time that holds for a whole quorum, or 0 if the voters in `times` are no quorum."""
    # `reached_by_quorum` finds the highest value that a quorum has reached, so the times are negated.
    negated = {voter: -times.get(voter, NEVER) for voter in members.voters}
    time = -quorum.reached_by_quorum(members.quorums, negated)
    return 0 if time == NEVER else time
