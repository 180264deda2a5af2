"""What a Raft leader does and stores. It replicates and commits entries. It answers read barriers ("up to which index must I
apply the log before I answer a read?") in rounds: an exchange of heartbeats confirms that it still leads. It steps down if it no
longer hears from a majority (check-quorum).

A `LeaderState` object is created when a server wins an election and dropped when it steps down. So no state is carried over
from one term as leader to the next.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from consensus import quorum
from consensus.core import UNLIMITED_SPACE, EntryKind, NodeId, Out, Refusal, RefusalCode, Token
from consensus.marks import sometimes
from consensus.raft.handover import Handover
from consensus.raft.member_change import MemberChange
from consensus.raft.membership import Membership
from consensus.raft.messages import Alive, AppendEntries, AppendEntriesReply, Confirmed, InstallSnapshot, ReadReply
from consensus.raft.persistent import PersistentState
from consensus.raft.progress import REPLICATE, SNAPSHOT, Progress, Span
from consensus.raft.reach import Domains
from consensus.raft.reads import Asker, ReadRounds
from consensus.raft.timeouts import Timeouts
from consensus.raft.timing import SafetyViolation


class LeaderState:
    """The state of a server while it leads one term. Once the server has entered a later term, only `refuse_reads` is called."""

    __slots__ = (
        "_change",
        "_check_at",
        "_committed",
        "_committed_at",
        "_domains",
        "_full",
        "_heartbeat_at",
        "_is_leaving",
        "_members",
        "_node",
        "_placement",
        "_quiet_since",
        "_state",
        "_timeouts",
        "_timing",
        "deadline",
        "handover",
        "makes_way",
        "progress",
        "reads",
        "term_start",
    )

    def __init__(
        self,
        node: NodeId,
        state: PersistentState,
        timeouts: Timeouts,
        now: int,
        placement: Mapping[NodeId, str],
        handover: Handover,
    ) -> None:
        """`placement`: server -> its power domain. It has precedence over the domain in the log."""
        self._node = node
        self._placement = placement
        self._state = state
        self._timeouts = timeouts
        self._timing = timing = timeouts.timing
        next_index = state.log.last_index + 1
        self._members = members = state.log.membership
        self._is_leaving = node not in members.voters
        names = members.names
        if state.commit_index < state.log.membership_index:
            # Members that this membership has removed still get messages, until they know that their removal is committed.
            names = tuple(dict.fromkeys((*names, *state.log.membership_at(state.log.membership_index - 1).names)))
        self.progress = {peer: Progress(next_index, now) for peer in names if peer != node}
        self._full = 0  # number of peers whose disks are full
        self._domains = Domains(members, placement, timing.commit_domains)
        self.reads = ReadRounds()
        self.handover = handover
        self.makes_way = False
        """Whether `tick` has ended this leadership so that another server can be elected."""
        self._change = MemberChange(state, timeouts, self.handover)
        self.term_start = next_index
        """Index of the first entry that this leader appends."""
        self._committed = state.commit_index
        self._committed_at = now  # when the next commit last came closer, or when nothing was left to commit
        self._quiet_since = now  # when `tick` last found a new commit index
        self._check_at = now + timing.heartbeat
        self._heartbeat_at = now + timing.heartbeat
        self.deadline = now + timing.heartbeat
        """When `tick` must be called."""

    # ----------------------------------------------------------------------------------------------- inputs

    def begin(self, now: int, out: Out) -> None:
        """Append an empty entry of the new term. Only entries of the current term are committed by counting replicas.
        Committing one of them also commits all entries before it."""
        self._append([(EntryKind.NOOP, b"")], now, out)

    def propose(self, payloads: Sequence[tuple[int, bytes]], now: int, out: Out) -> Refusal | None:
        """Append entries (kind, payload) and return None. Returns a refusal if too many bytes are not committed yet, if disk
        space is missing, if too few power domains answer, or while another server is taking over."""
        state = self._state
        if self.handover.successor is not None:
            sometimes("a proposal is refused: another server is taking over")
            return Refusal(RefusalCode.NO_QUORUM, f"{self._node} is handing over leadership to {self.handover.successor}")
        if self.lacks_space(now):
            sometimes("a proposal is refused: no majority has disk space")
            full = ", ".join(self.full_members())
            return Refusal(RefusalCode.NO_SPACE, f"no majority has disk space for another entry (full: {full})", self._node)
        if self._lacks_domains(now):
            sometimes("a proposal is refused: too few power domains answer")
            reason = f"each write must be on disks in {self._domains.needed} power domains, and fewer answer"
            return Refusal(RefusalCode.NO_QUORUM, reason, self._node)
        uncommitted = state.log.bytes_between(state.commit_index, state.log.last_index)
        if uncommitted > self._timing.uncommitted_bytes:
            sometimes("a proposal is refused: too many bytes are not committed yet")
            return Refusal(RefusalCode.BUSY, "too many bytes are appended and not yet committed", self._node)
        # This check comes last, because a refused proposal must not use up the space that is left.
        if state.room < UNLIMITED_SPACE and not state.take_room(sum([len(payload) for _, payload in payloads]), now):
            sometimes("a proposal is refused: the leader's own disk is full")
            return Refusal(RefusalCode.NO_SPACE, f"the disk of {self._node} is full; another node will lead", self._node)
        self._append(payloads, now, out)
        return None

    def full_members(self) -> list[NodeId]:
        """Return the members whose disks have no space for entries."""
        own = [self._node] if self._state.full else []
        return own + [peer for peer, progress in self.progress.items() if progress.full]

    def lacks_space(self, now: int) -> bool:
        """Return whether full disks prevent commits: fewer than a majority of members have space and were heard from recently."""
        if not self._full and not self._state.full:
            return False
        able = self._with_space(now)
        if not self._state.full:
            able.append(self._node)
        return not quorum.is_quorum(self._members.quorums, able)

    def _with_space(self, now: int) -> list[NodeId]:
        """Return the peers that have disk space and were heard from recently."""
        since = now - 2 * self._timeouts.election
        return [peer for peer, progress in self.progress.items() if not progress.full and progress.heard >= since]

    @property
    def domains(self) -> Domains:
        """The power domains of the voters."""
        return self._domains

    def _lacks_domains(self, now: int) -> bool:
        """Return whether voters in too few power domains were heard from recently, so that nothing can be committed."""
        if self._domains.needed == 1:
            return False
        since = now - 2 * self._timeouts.election
        answering = [peer for peer, progress in self.progress.items() if progress.heard >= since]
        return not self._domains.covered_by([*answering, self._node])

    def _successor_is_ready(self, now: int) -> bool:
        """Return whether another server can take over at once: the peers with disk space are a majority of the cluster, and a
        peer with disk space has the whole log."""
        if now - self._state.full_since < 2 * self._timeouts.election:
            return False  # other disks may be full, too, and their servers may not have reported it yet
        last = self._state.log.last_index
        peers = [self.progress[name] for name in self._members.successors if name != self._node]
        caught_up = any(not peer.full and peer.match_index >= last for peer in peers)
        return caught_up and quorum.is_quorum(self._members.quorums, self._with_space(now))

    def tick(self, now: int, out: Out) -> bool:
        """Check whether this server may go on leading, and send heartbeats if they are due. Returns False if it must step down:
        no majority answers (check-quorum, thesis 6.2), entries stay uncommitted for too long, its disk has stalled, its disk is
        full and another server can take over, it has been removed from the cluster, or only a server that it cannot reach could
        commit."""
        if self._state.stalled(now, self._timeouts.stall):
            sometimes("a leader steps down: its disk has stalled")
            return False
        if self._state.full and self._successor_is_ready(now):
            sometimes("a leader steps down: its disk is full, and others have space")
            return False
        if self._state.commit_index != self._committed:
            self._quiet_since = now
        elif now - self._quiet_since > self._timing.heartbeat:
            # No further write has carried the commit index to the disk. After a restart, it is this server's only evidence of a
            # leader that lacks committed entries (`consensus.raft.rollback`). Writing it sooner would cost a sync for each
            # update.
            self._state.record_commit(now, out)
        heard = {self._node: now}
        for peer, progress in self.progress.items():
            heard[peer] = progress.heard
        if quorum.reached_by_quorum(self._members.quorums, heard) < now - 2 * self._timeouts.election:
            sometimes("a leader steps down: it hears no majority")
            return False
        if self._commits_nothing(now):
            sometimes("a leader steps down: nothing that it appends is committed")
            return False
        if self._is_leaving and self._change.is_over_for(self._node):
            sometimes("a leader steps down: it has been removed from the cluster")
            self._broadcast(now, out, heartbeat=True)  # tells the other removed members that their removal is committed
            self.handover.ask_last(self.progress, now, out)
            return False
        self._check_at = now + self._timing.heartbeat
        self.reads.ask_everybody()
        if now >= self._heartbeat_at:
            self._broadcast(now, out, heartbeat=True)
            self._advance_reads(now, out)  # in a cluster of one, no reply will do this
        lacks_domains = self._lacks_domains(now)
        if self._state.commit_index >= self.term_start or lacks_domains:
            self.handover.tick(self.progress, lacks_domains, now, out)
        if lacks_domains and self.handover.makes_way(now):
            self.makes_way = True
            return False
        if self._members.changing:
            self._continue_change(now, out)
        if self.progress.keys() - self._members.names:
            self._update_peers(now)  # a removed member gets the log only for a limited time
        self.deadline = min(self._check_at, self._heartbeat_at)
        return True

    def _commits_nothing(self, now: int) -> bool:
        """Return whether entries have waited too long without any of them being committed. This happens if a majority answers
        heartbeats, but includes a server whose disk has failed. The leader must then step down. Otherwise every server that
        receives its heartbeats would refuse to vote for another leader, even if a healthy majority exists. Once this
        leader has committed an entry of its term, it can answer reads. From then on, it also goes on if too few power domains
        answer, or if no majority has disk space."""
        state = self._state
        if state.commit_index != self._committed or state.commit_index >= state.log.last_index:
            self._committed, self._committed_at = state.commit_index, now
            return False
        if now - self._committed_at <= 3 * max(self._timeouts.stall, self._timeouts.ballot):
            return False
        if state.commit_index >= self.term_start and self._lacks_domains(now):
            sometimes("a leader goes on although nothing is committed: too few power domains answer")
            self._committed_at = now
            return False
        if state.commit_index >= self.term_start and self.lacks_space(now):
            sometimes("a leader goes on although nothing is committed: a majority has no disk space")
            self._committed_at = now
            return False
        return True

    def on_reply(self, sender: NodeId, message: AppendEntriesReply, now: int, out: Out) -> None:
        """Handle a follower's reply in this term. Raises SafetyViolation if the follower acknowledges entries that this leader
        does not have."""
        progress = self.progress.get(sender)
        if progress is None:
            sometimes("a reply is ignored: its sender is no longer a member")
            return
        progress.heard = now
        progress.priority = message.priority
        if message.full is not progress.full:
            progress.full = message.full
            self._full += 1 if message.full else -1
        if message.round > progress.round_acked:
            progress.round_acked = message.round
            if self.reads.running:
                self._advance_reads(now, out)
        log = self._state.log
        if not message.success:
            if message.index <= progress.match_index and progress.match_index >= log.base_index:
                # The reply is late, or the peer runs on an older copy of its disk. Only the peer can tell. If that copy is also
                # damaged, the peer has lost more than it knows.
                index = progress.match_index
                out.now.append(
                    (sender, Confirmed(self._state.term, index, log.term_at(index), index <= self._state.commit_index))
                )
            if message.lost and message.index <= progress.match_index:
                sometimes("a peer has lost entries that it had acknowledged, and gets them again")
                progress.match_index = 0
            if progress.mismatched(log, message.index, message.hint_index, message.hint_term):
                self._send(sender, progress, now, out, heartbeat=True)
            return
        if message.index > log.last_index:
            raise SafetyViolation(
                f"{self._node}: {sender} acknowledges entry {message.index}, but the log ends at {log.last_index}"
            )
        if progress.matched(message.index):
            progress.arrived(message.index, now)
            if message.index > self._state.commit_index:
                self._advance_commit(now, out)
            else:
                self._catches_up(progress, now)
        if progress.full:
            progress.pause()
            return
        if progress.next_index <= log.last_index or progress.mode is not REPLICATE:
            self._send(sender, progress, now, out)

    def on_alive(self, sender: NodeId, message: Alive, now: int, out: Out) -> None:
        """Handle a follower's sign of life in this term. It counts for no commit and no read round."""
        progress = self.progress.get(sender)
        if progress is None:
            return
        progress.heard = now
        if message.is_receiving:
            self._catches_up(progress, now)
        elif progress.mode is REPLICATE:
            progress.arrived(message.received, now)
            self._send(sender, progress, now, out)

    def receiving(self, sender: NodeId, now: int) -> None:
        """Note that a follower is sending bulk data, or asks for the next piece of a snapshot."""
        progress = self.progress.get(sender)
        if progress is not None:
            progress.heard = now
            if progress.mode is SNAPSHOT:
                self._catches_up(progress, now)

    def _catches_up(self, progress: Progress, now: int) -> None:
        """Note that a peer gets more of the log. If the next commit waits for that, another leader would do no better."""
        if progress.match_index <= self._state.commit_index:
            self._committed_at = now

    def change_members(self, wanted: Membership, now: int, out: Out) -> Refusal | None:
        """Begin a change to these voters and learners, and return None. Returns a refusal if another change is not finished, and
        for the reasons of `propose`. Raises ValueError if the change is not possible."""
        first = self._change.first_step(wanted, self.term_start)
        if isinstance(first, Refusal):
            return first
        return self.propose([(EntryKind.MEMBERS, first.encode())], now, out)

    def _continue_change(self, now: int, out: Out) -> None:
        """Append the next step of a change of the members if it is due."""
        following = self._change.next_step(self.progress, self.term_start, now)
        if following is not None:
            self._append([(EntryKind.MEMBERS, following.encode())], now, out)

    def _update_peers(self, now: int) -> None:
        """Adopt the latest membership in the log: its members get the log from now on, and its voters form the majorities."""
        self._members = self._state.log.membership
        self._is_leaving = self._node not in self._members.voters
        self._change.update_peers(self.progress, now)
        self._full = sum([progress.full for progress in self.progress.values()])
        self._domains = Domains(self._members, self._placement, self._timing.commit_domains)
        self.reads.ask_everybody()

    def persisted(self, now: int, out: Out) -> None:
        """Commit what is possible now that more of this leader's own log is durable."""
        before = self._state.commit_index
        if self._state.durable_index > before:
            self._advance_commit(now, out)
            if self._state.commit_index > before:
                sometimes("a commit waited for the leader's own disk")

    def read(self, asker: Asker, token: Token, lazy: bool, now: int, out: Out) -> None:
        """Add a read barrier. `asker` is the follower that asked for it, or None for this node. `lazy`: no client is waiting, so
        the barrier can wait until the next message to all peers."""
        self.reads.ask(asker, token, lazy)
        if not lazy:
            self._advance_reads(now, out)

    def refuse_reads(self, refusal: Refusal, out: Out) -> None:
        """Refuse all pending read barriers, because this server no longer leads."""
        for asker, token in self.reads.drain():
            sometimes("a read is refused: the leadership is over")
            if asker is None:
                out.refused_reads.append((token, refusal))
            else:
                out.now.append((asker, ReadReply(self._state.term, token, False, 0)))

    def check(self) -> None:
        """Raise SafetyViolation unless each peer's match_index is below its next_index (invariant I3, for simulated runs)."""
        for peer, progress in self.progress.items():
            if progress.match_index >= progress.next_index:
                raise SafetyViolation(f"{self._node}: match_index of {peer} is not below its next_index: {progress}")

    # ------------------------------------------------------------------------------------------ replication

    def _append(self, payloads: Sequence[tuple[int, bytes]], now: int, out: Out) -> None:
        self._state.append(payloads, now, out)
        if self._state.log.membership is not self._members:
            self._update_peers(now)
        self._broadcast(now, out)

    def _broadcast(self, now: int, out: Out, heartbeat: bool = False) -> None:
        """Send every peer the entries that it lacks. With `heartbeat`, every peer gets at least one message. If read barriers
        are waiting, a read round starts with these messages. Peers that lack the same entries get the same message object, next
        to each other in `Out.now`, so that it is encoded only once."""
        state = self._state
        log, commit = state.log, state.commit_index
        if commit >= self.term_start:
            self.reads.begin(commit)
        all_sent = True
        peers_by_span: dict[Span, list[NodeId]] = {}
        for peer, progress in self.progress.items():
            if progress.next_index <= log.base_index or progress.mode is SNAPSHOT:
                all_sent = all_sent and heartbeat
                self._offer_snapshot(peer, progress, out, heartbeat)
                continue
            spans = progress.spans(log, heartbeat, now)
            all_sent = all_sent and bool(spans)
            for span in spans:
                peers_by_span.setdefault(span, []).append(peer)
                progress.commit_sent = commit
        for span in sorted(peers_by_span):  # by index, so that each peer gets its messages in order
            message = self._message(span)
            out.now += [(peer, message) for peer in peers_by_span[span]]
        if all_sent:
            # Every peer got a message, so the next heartbeat can wait. The next check for a majority cannot: only replies show
            # which peers are alive.
            self._heartbeat_at = now + self._timing.heartbeat
            self.deadline = min(self._check_at, self._heartbeat_at)

    def _send(self, peer: NodeId, progress: Progress, now: int, out: Out, heartbeat: bool = False) -> None:
        """Send one peer the entries that it lacks, within the limits for messages and unacknowledged bytes. If there are
        none, send a message only with `heartbeat`."""
        log = self._state.log
        if progress.next_index <= log.base_index or progress.mode is SNAPSHOT:
            self._offer_snapshot(peer, progress, out, heartbeat)
            return
        for span in progress.spans(log, heartbeat, now):
            out.now.append((peer, self._message(span)))
            progress.commit_sent = self._state.commit_index

    def _message(self, span: Span) -> AppendEntries:
        previous, last = span
        state = self._state
        entries = state.log.slice(previous + 1, last) if last > previous else []
        return AppendEntries(state.term, previous, state.log.term_at(previous), state.commit_index, self.reads.round, entries)

    def _offer_snapshot(self, peer: NodeId, progress: Progress, out: Out, heartbeat: bool) -> None:
        if progress.mode is SNAPSHOT and not heartbeat:
            return  # the offer has been sent already
        newest, base = self._state.snapshot, self._state.log.base_index
        if newest is None:
            raise SafetyViolation(f"{self._node}: entries up to {base} were dropped, but there is no snapshot")
        offer = progress.snapshot
        if progress.mode is not SNAPSHOT or offer is None:
            sometimes("a peer needs entries that are gone and is offered a snapshot")
            offer = newest
        elif offer.index < base:
            sometimes("a newer snapshot is offered: entries after the earlier one are dropped")
            offer = newest
        progress.mode = SNAPSHOT
        progress.snapshot = offer
        message = InstallSnapshot(
            self._state.term, self.reads.round, offer.index, offer.term, offer.chain, list(offer.members), offer.root, offer.size
        )
        out.now.append((peer, message))

    def _advance_commit(self, now: int, out: Out) -> None:
        state = self._state
        # Loops, because a comprehension costs a function call, and this runs for every reply.
        reached = {self._node: state.durable_index}  # this leader counts only what is on its own disk
        for peer, progress in self.progress.items():
            reached[peer] = progress.match_index
        index = quorum.reached_by_quorum(self._members.quorums, reached)
        if self._domains.needed > 1:
            index = min(index, quorum.reached_in_domains(reached, self._domains.of, self._domains.needed))
        if index <= state.commit_index:
            return
        # Only entries of the current term are committed by counting replicas (paper 5.4.2, figure 8).
        if state.log.term_at(index) != state.term:
            sometimes("an entry of an earlier term is not committed by counting")
            return
        state.commit_to(index, out)
        if self._members.changing:
            self._continue_change(now, out)
        if self._is_leaving and self._change.is_over_for(self._node):
            self.deadline = self._check_at = now  # `tick` ends this leadership
        self._advance_reads(now, out)

    # ------------------------------------------------------------------------------------------------ reads

    def _begin_round(self, now: int, out: Out) -> None:
        """Start a read round. If a peer of `ReadRounds.quickest` has failed, the next heartbeat completes the round."""
        if not self.reads.quickest:
            self._broadcast(now, out, heartbeat=True)
            return
        sometimes("a read round goes to the quickest majority only")
        self.reads.begin(self._state.commit_index)
        for peer in self.reads.quickest:
            self._send(peer, self.progress[peer], now, out, heartbeat=True)

    def _advance_reads(self, now: int, out: Out) -> None:
        """Start a read round if a barrier needs one, and answer the barriers of finished rounds."""
        state, reads = self._state, self.reads
        # Until its first commit in this term, a leader does not know which entries are committed (issue #7331 of etcd).
        if state.commit_index < self.term_start:
            if reads.waiting:
                sometimes("a barrier waits for the first commit of the term")
            return
        while True:
            if reads.urgent and not reads.running:
                self._begin_round(now, out)
            if not reads.running:
                return
            acked = {self._node: reads.round}
            for peer, progress in self.progress.items():
                acked[peer] = progress.round_acked
            done = reads.finish(quorum.reached_by_quorum(self._members.quorums, acked))
            if not done:
                return
            reads.confirmed_by([peer for peer, progress in self.progress.items() if progress.round_acked == reads.round])
            for asker, token, index in done:
                if asker is None:
                    out.reads.append((token, index))
                    continue
                # The follower can answer the read once it has applied `index`, so tell it now that `index` is committed.
                known = self.progress.get(asker)
                if known is not None and known.commit_sent < index:
                    sometimes("the commit index that a read barrier needs is sent with the barrier")
                    self._send(asker, known, now, out, heartbeat=True)
                out.now.append((asker, ReadReply(state.term, token, True, index)))
