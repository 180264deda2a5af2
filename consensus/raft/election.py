"""Leader election (paper 5.2, 5.4.1; thesis 9.6, 4.2.3). Before a server requests votes, it asks for *pre-votes*: whether its
peers would vote for it. A reference such as "CCF #8094" is a GitHub issue: that project had the bug that the code here avoids.

A failed pre-vote is repeated soon, but an election gets more time. A pre-vote needs no disk write and disturbs nobody. An
election needs two syncs in a row, first the candidate's and then the voters'. If one short time-out had to cover both, candidates
on slow disks would start term after term, and never see the answers. So a candidate's time-out begins only when its own vote is
on disk.

In a slow cluster an election lasts far longer than the time after which the others would begin their own. So whoever takes part
in one waits for it (`Timeouts.ballot`), and of two servers that ask for pre-votes at the same time, one yields. A server that
only remembers a slow link holds up nobody: towards others, it goes by its present measurements (`Timeouts.silence`).
"""

from __future__ import annotations

import random
from typing import Final

from consensus import quorum
from consensus.core import NEVER, NodeId, Out, Role
from consensus.marks import sometimes
from consensus.raft.lending import Lender
from consensus.raft.messages import PreVote, PreVoteReply, RequestVote, RequestVoteReply
from consensus.raft.persistent import PersistentState
from consensus.raft.rollback import Announcements
from consensus.raft.timeouts import Timeouts
from consensus.raft.timing import Timing

FOLLOWER: Final = Role.FOLLOWER
PRECANDIDATE: Final = Role.PRECANDIDATE
CANDIDATE: Final = Role.CANDIDATE
LEADER: Final = Role.LEADER

RETRY_ROUND_TRIPS: Final = 4
"""Two candidates split the votes if they begin within half a round trip of each other. So distant ones spread their next attempts
over this many round trips, and collide again in only a quarter of the cases."""
NO_TERM: Final = 0
"""The term of a pre-vote that only shows the sender's log. It is never granted, so nobody waits for an election to follow."""
HOLD_BACK_TIMEOUTS: Final = 20
"""A leader that has made way asks for no votes for this many election timeouts. Servers that cannot commit either may be elected
first, and make way in turn."""


class Election:
    """A server's role, known leader and election timeout. Requests votes and pre-votes, and answers the requests of others.

    If a vote request has a later term, the caller enters that term before it calls `on_request_vote`. If `persisted` or
    `on_request_vote_reply` returns True, this server has just won the election, and the caller makes it the leader.
    """

    __slots__ = (
        "_awaits_writes",
        "_node",
        "_rng",
        "_state",
        "_timing",
        "_votes",
        "_waits_since",
        "_yielded_term",
        "announcements",
        "deadline",
        "heard_leader_at",
        "is_slow",
        "leader",
        "leader_spoke_at",
        "lender",
        "made_way_at",
        "resigned",
        "role",
        "started_at",
        "timeouts",
    )

    def __init__(self, node: NodeId, state: PersistentState, timing: Timing, rng: random.Random) -> None:
        self._node = node
        self._state = state
        self._timing = timing
        self.timeouts = timeouts = Timeouts(timing)
        self._rng = rng
        self._votes: dict[NodeId, bool] = {}  # voter -> granted, in the current pre-vote or election
        self._yielded_term = 0  # the latest term in which this server has let another one go first
        self.announcements = Announcements(timeouts)
        self.lender = Lender(state, timeouts)
        self.heard_leader_at = -NEVER  # time of the leader's last message, or of a part of one
        self.leader_spoke_at = -NEVER  # time of its last complete message
        self.started_at = 0
        self.made_way_at: int | None = None
        """When this server has last stepped down so that another one can be elected."""
        self.is_slow = False
        """Whether its peers call this server slow. It then lets them ask for votes first."""
        self.resigned = False
        """Whether this server must not ask for votes, because of `resign`."""
        self.role = FOLLOWER
        self.leader: NodeId | None = None
        self._waits_since = 0  # when the election timeout was last restarted
        self._awaits_writes = False  # whether it includes the time for the writes of an election
        self.deadline = NEVER

    # ------------------------------------------------------------------------------------------------ roles

    def become_follower(self, term: int, leader: NodeId | None, now: int, out: Out) -> None:
        """Become a follower of `leader` in `term`, which is the current term or a later one. `leader` is None if it is not known
        yet."""
        was_leader = self.role == LEADER
        if term > self._state.term:
            self._state.enter_term(term, None, now, out)
        # Within a term, the vote is kept. A server that steps down must not vote a second time (CCF #8094).
        self.role = FOLLOWER
        self.leader = leader
        self._votes = {}
        if was_leader or leader is not None:
            self.lender.loans.clear()
            self.reset(now)
            if was_leader and self._state.full:
                self._let_others_first()
        out.changed = True

    def become_leader(self, out: Out) -> None:
        """Take the role of leader after winning an election."""
        self.role = LEADER
        self.leader = self._node
        self._votes = {}
        out.changed = True

    def heard_leader(self, now: int) -> None:
        """Note that the leader of this term has sent a message, and restart the election timeout."""
        self.heard_leader_at = self.leader_spoke_at = now
        self.reset(now)

    def heard_part_of_message(self, now: int) -> None:
        """Note that a long message of the leader is still arriving, and restart the election timeout."""
        self.heard_leader_at = now
        self.reset(now)

    def resign(self) -> None:
        """Ask for no votes until `rejoin`."""
        self.resigned = True

    def rejoin(self, now: int) -> None:
        """Allow this server to ask for votes again."""
        self.resigned = False
        self.reset(now)

    def reset(self, now: int) -> None:
        """Restart the election timeout with a new random length."""
        election = self.timeouts.election
        # This runs with every heartbeat, and `randrange` would cost five times as much.
        self.deadline = now + election + int(self._rng.random() * election)
        self._waits_since, self._awaits_writes = now, False
        if self.is_slow:
            self._let_others_first()

    def follow_timeouts(self, election_before: int, ballot_before: int, now: int) -> None:
        """Adapt the wait that is under way to new time-outs. It must not outlast a trouble. And after a start, it is the first
        election that shows how slow the cluster is, and must not fail for that."""
        wait_us = self.deadline - self._waits_since
        if self._awaits_writes:
            wait_us -= ballot_before - election_before
        self.deadline = self._waits_since + wait_us * self.timeouts.election // election_before
        if self._awaits_writes:
            self._allow_for_writes()
        self.deadline = max(self.deadline, now + 1)

    def _await_votes(self, now: int) -> None:
        """Restart the election timeout, and allow for the writes of an election that is under way."""
        self.reset(now)
        self._allow_for_writes()

    def _allow_for_writes(self) -> None:
        """Postpone the next `campaign` by the time that slow disks add to a vote. That is 0 in a quick cluster."""
        self.deadline += self.timeouts.ballot - self.timeouts.election
        self._awaits_writes = True

    def _let_others_first(self) -> None:
        """Postpone the next `campaign` of this server, which is slow or has a full disk, so that others ask for votes first."""
        self.deadline += 2 * self.timeouts.election

    def _retry_soon(self, now: int) -> None:
        """Schedule the next call of `campaign` sooner than after a whole election timeout. There is no leader to wait for, only
        rival candidates. The random delay makes it unlikely that they collide again. An attempt that comes too early does no
        harm, because it begins with pre-votes, which do not disturb other servers."""
        election = self.timeouts.election
        spread = max(election, RETRY_ROUND_TRIPS * min(self.timeouts.round_trip, election))
        self.deadline = now + self._timing.heartbeat + self._rng.randrange(spread)
        self._waits_since, self._awaits_writes = now, False

    # -------------------------------------------------------------------------------------------- campaigns

    def campaign(self, now: int, out: Out) -> None:
        """Handle the election timeout: ask the peers whether they would vote for this server (pre-vote). In four cases this
        server only waits for another timeout: a write to its disk takes too long; its last vote is not durable yet; its disk is
        full and it has just lost its leader; or it may not lead (`PersistentState.may_lead`). A server that has resigned or holds
        back only shows how far its log is (`consensus.raft.lending`)."""
        state = self._state
        if self.resigned or self._has_just_made_way(now):
            out.changed = out.changed or self.leader is not None
            self.leader = None
            self.reset(now)
            self._send_pre_votes(self._other_voters(), NO_TERM, out)
            return
        if state.full and self.leader is not None:
            sometimes("no campaign yet: the disk is full, and others may have space")
            self.leader = None
            self.reset(now)
            self._let_others_first()
            out.changed = True
            return
        self._retry_soon(now)
        # With a stalled disk this server could make neither votes nor entries durable. And while its last vote is not durable,
        # its vote requests have not been sent: a new term now would end that candidacy before any peer had heard of it.
        if state.stalled(now, self.timeouts.stall):
            sometimes("no campaign: the disk has stalled")
            return
        if not state.vote_durable:
            sometimes("no campaign: the last vote is not durable yet")
            return
        if not state.may_lead():
            sometimes("no campaign: this server is not a voter")
            self.role = FOLLOWER
            out.changed = out.changed or self.leader is not None
            self.leader = None
            return
        self.role = PRECANDIDATE
        self.leader = None
        self._votes = {self._node: True}
        out.changed = True
        voters = self._other_voters()
        # A server that is no voter may be the only one that can lend the entries which it has announced.
        lenders = [peer for peer in self.announcements.against(state.position, now) if peer not in voters]
        self._send_pre_votes(voters + lenders, state.term + 1, out)
        self._count_pre_votes(now, out)

    def announce(self, out: Out) -> None:
        """Tell the voters how far the log is committed, after a start. The answers are not counted."""
        state = self._state
        if state.commit_index and not state.conflict_index and self._node in state.log.membership.names:
            self._send_pre_votes(self._other_voters(), NO_TERM, out)

    def _has_just_made_way(self, now: int) -> bool:
        return self.made_way_at is not None and now - self.made_way_at < HOLD_BACK_TIMEOUTS * self.timeouts.ballot

    def _send_pre_votes(self, peers: list[NodeId], term: int, out: Out) -> None:
        state = self._state
        message = PreVote(term, state.log.last_index, state.log.last_term, state.commit_index)
        out.now.extend((peer, message) for peer in peers)

    def _count_pre_votes(self, now: int, out: Out) -> None:
        """With a majority of pre-votes, become a candidate: enter the next term and request votes."""
        if self._has_quorum(now):
            self._request_votes(False, now, out)

    def succeed(self, now: int, out: Out) -> None:
        """Become a candidate at once, because the leader has asked this server to take over. It skips the pre-votes,
        because servers refuse them while they hear the leader. Does nothing if this server cannot lead now."""
        if not self.can_succeed(now):
            sometimes("a server does not take over: it cannot lead now")
            return
        self._request_votes(True, now, out)

    def can_succeed(self, now: int) -> bool:
        """Return whether this server may take over from a leader that has not failed."""
        state = self._state
        able = not (self.resigned or state.full or state.stalled(now, self.timeouts.stall)) and state.vote_durable
        return able and state.priority > 0 and state.may_lead()

    def _request_votes(self, planned: bool, now: int, out: Out) -> None:
        """Become a candidate: enter the next term and request votes. `planned`: the leader has asked for it."""
        state = self._state
        self.role = CANDIDATE
        self.leader = None
        self._votes = {}  # its own vote counts once it is durable
        state.enter_term(state.term + 1, self._node, now, out)
        self._await_votes(now)
        out.changed = True
        message = RequestVote(state.term, state.log.last_index, state.log.last_term, planned)
        out.wait.extend((peer, message) for peer in self._other_voters())  # sent only when the new term and vote are durable

    def persisted(self, now: int) -> bool:
        """Count a candidate's own vote once it is durable. Returns True if this vote wins the election."""
        if self.role != CANDIDATE or self._node in self._votes or not self._state.vote_durable:
            return False
        self._votes[self._node] = True
        # The vote requests are sent only now, and each voter must write its vote to disk before it answers. If the timeout also
        # included this server's own write, it could be too short: the server would start term after term and never see an answer.
        self._await_votes(now)
        return self._has_quorum(now)

    def _has_quorum(self, now: int) -> bool:
        if self.announcements.against(self._state.position, now):
            sometimes("a server does not count its votes: it lacks an announced entry")
            return False
        granted = [voter for voter, yes in self._votes.items() if yes]
        return quorum.is_quorum(self._state.log.membership.quorums, granted)

    def _other_voters(self) -> list[NodeId]:
        return [voter for voter in self._state.log.membership.voters if voter != self._node]

    # ------------------------------------------------------------------------------------------------ votes

    def hears_leader(self, now: int) -> bool:
        """Return whether this server leads or has heard from its leader recently. It then grants no votes (thesis 4.2.3), unless
        that leader has asked the candidate to take over."""
        if self.role == LEADER:
            return True  # a leader that loses contact with the majority steps down by itself (`LeaderState.tick`)
        # One heartbeat interval less than the shortest election timeout. Otherwise the first server to time out could be
        # refused by a peer that received the last heartbeat a moment later.
        timeout_us = self.timeouts.silence - self._timing.heartbeat
        return self.leader is not None and now - self.heard_leader_at < timeout_us

    def _log_is_current(self, last_index: int, last_term: int) -> bool:
        return (last_term, last_index) >= self._state.position

    def on_pre_vote(self, sender: NodeId, message: PreVote, now: int, out: Out) -> None:
        """Tell the sender whether this server would vote for it. If the sender's log is behind, also send the missing entries
        (`lending`), but only if this server has resigned or has heard no leader for a while."""
        term = self._state.term
        self.announcements.heard[sender] = (now, message)
        granted = False
        if message.term <= term:
            sometimes("a pre-vote is refused: its term is not a new one")
        elif self.hears_leader(now):
            sometimes("a pre-vote is refused: a leader is heard")
        elif not self._log_is_current(message.last_index, message.last_term):
            sometimes("a pre-vote is refused: the log is behind")
            # Usually another server is elected soon. If not, the sender may be the only one that reaches a majority. A server
            # that has resigned, such as a witness, does not wait: it cannot be elected, and may be the only one with the latest
            # entries.
            if self.resigned or now - max(self.heard_leader_at, self.started_at) > 3 * self.timeouts.ballot:
                self.lender.offer(sender, message, now, out)
        elif self.announcements.against((message.last_term, message.last_index), now):
            sometimes("a pre-vote is refused: the log lacks an announced entry")
        else:
            granted = True
            self._yield_to(sender, message, now, out)
        # This reply need not wait for the disk, because it does not bind this server. It only decides whether the sender goes on
        # to request votes, and the term in it can only raise the sender's term.
        out.now.append((sender, PreVoteReply(message.term if granted else term, granted)))
        if self._must_ask_for_entries(sender, message, now):
            sometimes("a server that does not campaign asks for the entries that it lacks")
            self._send_pre_votes([sender], term + 1, out)
        elif self._must_announce(sender, message, now):
            self._send_pre_votes([sender], NO_TERM, out)
        if not granted and self._waits_only_from_memory(now):
            sometimes("a server that only remembers a slow link campaigns at once")
            self.deadline = now

    def _waits_only_from_memory(self, now: int) -> bool:
        """Return whether this server might have given up its leader by now, if it did not remember an earlier trouble."""
        remembers = self.timeouts.election > self.timeouts.silence
        return remembers and self.leader is not None and not self.hears_leader(now)

    def _yield_to(self, rival: NodeId, message: PreVote, now: int, out: Out) -> None:
        """In a slow cluster, leave the next election to a server that has just got this one's pre-vote. Its vote request is a
        round trip and a sync away, and a second candidate in that time would split the votes."""
        if self.timeouts.ballot == self._timing.election:
            return
        if message.term <= self._yielded_term:
            return  # a rival that reaches no majority must not keep this server from trying for ever
        if self.role == PRECANDIDATE:
            if (self._state.position, self._node) > ((message.last_term, message.last_index), rival):
                return  # the rival yields, because it makes the same comparison
            self.role = FOLLOWER
            out.changed = True
        sometimes("a server leaves a slow election to a rival")
        self._yielded_term = message.term
        self._await_votes(now)

    def _must_announce(self, sender: NodeId, message: PreVote, now: int) -> bool:
        """Return whether the sender of a pre-vote must be told that it lacks committed entries. The announcement at the start
        reaches only servers that run and are connected by then."""
        if message.last_index >= self._state.commit_index or self.hears_leader(now):
            return False
        return self.announcements.may_answer(sender, now)

    def _must_ask_for_entries(self, sender: NodeId, message: PreVote, now: int) -> bool:
        """Return whether the sender of a pre-vote has entries that this server may need to be elected, and would not ask for."""
        log = self._state.log
        if self.resigned or self.hears_leader(now) or (message.last_term, message.last_index) <= (log.last_term, log.last_index):
            return False
        return not self._state.may_lead() or sender not in log.membership.voters

    def on_pre_vote_granted(self, sender: NodeId, message: PreVoteReply, now: int, out: Out) -> None:
        """Count a granted pre-vote. With a majority of pre-votes, this server becomes a candidate."""
        if self.role != PRECANDIDATE or message.term != self._state.term + 1:
            sometimes("a pre-vote comes too late to count")
            return
        self._votes[sender] = True
        self._count_pre_votes(now, out)

    def on_request_vote(self, sender: NodeId, message: RequestVote, now: int, out: Out) -> None:
        """Answer a vote request. A server votes once per term, and only for a candidate whose log is at least as up to
        date as its own."""
        state = self._state
        granted = False
        if message.term != state.term:
            sometimes("a vote is refused: its term is over")
        elif self.leader is not None:
            sometimes("a vote is refused: the term has a leader")
        elif state.voted_for is not None and state.voted_for != sender:
            # Candidates always refuse here, because they have voted for themselves.
            sometimes("a vote is refused: another candidate has it")
        elif not self._log_is_current(message.last_index, message.last_term):
            sometimes("a vote is refused: the log is behind")
        elif self.announcements.against((message.last_term, message.last_index), now):
            sometimes("a vote is refused: the log lacks an announced entry")
        else:
            granted = True
        if granted:
            if state.voted_for == sender:
                sometimes("a candidate repeats its vote request and gets the same vote")
            state.vote(sender, now, out)
            self.role = FOLLOWER
            self._votes = {}
            self._await_votes(now)
            out.changed = True
        out.wait.append((sender, RequestVoteReply(state.term, granted)))

    def on_request_vote_reply(self, sender: NodeId, message: RequestVoteReply, now: int) -> bool:
        """Count the answer to a vote request; an answer of an earlier term is ignored. Returns True if this answer wins the
        election."""
        if self.role != CANDIDATE or message.term != self._state.term:
            sometimes("a vote comes too late to count")
            return False
        if message.granted:
            self._votes[sender] = True
            return self._has_quorum(now)
        # The vote probably went to a rival. If neither candidate gets a majority, waiting longer does not help.
        if False not in self._votes.values():
            sometimes("a candidate is refused a vote and will try again sooner")
            self._retry_soon(now)
            self._allow_for_writes()  # a refusal needs no write, so it overtakes the votes that may still elect somebody
        self._votes.setdefault(sender, False)
        return False
