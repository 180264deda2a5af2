"""Stretches the time-outs while the whole cluster is slow. With fixed ones, it would hold elections without end.

Each time-out has its configured value, unless what it waits for takes longer at present (`consensus.patience`). A server's probes
(`consensus.raft.extensions.probes`) give the two measurements:

round trip  to the quickest quorum, or to the leader if that is longer. It includes queues on the links, and waits for a CPU.
sync time   of the disks of the quickest quorum. A write that is still in progress counts with the time that it has taken so far.

A quorum decides, because one slow or dead node must be replaced and not be waited for. And the disks never stretch the election
time-out, because signs of life do not wait for them. So a dead leader is noticed as soon with slow disks as with quick ones.

In a slow cluster an election lasts far longer than the time after which the others would begin their own. So whoever takes part
in one waits for it (`Timeouts.vote`), and of two servers that ask for pre-votes at the same time, one yields.
"""

from collections.abc import Mapping
from typing import Final

from consensus import quorum
from consensus.core import NEVER, NodeId, Out
from consensus.marks import sometimes
from consensus.patience import Patience
from consensus.raft.election import FOLLOWER, PRECANDIDATE, Election
from consensus.raft.extensions.probes import Link, with_margin
from consensus.raft.membership import Membership
from consensus.raft.messages import PreVote
from consensus.raft.persistent import PersistentState

VOTE_SYNCS: Final = 2
"""An answer to a vote request can wait for this many syncs: the one in progress, and its own."""
STALL_SYNCS: Final = 4
"""A disk has stalled if a write takes this many times as long as at a quorum. Beginning a new segment takes several syncs."""


class AdaptiveTimeouts:
    """Sets a server's `Timeouts`, and adapts its election timer to them. Times are in microseconds."""

    __slots__ = (
        "_election",
        "_for_election",
        "_for_stall",
        "_for_vote",
        "_state",
        "_timeouts",
        "_yielded_term",
        "added_round_trip",
        "sync_time",
    )

    def __init__(self, state: PersistentState, election: Election) -> None:
        self._state = state
        self._election = election
        self._timeouts = election.timeouts
        timing = election.timeouts.timing
        self._for_election = Patience(timing.election, timing.longest)
        self._for_vote = Patience(timing.election, timing.longest)
        self._for_stall = Patience(timing.stall, timing.longest)
        self._yielded_term = 0  # the latest term in which this server has let another one go first
        self.sync_time = 0
        """The sync time of a quorum, or 0 if no quorum is heard."""
        self.added_round_trip = 0
        """What late links add to the round trip, according to the peers' probes. They show it sooner than the echoes."""

    def update(self, links: Mapping[NodeId, Link], own_sync_time: int, now: int) -> None:
        """Called with each round of probes, and whenever a peer's probe arrives very late."""
        timeouts, node, members = self._timeouts, self._state.node, self._state.log.membership
        election_before, vote_before = timeouts.election, timeouts.vote

        fresh = {name: link for name, link in links.items() if link.is_fresh}
        round_trips = {name: link.shortest() for name, link in fresh.items()} | {node: 0}
        syncs = {name: link.peer_sync_time for name, link in fresh.items()} | {node: own_sync_time}
        timeouts.round_trip = _of_quickest_quorum(members, round_trips)
        self.sync_time = _of_quickest_quorum(members, syncs)

        echoes_need = self._longest_wait({name: link.longest_expected() for name, link in fresh.items()})
        # The way to a peer has probably become as much longer as the way back.
        self.added_round_trip = self._longest_wait({name: 2 * link.lateness for name, link in links.items() if link.gets_probes})
        links_need = max(echoes_need, with_margin(self.added_round_trip))

        # Only echoes can show that a trouble is over. If they are missing, they may be waiting behind a backlog.
        is_exact = quorum.is_quorum(members.quorums, [node, *fresh])
        self._for_election.measured(links_need, now, is_exact=is_exact)
        self._for_vote.measured(links_need + VOTE_SYNCS * self.sync_time, now, is_exact=is_exact)
        # It takes a round trip to learn that the other disks have become slow, too.
        self._for_stall.measured(links_need + STALL_SYNCS * self.sync_time, now, is_exact=is_exact)
        timeouts.election = self._for_election.timeout
        timeouts.vote = self._for_vote.timeout
        timeouts.stall = self._for_stall.timeout

        if not self._state.conflict_index:
            self._rescale_timer(election_before, vote_before, now)

    def _longest_wait(self, waits: Mapping[NodeId, int]) -> int:
        """Return the wait for the quickest quorum, or for the leader if that is longer. `waits`: those for the peers."""
        to_quorum = _of_quickest_quorum(self._state.log.membership, {**waits, self._state.node: 0})
        # Only a leader's links carry entries, so a follower's other links say little about when a heartbeat comes.
        to_leader = waits.get(self._election.leader or "", 0)
        return max(to_quorum, to_leader)

    def _rescale_timer(self, election_before: int, vote_before: int, now: int) -> None:
        """Adapt the running election timer to the new time-outs. It must shrink, so that it does not outlast a trouble. And it
        must grow, because after a start, the first election is already under way when the probes show how slow the cluster is."""
        election = self._election
        wait_us = election.deadline - election.waits_since
        if election.awaits_writes:
            wait_us -= vote_before - election_before

        election.deadline = election.waits_since + wait_us * self._timeouts.election // election_before
        if election.awaits_writes:
            election.allow_for_writes()
        election.deadline = max(election.deadline, now + 1)

    def on_pre_vote_granted(self, rival: NodeId, message: PreVote, now: int, out: Out) -> None:
        """In a slow cluster, leave the next election to a server that has just got this one's pre-vote. Its vote request is a
        round trip and a sync away, and a second candidate in that time would split the votes."""
        election = self._election
        if self._timeouts.vote == self._timeouts.timing.election:
            return
        if message.term <= self._yielded_term:
            return  # a rival that reaches no majority must not keep this server from trying for ever

        if election.role == PRECANDIDATE:
            if (self._state.position, self._state.node) > ((message.last_term, message.last_index), rival):
                return  # the rival yields, because it makes the same comparison
            election.role = FOLLOWER
            out.changed = True

        sometimes("a server leaves a slow election to a rival")
        self._yielded_term = message.term
        election.reset_for_election(now)


def _of_quickest_quorum(members: Membership, times: Mapping[NodeId, int]) -> int:
    time = quorum.time_of_quickest(members.quorums, times)
    return 0 if time == NEVER else time
