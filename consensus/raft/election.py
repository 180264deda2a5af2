"""Leader election (paper 5.2 and 5.4.1), with pre-votes (thesis 9.6): before a server requests votes, it asks its peers whether
they would vote for it. A reference such as "CCF #8094" is a GitHub issue: that project had the bug that the code here avoids.

A failed pre-vote is repeated soon, but an election gets more time. A pre-vote needs no disk write and disturbs nobody. An
election needs two syncs in a row, first the candidate's and then the voters'. If one short time-out had to cover both, candidates
on slow disks would start term after term, and never see the answers. So a candidate's time-out begins only when its own vote is
on disk.
"""

import random
from collections.abc import Sequence
from enum import Enum, auto
from typing import Final

from consensus import quorum
from consensus.core import NEVER, NodeId, Out, Role
from consensus.marks import sometimes
from consensus.raft.messages import PreVote, PreVoteReply, RequestVote, RequestVoteReply
from consensus.raft.persistent import PersistentState
from consensus.raft.records import Stamp
from consensus.raft.timing import Timeouts, Timing

FOLLOWER: Final = Role.FOLLOWER
PRECANDIDATE: Final = Role.PRECANDIDATE
CANDIDATE: Final = Role.CANDIDATE
LEADER: Final = Role.LEADER

RETRY_ROUND_TRIPS: Final = 4
"""Two candidates split the votes if they begin within half a round trip of each other. So distant ones spread their next attempts
over this many round trips, and collide again in only a quarter of the cases."""


class VoteRefusal(Enum):
    """Why a server refuses a vote or a pre-vote."""

    OLD_TERM = auto()
    HAS_LEADER = auto()
    VOTED_FOR_ANOTHER = auto()
    LOG_BEHIND = auto()


class Election:
    """A server's role, the leader that it knows, and its election timer. It requests votes, and answers the requests of others.

    The caller has applied the rule for later terms before it passes on a message.
    """

    __slots__ = (
        "_node",
        "_rng",
        "_state",
        "_timing",
        "_votes",
        "awaits_writes",
        "deadline",
        "goes_last",
        "heard_leader_at",
        "leader",
        "role",
        "stamps",
        "timeouts",
        "waits_since",
    )

    def __init__(self, node: NodeId, state: PersistentState, timing: Timing, rng: random.Random) -> None:
        self._node = node
        self._state = state
        self._timing = timing
        self._rng = rng
        self.timeouts = Timeouts(timing)

        self.role = FOLLOWER
        self.leader: NodeId | None = None
        self.heard_leader_at = -NEVER
        self._votes: dict[NodeId, bool] = {}  # voter -> granted, in the current pre-vote or election

        self.deadline = NEVER
        """When the election timer expires."""
        self.waits_since = 0
        """When the timer was last restarted."""
        self.awaits_writes = False
        """Whether the timer includes the time that the voters of an election need for their writes."""
        self.goes_last = False
        """Whether this server always lets the timers of the others expire first."""
        self.stamps: list[Stamp] = []
        """Not in the paper: what this server knows of the others' disks. It is sent along with requests for votes and answers to
        pre-votes. An extension replaces the list, and never changes it."""

    # ------------------------------------------------------------------------------------------------ roles

    def become_follower(self, term: int, leader: NodeId | None, now: int, out: Out) -> None:
        """Become a follower in `term`, which is the current term or a later one. `leader` is None if it is not known yet."""
        was_leader = self.role == LEADER
        if term > self._state.term:
            self._state.enter_term(term, None, now, out)
        # Within a term, the vote is kept. A server that steps down must not vote a second time (CCF #8094).

        self.role = FOLLOWER
        self.leader = leader
        self._votes = {}
        out.changed = True

        # A later term alone does not restart the timer, or a candidate that cannot win could keep all others from trying.
        if was_leader or leader is not None:
            self.reset(now)

    def become_candidate(self, now: int, out: Out, *, planned: bool) -> None:
        """Figure 2, candidates: start an election. `planned`: the leader is to be replaced although it has not failed, so the
        voters may vote although they hear it."""
        state = self._state
        self.role = CANDIDATE
        self.leader = None
        out.changed = True

        # Increment the term, vote for oneself, and reset the timer. That vote counts once it is durable (`count_own_vote`).
        state.enter_term(state.term + 1, self._node, now, out)
        self._votes = {}
        self.reset_for_election(now)

        # Request the votes of the others. The requests leave only when the new term and the vote are durable.
        message = RequestVote(state.term, state.log.last_index, state.log.last_term, planned, self.stamps)
        out.wait.extend((peer, message) for peer in self.other_voters())

    def become_leader(self, out: Out) -> None:
        self.role = LEADER
        self.leader = self._node
        self._votes = {}
        out.changed = True

    def forget_leader(self, out: Out) -> None:
        if self.leader is not None:
            self.leader = None
            out.changed = True

    # --------------------------------------------------------------------------------------- the election timer

    def heard_leader(self, now: int) -> None:
        """Figure 2, followers: a message of the current leader restarts the timer."""
        self.heard_leader_at = now
        self.reset(now)

    def reset(self, now: int) -> None:
        """Restart the timer, with a random length of one to two election time-outs (5.2)."""
        election = self.timeouts.election
        # This runs with every heartbeat, and `randrange` would cost five times as much.
        self.deadline = now + election + int(self._rng.random() * election)
        self.waits_since, self.awaits_writes = now, False
        if self.goes_last:
            self.let_others_first()

    def reset_for_election(self, now: int) -> None:
        """Restart the timer, because an election is under way."""
        self.reset(now)
        self.allow_for_writes()

    def allow_for_writes(self) -> None:
        """Postpone the timer by the time that slow disks add to a vote. That is 0 in a quick cluster."""
        self.deadline += self.timeouts.vote - self.timeouts.election
        self.awaits_writes = True

    def let_others_first(self) -> None:
        """Postpone the timer until those of the other servers have expired."""
        self.deadline += 2 * self.timeouts.election

    def retry_soon(self, now: int) -> None:
        """Restart the timer with a shorter time, because there is no leader to wait for, only rival candidates. An attempt that
        comes too early does no harm, because it begins with pre-votes."""
        election = self.timeouts.election
        spread = max(election, RETRY_ROUND_TRIPS * min(self.timeouts.round_trip, election))
        self.deadline = now + self._timing.heartbeat + self._rng.randrange(spread)
        self.waits_since, self.awaits_writes = now, False

    # ----------------------------------------------------------------------------------------- asking for votes

    def campaign(self, also_ask: Sequence[NodeId], now: int, out: Out) -> bool:
        """Ask the other voters, and the servers in `also_ask`, for pre-votes (thesis 9.6). Returns False if this server must
        not campaign now."""
        state = self._state
        self.retry_soon(now)

        # The vote requests of this term have not left yet. A new term would end that candidacy before any peer has heard of it.
        if not state.vote_durable:
            sometimes("no campaign: the last vote is not durable yet")
            return False
        if not state.may_lead():
            sometimes("no campaign: this server is not a voter")
            self.role = FOLLOWER
            self.forget_leader(out)
            return False

        self.role = PRECANDIDATE
        self.leader = None
        self._votes = {self._node: True}
        out.changed = True

        voters = self.other_voters()
        self.send_pre_votes(voters + [peer for peer in also_ask if peer not in voters], state.term + 1, out)
        return True

    def send_pre_votes(self, peers: Sequence[NodeId], term: int, out: Out) -> None:
        state = self._state
        message = PreVote(term, state.log.last_index, state.log.last_term, state.commit_index)
        out.now.extend((peer, message) for peer in peers)

    def count_pre_vote(self, sender: NodeId, message: PreVoteReply) -> bool:
        """Returns True if the reply is a pre-vote for the current campaign."""
        if not message.granted:
            return False
        if self.role != PRECANDIDATE or message.term != self._state.term + 1:
            sometimes("a pre-vote comes too late to count")
            return False
        self._votes[sender] = True
        return True

    def count_own_vote(self, now: int) -> bool:
        """Returns True if this server is a candidate whose own vote has just become durable."""
        if self.role != CANDIDATE or self._node in self._votes or not self._state.vote_durable:
            return False
        self._votes[self._node] = True
        self.reset_for_election(now)  # the vote requests leave only now
        return True

    def count_vote(self, sender: NodeId, message: RequestVoteReply, now: int) -> bool:
        """Returns True if the reply is a vote in the current election."""
        if self.role != CANDIDATE or message.term != self._state.term:
            sometimes("a vote comes too late to count")
            return False
        if message.granted:
            self._votes[sender] = True
            return True

        # The vote probably went to a rival. If neither candidate gets a majority, waiting longer does not help.
        if False not in self._votes.values():
            sometimes("a candidate is refused a vote and will try again sooner")
            self.retry_soon(now)
            self.allow_for_writes()  # a refusal needs no write, so it overtakes the votes that may still elect somebody
        self._votes.setdefault(sender, False)
        return False

    def has_majority(self) -> bool:
        """Return whether a majority has granted its vote, or its pre-vote if this server is a precandidate."""
        granted = [voter for voter, yes in self._votes.items() if yes]
        return quorum.is_quorum(self._state.log.membership.quorums, granted)

    def other_voters(self) -> list[NodeId]:
        return [voter for voter in self._state.log.membership.voters if voter != self._node]

    # ------------------------------------------------------------------------------------------- granting votes

    def why_refuse_vote(self, sender: NodeId, message: RequestVote) -> VoteRefusal | None:
        """Figure 2, RequestVote. Returns None if this server may vote for the sender."""
        state = self._state

        # Step 1: refuse a candidate of an earlier term.
        if message.term != state.term:
            sometimes("a vote is refused: its term is over")
            return VoteRefusal.OLD_TERM

        # Not in the paper: a vote would only make this server wait for an election that is decided already.
        if self.leader is not None:
            sometimes("a vote is refused: the term has a leader")
            return VoteRefusal.HAS_LEADER

        # Step 2: vote once in a term, and only for a log that is at least as up-to-date as this one.
        if state.voted_for is not None and state.voted_for != sender:
            sometimes("a vote is refused: another candidate has it")
            return VoteRefusal.VOTED_FOR_ANOTHER
        if not self._log_is_current(message.last_index, message.last_term):
            sometimes("a vote is refused: the log is behind")
            return VoteRefusal.LOG_BEHIND
        return None

    def _log_is_current(self, last_index: int, last_term: int) -> bool:
        """The election restriction (5.4.1): return whether a log that ends like this is at least as up-to-date as this one."""
        return (last_term, last_index) >= self._state.position

    def answer_vote_request(self, sender: NodeId, granted: bool, now: int, out: Out) -> None:
        """Grant or refuse the vote. The reply leaves only when the term and the vote are durable."""
        state = self._state
        if granted:
            if state.voted_for == sender:
                sometimes("a candidate repeats its vote request and gets the same vote")
            state.vote(sender, now, out)
            self.role = FOLLOWER
            self._votes = {}
            self.reset_for_election(now)  # Figure 2, followers: granting a vote restarts the timer
            out.changed = True
        out.wait.append((sender, RequestVoteReply(state.term, granted)))

    def why_refuse_pre_vote(self, message: PreVote, now: int) -> VoteRefusal | None:
        """Returns None if this server would vote for the sender in the term that it asks about (thesis 9.6)."""
        if message.term <= self._state.term:
            sometimes("a pre-vote is refused: its term is not a new one")
            return VoteRefusal.OLD_TERM
        if self.hears_leader(now):
            sometimes("a pre-vote is refused: a leader is heard")
            return VoteRefusal.HAS_LEADER
        if not self._log_is_current(message.last_index, message.last_term):
            sometimes("a pre-vote is refused: the log is behind")
            return VoteRefusal.LOG_BEHIND
        return None

    def answer_pre_vote(self, sender: NodeId, message: PreVote, granted: bool, out: Out) -> None:
        # This reply need not wait for the disk, because it does not bind this server. It only decides whether the sender goes on
        # to request votes, and the term in it can only raise the sender's term.
        term = message.term if granted else self._state.term
        out.now.append((sender, PreVoteReply(term, granted, self.stamps)))

    def is_disruptive(self, message: RequestVote, now: int) -> bool:
        """Return whether a vote request would depose a working leader, and so must be ignored (thesis 4.2.3). A server that has
        been removed from the cluster, and does not know it, sends such requests."""
        return message.term > self._state.term and self.hears_leader(now) and not message.planned

    def hears_leader(self, now: int) -> bool:
        """Return whether this server leads, or has recently heard from its leader."""
        if self.role == LEADER:
            return True  # a leader that loses contact with the majority steps down by itself (`LeaderState.hears_majority`)

        # One heartbeat interval less than the shortest election time-out. Otherwise the first server to time out could be
        # refused by a peer that received the last heartbeat a moment later.
        timeout_us = self.timeouts.election - self._timing.heartbeat
        return self.leader is not None and now - self.heard_leader_at < timeout_us
