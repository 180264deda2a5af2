"""Lets a leader take up its term again if its followers turn out to have been only late.

Check-quorum makes a leader step down soon after the replies have stopped, because it may be cut off, and its heartbeats would
keep the others from electing a better one. But the replies also stop when all links suddenly become slow. An election then needs
three of the slow round trips, and usually chooses the same server again.

So a server that has stepped down for this reason keeps its `LeaderState`. Meanwhile it is a follower like any other: it refuses
writes and reads, grants votes and campaigns. It leads again as soon as check-quorum is satisfied, either because the replies
arrive, or because late probes have stretched its time-outs (`adaptive_timeouts`).

Why this is safe: The server has won the term, so no other one leads it. It resumes only if neither its term nor its log has
changed, and so it has promised nothing in between. For its peers, it is a leader that was paused and has lost some messages.
"""

from dataclasses import dataclass

from consensus.core import NodeId
from consensus.marks import sometimes
from consensus.raft.extensions.eligibility import Eligibility
from consensus.raft.leader import LeaderState
from consensus.raft.messages import AppendEntriesReply
from consensus.raft.persistent import PersistentState
from consensus.raft.records import Position


@dataclass(slots=True)
class _Suspension:
    """A leadership, with the server's term and the end of its log at the moment when it stepped down."""

    leader: LeaderState
    term: int
    log_end: Position


class Resumption:
    """Keeps a leadership that check-quorum has ended, for as long as it could go on."""

    __slots__ = ("_eligibility", "_state", "_suspension")

    def __init__(self, state: PersistentState, eligibility: Eligibility) -> None:
        self._state = state
        self._eligibility = eligibility
        self._suspension: _Suspension | None = None

    def suspend(self, leader: LeaderState) -> None:
        self._suspension = _Suspension(leader, self._state.term, self._state.position)

    def on_reply(self, sender: NodeId, message: AppendEntriesReply, now: int) -> None:
        """Note that a follower still answers. What it acknowledges is dropped, because its next reply says so again."""
        suspension = self._suspension
        if suspension is not None and message.term == suspension.term and sender in suspension.leader.progress:
            suspension.leader.progress[sender].heard = now

    def take_if_heard(self, now: int) -> LeaderState | None:
        """Return the suspended leadership if it goes on now."""
        self.forget_if_over()
        suspension = self._suspension
        if suspension is None or not suspension.leader.hears_majority(now):
            return None

        sometimes("a leader resumes its term: the majority was only late")
        self._suspension = None
        return suspension.leader

    def forget_if_over(self) -> None:
        suspension, state = self._suspension, self._state
        if suspension is None:
            return
        has_moved_on = state.term != suspension.term or state.position != suspension.log_end
        must_not_lead = state.forgot or state.conflict_index > 0 or self._eligibility.resigned
        if has_moved_on or must_not_lead:
            self._suspension = None
