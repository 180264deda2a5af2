"""Commits an entry only when it is on disks in several power domains (`Timing.commit_domains`).

A majority may share a building, and a fire would then destroy the only copies of a write. This rule can only delay a commit,
which still needs a majority, so it cannot make Raft unsafe. A leader that hears too few domains refuses writes, and looks for a
successor that hears more (`consensus.raft.extensions.leadership_transfer`).
"""

from collections.abc import Iterable, Mapping

from consensus import quorum
from consensus.core import NodeId, Refusal, RefusalCode
from consensus.marks import sometimes
from consensus.raft.leader import LeaderState
from consensus.raft.membership import Membership
from consensus.raft.persistent import PersistentState
from consensus.raft.timing import Timeouts


class Domains:
    """In which power domains the voters are, and in how many of them (`needed`) an entry must be on disk to be committed."""

    __slots__ = ("needed", "of")

    def __init__(self, membership: Membership, placement: Mapping[NodeId, str], wanted: int) -> None:
        """`placement`: server -> its power domain. It has precedence over the domain in the log."""
        members = {member.name: member for member in membership.members}
        self.of = {name: placement.get(name) or members[name].domain or name for name in membership.voters}
        self.needed = min(wanted, len(set(self.of.values())))

    def covered_by(self, servers: Iterable[NodeId]) -> bool:
        """Return whether the voters among these servers are in enough domains."""
        return len({self.of[name] for name in servers if name in self.of}) >= self.needed


class CommitDomains:
    """The rule, for the voters that a server's log names at present."""

    __slots__ = ("_domains", "_membership", "_placement", "_state", "_timeouts", "is_on")

    def __init__(self, state: PersistentState, timeouts: Timeouts, placement: Mapping[NodeId, str]) -> None:
        self._state = state
        self._timeouts = timeouts
        self._placement = placement
        self._membership = state.log.membership
        self._domains = Domains(self._membership, placement, timeouts.timing.commit_domains)
        self.is_on = timeouts.timing.commit_domains > 1

    def current(self) -> Domains:
        if self._state.log.membership is not self._membership:
            self._membership = self._state.log.membership
            self._domains = Domains(self._membership, self._placement, self._timeouts.timing.commit_domains)
        return self._domains

    def commit_limit(self, reached: Mapping[NodeId, int]) -> int:
        """Return the last entry that is in enough domains. `reached`: server -> the last entry that it has on disk."""
        domains = self.current()
        return quorum.reached_in_domains(reached, domains.of, domains.needed)

    def prevents_commits(self, leader: LeaderState, now: int) -> bool:
        """Return whether the leader has recently heard from too few domains."""
        if not self.is_on or self.current().needed == 1:
            return False
        since = now - 2 * self._timeouts.election
        answering = [peer for peer, progress in leader.progress.items() if progress.counts and progress.heard >= since]
        return not self.current().covered_by([*answering, self._state.node])

    def why_refuse_proposal(self, leader: LeaderState, now: int) -> Refusal | None:
        if not self.prevents_commits(leader, now):
            return None
        sometimes("a proposal is refused: too few power domains answer")
        reason = f"each write must be on disks in {self.current().needed} power domains, and fewer answer"
        return Refusal(RefusalCode.NO_QUORUM, reason, self._state.node)
