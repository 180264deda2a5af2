"""What a Raft leader does and stores. It replicates and commits entries (paper 5.3 and 5.4.2), gives out read indexes (thesis
6.4), and carries out changes of the members (section 6).

A `LeaderState` object is created when a server wins an election and serves only that term. So no state is carried over from
one term as leader to the next.
"""

from collections.abc import Callable, Mapping, Sequence

from consensus import quorum
from consensus.core import NEVER, EntryKind, NodeId, Out, Refusal, RefusalCode, Token
from consensus.marks import sometimes
from consensus.raft.member_change import MemberChange
from consensus.raft.messages import AppendEntries, AppendEntriesReply, InstallSnapshot, ReadReply
from consensus.raft.persistent import PersistentState
from consensus.raft.progress import REPLICATE, SNAPSHOT, Progress, Span, Window
from consensus.raft.reads import Asker, ReadRounds
from consensus.raft.timing import SafetyViolation, Timeouts

type CommitLimit = Callable[[Mapping[NodeId, int]], int]
"""(server -> the last entry that it has on disk) -> the highest index that may be committed."""


class LeaderState:
    """The state of a server while it leads one term. Once the server has entered a later term, only `refuse_reads` is called."""

    __slots__ = (
        "_check_at",
        "_commit_limit",
        "_heartbeat_at",
        "_is_leaving",
        "_members",
        "_node",
        "_state",
        "_timeouts",
        "_timing",
        "catching_up_at",
        "change",
        "deadline",
        "progress",
        "reads",
        "term_start",
    )

    def __init__(
        self,
        state: PersistentState,
        timeouts: Timeouts,
        now: int,
        *,
        new_window: Callable[[], Window],
        commit_limit: CommitLimit | None,
        awaits_successor: Callable[[int], bool],
    ) -> None:
        """With the last three arguments, extensions can make this leader wait. `new_window` makes the limit on what is sent to a
        peer. `commit_limit` can ask for more than a majority. `awaits_successor` takes the time, and says whether a leader that
        is being removed can soon leave that change to another one."""
        self._node = node = state.node
        self._state = state
        self._timeouts = timeouts
        self._timing = timing = timeouts.timing
        self._commit_limit = commit_limit
        self.reads = ReadRounds()

        self._members = members = state.log.membership
        self._is_leaving = node not in members.voters
        self.change = MemberChange(state, timeouts, new_window, awaits_successor)
        names = members.names
        if state.commit_index < state.log.membership_index:
            # Members that this membership has removed still get messages, until they know that their removal is committed.
            names = tuple(dict.fromkeys((*names, *state.log.membership_at(state.log.membership_index - 1).names)))

        self.term_start = state.log.last_index + 1
        """Index of the first entry that this leader appends."""
        # Figure 2, volatile state on leaders: nextIndex begins after the last entry, and matchIndex at 0.
        self.progress = {peer: Progress(self.term_start, now, window=new_window()) for peer in names if peer != node}
        self.catching_up_at = now
        """When a peer that has none of the uncommitted entries last got more of the log."""

        self._check_at = now + timing.heartbeat
        self._heartbeat_at = now + timing.heartbeat
        self.deadline = now + timing.heartbeat
        """When the caller must next check whether this server may go on leading, and call `send_heartbeats`."""

    # ------------------------------------------------------------------------------- Figure 2, rules for leaders

    def begin(self, now: int, out: Out) -> None:
        """Figure 2, leaders: upon election, send AppendEntries to each server. These carry an empty entry of the new term
        (section 8), because the entries of earlier terms can be committed only together with one of this term."""
        self.append([(EntryKind.NOOP, b"")], now, out)

    def send_heartbeats(self, now: int, out: Out) -> None:
        """Figure 2, leaders: repeat AppendEntries during idle periods, to prevent election time-outs."""
        self._check_at = now + self._timing.heartbeat
        self.reads.ask_everybody()
        if now >= self._heartbeat_at:
            self._broadcast(now, out, heartbeat=True)
            self._advance_reads(now, out)  # in a cluster of one, no reply will do this
        self.deadline = min(self._check_at, self._heartbeat_at)

    def why_refuse_proposal(self) -> Refusal | None:
        """Returns a refusal if clients propose entries faster than they are committed."""
        state = self._state
        if state.log.bytes_between(state.commit_index, state.log.last_index) > self._timing.uncommitted_bytes:
            sometimes("a proposal is refused: too many bytes are not committed yet")
            return Refusal(RefusalCode.BUSY, "too many bytes are appended and not yet committed", self._node)
        return None

    def append(self, payloads: Sequence[tuple[int, bytes]], now: int, out: Out) -> None:
        """Figure 2, leaders: append a client's commands, each as (kind, payload), to the local log. The node responds to the
        client when it has applied them."""
        self._state.append(payloads, now, out)
        if self._state.log.membership is not self._members:
            self._update_peers(now)
        self._broadcast(now, out)

    def on_reply(self, sender: NodeId, message: AppendEntriesReply, now: int, out: Out) -> None:
        """Handle what every reply of this term says, and then a success. A rejection is left to `on_rejection`. Raises
        SafetyViolation if the follower acknowledges entries that this leader does not have."""
        progress = self.progress.get(sender)
        if progress is None:
            sometimes("a reply is ignored: its sender is no longer a member")
            return

        # Even a rejection shows that the follower is alive, and takes this server for its leader.
        progress.heard = now
        progress.priority = message.priority
        progress.full = message.full
        if message.round > progress.round_acked:
            progress.round_acked = message.round
            if self.reads.running:
                self._advance_reads(now, out)
        if not message.success:
            return

        log = self._state.log
        if message.index > log.last_index:
            raise SafetyViolation(
                f"{self._node}: {sender} acknowledges entry {message.index}, but the log ends at {log.last_index}"
            )

        # Figure 2, leaders: if successful, update nextIndex and matchIndex for the follower (`Progress.matched`).
        if progress.matched(message.index):
            progress.arrived(message.index, now)
            if message.index > self._state.commit_index:
                self._advance_commit(now, out)
            else:
                self.catching_up_at = now

        if progress.full:
            progress.pause()
        elif progress.next_index <= log.last_index or progress.mode is not REPLICATE:
            self.send(sender, progress, now, out)

    def on_rejection(self, sender: NodeId, message: AppendEntriesReply, now: int, out: Out) -> None:
        """Figure 2, leaders: if AppendEntries fails because the logs are inconsistent, decrement nextIndex and retry."""
        progress = self.progress.get(sender)
        if progress is not None and progress.mismatched(self._state.log, message.index, message.hint_index, message.hint_term):
            self.send(sender, progress, now, out, heartbeat=True)

    def persisted(self, now: int, out: Out) -> None:
        """Commit what is possible now that more of this leader's own log is durable."""
        before = self._state.commit_index
        if self._state.durable_index > before:
            self._advance_commit(now, out)
            if self._state.commit_index > before:
                sometimes("a commit waited for the leader's own disk")

    def _advance_commit(self, now: int, out: Out) -> None:
        """Figure 2, leaders: commit up to the highest entry of the current term that a majority has."""
        state = self._state

        # A loop, because a comprehension costs a function call, and this runs for every reply.
        reached = {self._node: state.durable_index}  # this leader counts only what is on its own disk
        for peer, progress in self.progress.items():
            reached[peer] = progress.match_index if progress.counts else 0
        index = quorum.reached_by_quorum(self._members.quorums, reached)
        if self._commit_limit is not None:
            index = min(index, self._commit_limit(reached))
        if index <= state.commit_index:
            return

        if not self._may_count_replicas(index):
            sometimes("an entry of an earlier term is not committed by counting")
            return
        state.commit_to(index, out)

        if self._members.changing:
            self._append_next_membership(now, out)
        if self._is_leaving and self.is_removed():
            self.deadline = self._check_at = now  # so that this server steps down at once
        self._advance_reads(now, out)

    def _may_count_replicas(self, index: int) -> bool:
        """The rule of Figure 8 (5.4.2): a later leader can still overwrite an entry of an earlier term, even if a majority has
        it. So only entries of the current term are committed by counting replicas."""
        return self._state.log.term_at(index) == self._state.term

    def hears_majority(self, now: int) -> bool:
        """Check-quorum (thesis 6.2): return whether a majority has answered within two election time-outs."""
        heard = {self._node: now}
        for peer, progress in self.progress.items():
            heard[peer] = progress.heard if progress.counts else -NEVER
        return quorum.reached_by_quorum(self._members.quorums, heard) >= now - 2 * self._timeouts.election

    def check(self) -> None:
        """Raise SafetyViolation unless each peer's match_index is below its next_index (invariant I3, for simulated runs)."""
        for peer, progress in self.progress.items():
            if progress.match_index >= progress.next_index:
                raise SafetyViolation(f"{self._node}: match_index of {peer} is not below its next_index: {progress}")

    # ------------------------------------------------------------------------------------------- sending entries

    def _broadcast(self, now: int, out: Out, heartbeat: bool = False) -> None:
        """Figure 2, leaders: send each follower the entries from its nextIndex on. With `heartbeat`, each gets at least one
        message."""
        state = self._state
        log, commit = state.log, state.commit_index
        if commit >= self.term_start:
            self.reads.begin(commit)  # if reads are waiting, their round starts with these messages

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

        # Peers that lack the same entries get the same message object, next to each other, so that it is encoded only once.
        for span in sorted(peers_by_span):  # by index, so that each peer gets its messages in order
            message = self._message(span)
            out.now += [(peer, message) for peer in peers_by_span[span]]

        if all_sent:
            # Every peer got a message, so the next heartbeat can wait. The next check for a majority cannot: only replies show
            # which peers are alive.
            self._heartbeat_at = now + self._timing.heartbeat
            self.deadline = min(self._check_at, self._heartbeat_at)

    def send(self, peer: NodeId, progress: Progress, now: int, out: Out, heartbeat: bool = False) -> None:
        """Like `_broadcast`, for one peer."""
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
        """Section 7: a peer that needs entries which this leader has dropped gets a snapshot instead."""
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

    # ------------------------------------------------------------------------------------ changes of the members

    def continue_change(self, now: int, out: Out) -> None:
        """Take the next step of a change of the members, if one is due. Called with each heartbeat."""
        if self._members.changing:
            self._append_next_membership(now, out)
        if self.progress.keys() - self._members.names:
            self._update_peers(now)  # a removed member gets the log only for a limited time

    def _append_next_membership(self, now: int, out: Out) -> None:
        following = self.change.next_step(self.progress, self.term_start, now)
        if following is not None:
            self.append([(EntryKind.MEMBERS, following.encode())], now, out)

    def _update_peers(self, now: int) -> None:
        """Adopt the latest membership in the log: its members get the log from now on, and its voters form the majorities."""
        self._members = self._state.log.membership
        self._is_leaving = self._node not in self._members.voters
        self.change.update_peers(self.progress, now)
        self.reads.ask_everybody()

    def is_removed(self) -> bool:
        """Return whether a committed change has removed this leader, so that it must step down (section 6)."""
        return self._is_leaving and self.change.is_over_for(self._node)

    def send_last_heartbeats(self, now: int, out: Out) -> None:
        """Before a removed leader steps down, tell the other removed members that their removal is committed."""
        self._broadcast(now, out, heartbeat=True)

    # ------------------------------------------------------------------------------------------------ read index

    def read(self, asker: Asker, token: Token, lazy: bool, now: int, out: Out) -> None:
        """Ask for a read index. `asker` is the follower that wants it, or None for this node. `lazy`: no client is waiting, so
        the request can wait until the next message to all peers."""
        self.reads.ask(asker, token, lazy)
        if not lazy:
            self._advance_reads(now, out)

    def refuse_reads(self, refusal: Refusal, out: Out) -> None:
        """Refuse all pending reads, because this server no longer leads."""
        for asker, token in self.reads.drain():
            sometimes("a read is refused: the leadership is over")
            if asker is None:
                out.refused_reads.append((token, refusal))
            else:
                out.now.append((asker, ReadReply(self._state.term, token, False, 0)))

    def _begin_round(self, now: int, out: Out) -> None:
        """Start a read round. If a peer of `ReadRounds.quickest` has failed, the next heartbeat completes the round."""
        if not self.reads.quickest:
            self._broadcast(now, out, heartbeat=True)
            return
        sometimes("a read round goes to the quickest majority only")
        self.reads.begin(self._state.commit_index)
        for peer in self.reads.quickest:
            self.send(peer, self.progress[peer], now, out, heartbeat=True)

    def _advance_reads(self, now: int, out: Out) -> None:
        """Start a read round if a read needs one, and answer the reads of finished rounds (thesis 6.4)."""
        reads = self.reads

        # Until its first commit in this term, a leader does not know which entries are committed (issue #7331 of etcd).
        if self._state.commit_index < self.term_start:
            if reads.waiting:
                sometimes("a barrier waits for the first commit of the term")
            return

        while True:
            if reads.urgent and not reads.running:
                self._begin_round(now, out)
            if not reads.running:
                return

            # If a majority has answered since the round began, no later leader had committed anything by then.
            acked = {self._node: reads.round}
            for peer, progress in self.progress.items():
                acked[peer] = progress.round_acked if progress.counts else 0
            done = reads.finish(quorum.reached_by_quorum(self._members.quorums, acked))
            if not done:
                return

            reads.confirmed_by([peer for peer in self.progress if acked[peer] == reads.round])
            for asker, token, index in done:
                if asker is None:
                    out.reads.append((token, index))
                else:
                    self._send_read_index(asker, token, index, now, out)

    def _send_read_index(self, follower: NodeId, token: Token, index: int, now: int, out: Out) -> None:
        # The follower can answer the read once it has applied `index`, so tell it now that `index` is committed.
        progress = self.progress.get(follower)
        if progress is not None and progress.commit_sent < index:
            sometimes("the commit index that a read barrier needs is sent with the barrier")
            self.send(follower, progress, now, out, heartbeat=True)
        out.now.append((follower, ReadReply(self._state.term, token, True, index)))
