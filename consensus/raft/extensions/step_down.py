"""Makes a leader step down that cannot do its work.

The paper's leader stays until it learns of a later term. With pre-votes that is not enough: while its heartbeats arrive, no
follower helps to elect another one, even if nothing is committed any more. So with each heartbeat, a leader looks for a `Reason`.

These are all the ways in which a leadership ends. The methods are those of `consensus.raft.core.RaftCore`:

1. It learns of a later term (Figure 2): `_on_later_term`, and `snapshot_installed` for the term of a snapshot. A leader ignores
   the term of a request for votes (thesis 4.2.3), unless the candidate takes over because the leader has asked it or is slow.
2. It finds one of the five reasons below: `_tick_as_leader`. After NO_QUORUM, it may still take up its term again (`resumption`).
3. It cannot commit, because it hears too few groups of servers (`commit_domains`). Another server could, but the leader has no
   link to that one, and so cannot ask it to take over: `_tick_as_leader`.
4. It is shut down, or its state is in quarantine: `resign`.
5. It installs a snapshot that shows its log to be out of date: `snapshot_installed`.
6. It finds that it runs on an older copy of its disk: `_on_reminder` and `_judge_stamps`.
7. It finds that another server has committed other entries than it has: `snapshot_offered`.
"""

from enum import Enum, auto

from consensus.marks import sometimes
from consensus.raft.extensions.commit_domains import CommitDomains
from consensus.raft.extensions.disk_space import DiskSpace
from consensus.raft.extensions.disk_speed import DiskSpeed
from consensus.raft.leader import LeaderState
from consensus.raft.persistent import PersistentState
from consensus.raft.timing import Timeouts


class Reason(Enum):
    """Why a leader steps down although it knows of no later term."""

    DISK_STALLED = auto()
    """A write to its own disk does not finish."""
    DISK_FULL = auto()
    """Its disk is full, and a server with space can take over."""
    NO_QUORUM = auto()
    """It hears no majority (check-quorum, thesis 6.2)."""
    NO_COMMIT = auto()
    """A majority answers, but nothing is committed. For example, a server with a dead disk is part of that majority."""
    REMOVED = auto()
    """A committed change of the members has removed it (paper, section 6)."""


class StepDown:
    """Finds the reason why a leader must step down. Its own state is the time of the last commit."""

    __slots__ = ("_committed", "_committed_at", "_disk_space", "_disk_speed", "_domains", "_state", "_timeouts")

    def __init__(
        self, state: PersistentState, timeouts: Timeouts, disk_space: DiskSpace, disk_speed: DiskSpeed, domains: CommitDomains
    ) -> None:
        self._state = state
        self._timeouts = timeouts
        self._disk_space = disk_space
        self._disk_speed = disk_speed
        self._domains = domains
        self._committed = 0
        self._committed_at = 0  # when the commit index last grew, or when there was no reason to expect that

    def begin_term(self, now: int) -> None:
        self._committed, self._committed_at = self._state.commit_index, now

    def reason(self, leader: LeaderState, now: int) -> Reason | None:
        """Returns None if this server may go on leading."""
        if self._disk_speed.is_stalled(now):
            sometimes("a leader steps down: its disk has stalled")
            return Reason.DISK_STALLED
        if self._disk_space.calls_for_another_leader(leader, now):
            sometimes("a leader steps down: its disk is full, and others have space")
            return Reason.DISK_FULL
        if not leader.hears_majority(now):
            sometimes("a leader steps down: it hears no majority")
            return Reason.NO_QUORUM
        if self._commits_nothing(leader, now):
            sometimes("a leader steps down: nothing that it appends is committed")
            return Reason.NO_COMMIT
        if leader.is_removed():
            sometimes("a leader steps down: it has been removed from the cluster")
            return Reason.REMOVED
        return None

    def _commits_nothing(self, leader: LeaderState, now: int) -> bool:
        """Return whether entries have waited too long without any of them being committed."""
        state = self._state
        if state.commit_index != self._committed or state.commit_index >= state.log.last_index:
            self._committed, self._committed_at = state.commit_index, now
            return False

        # If the next commit waits for a peer that is catching up, another leader would do no better.
        waited = now - max(self._committed_at, leader.catching_up_at)
        if waited <= 3 * max(self._timeouts.stall, self._timeouts.vote):
            return False

        # A leader that has committed an entry of its term can answer reads. So it stays if the cause would stop any other, too.
        answers_reads = state.commit_index >= leader.term_start
        if answers_reads and self._domains.prevents_commits(leader, now):
            sometimes("a leader goes on although nothing is committed: too few power domains answer")
        elif answers_reads and self._disk_space.prevents_commits(leader, now):
            sometimes("a leader goes on although nothing is committed: a majority has no disk space")
        else:
            return True
        self._committed_at = now
        return False
