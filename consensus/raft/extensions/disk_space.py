"""Keeps a cluster with full disks leading, voting and answering reads.

The paper's disks have no end. Here, a server keeps some space for terms, votes and entries without a payload, and takes only as
many other entries as fit. A follower reports in each reply whether its disk is full. A leader refuses proposals that no majority
could store. If its own disk is full, it leaves the leadership to a server with space, provided that there is one.
"""

from collections.abc import Sequence

from consensus import quorum
from consensus.core import ENTRY_HEADER_SIZE, UNLIMITED_SPACE, NodeId, Refusal, RefusalCode
from consensus.marks import sometimes
from consensus.raft.leader import LeaderState
from consensus.raft.persistent import PersistentState
from consensus.raft.timing import Timeouts


class DiskSpace:
    """The space that is left on a server's disk, and what a leader concludes from that of all members."""

    __slots__ = ("_state", "_timeouts", "full", "full_since", "is_limited", "room")

    def __init__(self, state: PersistentState, timeouts: Timeouts) -> None:
        self._state = state
        self._timeouts = timeouts
        self.room = UNLIMITED_SPACE
        """Bytes of entries for which the disk has space."""
        self.is_limited = False
        """Whether so little space is left that it must be counted."""
        self.full = False
        self.full_since = 0

    def set_room(self, room: int, now: int) -> None:
        if room <= 0 and not self.full:
            self.full_since = now
        self.room = room
        self.is_limited = room < UNLIMITED_SPACE
        self.full = room <= 0

    def _reserve(self, size: int, now: int) -> bool:
        """Returns False if there is no space for `size` bytes. The disk then counts as full until the next `set_room`."""
        if size > self.room:
            self.set_room(0, now)
            return False
        self.room -= size
        return True

    # -------------------------------------------------------------------------------------------- as a follower

    def last_fitting(self, previous: int, entries: Sequence[bytes], terms: Sequence[int], now: int) -> int:
        """Reserve disk space for as many of these entries as possible, in order. Return the index of the last one that fits, or
        `previous` if none does. Entries that are in the log already and entries without a payload need no space."""
        last = previous
        for entry, term in zip(entries, terms, strict=True):
            needs_space = len(entry) > ENTRY_HEADER_SIZE and not self._state.log.agrees(last + 1, term)
            if needs_space and not self._reserve(len(entry), now):
                sometimes("a follower takes no more entries: its disk is full")
                break
            last += 1
        return last

    # ---------------------------------------------------------------------------------------------- as a leader

    def why_refuse_proposal(self, leader: LeaderState, now: int) -> Refusal | None:
        if not self.prevents_commits(leader, now):
            return None
        sometimes("a proposal is refused: no majority has disk space")
        full = ", ".join(self.full_members(leader))
        return Refusal(RefusalCode.NO_SPACE, f"no majority has disk space for another entry (full: {full})", self._state.node)

    def reserve_for_proposal(self, payloads: Sequence[tuple[int, bytes]], now: int) -> Refusal | None:
        """Returns a refusal if this server's own disk has no space for the proposal."""
        if not self.is_limited or self._reserve(sum([len(payload) for _, payload in payloads]), now):
            return None
        sometimes("a proposal is refused: the leader's own disk is full")
        node = self._state.node
        return Refusal(RefusalCode.NO_SPACE, f"the disk of {node} is full; another node will lead", node)

    def full_members(self, leader: LeaderState | None) -> list[NodeId]:
        """Return the members whose disks are known to be full. Only a leader knows that of others."""
        own = [self._state.node] if self.full else []
        if leader is None:
            return own
        return own + [peer for peer, progress in leader.progress.items() if progress.full]

    def prevents_commits(self, leader: LeaderState, now: int) -> bool:
        """Return whether a disk is full, and the members that have space and were heard from recently are no majority."""
        any_is_full = self.full
        for progress in leader.progress.values():  # a loop, because this runs for every proposal
            any_is_full = any_is_full or progress.full
        if not any_is_full:
            return False

        with_space = self._peers_with_space(leader, now)
        if not self.full:
            with_space.append(self._state.node)
        return not quorum.is_quorum(self._state.log.membership.quorums, with_space)

    def calls_for_another_leader(self, leader: LeaderState, now: int) -> bool:
        """Return whether this disk is full, and another server can take over at once: the peers with disk space are a majority of
        the cluster, and one of them has the whole log."""
        if not self.full:
            return False
        if now - self.full_since < 2 * self._timeouts.election:
            return False  # other disks may be full, too, and their servers may not have reported it yet

        log = self._state.log
        peers = [leader.progress[name] for name in log.membership.successors if name != self._state.node]
        has_successor = any(peer.counts and not peer.full and peer.match_index >= log.last_index for peer in peers)
        return has_successor and quorum.is_quorum(log.membership.quorums, self._peers_with_space(leader, now))

    def _peers_with_space(self, leader: LeaderState, now: int) -> list[NodeId]:
        since = now - 2 * self._timeouts.election
        return [name for name, peer in leader.progress.items() if peer.counts and not peer.full and peer.heard >= since]
