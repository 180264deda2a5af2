"""Notices a server that runs on an older copy of its own disk, as after a virtual machine's snapshot was restored.

Raft assumes that a server never forgets what it has acknowledged. The server cannot know that it has: the old journal is intact.
But a server that leads or has led remembers which entries each peer has acknowledged. If a peer seems to lack one, it gets a
reminder (`Confirmed`). The peer's message may just have been late, so the peer decides, by looking at its log. If the entry is
missing, it acts like a server with a damaged journal: until it has the entry again, it does not lead, and votes as if it had it.

After a blackout, nobody remembers acknowledgements. But servers have their commit indexes on disk, and announce them
(`Announcements`). Whoever hears one helps to elect no log that lacks the entry.

If neither reaches a voter in time, the old copy can help to elect a leader that lacks a committed entry. A server that has
the entry notices this (`conflict`, `snapshot_conflict`), writes that into its journal, and never takes part again: its disk may
hold the only copy of acknowledged writes.

Announcements are safe, because they only withhold votes. On honest disks they delay nothing, because a majority refuses such a
log anyway. An announcer that fails cannot stop the cluster, because announcements are forgotten after 20 election time-outs.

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
from typing import Final

from consensus.core import NodeId, Out
from consensus.raft.log import Log
from consensus.raft.messages import AppendEntries, Confirmed, PreVote
from consensus.raft.persistent import PersistentState
from consensus.raft.progress import Progress
from consensus.raft.records import Position
from consensus.raft.timeouts import Timeouts

ANNOUNCEMENT_TIMEOUTS: Final = 20
"""An announcement counts for this many election timeouts. A server that is there repeats it much sooner."""


class Acknowledgements:
    """The last committed entry that each member has acknowledged to this server in earlier terms, or before its latest
    snapshot. Only in memory."""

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

    def remind_if_beyond(self, peer: NodeId, index: int, out: Out) -> None:
        """Send a reminder if the peer has acknowledged an entry after `index`."""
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

    __slots__ = ("_timeouts", "heard", "sent_at")

    def __init__(self, timeouts: Timeouts) -> None:
        self._timeouts = timeouts
        self.heard: dict[NodeId, tuple[int, PreVote]] = {}
        """Peer -> (time, message) of its latest announcement."""
        self.sent_at: dict[NodeId, int] = {}
        """Peer -> when this server last answered it with an announcement."""

    def against(self, end: Position, now: int) -> list[NodeId]:
        """Return the peers that have committed an entry which a log that ends at `end` lacks."""
        since = now - ANNOUNCEMENT_TIMEOUTS * self._timeouts.election
        return [peer for peer, (at, message) in self.heard.items() if at > since and _lacks_committed(end, message)]

    def may_answer(self, peer: NodeId, now: int) -> bool:
        """Return whether to answer a peer's pre-vote request with an announcement, and note it if so. That is a request, too, so
        without a pause two servers could answer each other for ever."""
        if peer in self.sent_at and now - self.sent_at[peer] < self._timeouts.election:
            return False
        self.sent_at[peer] = now
        return True


def _lacks_committed(end: Position, announced: PreVote) -> bool:
    if end >= (announced.last_term, announced.last_index):
        # If this log lacks the entry, a leader has been elected without it already. The announcer could not win against it.
        return False
    # The term of the committed entry is known only if it is the announcer's last one.
    return end[1] < announced.commit or announced.commit == announced.last_index


def has_forgotten(state: PersistentState, message: Confirmed) -> bool:
    """Return whether this server lacks an entry of which it is reminded, and did not know that."""
    if not message.committed and message.term != state.term:
        return False  # a later leader may have replaced the entry
    entry = (message.index_term, message.index)
    return message.index > state.commit_index and not state.log.agrees(message.index, message.index_term) and entry > state.lost


def conflict(state: PersistentState, message: AppendEntries, terms: Sequence[int]) -> int:
    """Return the index of an entry that is committed here and differs from the leader's, or 0 if the message shows none. `terms`:
    those of the message's entries."""
    place = min(len(terms), state.commit_index - message.prev_index)
    if place < 0:
        return 0
    index, term = message.prev_index + place, terms[place - 1] if place else message.prev_term
    return index if _differs(state.log, index, term) else 0


def snapshot_conflict(state: PersistentState, index: int, term: int) -> int:
    """Like `conflict`, for another server's snapshot, which ends with the entry at `index`, of `term`."""
    if index <= state.commit_index:
        return index if _differs(state.log, index, term) else 0
    # Terms never decrease along a log. A later term shows nothing.
    return state.commit_index if term < state.log.term_at(state.commit_index) else 0


def _differs(log: Log, index: int, term: int) -> bool:
    if index < log.base_index:
        return term > log.base_term  # of an entry that is no longer in memory, only a bound of its term is known
    return term != log.term_at(index)
