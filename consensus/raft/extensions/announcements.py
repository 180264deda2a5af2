"""Helps to elect no log that lacks an entry which a running server knows to be committed.

A disk that loses only its last writes in a blackout, although it had reported them as synced, looks to its peers as they remember
it (`stamps`). It could then help to elect a leader that lacks those entries. But other servers have their commit indexes on disk,
and every pre-vote request *announces* that of its sender.

Announcements only make a server refuse votes, so they cannot harm the log. If no disk has forgotten anything, a majority refuses
those candidates anyway (paper, 5.4.1), so they delay no election either. They are kept in memory only, and not for long: a peer
that announces entries and then fails for good must not stop the cluster.
"""

from typing import Final

from consensus.core import NodeId, Out
from consensus.marks import sometimes
from consensus.raft.election import Election
from consensus.raft.messages import PreVote, RequestVote
from consensus.raft.persistent import PersistentState
from consensus.raft.records import Position

NO_TERM: Final = 0
"""The term of a pre-vote request that is only an announcement. It is never granted, so nobody waits for an election to follow."""
ANNOUNCEMENT_TIMEOUTS: Final = 20
"""An announcement counts for this many election timeouts. A server that is there repeats it much sooner."""


class Announcements:
    """Sends a server's announcements, and knows what its peers have said to be committed."""

    __slots__ = ("_election", "_quiet_since", "_seen_commit", "_state", "_timeouts", "heard", "sent_at")

    def __init__(self, state: PersistentState, election: Election) -> None:
        self._state = state
        self._election = election
        self._timeouts = election.timeouts
        self.heard: dict[NodeId, tuple[int, PreVote]] = {}
        """Peer -> (time, message) of its latest announcement."""
        self.sent_at: dict[NodeId, int] = {}
        """Peer -> when this server last answered it with an announcement."""
        self._seen_commit = 0
        self._quiet_since = 0  # when this leader's commit index was last seen to grow

    def begin_term(self, now: int) -> None:
        self._seen_commit, self._quiet_since = self._state.commit_index, now

    def record_commit_if_idle(self, now: int, out: Out) -> None:
        """Write a leader's commit index if no further entry has carried it to the disk. Without it, this server would have
        nothing to announce after a restart. Writing it at once would cost a sync for each update."""
        if self._state.commit_index != self._seen_commit:
            self._seen_commit, self._quiet_since = self._state.commit_index, now
        elif now - self._quiet_since > self._timeouts.timing.heartbeat:
            self._state.record_commit(now, out)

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
