"""Lets servers remember each other's disks, so that an older copy of a disk can be told from the real one.

Each start of a server has a random id. A *stamp* says how far the server's disk had got during one start. A server puts its stamp
into its answers to probes, and the peers keep the latest one in their journals (`PeerStamps`). They show it to the server again
with each probe, and in each election.

The server's own journal lists its latest starts, and how far each has got (`DiskHistory`). An intact disk includes every stamp
that the server has ever given out, because it gives one out only when all that it says is synced. A power cut, or a move to
another disk, does not change that. But a copy lacks the starts and the entries that came after it, and a fresh disk lacks all.

Evidence reaches a server before its vote can count: every answer to a pre-vote has the stamps that its sender remembers, and the
candidate passes all of them on when it requests votes. So a majority elects nobody if one of its members knows that another has
gone back in time. No server has to wait for that, and one that speaks the wire of 0.8.0 simply remembers nothing.
"""

from collections.abc import Sequence
from typing import Final

from consensus.core import NodeId, Out, Record
from consensus.raft import records
from consensus.raft.election import Election
from consensus.raft.persistent import PersistentState
from consensus.raft.records import Stamp

KEPT_STARTS: Final = 16
"""A history lists this many starts. A stamp of an earlier one is judged only by its index."""


class DiskHistory:
    """Which stamps a server may have given out, according to its own disk."""

    __slots__ = ("_earlier", "_next", "_next_ticket", "_start", "_state", "_synced", "first_index")

    def __init__(self, state: PersistentState) -> None:
        self._state = state
        self._start = 0  # the id of the latest start, or 0 if none has been recorded
        self._earlier: list[Stamp] = []  # how far each start before it has got, oldest first
        self.first_index = 0
        """Stamps with a lower index are not judged: this disk has lost track of their starts, or has made up for them."""
        self._synced: Stamp | None = None
        self._next: Stamp | None = None  # it is given out once `_next_ticket` is durable
        self._next_ticket = 0

    def recover(self, journal: Sequence[Record], *, is_damaged: bool) -> None:
        """Read the history from the intact records. The rest of the persistent state has been recovered already."""
        state = self._state
        self._start, self._earlier, self.first_index, state.forgot = records.last_history(journal)
        if is_damaged:
            # The record of a start may have been in the damaged part. The promises after it still say how far the log went.
            self.judge_from(state.position[1] + 1)

    def begin_start(self, start: int) -> None:
        """Note that the server has started, with this new id."""
        if self._start:
            self._earlier.append(self._furthest())
        if len(self._earlier) > KEPT_STARTS:
            self.judge_from(self._earlier.pop(0).index + 1)
        self._start = start

    def judge_from(self, index: int) -> None:
        self.first_index = max(self.first_index, index)

    def record(self) -> Record:
        return records.history(self._start, self._earlier, self.first_index, self._state.forgot)

    @property
    def is_empty(self) -> bool:
        return not (self._start or self.first_index)

    def includes(self, stamp: Stamp) -> bool:
        """Return whether this disk has all that the server had when it gave out `stamp`."""
        if stamp.index < self.first_index:
            return True
        # The present start is compared, too, because a virtual machine can be set back together with its memory.
        for end in (self._furthest(), *self._earlier):
            if end.start == stamp.start:
                return stamp.term <= end.term and stamp.index <= end.index
        return False

    def _furthest(self) -> Stamp:
        """Return a limit for all stamps of the latest start. Neither its term nor its committed entries are ever taken back."""
        state = self._state
        return Stamp(state.node, self._start, state.term, state.position[1])

    def stamp(self, out: Out) -> Stamp | None:
        """Return the latest stamp that is true of the disk, and not just of the memory. A server that is rejoining has none, so
        its peers keep their evidence against it."""
        state = self._state
        if state.forgot or not self._start:
            self._synced = self._next = None
            return None

        if state.is_durable(self._next_ticket):
            self._synced = self._next
            self._next = Stamp(state.node, self._start, state.term, state.delivered_index)
            self._next_ticket = out.ticket
        return self._next if state.is_durable(self._next_ticket) else self._synced


class PeerStamps:
    """What a server remembers of its peers' disks. It keeps `Election.stamps` up to date."""

    __slots__ = ("_changed_at", "_election", "_of", "_passed_on", "_started_at", "_state")

    def __init__(self, state: PersistentState, election: Election) -> None:
        self._state = state
        self._election = election
        self._of: dict[NodeId, Stamp] = {}
        self._changed_at: dict[NodeId, int] = {}
        self._passed_on: dict[NodeId, list[Stamp]] = {}  # voter -> the stamps in its latest answer to a pre-vote
        self._started_at = 0

    def recover(self, journal: Sequence[Record]) -> None:
        self._of = {stamp.member: stamp for stamp in records.last_stamps(journal)}
        self._publish()

    def start(self, now: int) -> None:
        self._started_at = now

    def records(self) -> list[Record]:
        return [records.stamps(list(self._of.values()))] if self._of else []

    def note(self, peer: NodeId, stamp: Stamp, asked_at: int, now: int) -> None:
        """Remember the stamp with which a peer has answered the probe of the time `asked_at`."""
        if stamp == self._of.get(peer) or stamp.member != peer or peer not in self._state.log.membership.names:
            return
        # The earlier stamp is evidence until the peer has judged it. So only the answer to a probe that showed it replaces it.
        if not self._changed_at.get(peer, self._started_at - 1) < asked_at <= now:
            return

        names = self._state.log.membership.names
        self._of = {name: known for name, known in self._of.items() if name in names}
        self._of[peer] = stamp
        self._changed_at[peer] = now
        self._state.record_soon(records.stamps(list(self._of.values())))
        self._publish()

    def pass_on(self, voter: NodeId, stamps: list[Stamp]) -> None:
        """Add the stamps from an answer to a pre-vote to those that this server shows in the election."""
        if stamps or voter in self._passed_on:
            self._passed_on[voter] = stamps
            self._publish()

    def end_election(self) -> None:
        if self._passed_on:
            self._passed_on.clear()
            self._publish()

    def _publish(self) -> None:
        # Of several stamps of one start, the latest is the strongest evidence.
        latest: dict[tuple[NodeId, int], Stamp] = {}
        for stamps in (list(self._of.values()), *self._passed_on.values()):
            for stamp in stamps:
                known = latest.get((stamp.member, stamp.start))
                if known is None or (known.term, known.index) < (stamp.term, stamp.index):
                    latest[stamp.member, stamp.start] = stamp
        self._election.stamps = list(latest.values())
