"""Raft as a state machine without clock or I/O. It implements figure 2 of the paper and these additions of Ongaro's thesis:

pre-vote       a server requests votes only after a majority has said that they would vote for it (9.6)
check-quorum   a leader steps down if it no longer hears from a majority (6.2)
read barriers  a read is answered only after the leader has confirmed that it still leads (6.4)
handover       a leader can ask another server to take over; that server needs no pre-votes (3.10)

The ordering rules in `consensus.core` say which messages must wait for the disk.

`RaftCore` receives every input and passes it on to these modules:

persistent   term, vote, log and snapshot, and how much of them is on disk
election     role, known leader, election timeout, votes
timeouts     how long to wait, in a cluster of the present speed
leader       replication, commits and read barriers, while this server leads; `window` keeps it from flooding a link
handover     planned changes of leadership
health       which voters are slow, from the figures of `pulses`
reach        which other server could lead
membership   the members of the cluster; `member_change` is the leader's part in changing them
follower     entries and snapshots from the leader
lending      entries from a server that does not lead, if only a server with an older log reaches a majority
rollback     a server that runs on an older copy of its disk

These rules about the order of writes also hold:

- Records are written in the order of the changes, so after a power cut the disk contains a state that the server once had.
- A write that is still in progress when the log is truncated counts only up to the truncation. It must not confirm the entries
  that have replaced the removed ones.
- A node applies an entry only when it is on its own disk, even if the other nodes have already committed it.
- Snapshots and the journal are written in parallel. So a power cut can leave a snapshot that the journal does not mention yet,
  and recovery then writes the missing records. It refuses the reverse case, a journal that starts after entries that no snapshot
  covers.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, Final

from consensus.core import NEVER, CoreView, NodeId, Out, Record, Refusal, RefusalCode, Role, SnapshotMeta, Token
from consensus.marks import sometimes
from consensus.patience import LONGEST_US
from consensus.raft import follower
from consensus.raft.election import CANDIDATE, FOLLOWER, LEADER, Election
from consensus.raft.handover import Backoff, Handover
from consensus.raft.health import Health
from consensus.raft.leader import LeaderState
from consensus.raft.lending import borrow
from consensus.raft.membership import Membership, read_texts
from consensus.raft.messages import (
    Alive,
    AppendEntries,
    AppendEntriesReply,
    CanLead,
    Confirmed,
    Echo,
    InstallSnapshot,
    LentEntries,
    Ping,
    Pong,
    PreVote,
    PreVoteReply,
    Pulse,
    ReadReply,
    ReadRequest,
    RequestVote,
    RequestVoteReply,
    TimeoutNow,
)
from consensus.raft.persistent import PersistentState
from consensus.raft.progress import keep_for_fetchers
from consensus.raft.reach import Reach
from consensus.raft.reads import RequestedBarriers
from consensus.raft.rehearsal import MESSAGE_BYTES
from consensus.raft.rollback import Acknowledgements, has_forgotten, snapshot_conflict
from consensus.raft.timing import SafetyViolation, Timing

_NAMES: Final = tuple(role.name.lower() for role in Role)
BARRIER_TIMEOUTS: Final = 4
"""A follower waits for a read barrier for this many times `Timeouts.ballot`, which covers a round trip. A barrier needs up to
three: one to the leader, one for the round that is already under way, and one for its own round."""


class RaftCore:
    """A Raft server. The methods are documented in `consensus.core.Core`.

    `leading` is the leader's state. It is None unless the role is LEADER.
    """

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
        self._domains = domains or {}
        self.timing = timing or Timing()
        self.deadline = NEVER
        self.state = PersistentState(node, read_texts(members))
        self.election = Election(node, self.state, self.timing, rng)
        self.timeouts = self.election.timeouts
        self.leading: LeaderState | None = None
        self.reach = Reach(self.state, self.election, self.timeouts, self._domains)
        self.acknowledgements = Acknowledgements(self.state)
        self.backoff = Backoff(self.timeouts)
        self.health = Health(self.state, self.election, self.timing, self._domains, rng)
        self._pinned_term = 0  # the term for which an operator has chosen this server
        self._in_transfer: Collection[int] = ()
        self._offered = (0, 0)  # (term, index): the newest snapshot that the leader of that term has offered
        self._priority = self.state.priority
        self._requested_barriers = RequestedBarriers()
        self._was_member = False
        self._next_sign_at = 0  # when the leader is told again that its long message is arriving
        self._now = 0  # time of the last input, for `observe`
        self._handlers = {
            AppendEntries: self._on_append_entries,
            AppendEntriesReply: self._on_append_entries_reply,
            PreVote: self._on_pre_vote,
            PreVoteReply: self._on_pre_vote_reply,
            RequestVote: self._on_request_vote,
            RequestVoteReply: self._on_request_vote_reply,
            InstallSnapshot: self._on_install_snapshot,
            ReadRequest: self._on_read_request,
            ReadReply: self._on_read_reply,
            TimeoutNow: self._on_timeout_now,
            LentEntries: self._on_lent_entries,
            Ping: self._on_ping,
            Pong: self._on_pong,
            CanLead: self._on_can_lead,
            Confirmed: self._on_confirmed,
            Pulse: self._on_pulse,
            Echo: self._on_echo,
            Alive: self._on_alive,
        }

    @property
    def role(self) -> Role:
        return self.election.role

    @property
    def term(self) -> int:
        return self.state.term

    # ------------------------------------------------------------------------------------------ life cycle

    def recover(self, journal: Iterable[Record], snapshot: SnapshotMeta | None) -> None:
        self.state.recover(journal, snapshot)

    def recover_damaged(self, journal: Iterable[Record], snapshot: SnapshotMeta | None, after_damage: Sequence[Record]) -> None:
        """Like `recover`, for a journal or snapshot of which a part is damaged. `after_damage`: the intact records after that
        part. They must contain a record from `promise`, otherwise ValueError is raised."""
        self.state.recover(journal, snapshot, after_damage)

    def promise(self) -> Record:
        """Return a record of what this server has promised to others: its term, its vote, and the last entry that it has
        confirmed. Every batch of records in the journal must end with it."""
        return self.state.promise()

    def start(self, now: int, out: Out) -> None:
        self.state.start(now, out)
        self.health.start(now)
        self.election.started_at = now
        self.election.announce(out)
        self.election.reset(now)
        out.changed = True
        self._set_deadline(now)

    def resign(self, now: int, out: Out) -> None:
        if self.leading is not None:
            self.leading.handover.ask_last(self.leading.progress, now, out)
        if self.role != FOLLOWER:
            self._become_follower(self.state.term, None, now, out)
        self.state.record_commit(now, out)
        self.state.priority = 0  # so that no leader asks this server to take over
        self.election.resign()
        self._set_deadline(now)

    def rejoin(self, now: int, out: Out) -> None:
        self.state.priority = self._priority
        self.election.rejoin(now)
        self._set_deadline(now)

    # ----------------------------------------------------------------------------------------------- inputs

    def receive(self, sender: NodeId, message: Any, now: int, out: Out) -> None:
        handler = self._handlers.get(type(message))
        if handler is None or sender == self.node or self.state.conflict_index:
            return
        # The sender need not be a member in this server's log, because the log may be behind (thesis 4.1).
        handler(sender, message, now, out)  # type: ignore[operator]
        self._set_deadline(now)

    def receiving(self, sender: NodeId, now: int, out: Out) -> None:
        """Take a part of a long message as a heartbeat or as the reply to one, because these are stuck behind it."""
        election = self.election
        if self.leading is not None:
            self.leading.receiving(sender, now)
            return
        # The data may be a snapshot from a server that has stepped down meanwhile, so it cannot replace heartbeats for ever.
        if sender != election.leader or now - election.leader_spoke_at > LONGEST_US:
            return
        sometimes("a part of a long message counts as a heartbeat")
        election.heard_part_of_message(now)
        if now >= self._next_sign_at:
            self._next_sign_at = now + self.timing.heartbeat
            self._show_life(sender, Alive(self.state.term, received=0, is_receiving=True), now, out)
        self._set_deadline(now)

    def timeout(self, now: int, out: Out) -> None:
        if self.leading is not None:
            if now >= self.leading.deadline and not self.leading.tick(now, out):
                if self.leading.makes_way:
                    self.election.made_way_at = now
                self._become_follower(self.state.term, None, now, out)
        elif self.state.conflict_index:
            self.election.deadline = NEVER
        elif now >= self.election.deadline:
            self.acknowledgements.remind_all(out)
            self._campaign(self.election.campaign, now, out)
        if now >= self.health.deadline:
            self._update_timeouts(now)
            if self.health.tick(now, out):
                sometimes("a follower takes over from a slow leader without being asked")
                self._campaign(self.election.succeed, now, out)
        for token in self._requested_barriers.late(now):
            sometimes("a read barrier is given up: the leader does not answer")
            reason = "the leader did not answer a read barrier"
            out.refused_reads.append((token, Refusal(RefusalCode.NO_QUORUM, reason, self.election.leader)))
        self._set_deadline(now)

    def _update_timeouts(self, now: int) -> None:
        state, election, health = self.state, self.election, self.health
        election_before, ballot_before = self.timeouts.election, self.timeouts.ballot
        self.timeouts.tick(self.node, state.log.membership, election.leader, health.fresh_links(), health.sync_time(now), now)
        if not state.conflict_index:
            election.follow_timeouts(election_before, ballot_before, now)

    def propose(self, payloads: Sequence[tuple[int, bytes]], now: int, out: Out) -> Refusal | None:
        if self.leading is None:
            return self._not_leader()
        refusal = self.leading.propose(payloads, now, out)
        self._set_deadline(now)
        return refusal

    def change_members(self, wanted: Membership, now: int, out: Out) -> Refusal | None:
        """Begin to change the members of the cluster to these voters and learners. Returns None if this server leads and has
        begun the change, otherwise a refusal. If this server then stops leading, the next leader continues the change. Raises
        ValueError if the change is not possible."""
        if self.leading is None:
            return self._not_leader()
        refusal = self.leading.change_members(wanted, now, out)
        self._set_deadline(now)
        return refusal

    def move_leadership(self, successor: NodeId, now: int) -> Refusal | None:
        """See `consensus.core.MovesLeadership`."""
        if self.leading is None:
            return self._not_leader()
        handover, voters = self.leading.handover, self.state.log.membership.successors
        if successor not in voters:
            raise ValueError(f"{successor[:100]!r} is not a voter; choose one of {', '.join(voters)}")
        if successor in self.health.slow and self.timing.slow:
            raise ValueError(f"{successor} is slow, and would be replaced at once; choose another node, or set slow_ms = 0")
        if successor == self.node:
            handover.pinned = True
        elif successor in handover.ready_peers(self.leading.progress, 0, now):
            handover.choose(successor, now, by_operator=True)
        elif successor in handover.ready_peers(self.leading.progress, -1, now):
            raise ValueError(f"{successor} is on battery, a witness, in quarantine or shutting down; choose another node")
        else:
            return Refusal(RefusalCode.BUSY, f"{successor} does not answer, lags behind, or has a full disk", self.node)
        return None

    @property
    def is_removed(self) -> bool:
        """Whether a committed change of the members has removed this server since it started. False for a new server whose own
        log does not name it as a member yet."""
        log = self.state.log
        return self._was_member and self.node not in log.membership.names and self.state.commit_index >= log.membership_index

    def members_at(self, index: int) -> Sequence[str]:
        """Return the members after the entry at `index`, which must be in memory, in the text form of `SnapshotMeta.members`."""
        return self.state.log.membership_at(index).texts

    def read(self, token: Token, now: int, out: Out, lazy: bool = False) -> None:
        leader = self.election.leader
        if self.leading is not None:
            self.leading.read(None, token, lazy, now, out)
        elif leader is None:
            out.refused_reads.append((token, self._not_leader()))
        else:
            # The leader may delay a lazy barrier, for which no client waits, until its next heartbeat.
            timeout_us = BARRIER_TIMEOUTS * self.timeouts.ballot + (self.timing.heartbeat if lazy else 0)
            self._requested_barriers.ask(token, now + timeout_us)
            out.now.append((leader, ReadRequest(self.state.term, token, lazy)))
        self._set_deadline(now)

    def persisted(self, ticket: int, now: int, out: Out) -> None:
        self.state.note_write_finished(now)
        if not self.state.persisted(ticket, out):
            return
        if self.election.persisted(now):
            self._become_leader(now, out)
        elif self.leading is not None:
            self.leading.persisted(now, out)
        self._set_deadline(now)

    def applied(self, index: int, digest: bytes, now: int, out: Out) -> None:
        """Does nothing. Only the BFT core needs the digest: its members sign the state at certain entries."""

    def snapshots_in_transfer(self, indexes: Collection[int]) -> None:
        """Before `snapshot_taken`: name the older snapshots whose files stay, because peers are fetching them."""
        self._in_transfer = indexes

    def snapshot_offered(self, index: int, term: int, now: int, out: Out) -> None:
        """Compare the log with a peer's snapshot, which ends with the entry at `index`, of `term`, before it is fetched."""
        if not self.state.conflict_index and (differs_at := snapshot_conflict(self.state, index, term)):
            self.state.record_conflict(differs_at, now, out)
            self._become_follower(self.state.term, None, now, out)
            self._set_deadline(now)

    def snapshot_taken(self, meta: SnapshotMeta, now: int, out: Out) -> None:
        previous = self.state.snapshot
        if previous is not None and meta.index < previous.index:
            return
        keep = self.state.log.first_with_tail(meta.index, self.timing.retain_bytes)
        if self.leading is not None:
            self.acknowledgements.keep(self.leading.progress)  # while the log still has the terms of those entries
            peers = self.leading.progress.values()
            keep = keep_for_fetchers(
                peers=peers,
                log=self.state.log,
                keep=keep,
                meta=meta,
                previous=previous,
                max_bytes=4 * self.timing.retain_bytes,
                in_transfer=self._in_transfer,
            )
        self.state.snapshot_taken(meta, keep)

    def snapshot_installed(self, meta: SnapshotMeta, now: int, out: Out) -> None:
        if meta.term > self.state.term:  # possible if the snapshot was lent
            self._become_follower(meta.term, None, now, out)
        elif self.leading and meta.index > self.state.delivered_index and not self.state.log.agrees(meta.index, meta.term):
            # An entry of an earlier term was committed in a later one, of which this server has not heard (paper, figure 8).
            self._become_follower(self.state.term, None, now, out)
        if not self.state.snapshot_installed(meta, now, out):
            return
        leader = self.election.leader
        # A lent snapshot can have entries that an outdated leader lacks. It would take the reply for a match with its own log.
        leader_has_it = meta.term == self.state.term or (self.state.term, meta.index) <= self._offered
        if self.role == FOLLOWER and leader is not None and leader_has_it:
            out.wait.append((leader, follower.acknowledgement(self.state, meta.index, read_round=0)))

    def disk_space(self, room: int, now: int, out: Out) -> None:
        self.state.set_room(room, now)

    def set_priority(self, priority: int) -> None:
        """Set this server's priority as a leader: 0 while it runs on battery power, else the configured one. See
        `consensus.raft.handover`."""
        if self._priority and not priority:
            # The battery may be empty before a pause ends that attempts for other reasons have earned.
            self.backoff.reset()
        self._priority = priority
        if not self.election.resigned:
            self.state.priority = priority

    def set_load(self, busy: int, pace: int) -> None:
        self.health.busy, self.health.pace = busy, pace

    def slow_members(self, now: int) -> list[NodeId]:
        """Return the voters that some voter calls slow."""
        return sorted(self.health.slow)

    def state_records(self) -> list[Record]:
        return self.state.state_records()

    def observe(self) -> CoreView:
        state, leading = self.state, self.leading
        self._was_member = self._was_member or self.node in state.log.membership.names
        heard: dict[NodeId, int] = {}
        if leading is not None:
            heard = {peer: progress.heard for peer, progress in leading.progress.items()}
        elif self.election.leader is not None:
            heard = {self.election.leader: self.election.heard_leader_at}
        full: tuple[NodeId, ...] = ()
        if leading:
            full = tuple(leading.full_members())
        elif state.full:
            full = (self.node,)
        return CoreView(
            node=self.node,
            role=_NAMES[self.role],
            term=state.term,
            voted_for=state.voted_for,
            leader=self.election.leader,
            commit_index=state.commit_index,
            durable_index=state.durable_index,
            first_index=state.log.base_index + 1,
            last_index=state.log.last_index,
            members=state.log.membership.names,
            quorums=state.log.membership.quorums,
            membership=state.log.membership.texts,
            members_settled=not state.log.membership.changing and state.commit_index >= state.log.membership_index,
            match_index={peer: p.match_index for peer, p in leading.progress.items()} if leading else {},
            heard=heard,
            storage_stalled=state.stalled(self._now, self.timeouts.stall),
            lacks_space=leading is not None and leading.lacks_space(self._now),
            full=full,
            lost_up_to=state.lost[1],
            rolled_back_from=state.rolled_back_from,
            conflict_index=state.conflict_index,
            domains=leading.domains.of if leading else {},
            commit_domains=leading.domains.needed if leading else 1,
            round_trips=self.health.round_trips(),
            timeout=self.timeouts.election,
            sync_time=self.timeouts.sync_time if self.health.has_written_lately(self._now) else 0,
            narrow_links=self._now < self.health.narrow_until,
        )

    # ------------------------------------------------------------------------------------------------ roles

    def _become_follower(self, term: int, leader: NodeId | None, now: int, out: Out) -> None:
        self.election.become_follower(term, leader, now, out)
        self._refuse_reads(out)
        if self.leading is not None:
            self.acknowledgements.keep(self.leading.progress)
        self.leading = None

    def _become_leader(self, now: int, out: Out) -> None:
        self.state.bound_term = self.state.term
        self.election.become_leader(out)
        handover = Handover(self.state, self.timeouts, self.backoff, self.health)
        handover.pinned = self._pinned_term == self.state.term
        self.leading = LeaderState(self.node, self.state, self.timeouts, now, self._domains, handover)
        self.leading.begin(now, out)

    def _follow(self, sender: NodeId, term: int, now: int, out: Out) -> bool:
        """Follow `sender`, which leads `term`. Returns False if this server is in a later term; the sender is then told that
        term. Raises SafetyViolation if this server leads `term`, too."""
        election, own_term = self.election, self.state.term
        if term != own_term or election.leader != sender or election.role is not FOLLOWER:
            if term < own_term:
                sometimes("a leader of an earlier term is told of a later one")
                out.wait.append((sender, follower.later_term_reply(own_term)))
                return False
            if term == own_term:
                if election.role is LEADER:
                    raise SafetyViolation(f"{self.node} and {sender} both lead term {term}")
                if election.role is CANDIDATE:
                    sometimes("a candidate becomes a follower: another one has won the term")
            elif election.role is LEADER:
                sometimes("a leader steps down: another one leads a later term")
            self._become_follower(term, sender, now, out)
            self.backoff.follows(sender)
        election.heard_leader(now)
        return True

    # -------------------------------------------------------------------------------------------- elections

    def _on_pre_vote(self, sender: NodeId, message: PreVote, now: int, out: Out) -> None:
        self.acknowledgements.remind(sender, (message.last_term, message.last_index), out)
        self.election.on_pre_vote(sender, message, now, out)

    def _on_pre_vote_reply(self, sender: NodeId, message: PreVoteReply, now: int, out: Out) -> None:
        self.reach.answered[sender] = now
        if message.granted:
            self.election.on_pre_vote_granted(sender, message, now, out)
        elif message.term > self.state.term:
            sometimes("a refused pre-vote tells of a later term")
            self._become_follower(message.term, None, now, out)

    def _on_request_vote(self, sender: NodeId, message: RequestVote, now: int, out: Out) -> None:
        if message.term > self.state.term:
            if self.election.hears_leader(now) and not message.planned:
                sometimes("a request for votes is ignored: a leader is heard")
                return  # without entering the later term (thesis 4.2.3)
            self._become_follower(message.term, None, now, out)
        self.election.on_request_vote(sender, message, now, out)

    def _on_request_vote_reply(self, sender: NodeId, message: RequestVoteReply, now: int, out: Out) -> None:
        if message.term > self.state.term:
            sometimes("a refused vote tells of a later term")
            self._become_follower(message.term, None, now, out)
        elif self.election.on_request_vote_reply(sender, message, now):
            self._become_leader(now, out)

    def _on_timeout_now(self, sender: NodeId, message: TimeoutNow, now: int, out: Out) -> None:
        if message.term != self.state.term or self.election.leader != sender or self.role != FOLLOWER:
            sometimes("a request to take over is ignored: it comes from an earlier leader")
        elif message.last_index > self.state.log.last_index:
            sometimes("a request to take over is ignored: the last entries have not arrived yet")
        else:
            self._campaign(self.election.succeed, now, out)
            if message.pinned:
                self._pinned_term = self.state.term

    def _on_pulse(self, sender: NodeId, message: Pulse, now: int, out: Out) -> None:
        self.health.on_pulse(sender, message, now, out)
        if self.leading is not None and message.replaces == self.node and message.term == self.state.term:
            self.leading.handover.choose(sender, now, by_operator=False)
            self.leading.handover.able(sender, now, out)  # a quorum has just answered its rehearsal

    def _on_echo(self, sender: NodeId, message: Echo, now: int, out: Out) -> None:
        self.health.on_echo(sender, message, now)

    def _on_ping(self, sender: NodeId, message: Ping, now: int, out: Out) -> None:
        self.reach.on_ping(sender, message, now, out)

    def _on_pong(self, sender: NodeId, message: Pong, now: int, out: Out) -> None:
        if self.leading is None:
            self.reach.on_pong(sender, message, now, out)
        elif message.term == self.state.term:
            self.leading.handover.answered(sender)
            if message.able:
                self.leading.handover.able(sender, now, out)

    def _on_can_lead(self, sender: NodeId, message: CanLead, now: int, out: Out) -> None:
        if self.leading is not None and message.term == self.state.term and message.node in self.leading.progress:
            self.leading.handover.able(message.node, now, out)

    def _on_lent_entries(self, sender: NodeId, message: LentEntries, now: int, out: Out) -> None:
        if self.role == CANDIDATE or self.election.hears_leader(now):
            sometimes("lent entries are ignored: an election or a leader has come first")
            return
        if message.term > self.state.term:
            self._become_follower(message.term, None, now, out)
        borrow(self.state, sender, message, now, out)

    def _campaign(self, begin: Callable[[int, Out], None], now: int, out: Out) -> None:
        """Call `begin`, a method of `Election` that begins an election if this server can lead. If this server then has no leader
        any more, refuse the read barriers that it has requested from the former leader."""
        former_leader = self.election.leader
        begin(now, out)
        if former_leader is not None and self.election.leader is None:
            self._refuse_reads(out)

    # ------------------------------------------------------------------------------------------ replication

    def _on_append_entries(self, sender: NodeId, message: AppendEntries, now: int, out: Out) -> None:
        if self._follow(sender, message.term, now, out):
            self.health.rehearsal.received_bytes += sum(map(len, message.entries), MESSAGE_BYTES)
            reply = follower.append_entries(self.state, message, now, out)
            if reply is not None:
                out.wait.append((sender, reply))
                if reply.success:
                    self.state.bound_term = message.term
                self._excuse_slow_disk(sender, reply, now, out)
            elif self.state.conflict_index:
                self._become_follower(message.term, None, now, out)  # its read barriers say nothing about this log

    def _excuse_slow_disk(self, leader: NodeId, reply: AppendEntriesReply, now: int, out: Out) -> None:
        """Send a sign of life at once if a reply to the leader is likely to wait long for the disk."""
        if self.state.is_slow_to_write(now, self.timing.heartbeat // 2):
            sometimes("a follower sends a sign of life while its reply waits for the disk")
            received = reply.index if reply.success else 0
            self._show_life(leader, Alive(reply.term, received, is_receiving=False), now, out)

    def _show_life(self, leader: NodeId, sign: Alive, now: int, out: Out) -> None:
        # A server with a stalled disk is of no use to a quorum, so the leader should count it as failed.
        if not self.state.stalled(now, self.timeouts.stall):
            out.now.append((leader, sign))

    def _on_alive(self, sender: NodeId, message: Alive, now: int, out: Out) -> None:
        if self.leading is not None and message.term == self.state.term:
            self.leading.on_alive(sender, message, now, out)

    def _on_confirmed(self, sender: NodeId, message: Confirmed, now: int, out: Out) -> None:
        state = self.state
        if not has_forgotten(state, message):
            return
        entry = (message.index_term, message.index)
        if message.term > state.term or (self.role != FOLLOWER and entry > state.position):
            self._become_follower(max(message.term, state.term), None, now, out)
        state.rolled_back(entry, self.election.leader, now, out)

    def _on_append_entries_reply(self, sender: NodeId, message: AppendEntriesReply, now: int, out: Out) -> None:
        term = self.state.term
        if message.term == term and self.leading is not None:
            if message.lost:
                self.acknowledgements.keep(self.leading.progress)  # the leader is about to forget them
            self.leading.on_reply(sender, message, now, out)  # first: its own reminder names a later entry
            if message.success:
                if message.index < self.state.log.base_index:  # the answer to an offered snapshot, which shows no log
                    self.acknowledgements.remind_if_beyond(sender, message.index, out)
            else:
                self.acknowledgements.remind(sender, (message.hint_term, message.hint_index), out)
        elif message.term > term:
            sometimes("a leader steps down: a peer knows a later term")
            self._become_follower(message.term, None, now, out)
        else:
            sometimes("a reply is ignored: this server no longer leads the term of the reply")

    def _on_install_snapshot(self, sender: NodeId, message: InstallSnapshot, now: int, out: Out) -> None:
        self.snapshot_offered(message.index, message.index_term, now, out)
        if not self.state.conflict_index and self._follow(sender, message.term, now, out):
            reply = follower.install_snapshot(self.state, sender, message, out)
            if reply is not None:
                self._offered = max(self._offered, (message.term, message.index))
                out.wait.append((sender, reply))
                self.state.bound_term = message.term
                self._excuse_slow_disk(sender, reply, now, out)

    # ------------------------------------------------------------------------------------------------ reads

    def _on_read_request(self, sender: NodeId, message: ReadRequest, now: int, out: Out) -> None:
        if self.leading is None or message.term > self.state.term:
            sometimes("a read barrier is requested from a server that does not lead")
            out.now.append((sender, ReadReply(self.state.term, message.token, False, 0)))
        else:
            self.leading.read(sender, message.token, message.lazy, now, out)

    def _on_read_reply(self, sender: NodeId, message: ReadReply, now: int, out: Out) -> None:
        if not self._requested_barriers.answered(message.token):
            sometimes("a read barrier is answered after it was given up")
            return
        if message.granted:
            out.reads.append((message.token, message.index))
        else:
            out.refused_reads.append((message.token, self._not_leader()))

    def _refuse_reads(self, out: Out) -> None:
        refusal = self._not_leader()
        if self.leading is not None:
            self.leading.refuse_reads(refusal, out)
        out.refused_reads.extend((token, refusal) for token in self._requested_barriers.drain())

    # ---------------------------------------------------------------------------------------------- helpers

    def _not_leader(self) -> Refusal:
        leader, term = self.election.leader, self.state.term
        if leader is None or leader == self.node:
            return Refusal(RefusalCode.NO_QUORUM, f"{self.node} knows of no leader in term {term}")
        return Refusal(RefusalCode.NOT_LEADER, f"{leader} leads term {term}", leader)

    def _set_deadline(self, now: int) -> None:
        self._now = now
        due = self.election.deadline if self.leading is None else self.leading.deadline
        if self.health.deadline < due:
            due = self.health.deadline
        barrier_due = self._requested_barriers.deadline
        self.deadline = due if due < barrier_due else barrier_due
