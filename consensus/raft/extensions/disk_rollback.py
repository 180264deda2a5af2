"""Notices a server that runs on an older copy of its own disk, as after a virtual machine's snapshot was restored.

Raft assumes that a server never forgets what it has acknowledged. The server cannot know that it has: the old journal is intact.
But a server that leads or has led remembers which entries each peer has acknowledged. If a peer seems to lack one, it gets a
reminder (`Confirmed`). The peer's message may just have been late, so the peer decides, by looking at its log. If the entry is
missing, it acts like a server with a damaged journal: until it has the entry again, it does not lead, and votes as if it had it.

After a blackout, nobody remembers acknowledgements. But servers have their commit indexes on disk, and announce them
(`Announcements`). Whoever hears one helps to elect no log that lacks the entry.

If neither reaches a voter in time, the old copy can help to elect a leader that lacks a committed entry. A server that has the
entry notices this *conflict*, writes it into its journal, and never takes part again: its disk may hold the only copy of
acknowledged writes.

A node that has found a conflict protects its history like this:

- It records the conflict in its journal, because after a restart the other nodes may have dropped the entries that show it.
- It accepts no entries, snapshots or repairs, because each of these would replace its history by that of the majority. If it
  crashes just while it is storing a fetched snapshot, it may load that file at its next start, but it keeps its journal even
  then.
- It takes no snapshot and begins no new segment, because both remove files.
- It does not vote, and sends no digests or snapshots, so that its history does not spread to a part of the cluster.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from consensus.core import NodeId, Out
from consensus.marks import sometimes
from consensus.raft.election import Election
from consensus.raft.leader import LeaderState
from consensus.raft.log import Log
from consensus.raft.messages import AppendEntries, AppendEntriesReply, PreVote, RequestVote
from consensus.raft.persistent import PersistentState
from consensus.raft.progress import Progress
from consensus.raft.records import Position
from consensus.wire import register

NO_TERM: Final = 0
"""The term of a pre-vote request that is only an announcement. It is never granted, so nobody waits for an election to follow."""
ANNOUNCEMENT_TIMEOUTS: Final = 20
"""An announcement counts for this many election timeouts. A server that is there repeats it much sooner."""


@register(15, since=6)
@dataclass(slots=True)
class Confirmed:
    """A reminder to the receiver that it has acknowledged the entry at `index`, of `index_term`. `term` is that of the
    sender. Unless the entry is `committed`, the acknowledgement was given in `term`, and binds only in that term."""

    term: int
    index: int
    index_term: int
    committed: bool


class Acknowledgements:
    """Reminds the peers of what they have acknowledged. `of` has the last committed entry that each has acknowledged to this
    server in earlier terms, or before its latest snapshot. It is only in memory."""

    __slots__ = ("_state", "of")

    def __init__(self, state: PersistentState) -> None:
        self._state = state
        self.of: dict[NodeId, Position] = {}

    def keep(self, peers: Mapping[NodeId, Progress]) -> None:
        """Keep what a leader knows, when it steps down or drops entries."""
        log = self._state.log
        for peer, progress in peers.items():
            index = min(progress.match_index, self._state.commit_index)
            if index >= max(log.base_index, 1):
                self.of[peer] = max(self.of.get(peer, (0, 0)), (log.term_at(index), index))
        self.of = {peer: entry for peer, entry in self.of.items() if peer in log.membership.names}

    def remind(self, peer: NodeId, claimed: Position, out: Out) -> None:
        """Send a reminder if the peer's log seems to end at `claimed`, before an entry that it has acknowledged."""
        entry = self.of.get(peer)
        if entry is not None and claimed < entry:
            out.now.append((peer, Confirmed(self._state.term, entry[1], entry[0], True)))

    def on_rejection(self, leader: LeaderState, peer: NodeId, reply: AppendEntriesReply, out: Out) -> None:
        """Look whether the peer denies that it has an entry which it has acknowledged in this term."""
        progress = leader.progress.get(peer)
        if progress is None or reply.index > progress.match_index:
            return
        state, index = self._state, progress.match_index

        # The reply is late, or the peer runs on an older copy of its disk. Only the peer can tell. If that copy is also damaged,
        # the peer has lost more than it knows, so it is reminded even if it reports a loss.
        if index >= state.log.base_index:
            out.now.append((peer, Confirmed(state.term, index, state.log.term_at(index), index <= state.commit_index)))

        if reply.lost:
            sometimes("a peer has lost entries that it had acknowledged, and gets them again")
            progress.match_index = 0

    def on_old_acknowledgement(self, peer: NodeId, index: int, out: Out) -> None:
        """Handle a peer that acknowledges only entries which the leader has dropped. That is its answer to an offered snapshot,
        which does not say where its log ends."""
        if self.of.get(peer, (0, 0))[1] > index:
            self.remind(peer, (0, 0), out)

    def remind_all(self, out: Out) -> None:
        """Remind every member, before an election in which it may vote."""
        for peer in self.of:
            self.remind(peer, (0, 0), out)


class Announcements:
    """What the peers have said to be committed. Every pre-vote request announces its sender's commit index.

    They only make a server refuse votes, so they cannot harm the log. If no disk has forgotten anything, a majority refuses those
    candidates anyway (paper, 5.4.1), so they delay no election either. They are kept in memory only, and not for long: a peer
    that announces entries and then fails for good must not stop the cluster."""

    __slots__ = ("_election", "_state", "_timeouts", "heard", "sent_at")

    def __init__(self, state: PersistentState, election: Election) -> None:
        self._state = state
        self._election = election
        self._timeouts = election.timeouts
        self.heard: dict[NodeId, tuple[int, PreVote]] = {}
        """Peer -> (time, message) of its latest announcement."""
        self.sent_at: dict[NodeId, int] = {}
        """Peer -> when this server last answered it with an announcement."""

    def start(self, out: Out) -> None:
        state = self._state
        if state.commit_index and not state.conflict_index and state.node in state.log.membership.names:
            self.announce(out)

    def announce(self, out: Out) -> None:
        """Show the voters where this log ends, and how far it is committed."""
        self._election.send_pre_votes(self._election.other_voters(), NO_TERM, out)

    def note(self, sender: NodeId, message: PreVote, now: int) -> None:
        self.heard[sender] = (now, message)

    def answer(self, sender: NodeId, message: PreVote, now: int, out: Out) -> None:
        """Tell the sender of a pre-vote request if it lacks committed entries. The announcement at the start has reached only the
        servers that were running and connected then."""
        if message.last_index >= self._state.commit_index or self._election.hears_leader(now):
            return
        # The answer is a request, too, so without a pause two servers could answer each other for ever.
        if sender in self.sent_at and now - self.sent_at[sender] < self._timeouts.election:
            return
        self.sent_at[sender] = now
        self._election.send_pre_votes([sender], NO_TERM, out)

    def against(self, end: Position, now: int) -> list[NodeId]:
        """Return the peers that have committed an entry which a log that ends at `end` lacks."""
        since = now - ANNOUNCEMENT_TIMEOUTS * self._timeouts.election
        return [peer for peer, (at, message) in self.heard.items() if at > since and _lacks_committed(end, message)]

    def forbid_pre_vote(self, message: PreVote, now: int) -> bool:
        if not self.against((message.last_term, message.last_index), now):
            return False
        sometimes("a pre-vote is refused: the log lacks an announced entry")
        return True

    def forbid_vote(self, message: RequestVote, now: int) -> bool:
        if not self.against((message.last_term, message.last_index), now):
            return False
        sometimes("a vote is refused: the log lacks an announced entry")
        return True

    def forbid_own_election(self, now: int) -> bool:
        if not self.against(self._state.position, now):
            return False
        sometimes("a server does not count its votes: it lacks an announced entry")
        return True


def _lacks_committed(end: Position, announced: PreVote) -> bool:
    if end >= (announced.last_term, announced.last_index):
        # If this log lacks the entry, a leader has been elected without it already. The announcer could not win against it.
        return False
    # The term of the committed entry is known only if it is the announcer's last one.
    return end[1] < announced.commit or announced.commit == announced.last_index


class DiskRollback:
    """Compares a server's own log with what the others tell it, and has its commit index written to disk."""

    __slots__ = ("_heartbeat", "_quiet_since", "_seen_commit", "_state", "rolled_back_from")

    def __init__(self, state: PersistentState, heartbeat: int) -> None:
        self._state = state
        self._heartbeat = heartbeat
        self._seen_commit = 0
        self._quiet_since = 0  # when this leader's commit index was last seen to grow
        self.rolled_back_from = 0
        """See `consensus.core.CoreView`."""

    def begin_term(self, now: int) -> None:
        self._seen_commit, self._quiet_since = self._state.commit_index, now

    def record_commit_if_idle(self, now: int, out: Out) -> None:
        """Write a leader's commit index if no further entry has carried it to the disk. Without it, this server would have
        nothing to announce after a restart. Writing it at once would cost a sync for each update."""
        if self._state.commit_index != self._seen_commit:
            self._seen_commit, self._quiet_since = self._state.commit_index, now
        elif now - self._quiet_since > self._heartbeat:
            self._state.record_commit(now, out)

    def has_forgotten(self, reminder: Confirmed) -> bool:
        """Return whether this server lacks an entry of which it is reminded, and did not know that."""
        state = self._state
        if not reminder.committed and reminder.term != state.term:
            return False  # a later leader may have replaced the entry
        if reminder.index <= state.commit_index or state.log.agrees(reminder.index, reminder.index_term):
            return False
        return (reminder.index_term, reminder.index) > state.lost

    def note_forgotten(self, entry: Position, leader: NodeId | None, now: int, out: Out) -> None:
        """Note that this server had acknowledged `entry`, which its disk lacks. `leader`: that of the current term, if known."""
        state = self._state
        self.rolled_back_from = entry[1]
        if entry > state.position:
            state.lost = entry

        # A vote in this term may be forgotten, too. So give it to a server that makes no use of it.
        if state.voted_for is None:
            state.vote(leader or state.node, now, out)
        state.record_promise(now, out)  # so that `lost` outlasts a restart
        out.changed = True

    def has_lost_entries(self) -> bool:
        """Return whether the leader may count on entries that this server no longer has."""
        return self._state.lost != (0, 0) or self.rolled_back_from > 0

    def contradicts_commit(self, message: AppendEntries, terms: Sequence[int], now: int, out: Out) -> bool:
        """Return whether the leader's log differs from this one in an entry that is committed here. If the leader has committed
        its entry too, record the conflict. `terms`: those of the message's entries."""
        state = self._state
        place = min(len(terms), state.commit_index - message.prev_index)
        if place < 0:
            return False
        index = message.prev_index + place
        term = terms[place - 1] if place else message.prev_term
        if index == 0 or not _differs(state.log, index, term):
            return False

        # A leader that has not committed its entry may only be out of date: an entry of a lent snapshot can have been committed
        # in a term that neither server has heard of.
        if index <= message.commit:
            state.record_conflict(index, now, out)
        return True

    def snapshot_conflict(self, index: int, term: int) -> int:
        """Return the index of an entry that is committed here and contradicts another server's snapshot, or 0 if none is known.
        The snapshot ends with the entry at `index`, of `term`."""
        state = self._state
        if index <= state.commit_index:
            return index if _differs(state.log, index, term) else 0
        # Terms never decrease along a log. A later term shows nothing.
        return state.commit_index if term < state.log.term_at(state.commit_index) else 0


def _differs(log: Log, index: int, term: int) -> bool:
    if index < log.base_index:
        return term > log.base_term  # of an entry that is no longer in memory, only a bound of its term is known
    return term != log.term_at(index)
