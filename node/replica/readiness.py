"""Decides whether writes succeed, for `/readyz/write`.

Two things show that they do. The log moves on, and this node's read barriers succeed. Neither is enough by itself: a barrier
needs no disk, and a node that is cut off has no entry to wait for. If one of them has not happened for `STOPPED_US`, writes
have stopped, whatever the cause. If the node also knows a cause, such as silent members, it waits only for `SILENCE_US`.

Some obstacles leave no trace in the log, because proposals are refused, and only one node knows them. That node tells the others
(`Obstacle`): a Raft leader says why it cannot commit, and a BFT member says that its disk is full.

An idle Raft cluster uses no disk, so it cannot know that one hangs. Therefore whoever asks for the readiness causes a *trial*:
the leader appends its next digest entry although nothing has been written. A BFT member tries its disk by itself.

The times grow with the round trips and syncs of a slow cluster. A sync counts only once something has been committed with it,
because a disk that hangs would otherwise excuse itself for ever.
"""

from collections.abc import Sequence
from typing import Final

from consensus.core import NEVER, CoreAbilities, CoreView, NodeId, TakesAttendance
from node.effects import Effects
from node.protocol import Obstacle, TrialWanted
from node.replica.digests import DigestSchedule
from node.replica.distance import round_trip_to_quorum
from node.replica.tolerance import can_commit
from node.requests.queries import BARRIER_STEPS, QueryScheduler
from node.settings import Settings

LOOK_US: Final = 250_000
SILENCE_US: Final = 1_000_000
"""A failover or a hiccup of the links is over sooner than this. Writes only wait meanwhile, so it must not change the answer."""
STOPPED_US: Final = 3_500_000
"""The manual promises five seconds. The rest is for the time until the next trial, and until the followers are told."""
FIRST_SYNC_US: Final = 750_000
"""One commit raises the sync time at most to this, or doubles it. The end of a hang must not excuse the next one."""
MAX_REASON_CHARACTERS: Final = 300


class Readiness:
    """What one node knows about the fate of writes. Times are in microseconds."""

    def __init__(self, settings: Settings, queries: QueryScheduler, digests: DigestSchedule, abilities: CoreAbilities) -> None:
        self.due = 0
        """From when on `look` should be called."""
        self._barrier_us = settings.barrier
        self._queries = queries
        self._digests = digests
        self._abilities = abilities
        self._wants_trial = False

        self._position = (-1, -1)  # how far the log was committed at the last look
        self._moved_at = 0  # when it last moved on, or had no reason to
        self._sync_us = 0
        self._round_trip_us = 0
        self._silence_us = SILENCE_US  # stretched by these two
        self._has_heard_quorum = False  # whether a quorum has ever answered this node's probes
        self._is_cut_off = False  # whether it has stopped doing so

        self._told = ""  # the obstacle that this node has last reported
        self._reports: dict[NodeId, tuple[str, int]] = {}  # peer -> its obstacle, and when it last reported that
        self._last_obstacle = ""
        self._last_obstacle_at = -NEVER

    def request_trial(self) -> None:
        """Note that somebody wants to know whether writes succeed. Any thread may call this."""
        self._wants_trial = True

    def receive(self, sender: NodeId, message: Obstacle | TrialWanted, view: CoreView, now: int) -> None:
        if isinstance(message, TrialWanted):
            if view.role == "leader" and view.term == message.term:
                self.request_trial()
        elif not message.reason:
            self._reports.pop(sender, None)
        elif sender == view.leader or (self._abilities.attendance is not None and sender in view.members):
            self._reports[sender] = (message.reason[:MAX_REASON_CHARACTERS], now)

    def look(self, view: CoreView, now: int, effects: Effects) -> None:
        """Update the measurements, pass on a request for a trial, and report this node's own obstacle to the others."""
        self.due = now + LOOK_US
        self._measure(view, now)

        if self._wants_trial:
            self._wants_trial = False
            if view.role == "leader":
                self._digests.wake()
            elif view.leader is not None and view.leader != view.node:
                effects.peers.append((view.leader, TrialWanted(view.term)))

        own = self._own_obstacle(view, now)
        if (own or self._told) and self._may_report():
            report = Obstacle(own)
            effects.peers += [(member, report) for member in view.members if member != view.node]
            self._told = own

        if found := self._present_obstacle(view, now):
            self._last_obstacle, self._last_obstacle_at = found, now

    def obstacle(self, view: CoreView, now: int) -> str:
        """Return why writes do not succeed, or an empty text if they do."""
        if found := self._present_obstacle(view, now):
            return found

        # An obstacle counts until both signs of success have been seen again. A new leader, for example, may do no better.
        quiet_us = max(self._queries.age(now) or 0, self._standstill_us(view, now))
        return self._last_obstacle if now - quiet_us < self._last_obstacle_at else ""

    def _may_report(self) -> bool:
        """Return whether the protocol is like one of ours. In another one, a single node's obstacle may mean nothing."""
        return self._abilities.member_changes is not None or self._abilities.attendance is not None

    # ----------------------------------------------------------------------------------------------- measurements

    def _measure(self, view: CoreView, now: int) -> None:
        position = (view.commit_index, view.commit_height)
        has_committed = position != self._position
        self._position = position
        if has_committed or not _should_commit(view):
            self._moved_at = now
        if view.sync_time and (has_committed or view.sync_time < self._sync_us):
            self._sync_us = min(view.sync_time, max(2 * self._sync_us, FIRST_SYNC_US))

        attendance = self._abilities.attendance
        quorum_size = None if attendance is None else attendance.quorum_size
        round_trip_us = round_trip_to_quorum(view, quorum_size) if view.round_trips else NEVER
        if round_trip_us != NEVER:  # otherwise the last one stays, because a narrow link is silent during each long message
            to_leader_us = view.round_trips.get(view.leader or "", 0)
            self._round_trip_us = max(round_trip_us, to_leader_us)
            self._has_heard_quorum = True
        # The shortest recent round trips show only after many of them that the links have become slow.
        latest_round_trip_us = view.response_time - view.sync_time
        self._round_trip_us = max(self._round_trip_us, latest_round_trip_us)
        self._is_cut_off = self._has_heard_quorum and round_trip_us == NEVER and latest_round_trip_us <= 0

        # When a slowness has just ended, the last barrier is still one of the slow ones.
        silence_us = SILENCE_US + BARRIER_STEPS * (self._round_trip_us + self._sync_us)
        if silence_us > self._silence_us or (self._queries.age(now) or 0) <= silence_us + self._barrier_us:
            self._silence_us = silence_us

    def _standstill_us(self, view: CoreView, now: int) -> int:
        """Return for how long the log should have moved on, and has not."""
        if not _should_commit(view) or (view.commit_index, view.commit_height) != self._position:
            return 0
        return now - self._moved_at

    def _stopped_us(self, interval_us: int) -> int:
        """`interval_us`: how often the awaited event happens in a quick cluster."""
        return max(STOPPED_US, self._silence_us + interval_us)

    # -------------------------------------------------------------------------------------------------- obstacles

    def _present_obstacle(self, view: CoreView, now: int) -> str:
        """Those obstacles come first that say most about the cause."""
        attendance = self._abilities.attendance
        if attendance is not None:
            known = self._obstacle_in_committee(attendance, view, now)
        elif view.role == "leader":
            known = self._own_obstacle(view, now)
        else:
            known = self._obstacle_of_leader(view, now)
        return known or self._missing_barrier(view, now)

    def _own_obstacle(self, view: CoreView, now: int) -> str:
        """Return what the other nodes cannot know."""
        if self._abilities.attendance is not None:
            return "the disk is full" if view.lacks_space else ""
        if view.role != "leader":
            return ""

        if view.lacks_space:
            return f"no majority has disk space for another entry (full: {_listed(view.full)})"
        if view.node in view.full:
            return f"the disk of the leader {view.node} is full"
        return self._missing_voters(view, now) or self._standstill(view, now)

    def _missing_voters(self, view: CoreView, now: int) -> str:
        """On a Raft leader: name the voters that cannot store an entry, if a commit needs one of them."""
        since = now - SILENCE_US - BARRIER_STEPS * self._round_trip_us  # signs of life wait for no disk
        silent = [peer for peer, heard_at in view.heard.items() if heard_at < since]
        unable = [voter for voter in view.domains if voter in silent or voter in view.full or voter in view.rejoining]
        if not unable or can_commit(view, [voter for voter in view.domains if voter not in unable]):
            return ""
        needed = "a majority" if view.commit_domains <= 1 else f"a majority in {view.commit_domains} power domains"
        return f"a write needs {needed}, and these members are silent or cannot store it: {_listed(unable)}"

    def _obstacle_of_leader(self, view: CoreView, now: int) -> str:
        reporters = self._reporters(now)
        if reporters:
            leader = reporters[-1]
            return f"{leader} reports: {self._reports[leader][0]}"

        # In a slow cluster, an election may take long. But a node whose probes get no answers need not wait for one.
        age_us = self._queries.age(now)
        is_overdue = age_us is None or age_us > self._silence_us + self._barrier_us
        if view.leader is None and (is_overdue or self._is_cut_off):
            return "no leader is known; a majority of the members may be unreachable"
        return ""

    def _obstacle_in_committee(self, attendance: TakesAttendance, view: CoreView, now: int) -> str:
        """Members with full disks still vote for empty blocks, so the log may move on although no write can succeed."""
        reporters = self._reporters(now)
        full = [member for member in view.members if member in reporters or member in view.full]
        # While the log moves on, a quorum votes, even if this node misses some of the votes.
        if not full and self._standstill_us(view, now) <= self._silence_us:
            return ""

        slow = [] if self._abilities.slowness is None else self._abilities.slowness.slow_members(now)
        absent = [member for member in attendance.absent_members(now) or [] if member not in slow]
        if len(view.members) - len({*full, *absent}) >= attendance.quorum_size:
            return self._standstill(view, now)
        return f"a write needs {attendance.quorum_size} members (full disks: {_listed(full)}; not voting: {_listed(absent)})"

    def _reporters(self, now: int) -> list[NodeId]:
        """Return the peers that have lately reported an obstacle."""
        since = now - self._silence_us
        return [peer for peer, report in self._reports.items() if report[1] >= since]

    def _standstill(self, view: CoreView, now: int) -> str:
        waited_us = self._standstill_us(view, now)
        # In an idle chain, a commit can take three rounds if one of them has a dark leader.
        if waited_us <= self._stopped_us(3 * view.idle_interval):
            return ""
        return f"nothing has been committed for {waited_us // 1000} ms; disks that a write needs may hang"

    def _missing_barrier(self, view: CoreView, now: int) -> str:
        age_us = self._queries.age(now)
        if age_us is None:
            return "no read barrier has succeeded since this node started"
        if age_us <= self._stopped_us(self._barrier_us):
            return ""
        cause = "this node's disk hangs" if view.storage_stalled else "no quorum answers, its disks hang, or this node is behind"
        return f"no read barrier has succeeded for {age_us // 1000} ms: {cause}"


def _should_commit(view: CoreView) -> bool:
    return view.idle_interval > 0 or (view.role == "leader" and view.last_index > view.commit_index)


def _listed(members: Sequence[NodeId]) -> str:
    return ", ".join(members) or "none"
