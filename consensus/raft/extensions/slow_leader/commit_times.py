"""Estimates how long each voter would take to commit a write if it led.

A probe carries what its sender has measured, so each voter knows the round trips of all links and the sync times of all disks.
"""

from collections.abc import Mapping

from consensus import quorum
from consensus.core import NEVER, NodeId
from consensus.raft.extensions.commit_domains import Domains
from consensus.raft.extensions.probes import Pulse
from consensus.raft.membership import Membership


class CommitTimes:
    """What follows from the latest probes of the voters. A time is NEVER if the server is not known to reach a quorum."""

    __slots__ = ("_domains", "_membership", "_probes", "_round_trips")

    def __init__(self, probes: Mapping[NodeId, Pulse], membership: Membership, domains: Domains) -> None:
        self._probes = probes
        self._membership = membership
        self._domains = domains
        self._round_trips: dict[NodeId, dict[NodeId, int]] = {node: {} for node in probes}
        for node, probe in probes.items():
            for peer, measured in zip(probe.peers, probe.round_trips, strict=False):
                if peer in probes:
                    # The worse view of a link counts. A process that is often stopped sends probes only while it runs, so it
                    # measures short round trips itself.
                    longest = max(measured, self._round_trips[node].get(peer, 0))
                    self._round_trips[node][peer] = self._round_trips[peer][node] = longest

    def commit_time(self, node: NodeId) -> int:
        """Return how long a write would take if `node` led: until it is on the disks of a quorum, and on the leader's own."""
        own_sync = self._probes[node].sync
        acknowledged = {peer: took + self._probes[peer].sync for peer, took in self._round_trips[node].items()}
        return max(own_sync, self.quorum_time(node, acknowledged))

    def distance(self, node: NodeId) -> int:
        """Return the round trip from `node` to a quorum if its links were as quick as they have ever been."""
        distances = {
            peer: min(took, self._reported_distance(node, peer), self._reported_distance(peer, node))
            for peer, took in self._round_trips[node].items()
        }
        return self.quorum_time(node, distances)

    def quorum_time(self, node: NodeId, answers: Mapping[NodeId, int]) -> int:
        """Return when `node` has enough answers for a commit. `answers`: peer -> when it answers."""
        # The functions of `quorum` find the highest value that a quorum has reached, so the times are negated.
        negated = {voter: 0 if voter == node else -answers.get(voter, NEVER) for voter in self._membership.voters}
        reached = quorum.reached_by_quorum(self._membership.quorums, negated)
        # A quorum may depend on the one link to a voter with several votes, and stragglers on one link show no sick node.
        reached = max(reached, quorum.reached_by_majority(list(negated.values())))
        if self._domains.needed > 1:
            reached = min(reached, quorum.reached_in_domains(negated, self._domains.of, self._domains.needed))
        return -reached

    def _reported_distance(self, node: NodeId, peer: NodeId) -> int:
        probe = self._probes[node]
        return dict(zip(probe.peers, probe.distances, strict=False)).get(peer, NEVER)
