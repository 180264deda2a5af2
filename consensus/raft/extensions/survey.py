"""Finds out which other server could lead now.

A leader knows only its own links. A successor that reaches no majority would end the leader's term and then fail. So before a
leadership transfer, the leader makes a *survey*: it pings its followers, and each of them pings the other voters. A follower that
is answered by a quorum, in as many power domains as a commit needs, tells the leader that it is *able*.

A server that the leader cannot reach knows the same from the answers to its pre-votes. It says so in its `Pong`, and the follower
passes that on.

None of this decides who leads, so a lost, late or wrong message only costs time.
"""

from dataclasses import dataclass

from consensus import quorum
from consensus.core import NodeId, Out
from consensus.raft.election import Election
from consensus.raft.extensions.commit_domains import CommitDomains
from consensus.raft.extensions.disk_space import DiskSpace
from consensus.raft.extensions.disk_speed import DiskSpeed
from consensus.raft.extensions.eligibility import Eligibility
from consensus.raft.persistent import PersistentState
from consensus.wire import register


@register(12)
@dataclass(slots=True)
class Ping:
    """Asks for a `Pong`. With `survey`, the sender leads `term`, and the receiver also pings the other voters."""

    term: int
    survey: bool


@register(13)
@dataclass(slots=True)
class Pong:
    """The answer to a `Ping` of `term`. `able`: the sender could be elected, and could commit."""

    term: int
    able: bool


@register(14)
@dataclass(slots=True)
class CanLead:
    """Tells the leader of `term` that `node` could be elected, and could commit. It is the sender, or has told the sender so."""

    term: int
    node: str


class Survey:
    """The part in a survey of a server that does not lead."""

    __slots__ = ("_disk_space", "_disk_speed", "_domains", "_election", "_eligibility", "_state", "answered")

    def __init__(
        self,
        state: PersistentState,
        election: Election,
        eligibility: Eligibility,
        disk_space: DiskSpace,
        disk_speed: DiskSpeed,
        domains: CommitDomains,
    ) -> None:
        self._state = state
        self._election = election
        self._eligibility = eligibility
        self._disk_space = disk_space
        self._disk_speed = disk_speed
        self._domains = domains
        self.answered: dict[NodeId, int] = {}
        """Peer -> when it last answered a ping or a pre-vote."""

    def on_ping(self, sender: NodeId, message: Ping, now: int, out: Out) -> None:
        """Answer a ping, and take part in a survey of this server's leader."""
        state = self._state
        if self._disk_speed.is_stalled(now):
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
        if self._eligibility.resigned or self._disk_space.full or not state.may_lead():
            return False
        since = now - 2 * self._election.timeouts.election
        reached = [state.node, *[peer for peer, at in self.answered.items() if at >= since]]
        return quorum.is_quorum(members.quorums, reached) and self._domains.current().covered_by(reached)
