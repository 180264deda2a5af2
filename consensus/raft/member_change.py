"""How a leader carries out a change of the members (`consensus.raft.membership` has the steps)."""

from collections.abc import Callable, Mapping
from typing import Final

from consensus.core import NodeId, Refusal, RefusalCode
from consensus.marks import sometimes
from consensus.raft.membership import Membership
from consensus.raft.persistent import PersistentState
from consensus.raft.progress import Progress, Window
from consensus.raft.timing import Timeouts

FAREWELL: Final = 10
"""A removed member still gets the log for this many election timeouts, so that it learns that its removal is committed."""


class MemberChange:
    """A leader's part in a change of the members. Every step is in the log, so a new leader can continue the change."""

    __slots__ = ("_awaits_successor", "_new_window", "_removed", "_state", "_timeouts")

    def __init__(
        self,
        state: PersistentState,
        timeouts: Timeouts,
        new_window: Callable[[], Window],
        awaits_successor: Callable[[int], bool],
    ) -> None:
        """For the last two arguments, see `LeaderState`."""
        self._state = state
        self._timeouts = timeouts
        self._new_window = new_window
        self._awaits_successor = awaits_successor
        self._removed: dict[NodeId, int] = {}
        """Removed member -> time until which it still gets the log."""

    def first_step(self, wanted: Membership, term_start: int) -> Membership | Refusal:
        """Return the membership that the leader must append to begin a change to `wanted`, or a refusal. Raises ValueError if the
        change is not possible. `term_start`: index of this leader's first entry."""
        state, log = self._state, self._state.log
        # An entry of an earlier term may still be replaced. Two leaders with different members could then both have a majority
        # (Ongaro's message of 2015 to raft-dev).
        if log.membership.joint or state.commit_index < max(log.membership_index, term_start):
            sometimes("a change of the members is refused: another one is not finished")
            reason = "an earlier change of the members is not finished, or the leader is new; try again"
            return Refusal(RefusalCode.BUSY, reason, state.node)
        return log.membership.towards(wanted)

    def next_step(self, peers: Mapping[NodeId, Progress], term_start: int, now: int) -> Membership | None:
        """Return the membership that the leader must append to continue a change, or None if there is nothing to do yet."""
        state, log = self._state, self._state.log
        membership = log.membership
        if not membership.changing or state.commit_index < max(log.membership_index, term_start):
            return None
        if not membership.joint and state.node not in membership.successors and self._awaits_successor(now):
            sometimes("a leader that will be removed hands over before the members change")
            return None

        # Under load, the newest entries are always still on their way to the members. So only committed entries count.
        since, index = now - self._timeouts.election, state.commit_index
        # A member that has just failed, or whose disk hangs, still looks near. Only storing the last step proves that it works.
        working = {peer: progress for peer, progress in peers.items() if progress.match_index >= log.membership_index}
        caught_up = [peer for peer, progress in working.items() if progress.is_near(log, index, since)]
        return membership.following([*caught_up, state.node])

    def update_peers(self, peers: dict[NodeId, Progress], now: int) -> None:
        """Update `peers` after a change of the membership: add new members at once, and delete removed ones after a while."""
        log = self._state.log
        names = log.membership.names
        for name in names:
            self._removed.pop(name, None)
            if name != self._state.node and name not in peers:
                peers[name] = Progress(max(log.last_index, log.base_index + 1), now, window=self._new_window())

        for name in [peer for peer in peers if peer not in names]:
            if now > self._removed.setdefault(name, now + FAREWELL * self._timeouts.vote):
                sometimes("a removed member gets no more entries")
                del peers[name]
                self._removed.pop(name, None)

    def is_over_for(self, node: NodeId) -> bool:
        """Return whether a finished change has removed `node`, which leads."""
        state, log = self._state, self._state.log
        return not log.membership.changing and state.commit_index >= log.membership_index and node not in log.membership.voters
