"""Takes a server out of all quorums while it runs on an older copy of its own disk, or on a fresh one under its old name.

Raft assumes that a server never forgets its votes and acknowledgements. The server cannot know that it has: the old journal is
intact. But its peers have two kinds of evidence:

- All of them remember how far its disk had got, also across a blackout (`stamps`).
- A leader knows which entries the server has acknowledged in this term, up to the last one. If the server seems to lack one, it
  gets a reminder (`Confirmed`). Its message may just have been late, so the server itself decides.

Evidence shows only a part of what is missing, so it would not do to vote as if the server still had that part. It has *forgotten*
(`PersistentState.forgot`), and that outlasts restarts. It neither votes nor campaigns, and marks its replies to the leader with a
*nonce*, a number that it draws now. It still gets the log. The leader answers a new nonce with an empty entry, which it commits
without the server. When the server has that entry, it has *rejoined*.

Why this is safe: The entry was made after the server's start, and a majority Q of other servers has it. Every write that was
acknowledged before is in the log before that entry, so the server has them all again. A candidate that got a forgotten vote has
asked for it before the entry existed. Its log cannot end in a later term than the entry, or a member of Q would have entered that
term, and refused the entry. So no member of Q will vote for that request, and the forgotten vote elects nobody any more. A read
index would not be enough for this, because it leaves nothing on the disks of Q.

If no voter has evidence, the old copy can help to elect a leader that lacks a committed entry (`log_conflicts`).
"""

import copy
import random
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from consensus.core import EntryKind, NodeId, Out, Record
from consensus.marks import sometimes
from consensus.raft.election import Election
from consensus.raft.extensions.stamps import DiskHistory
from consensus.raft.leader import LeaderState
from consensus.raft.messages import AppendEntriesReply
from consensus.raft.persistent import PersistentState
from consensus.raft.records import Stamp
from consensus.wire import register

ID_BITS: Final = 60
"""The length of a nonce and of the id of a start. Compiled code keeps such a number in a machine word."""


@register(15)
@dataclass(slots=True)
class Confirmed:
    """A reminder to the receiver that it has acknowledged the entry at `index`, of `index_term`. `term` is that of the
    sender. Unless the entry is `committed`, the acknowledgement was given in `term`, and binds only in that term."""

    term: int
    index: int
    index_term: int
    committed: bool


@register(19, since=11)
@dataclass(slots=True)
class Readmitted:
    """The sender has appended the entry at `index` after it heard `nonce`, and has committed it without the receiver."""

    nonce: int
    index: int


class DiskRollback:
    """Judges the evidence against a server's own disk, and lets the server rejoin."""

    __slots__ = ("_election", "_rng", "_state", "history", "nonce", "rolled_back_from")

    def __init__(self, state: PersistentState, election: Election, rng: random.Random) -> None:
        self._state = state
        self._election = election
        self._rng = rng
        self.history = DiskHistory(state)
        self.nonce = 0
        """What marks this server's replies while it is rejoining. Otherwise 0."""
        self.rolled_back_from = 0
        """See `consensus.core.CoreView`."""

    def start(self, now: int, out: Out) -> None:
        if self._state.forgot:
            self.nonce = self._new_id()  # not from the disk, which may have been set back once more
            self.rolled_back_from = max(self.history.first_index - 1, 1)
        if self._election.timeouts.timing.pulse:  # stamps travel with the probes
            self.history.begin_start(self._new_id())
            self._state.record(self.history.record(), now, out)

    def _new_id(self) -> int:
        # From a copy, so that a seed gives the same time-outs with and without this extension.
        return 1 + copy.copy(self._rng).getrandbits(ID_BITS)

    def records(self) -> list[Record]:
        return [] if self.history.is_empty else [self.history.record()]

    def judge_stamps(self, stamps: Sequence[Stamp], now: int, out: Out) -> bool:
        """Look for a stamp of this server that its disk lacks. Returns True if the server must step down because of one."""
        state = self._state
        for stamp in stamps:
            if stamp.member != state.node or state.forgot or self.history.includes(stamp):
                continue
            if self._has_elected_leader_since(stamp):
                # The harm is done, if there was any. A peer with lost entries takes no part any more (`log_conflicts`), so to
                # stand aside now would save no write, and could stop the cluster for good.
                sometimes("evidence of an older disk comes after the server has helped to elect a leader")
                self._note_evidence(stamp.index, now, out)
            else:
                sometimes("a peer remembers a later state of this server's disk")
                self._forget(stamp.index, now, out)
                return True
        return False

    def _has_elected_leader_since(self, stamp: Stamp) -> bool:
        """Return whether this server has voted for its leader after `stamp`, and that leader has committed an entry."""
        state, leader = self._state, self._election.leader
        if leader is None or state.voted_for != leader or state.term <= stamp.term:
            return False
        return state.log.term_at(state.commit_index) == state.term

    def has_forgotten(self, reminder: Confirmed) -> bool:
        """Return whether this server lacks an entry of which it is reminded, and did not know that."""
        state = self._state
        if state.forgot:
            return False
        if not reminder.committed and reminder.term != state.term:
            return False  # a later leader may have replaced the entry
        if reminder.index <= state.commit_index or state.log.agrees(reminder.index, reminder.index_term):
            return False
        return (reminder.index_term, reminder.index) > state.lost

    def judge_reminder(self, reminder: Confirmed, now: int, out: Out) -> bool:
        """Returns True if the server lacks the entry, and must step down."""
        if not self.has_forgotten(reminder):
            return False
        self._forget(reminder.index, now, out)
        return True

    def _forget(self, index: int, now: int, out: Out) -> None:
        self._state.forgot = True
        # A virtual machine that is set back twice to the same snapshot of its memory draws the same number twice.
        self.nonce = self._new_id() + index
        self._note_evidence(index, now, out)

    def _note_evidence(self, index: int, now: int, out: Out) -> None:
        """Raise the alarm, because this server's disk had reached `index` in a past of which it knows nothing."""
        self.rolled_back_from = max(self.rolled_back_from, index, 1)
        self.history.judge_from(index + 1)
        self._state.record(self.history.record(), now, out)
        out.changed = True

    def on_readmitted(self, sender: NodeId, message: Readmitted, now: int, out: Out) -> None:
        state = self._state
        if not state.forgot or message.nonce != self.nonce or state.delivered_index < message.index:
            return
        sometimes("a server that ran on an older disk rejoins")
        state.forgot, self.nonce = False, 0
        self.history.judge_from(message.index)  # all forgotten stamps are older, also those of peers that are still down
        state.record(self.history.record(), now, out)
        out.changed = True

    def has_lost_entries(self) -> bool:
        """Return whether the leader may count on entries that this server no longer has."""
        return self._state.lost != (0, 0) or self._state.forgot


class Readmissions:
    """A leader's part: it reminds followers of their acknowledgements, and lets those rejoin that have forgotten."""

    __slots__ = ("_granted", "_state")

    def __init__(self, state: PersistentState) -> None:
        self._state = state
        self._granted: dict[NodeId, Readmitted] = {}  # follower -> what it is told once that entry is committed

    def begin_term(self) -> None:
        self._granted = {}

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

    def on_nonce(self, leader: LeaderState, peer: NodeId, nonce: int, now: int, out: Out) -> None:
        """Handle the reply of a follower that is rejoining, before the reply is counted."""
        progress = leader.progress.get(peer)
        if progress is None:
            return
        state, granted = self._state, self._granted.get(peer)

        if granted is None or granted.nonce != nonce:
            sometimes("a leader appends the entry with which a follower rejoins")
            progress.counts = False
            progress.match_index = 0
            self._granted[peer] = Readmitted(nonce, state.log.last_index + 1)
            leader.append([(EntryKind.NOOP, b"")], now, out)
            out.changed = True
        elif state.commit_index >= granted.index:
            # Each further reply with this nonce gets the same answer, until the follower has the entry, too.
            out.now.append((peer, granted))
            if not progress.counts:
                progress.counts = True
                out.changed = True
