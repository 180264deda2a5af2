"""Which other server could lead now (an addition to Raft).

A leader knows only its own links. A successor that reaches no majority would end the leader's term and then fail. So before a
handover, the leader makes a *survey*: it pings its followers, and each of them pings the other voters. A follower that is
answered by a quorum, in as many power domains as a commit needs, tells the leader that it is *able*.

A server that the leader cannot reach knows the same from the answers to its pre-votes. It says so in its `Pong`, and the follower
passes that on.

None of this decides who leads, so a lost, late or wrong message only costs time.

A leader that is shutting down skips this search. If the only suitable member is one that the leader cannot reach, the leader
steps down, and stays out of elections for 20 election time-outs.

Each attempt at a handover stops writes for a moment, so the leader waits twice as long after each failure, up to 10 s or
`settle_s`, whichever is longer. A change to battery power ends that wait.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from consensus import quorum
from consensus.core import NodeId, Out
from consensus.raft.election import Election
from consensus.raft.membership import Membership
from consensus.raft.messages import CanLead, Ping, Pong
from consensus.raft.persistent import PersistentState
from consensus.raft.timeouts import Timeouts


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


class Reach:
    """The part in a survey of a server that does not lead."""

    __slots__ = ("_election", "_placement", "_state", "_timeouts", "answered")

    def __init__(self, state: PersistentState, election: Election, timeouts: Timeouts, placement: Mapping[NodeId, str]) -> None:
        self._state = state
        self._election = election
        self._timeouts = timeouts
        self._placement = placement
        self.answered: dict[NodeId, int] = {}
        """Peer -> when it last answered a ping or a pre-vote."""

    def on_ping(self, sender: NodeId, message: Ping, now: int, out: Out) -> None:
        """Answer a ping, and take part in a survey of this server's leader."""
        state = self._state
        if state.stalled(now, self._timeouts.stall):
            return  # this server could neither vote nor acknowledge entries
        if message.survey and message.term == state.term and sender == self._election.leader:
            self.answered[sender] = now
            ping = Ping(message.term, False)
            out.now += [(peer, ping) for peer in state.log.membership.voters if peer not in (sender, state.node)]
        out.now.append((sender, Pong(message.term, self._is_able(now))))

    def on_pong(self, sender: NodeId, message: Pong, now: int, out: Out) -> None:
        """Count an answer, and tell the leader what is new."""
        leader, term = self._election.leader, self._state.term
        was_able = self._is_able(now)
        self.answered[sender] = now
        if leader is None or message.term != term:
            return
        if message.able:
            out.now.append((leader, CanLead(term, sender)))
        if not was_able and self._is_able(now):
            out.now.append((leader, CanLead(term, self._state.node)))

    def _is_able(self, now: int) -> bool:
        state, members = self._state, self._state.log.membership
        if self._election.resigned or state.full or not state.may_lead():
            return False
        since = now - 2 * self._timeouts.election
        reached = [state.node, *[peer for peer, at in self.answered.items() if at >= since]]
        domains = Domains(members, self._placement, self._timeouts.timing.commit_domains)
        return quorum.is_quorum(members.quorums, reached) and domains.covered_by(reached)
