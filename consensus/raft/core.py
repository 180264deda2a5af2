"""A Raft server, as a state machine without clock or I/O. `consensus.raft` maps the paper's Figure 2 to the code.

`RaftCore` receives every input, applies the rules for all servers, and begins and ends a leadership. It leaves the rest to
`election`, `follower` and `leader`. It also creates our additions (`consensus.raft.extensions`), and passes inputs on to them.

Messages in `Out.wait` leave when everything that was recorded before them is durable, and those in `Out.now` leave at once. The
ordering rules in `consensus.core` say which messages must wait.
"""

import random
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, Final

from consensus.core import NEVER, CoreView, EntryKind, NodeId, Out, Record, Refusal, RefusalCode, Role, SnapshotMeta, Token
from consensus.marks import sometimes
from consensus.raft import follower, recovery
from consensus.raft.election import CANDIDATE, FOLLOWER, LEADER, PRECANDIDATE, Election, VoteRefusal
from consensus.raft.extensions.adaptive_timeouts import AdaptiveTimeouts
from consensus.raft.extensions.announcements import Announcements
from consensus.raft.extensions.commit_domains import CommitDomains
from consensus.raft.extensions.disk_rollback import Confirmed, DiskRollback, Readmissions, Readmitted
from consensus.raft.extensions.disk_space import DiskSpace
from consensus.raft.extensions.disk_speed import DiskSpeed
from consensus.raft.extensions.eligibility import Eligibility
from consensus.raft.extensions.flow_control import AdaptiveWindow
from consensus.raft.extensions.leadership_transfer import LeadershipTransfer, TimeoutNow
from consensus.raft.extensions.log_conflicts import LogConflicts
from consensus.raft.extensions.log_lending import LentEntries, LogLending
from consensus.raft.extensions.probes import Echo, Pulse
from consensus.raft.extensions.resumption import Resumption
from consensus.raft.extensions.signs_of_life import Alive, SignsOfLife
from consensus.raft.extensions.slow_leader.bandwidth_probe import MESSAGE_BYTES
from consensus.raft.extensions.slow_leader.detector import SlownessDetector
from consensus.raft.extensions.stamps import PeerStamps
from consensus.raft.extensions.step_down import Reason, StepDown
from consensus.raft.extensions.survey import CanLead, Ping, Pong, Survey
from consensus.raft.leader import LeaderState
from consensus.raft.membership import Membership, read_texts
from consensus.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    InstallSnapshot,
    PreVote,
    PreVoteReply,
    ReadReply,
    ReadRequest,
    RequestVote,
    RequestVoteReply,
)
from consensus.raft.persistent import PersistentState
from consensus.raft.progress import keep_for_fetchers
from consensus.raft.reads import FollowerReads
from consensus.raft.records import Stamp
from consensus.raft.timing import SafetyViolation, Timing

_ROLE_NAMES: Final = tuple(role.name.lower() for role in Role)
_SHOW_THE_SENDERS_TERM: Final[frozenset[type]] = frozenset(
    (AppendEntries, AppendEntriesReply, InstallSnapshot, RequestVote, RequestVoteReply, PreVoteReply, LentEntries, Confirmed)
)
"""The messages to which the rule for later terms applies. A PreVote names a term that nobody has entered yet. Any other message
of a later term changes neither a log nor a vote, so that term need not be entered."""

type Handler = Callable[[NodeId, Any, int, Out], None]
"""Takes the sender, the message, the time and the output."""


class RaftCore:
    """A Raft server. The public methods are documented in `consensus.core.Core`."""

    def __init__(
        self,
        node: NodeId,
        members: Sequence[NodeId],
        rng: random.Random,
        timing: Timing | None = None,
        domains: Mapping[NodeId, str] | None = None,
    ) -> None:
        """`members`: the members at the beginning of the log, as names or in the text form of `consensus.raft.membership`. A
        server that joins later is not among them. `domains`: server -> its power domain, for `Timing.commit_domains`. The domains
        of servers that join later are in the log."""
        self.node = node
        self.timing = timing or Timing()
        self.deadline = NEVER
        self._now = 0  # time of the last input, for `observe`
        self._was_member = False
        self._in_transfer: Collection[int] = ()
        self._offered = (0, 0)  # (term, index): the newest snapshot that the leader of that term has offered

        # The paper and the thesis.
        self.state = state = PersistentState(node, read_texts(members))
        self.election = election = Election(node, state, self.timing, rng)
        self.timeouts = timeouts = election.timeouts
        self.follower_reads = FollowerReads(timeouts)
        self.leading: LeaderState | None = None
        """The leader's state. It is None unless the role is LEADER."""

        # The extensions.
        self.space = DiskSpace(state, timeouts)
        self.disk_speed = DiskSpeed(state, timeouts)
        self.domains = CommitDomains(state, timeouts, domains or {})
        self.eligibility = Eligibility(state, timeouts, self.space, self.disk_speed)
        self.step_down = StepDown(state, timeouts, self.space, self.disk_speed, self.domains)
        self.resumption = Resumption(state, self.eligibility)
        self.slowness = SlownessDetector(state, election, self.eligibility, self.disk_speed, self.domains, rng)
        self.survey = Survey(state, election, self.eligibility, self.space, self.disk_speed, self.domains)
        self.transfer = LeadershipTransfer(state, election, self.eligibility, self.slowness, self.survey)
        self.lending = LogLending(state, election, self.eligibility, self.space)
        self.adaptive_timeouts = AdaptiveTimeouts(state, election)
        self.signs_of_life = SignsOfLife(state, election, self.disk_speed)
        self.rollback = DiskRollback(state, election, rng)
        self.readmissions = Readmissions(state)
        self.peer_stamps = PeerStamps(state, election)
        self.announcements = Announcements(state, election)
        self.conflicts = LogConflicts(state)

        self._handlers: dict[type, Handler] = {
            AppendEntries: self._on_append_entries,
            AppendEntriesReply: self._on_append_entries_reply,
            RequestVote: self._on_request_vote,
            RequestVoteReply: self._on_request_vote_reply,
            PreVote: self._on_pre_vote,
            PreVoteReply: self._on_pre_vote_reply,
            InstallSnapshot: self._on_install_snapshot,
            ReadRequest: self._on_read_request,
            ReadReply: self._on_read_reply,
            # The messages of the extensions.
            TimeoutNow: self._on_timeout_now,
            Ping: self.survey.on_ping,
            Pong: self.transfer.on_pong,
            CanLead: self.transfer.on_can_lead,
            LentEntries: self.lending.on_lent_entries,
            Confirmed: self._on_reminder,
            Readmitted: self.rollback.on_readmitted,
            Pulse: self._on_probe,
            Echo: self._on_echo,
            Alive: self._on_alive,
        }

    @property
    def role(self) -> Role:
        return self.election.role

    @property
    def term(self) -> int:
        return self.state.term

    # ---------------------------------------------------------------------------------------------- all servers

    def receive(self, sender: NodeId, message: Any, now: int, out: Out) -> None:
        """Figure 2, followers: respond to candidates and leaders. The sender need not be a member in this server's log, because
        that log may be behind (thesis 4.1)."""
        kind = type(message)
        handler = self._handlers.get(kind)
        if handler is None or sender == self.node or self.state.conflict_index:
            return

        if kind in _SHOW_THE_SENDERS_TERM and message.term > self.state.term:
            self._on_later_term(sender, message, now, out)
        handler(sender, message, now, out)
        self._set_deadline(now)

    def _on_later_term(self, sender: NodeId, message: Any, now: int, out: Out) -> None:
        """Figure 2, all servers: whoever sees a later term enters it as a follower."""
        if self._disregards_term(message, now):
            return
        _mark_later_term(type(message), was_leader=self.leading is not None)
        is_from_leader = type(message) in (AppendEntries, InstallSnapshot)
        self._become_follower(message.term, sender if is_from_leader else None, now, out)

    def _disregards_term(self, message: Any, now: int) -> bool:
        """The exceptions to that rule. The paper has none."""
        if type(message) is PreVoteReply:
            return message.granted  # it only repeats the term that this server has asked about (thesis 9.6)
        if type(message) is RequestVote:
            return self.election.is_disruptive(message, now)

        # The term of a message counts only if the extensions let this server use the message.
        if type(message) is InstallSnapshot:
            return self.conflicts.snapshot_conflict(message.index, message.index_term) > 0
        if type(message) is LentEntries:
            return not self.lending.wants_entries(now)
        if type(message) is Confirmed:
            return not self.rollback.has_forgotten(message)
        return False

    def timeout(self, now: int, out: Out) -> None:
        if self.leading is not None:
            if now >= self.leading.deadline:
                self._tick_as_leader(self.leading, now, out)
        elif self.state.conflict_index:
            self.election.deadline = NEVER
        elif now >= self.election.deadline:
            self._on_election_timeout(now, out)

        if now >= self.slowness.deadline:
            self._send_probes(now, out)
        if now >= self.follower_reads.deadline:
            self.follower_reads.refuse_late(self.election.leader, now, out)
        self._set_deadline(now)

    def persisted(self, ticket: int, now: int, out: Out) -> None:
        self.disk_speed.note_write_finished(now)
        if not self.state.persisted(ticket, out):
            return

        if self.leading is not None:
            self.leading.persisted(now, out)
        elif self.election.count_own_vote(now):
            self._count_votes(now, out)
        self._set_deadline(now)

    def _set_deadline(self, now: int) -> None:
        # Without `min`, which is slower, because this runs after every input.
        self._now = now
        due = self.election.deadline if self.leading is None else self.leading.deadline
        if self.slowness.deadline < due:
            due = self.slowness.deadline
        if self.follower_reads.deadline < due:
            due = self.follower_reads.deadline
        self.deadline = due

    # ------------------------------------------------------------------------------------------------ followers

    def _become_follower(self, term: int, leader: NodeId | None, now: int, out: Out) -> None:
        self.election.become_follower(term, leader, now, out)
        self._refuse_reads(out)

        if leader is not None:
            self.lending.loans.clear()
            self.transfer.backoff.follows(leader)
            self.peer_stamps.end_election()

        if self.leading is not None:
            self.lending.loans.clear()
            self.transfer.end_term()
            if self.space.full:
                self.election.let_others_first()
            self.leading = None

    def _accept_leader(self, sender: NodeId, term: int, now: int, out: Out) -> bool:
        """Accept `sender` as the leader of `term`, or refuse it and return False if that term is over. Raises SafetyViolation if
        this server leads `term`, too."""
        election = self.election

        # Figure 2, AppendEntries, step 1: reply false if the leader's term is an earlier one.
        if term < self.state.term:
            sometimes("a leader of an earlier term is told of a later one")
            out.wait.append((sender, follower.later_term_reply(self.state.term)))
            return False

        # Figure 2, candidates: if AppendEntries comes from the new leader, become its follower.
        if election.leader != sender or election.role is not FOLLOWER:
            if election.role is LEADER:
                raise SafetyViolation(f"{self.node} and {sender} both lead term {term}")
            if election.role is CANDIDATE:
                sometimes("a candidate becomes a follower: another one has won the term")
            self._become_follower(term, sender, now, out)

        election.heard_leader(now)
        self.signs_of_life.leader_spoke_at = now
        return True

    def _on_append_entries(self, sender: NodeId, message: AppendEntries, now: int, out: Out) -> None:
        if not self._accept_leader(sender, message.term, now, out):
            return
        self.slowness.bandwidth.received_bytes += sum(map(len, message.entries), MESSAGE_BYTES)

        terms = follower.entry_terms(message) if message.entries else []
        if terms is None:
            return  # a malformed message gets no reply
        if message.prev_index <= self.state.commit_index and self.conflicts.contradicts_commit(message, terms, now, out):
            if self.state.conflict_index:
                self._become_follower(message.term, None, now, out)  # that leader's read indexes say nothing about this log
            return

        last_fitting = self.space.last_fitting if self.space.is_limited else None
        reply = follower.append_entries(self.state, message, terms, last_fitting, now, out)
        self._reply_to_leader(sender, reply, now, out)

    def _reply_to_leader(self, leader: NodeId, reply: AppendEntriesReply, now: int, out: Out) -> None:
        """Send the reply when the entries that it acknowledges are durable, with what the extensions have to report."""
        reply.full = self.space.full
        reply.priority = self.eligibility.priority
        reply.nonce = self.rollback.nonce
        if reply.success:
            self.lending.bound_term = reply.term
        else:
            reply.lost = self.rollback.has_lost_entries()

        out.wait.append((leader, reply))
        if self.state.unfinished_writes:  # otherwise the reply leaves at once
            self.signs_of_life.excuse_slow_disk(leader, reply, now, out)

    # ------------------------------------------------------------------------------------------------ elections

    def _on_election_timeout(self, now: int, out: Out) -> None:
        """Figure 2, followers and candidates: if the election time-out elapses, start an election. Here it begins with pre-votes.
        The extensions have three reasons to wait for another time-out instead."""
        election = self.election
        had_leader = election.leader is not None

        if self.eligibility.holds_back(now):
            election.forget_leader(out)
            election.reset(now)
            self.announcements.announce(out)  # so that a server that lacks entries can borrow them from this one
        elif self.space.full and had_leader:
            sometimes("no campaign yet: the disk is full, and others may have space")
            election.forget_leader(out)
            election.reset(now)
            election.let_others_first()
        elif self.disk_speed.is_stalled(now):
            sometimes("no campaign: the disk has stalled")
            election.retry_soon(now)
        else:
            # A server that is no voter may be the only one that can lend the entries which it has announced.
            lenders = self.announcements.against(self.state.position, now)
            if election.campaign(lenders, now, out):
                self._count_votes(now, out)

        if had_leader and election.leader is None:
            self._refuse_reads(out)

    def _count_votes(self, now: int, out: Out) -> None:
        """Figure 2, candidates: with the votes of a majority, become the leader. Likewise, a majority of pre-votes makes a
        candidate (thesis 9.6)."""
        if self.announcements.forbid_own_election(now) or not self.election.has_majority():
            return
        if self.election.role is PRECANDIDATE:
            self.election.become_candidate(now, out, planned=False)
        else:
            self._become_leader(now, out)

    def _on_request_vote(self, sender: NodeId, message: RequestVote, now: int, out: Out) -> None:
        self._judge_stamps(message.stamps, now, out)
        if self.election.is_disruptive(message, now):
            sometimes("a request for votes is ignored: a leader is heard")
            return
        refusal = self.election.why_refuse_vote(sender, message)
        granted = refusal is None and not self.state.forgot and not self.announcements.forbid_vote(message, now)
        self.election.answer_vote_request(sender, granted, now, out)

    def _on_request_vote_reply(self, sender: NodeId, message: RequestVoteReply, now: int, out: Out) -> None:
        if self.election.count_vote(sender, message, now):
            self._count_votes(now, out)

    def _on_pre_vote(self, sender: NodeId, message: PreVote, now: int, out: Out) -> None:
        """Tell the sender whether this server would vote for it. The request shows the sender's log, so it is also the occasion
        on which the extensions send entries and announcements."""
        self.announcements.note(sender, message, now)

        refusal = self.election.why_refuse_pre_vote(message, now)
        if refusal is VoteRefusal.LOG_BEHIND:
            self.lending.offer(sender, message, now, out)
        granted = refusal is None and not self.state.forgot and not self.announcements.forbid_pre_vote(message, now)
        self.election.answer_pre_vote(sender, message, granted, out)

        if granted:
            self.adaptive_timeouts.on_pre_vote_granted(sender, message, now, out)
        if not self.lending.ask_for_entries(sender, message, now, out):
            self.announcements.answer(sender, message, now, out)

    def _on_pre_vote_reply(self, sender: NodeId, message: PreVoteReply, now: int, out: Out) -> None:
        self.survey.answered[sender] = now
        self._judge_stamps(message.stamps, now, out)
        if self.election.role is PRECANDIDATE:
            self.peer_stamps.pass_on(sender, message.stamps)
        if self.election.count_pre_vote(sender, message):
            self._count_votes(now, out)

    # -------------------------------------------------------------------------------------------------- leaders

    def _become_leader(self, now: int, out: Out) -> None:
        leader = LeaderState(
            self.state,
            self.timeouts,
            now,
            new_window=AdaptiveWindow,
            commit_limit=self.domains.commit_limit if self.domains.is_on else None,
            awaits_successor=self.transfer.awaits_successor,
        )
        self.lending.bound_term = self.state.term
        self.readmissions.begin_term()
        self._lead(leader, now, out)
        leader.begin(now, out)

    def _resume_if_heard(self, now: int, out: Out) -> None:
        """Lead again if this server has stepped down only because its followers were late."""
        leader = self.resumption.take_if_heard(now)
        if leader is not None:
            self._lead(leader, now, out)
            self._tick_as_leader(leader, now, out)

    def _lead(self, leader: LeaderState, now: int, out: Out) -> None:
        self.election.become_leader(out)
        self.leading = leader

        self.transfer.begin_term(leader.progress)
        self.step_down.begin_term(now)
        self.announcements.begin_term(now)
        self.peer_stamps.end_election()

    def _tick_as_leader(self, leader: LeaderState, now: int, out: Out) -> None:
        """Once in each heartbeat interval: step down if there is a reason, and otherwise send heartbeats."""
        reason = self.step_down.reason(leader, now)
        if reason not in (Reason.DISK_STALLED, Reason.DISK_FULL):
            self.announcements.record_commit_if_idle(now, out)
        if reason is Reason.REMOVED:
            leader.send_last_heartbeats(now, out)
            self.transfer.hand_over_at_once(now, out)
        if reason is Reason.NO_QUORUM:
            self.resumption.suspend(leader)
        if reason is not None:
            self._become_follower(self.state.term, None, now, out)
            return

        leader.send_heartbeats(now, out)

        has_committed = self.state.commit_index >= leader.term_start
        lacks_domains = self.domains.prevents_commits(leader, now)
        must_make_way = self.transfer.tick(has_committed, lacks_domains, now, out)
        if must_make_way:
            self._become_follower(self.state.term, None, now, out)
        else:
            leader.continue_change(now, out)

    def propose(self, payloads: Sequence[tuple[int, bytes]], now: int, out: Out) -> Refusal | None:
        leader = self.leading
        if leader is None:
            return self._not_leader()

        refusal = (
            self.transfer.why_refuse_proposal()
            or self.space.why_refuse_proposal(leader, now)
            or self.domains.why_refuse_proposal(leader, now)
            or leader.why_refuse_proposal()
            # This comes last, because a refused proposal must not use up the space that is left.
            or self.space.reserve_for_proposal(payloads, now)
        )
        if refusal is None:
            leader.append(payloads, now, out)
        self._set_deadline(now)
        return refusal

    def _on_append_entries_reply(self, sender: NodeId, message: AppendEntriesReply, now: int, out: Out) -> None:
        if self.leading is None:
            self.resumption.on_reply(sender, message, now)
            self._resume_if_heard(now, out)

        leader = self.leading
        if leader is None or message.term != self.state.term:
            sometimes("a reply is ignored: this server no longer leads the term of the reply")
            return

        # Each reply is also evidence of whether the follower's disk has forgotten something (`disk_rollback`).
        if message.nonce:
            self.readmissions.on_nonce(leader, sender, message.nonce, now, out)
        leader.on_reply(sender, message, now, out)
        if not message.success:
            self.readmissions.on_rejection(leader, sender, message, out)
            leader.on_rejection(sender, message, now, out)

    def _not_leader(self) -> Refusal:
        leader, term = self.election.leader, self.state.term
        if leader is None or leader == self.node:
            return Refusal(RefusalCode.NO_QUORUM, f"{self.node} knows of no leader in term {term}")
        return Refusal(RefusalCode.NOT_LEADER, f"{leader} leads term {term}", leader)

    # ------------------------------------------------------------------------ changes of the members (section 6)

    def change_members(self, wanted: Membership, now: int, out: Out) -> Refusal | None:
        """Begin to change the members of the cluster to these voters and learners. Returns None if this server leads and has
        begun the change, otherwise a refusal. If this server then stops leading, the next leader continues the change. Raises
        ValueError if the change is not possible."""
        if self.leading is None:
            return self._not_leader()
        first = self.leading.change.first_step(wanted, self.leading.term_start)
        if isinstance(first, Refusal):
            self._set_deadline(now)
            return first
        return self.propose([(EntryKind.MEMBERS, first.encode())], now, out)

    @property
    def is_removed(self) -> bool:
        """Whether a committed change of the members has removed this server since it started. False for a new server whose own
        log does not name it as a member yet."""
        log = self.state.log
        return self._was_member and self.node not in log.membership.names and self.state.commit_index >= log.membership_index

    def members_at(self, index: int) -> Sequence[str]:
        """Return the members after the entry at `index`, which must be in memory, in the text form of `SnapshotMeta.members`."""
        return self.state.log.membership_at(index).texts

    # ------------------------------------------------------------------------------------- snapshots (section 7)

    def snapshot_taken(self, meta: SnapshotMeta, now: int, out: Out) -> None:
        previous = self.state.snapshot
        if previous is not None and meta.index < previous.index:
            return

        keep = self.state.log.first_with_tail(meta.index, self.timing.retain_bytes)
        if self.leading is not None:
            keep = keep_for_fetchers(
                peers=self.leading.progress.values(),
                log=self.state.log,
                keep=keep,
                meta=meta,
                previous=previous,
                max_bytes=4 * self.timing.retain_bytes,
                in_transfer=self._in_transfer,
            )
        self.state.snapshot_taken(meta, keep)

    def snapshots_in_transfer(self, indexes: Collection[int]) -> None:
        """Before `snapshot_taken`: name the older snapshots whose files stay, because peers are fetching them."""
        self._in_transfer = indexes

    def _on_install_snapshot(self, sender: NodeId, message: InstallSnapshot, now: int, out: Out) -> None:
        self.snapshot_offered(message.index, message.index_term, now, out)
        if self.state.conflict_index or not self._accept_leader(sender, message.term, now, out):
            return

        reply = follower.install_snapshot(self.state, sender, message, out)
        if reply is not None:
            self._offered = max(self._offered, (message.term, message.index))
            self._reply_to_leader(sender, reply, now, out)

    def snapshot_offered(self, index: int, term: int, now: int, out: Out) -> None:
        """Compare the log with a peer's snapshot, which ends with the entry at `index`, of `term`, before it is fetched. If they
        contradict each other, this server never takes part again, and steps down if it leads."""
        if not self.state.conflict_index and (differs_at := self.conflicts.snapshot_conflict(index, term)):
            self.state.record_conflict(differs_at, now, out)
            self._become_follower(self.state.term, None, now, out)
            self._set_deadline(now)

    def snapshot_installed(self, meta: SnapshotMeta, now: int, out: Out) -> None:
        state = self.state

        # A lent snapshot does not come from this server's leader. So it can be of a later term, or show a leader that its own
        # log is out of date: another entry was committed, in a later term of which it has not heard.
        leads_with_outdated_log = (
            self.leading is not None and meta.index > state.delivered_index and not state.log.agrees(meta.index, meta.term)
        )
        if meta.term > state.term or leads_with_outdated_log:
            self._become_follower(max(meta.term, state.term), None, now, out)

        if not state.snapshot_installed(meta, now, out):
            return

        # A lent snapshot can have entries that an outdated leader lacks. It would take the reply for a match with its own log.
        leader = self.election.leader
        leader_has_it = meta.term == state.term or (state.term, meta.index) <= self._offered
        if self.role == FOLLOWER and leader is not None and leader_has_it:
            reply = follower.acknowledgement(state, meta.index, read_round=0)
            reply.full, reply.priority = self.space.full, self.eligibility.priority
            reply.nonce = self.rollback.nonce
            out.wait.append((leader, reply))

    # ------------------------------------------------------------------------------------ read index (thesis 6.4)

    def read(self, token: Token, now: int, out: Out, lazy: bool = False) -> None:
        leader = self.election.leader
        if self.leading is not None:
            self.leading.read(None, token, lazy, now, out)
        elif leader is None:
            out.refused_reads.append((token, self._not_leader()))
        else:
            self.follower_reads.ask(leader, ReadRequest(self.state.term, token, lazy), now, out)
        self._set_deadline(now)

    def _on_read_request(self, sender: NodeId, message: ReadRequest, now: int, out: Out) -> None:
        if self.leading is None or message.term > self.state.term:
            sometimes("a read barrier is requested from a server that does not lead")
            out.now.append((sender, ReadReply(self.state.term, message.token, False, 0)))
        else:
            self.leading.read(sender, message.token, message.lazy, now, out)

    def _on_read_reply(self, sender: NodeId, message: ReadReply, now: int, out: Out) -> None:
        if not self.follower_reads.answered(message.token):
            sometimes("a read barrier is answered after it was given up")
        elif message.granted:
            out.reads.append((message.token, message.index))
        else:
            out.refused_reads.append((message.token, self._not_leader()))

    def _refuse_reads(self, out: Out) -> None:
        """Refuse the reads that wait for a leader which this server no longer has, or no longer is."""
        refusal = self._not_leader()
        if self.leading is not None:
            self.leading.refuse_reads(refusal, out)
        self.follower_reads.refuse_all(refusal, out)

    # --------------------------------------------------------------------------------- inputs of the extensions

    def _on_timeout_now(self, sender: NodeId, message: TimeoutNow, now: int, out: Out) -> None:
        if self.transfer.accept(sender, message, now):
            self._take_over(now, out)

    def _take_over(self, now: int, out: Out) -> None:
        """Become a candidate without pre-votes, which the voters would refuse while they hear the leader (thesis 3.10)."""
        self.election.become_candidate(now, out, planned=True)
        self._refuse_reads(out)

    def move_leadership(self, successor: NodeId, now: int) -> Refusal | None:
        """See `consensus.core.MovesLeadership`."""
        if self.transfer.search is None:
            return self._not_leader()
        return self.transfer.search.on_operator_choice(successor, now)

    def set_priority(self, priority: int) -> None:
        """Set this server's priority as a leader: 0 while it runs on battery power, else the configured one."""
        if self.eligibility.own_priority and not priority:
            # Earlier failed transfers may have started a pause, but the battery may not last until it ends.
            self.transfer.backoff.reset()
        self.eligibility.set_priority(priority)

    def resign(self, now: int, out: Out) -> None:
        """Step down, and ask for no votes until `rejoin`."""
        self.transfer.hand_over_at_once(now, out)
        if self.role != FOLLOWER:
            self._become_follower(self.state.term, None, now, out)
        self.state.record_commit(now, out)
        self.state.record_deferred(now, out)
        self.eligibility.set_resigned(True)
        self._set_deadline(now)

    def rejoin(self, now: int, out: Out) -> None:
        self.eligibility.set_resigned(False)
        self.election.reset(now)
        self._set_deadline(now)

    def _send_probes(self, now: int, out: Out) -> None:
        self._adapt_timeouts(now, out)
        if not self.state.unfinished_writes:
            self.state.record_deferred(now, out)
        must_take_over = self.slowness.tick(now, out)
        if must_take_over:
            sometimes("a follower takes over from a slow leader without being asked")
            self._take_over(now, out)

    def _adapt_timeouts(self, now: int, out: Out) -> None:
        self.adaptive_timeouts.update(self.slowness.links(), self.slowness.sync_time(now), now)
        self.follower_reads.refuse_late(self.election.leader, now, out)
        self._resume_if_heard(now, out)

    def _on_probe(self, sender: NodeId, message: Pulse, now: int, out: Out) -> None:
        self._judge_stamps(message.stamps, now, out)
        self.slowness.on_probe(sender, message, self.rollback.history.stamp(out), now, out)
        self.transfer.on_probe(sender, message, now, out)
        if self.slowness.lateness(sender) > self.timeouts.election // 2:
            self._adapt_timeouts(now, out)  # a timer may expire before the next round of probes

    def _on_echo(self, sender: NodeId, message: Echo, now: int, out: Out) -> None:
        self.slowness.on_echo(sender, message, now, out)
        if message.stamp is not None:
            self.peer_stamps.note(sender, message.stamp, message.sent_at, now)

    def set_load(self, busy: int, pace: int) -> None:
        self.slowness.busy, self.slowness.pace = busy, pace

    def ridethrough_receiving(self, sender: NodeId, now: int, out: Out) -> None:
        """Take a part of a long message as a heartbeat or as the reply to one, because these are stuck behind it."""
        if self.leading is not None:
            self.signs_of_life.on_data_from_follower(self.leading, sender, now)
        elif self.signs_of_life.on_part_of_message(sender, now, out):
            self._set_deadline(now)

    def _on_alive(self, sender: NodeId, message: Alive, now: int, out: Out) -> None:
        if self.leading is not None:
            self.signs_of_life.on_alive(self.leading, sender, message, now, out)

    def _on_reminder(self, sender: NodeId, reminder: Confirmed, now: int, out: Out) -> None:
        if self.rollback.judge_reminder(reminder, now, out) and self.role != FOLLOWER:
            self._become_follower(self.state.term, None, now, out)

    def _judge_stamps(self, stamps: Sequence[Stamp], now: int, out: Out) -> None:
        """Neither lead nor campaign any longer if these stamps show that this server runs on an older copy of its disk."""
        if self.rollback.judge_stamps(stamps, now, out) and self.role != FOLLOWER:
            self._become_follower(self.state.term, None, now, out)

    def disk_space(self, room: int, now: int, out: Out) -> None:
        self.space.set_room(room, now)

    # ------------------------------------------------------------------------------ start, journal and status

    def recover(self, journal: Iterable[Record], snapshot: SnapshotMeta | None) -> None:
        self._recover(list(journal), snapshot, None)

    def recover_damaged(self, journal: Iterable[Record], snapshot: SnapshotMeta | None, after_damage: Sequence[Record]) -> None:
        """Like `recover`, for a journal or snapshot of which a part is damaged. `after_damage`: the intact records after that
        part. They must contain a record from `promise`, otherwise ValueError is raised."""
        self._recover(list(journal), snapshot, after_damage)

    def _recover(self, journal: list[Record], snapshot: SnapshotMeta | None, after_damage: Sequence[Record] | None) -> None:
        recovery.recover(self.state, journal, snapshot, after_damage)
        intact = [*journal, *(after_damage or ())]
        self.rollback.history.recover(intact, is_damaged=after_damage is not None)
        self.peer_stamps.recover(intact)

    def start(self, now: int, out: Out) -> None:
        self.state.start(now, out)
        self.rollback.start(now, out)
        self.peer_stamps.start(now)
        self.slowness.start(now)
        self.lending.start(now)
        self.announcements.start(out)
        self.election.reset(now)
        out.changed = True
        self._set_deadline(now)

    def promise(self) -> Record:
        """Return a record of what this server has promised to others: its term, its vote, and the last entry that it has
        confirmed. Every batch of records in the journal must end with it."""
        return self.state.promise()

    def state_records(self) -> list[Record]:
        return [*self.rollback.records(), *self.peer_stamps.records(), *self.state.state_records()]

    def applied(self, index: int, digest: bytes, now: int, out: Out) -> None:
        """Does nothing. Only the BFT core needs the digest: its members sign the state at certain entries."""

    def slow_members(self, now: int) -> list[NodeId]:
        """Return the voters that some voter calls slow."""
        return sorted(self.slowness.slow)

    def _rejoining_members(self) -> tuple[NodeId, ...]:
        if self.leading is not None:
            return tuple([peer for peer, progress in self.leading.progress.items() if not progress.counts])
        return (self.node,) if self.state.forgot else ()

    def observe(self) -> CoreView:
        state, leading, members = self.state, self.leading, self.state.log.membership
        self._was_member = self._was_member or self.node in members.names

        heard: dict[NodeId, int] = {}
        if leading is not None:
            heard = {peer: progress.heard for peer, progress in leading.progress.items()}
        elif self.election.leader is not None:
            heard = {self.election.leader: self.election.heard_leader_at}
        domains = self.domains.current() if leading else None
        sync_time = self.adaptive_timeouts.sync_time if self.slowness.has_written_lately(self._now) else 0

        return CoreView(
            node=self.node,
            role=_ROLE_NAMES[self.election.role],
            term=state.term,
            voted_for=state.voted_for,
            leader=self.election.leader,
            commit_index=state.commit_index,
            durable_index=state.durable_index,
            first_index=state.log.base_index + 1,
            last_index=state.log.last_index,
            members=members.names,
            quorums=members.quorums,
            membership=members.texts,
            members_settled=not members.changing and state.commit_index >= state.log.membership_index,
            match_index={peer: progress.match_index for peer, progress in leading.progress.items()} if leading else {},
            heard=heard,
            storage_stalled=self.disk_speed.is_stalled(self._now),
            lacks_space=leading is not None and self.space.prevents_commits(leading, self._now),
            full=tuple(self.space.full_members(leading)),
            lost_up_to=state.lost[1],
            rolled_back_from=self.rollback.rolled_back_from,
            rejoining=self._rejoining_members(),
            conflict_index=state.conflict_index,
            domains=domains.of if domains else {},
            commit_domains=domains.needed if domains else 1,
            round_trips=self.slowness.round_trips(),
            timeout=self.timeouts.election,
            sync_time=sync_time,
            response_time=self.adaptive_timeouts.added_round_trip + sync_time,
            narrow_links=self._now < self.slowness.narrow_until,
        )


def _mark_later_term(kind: type, *, was_leader: bool) -> None:
    """Count the rare ways to learn of a later term, so that a campaign can tell whether it has tested them."""
    if kind is PreVoteReply:
        sometimes("a refused pre-vote tells of a later term")
    elif kind is RequestVoteReply:
        sometimes("a refused vote tells of a later term")
    elif kind is AppendEntriesReply:
        sometimes("a leader steps down: a peer knows a later term")
    elif was_leader and kind in (AppendEntries, InstallSnapshot):
        sometimes("a leader steps down: another one leads a later term")
