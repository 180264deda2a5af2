"""Where a replica's snapshots come from: when it takes one of its own state, and whom it asks for one.

A snapshot makes the journal shorter and the next start faster. In a Raft cluster, each replica decides by itself. A witness,
which has no state, asks another member for a snapshot instead. In a BFT cluster, replicas take snapshots only at checkpoint
entries of the log. So all have the same ones, and a quorum can sign them.

A replica asks its peers in three cases: its own state is wrong (`node.replica.repair`); it is a witness; or it cannot be elected
without entries that its peers have only in a snapshot (`consensus.raft.extensions.log_lending`). A follower that is far
behind need not ask: its leader offers a snapshot."""

from collections.abc import Callable, Sequence
from typing import Final

from consensus.core import NEVER, UNLIMITED_SPACE, NodeId, SnapshotMeta
from node.effects import Effects
from node.protocol import StateOffer, StateWanted
from node.replica.backlog import Backlog
from node.replica.digests import DigestWatch
from node.replica.distance import DistanceWatch
from node.settings import Settings
from node.state.state import StateCopy
from node.storage.compaction import Compaction
from node.storage.durability_gate import Gate
from node.storage.space import Space

PACE_US: Final = 500_000
"""Microseconds to wait for the first piece of a snapshot before another peer is asked. Also the time between two calls of
`ask_in_turn`. If no peer has sent a piece in this time, perhaps because all are far away, the wait is doubled, up to
`MAX_DOUBLINGS` times."""
MAX_DOUBLINGS: Final = 3
FIRST_PIECE_ROUND_TRIPS: Final = 3
"""The wait is at least this many round trips to a quorum. The offer takes one, and the first piece another."""
STALL_TIMEOUT_US: Final = 2_500_000
"""Microseconds to wait for the next piece. This is longer, because a lost piece is first requested again
(`node.storage.transfer`)."""
WITNESS_STALL_TIMEOUT_US: Final = 20_000_000
"""A witness waits for the next piece of a snapshot for this many microseconds before it asks another peer. It is in no hurry, and
its connection may be slow."""
REPAIR_TURN_US: Final = 5_000_000
REPAIR_BYTES_A_SECOND: Final = 5_000_000
"""A peer has `REPAIR_TURN_US` to send the snapshot for a repair, and the time that this node's own last snapshot would take at
this rate. Then another peer is asked, even if pieces still arrive. All links may be slow, so that one has twice the time."""
JOURNAL_A_SNAPSHOT: Final = 8
"""A snapshot waits (`Settings.snapshot_bytes_at_most`) only until the journal has this many times the size of the last one.
Without waiting, a busy node with a large state would write more for snapshots than for its log."""
BULK_RESTS: Final = 3
"""If most of the work since the last snapshot was for a bulk load, such as an import, `Settings.snapshot_rest` is this many times
as long. A snapshot of a large state takes as much CPU time as several seconds of that load."""


class SnapshotSearch:
    """The search for a peer's snapshot: whom this node has asked, and which offers it accepts. While pieces of a snapshot arrive,
    from whichever peer, nobody else is asked, except in a repair that takes too long (`REPAIR_TURN_US`)."""

    def __init__(self, digests: DigestWatch, backlog: Backlog, compaction: Compaction, distance: DistanceWatch) -> None:
        self._distance = distance
        self._digests = digests
        self._backlog = backlog
        self._compaction = compaction
        self._source: NodeId | None = None
        """The peer that was asked last. Only its offers are accepted. None: no offers are accepted."""
        self._above = 0
        """Only a snapshot of a later entry than this one is useful."""
        self._may_be_ahead = False
        """Whether to accept a snapshot of entries that this node does not know to be committed. A Byzantine peer could invent
        such entries."""
        self._tries = 0
        self._pieces = 0
        self._fruitless = 0
        """Number of requests since a piece was last seen to have arrived."""
        self._asked_at = 0
        self._slow_turns = 0
        """Number of peers in this search that were still sending when their time was over."""
        self._advanced_at = -NEVER
        """When a peer was asked, or when the number of fetched pieces was last seen to have grown."""

    @property
    def peers(self) -> list[NodeId]:
        """All other members."""
        return [member for member in self._digests.members if member != self._digests.node]

    def ask_in_turn(self, above: int, leader: NodeId | None, now: int, effects: Effects, timeout: int = STALL_TIMEOUT_US) -> None:
        """Ask one peer for a snapshot of a later entry than `above`. To be called every `PACE_US` microseconds until a snapshot
        has arrived: if the peer sends nothing, or nothing more for `timeout` microseconds, a later call asks another one."""
        peers = self.peers
        if not peers:
            return
        too_slow = self._advances(now, timeout)
        if too_slow and (len(peers) == 1 or not self._turn_is_over(now)):
            return
        source = self._next_in_turn(peers, leader)
        if too_slow:
            self._slow_turns += 1
            while source == self._source:
                source = self._next_in_turn(peers, leader)
        self._ask(source, above, False, now, effects)

    def _next_in_turn(self, peers: list[NodeId], leader: NodeId | None) -> NodeId:
        # Ask the leader every second time, because it is reachable.
        source = peers[self._tries // 2 % len(peers)]
        if leader in peers and self._tries % 2 == 0:
            source = leader
        self._tries += 1
        return source

    def _turn_is_over(self, now: int) -> bool:
        """Whether the peer that sends a snapshot has had its time. A witness is in no hurry."""
        if self._backlog.state.witness or not self._pieces:
            return False
        # Not the size in the offer, which a Byzantine peer may have invented.
        newest = self._compaction.newest
        size_bytes = newest.size if newest is not None else 0
        return now - self._asked_at >= (REPAIR_TURN_US + size_bytes * 1_000_000 // REPAIR_BYTES_A_SECOND) << self._slow_turns

    def ask(self, peer: NodeId, now: int, effects: Effects) -> None:
        """Ask this peer for a snapshot of entries that this node does not know to be committed. Not for clusters with Byzantine
        peers, which could invent such entries."""
        if self._advances(now, STALL_TIMEOUT_US):
            return  # the snapshot requested last, perhaps from another peer, may still arrive
        self._ask(peer, self._backlog.last_index, True, now, effects)

    def _advances(self, now: int, timeout: int) -> bool:
        """Return whether the snapshot of the last request may still arrive."""
        before, self._pieces = self._pieces, self._compaction.fetched_pieces
        if self._pieces > before:
            self._advanced_at = now
            self._fruitless = 0
        elif self._pieces < before:
            return False  # the transfer has ended
        rounds = self._fruitless // (2 * max(1, len(self.peers)))  # `ask_in_turn` asks the leader every second time
        if not self._pieces:
            links_us = FIRST_PIECE_ROUND_TRIPS * (self._distance.round_trip_us or 0)
            return now - self._advanced_at < max(PACE_US << min(rounds, MAX_DOUBLINGS), links_us)
        return now - self._advanced_at < max(timeout, 2 * self._compaction.piece_timeout)

    def _ask(self, peer: NodeId, above: int, may_be_ahead: bool, now: int, effects: Effects) -> None:
        if above > self._above:
            self._fruitless = 0  # this node has received a snapshot, or log entries, since the last request
        self._source, self._above, self._may_be_ahead = peer, above, may_be_ahead
        self._fruitless += 1
        self._pieces, self._advanced_at, self._asked_at = 0, now, now
        self._compaction.give_up()
        effects.peers.append((peer, StateWanted(above + 1)))

    def offered(self, sender: NodeId, offer: StateOffer, now: int, effects: Effects) -> None:
        """Fetch the snapshot that a peer offers, if it was requested from this peer and is useful."""
        known = self._may_be_ahead or self._backlog.allows_snapshot_at(offer.index, offer.term)
        if sender == self._source and offer.index > self._above and known:
            meta = SnapshotMeta(offer.index, offer.term, offer.chain, tuple(offer.members), offer.root, offer.size)
            self._compaction.offered(sender, meta, now, effects)

    def failed(self) -> None:
        """Note that the last peer does not have the snapshot any more, so that another peer can be asked immediately."""
        self._advanced_at = -NEVER

    def stop(self) -> None:
        """Accept no more offers until a snapshot is requested again."""
        self._source = None
        self._fruitless = self._slow_turns = 0

    def begin_with_leader(self) -> None:
        """Ask the leader first in the next search, instead of the peer whose turn it would be."""
        self._tries = 0


class SnapshotSchedule:
    """Decides when `Compaction` writes a snapshot of the state."""

    def __init__(
        self,
        *,
        settings: Settings,
        members_at: Callable[[int], Sequence[str]],
        backlog: Backlog,
        gate: Gate,
        space: Space,
        compaction: Compaction,
        search: SnapshotSearch,
        at_checkpoints: bool,
    ) -> None:
        """`members_at(index)` returns the members after a log entry, as in `SnapshotMeta.members`. `at_checkpoints`: snapshots
        are taken at checkpoint entries only (BFT)."""
        self._settings = settings
        self._members_at = members_at
        self._backlog = backlog
        self._gate = gate
        self._space = space
        self._compaction = compaction
        self._search = search
        self._at_checkpoints = at_checkpoints
        self._requested = False  # whether `request` was called and no snapshot has been taken since
        self._stopped = False
        self._rested_at = 0  # earliest time of the next snapshot that can wait
        self._work_then = self._bulk_work_then = 0  # `ReplicatedState.work` and `bulk_work` at the last snapshot
        self._asks_at = 0  # a witness does not ask for a snapshot before this time

    def is_due(self, now: int, quarantined: str) -> bool:
        """Return whether to take a snapshot now, because the journal has grown, because many commands have been applied since the
        last snapshot, or because of `request`. `quarantined`: as `Replica.quarantined`."""
        if self._stopped:
            return False
        # `snapshot_at` is the setting `snapshot_bytes`, or less while the disk is full.
        grown = self._requested or self._gate.journal_bytes >= self._space.snapshot_at
        if self._backlog.state.witness:
            return grown and now >= self._asks_at
        if not grown and (self._backlog.state.work <= self._compaction.due_at_commands or self._rests(now)):
            return False
        if self._rests(now) and self._can_wait():
            return False
        if not self._backlog.is_checked:
            return False
        # A quarantined replica takes no snapshots, because its state is wrong. After a snapshot, the journal may continue in a
        # new file, which must repeat every entry that the snapshot does not cover. So a snapshot waits until all committed
        # entries are applied, unless the journal has reached its full size (`snapshot_bytes`).
        return not (quarantined or self._at_checkpoints) and (
            not self._backlog.entries or self._gate.journal_bytes >= self._settings.snapshot_bytes
        )

    def _rests(self, now: int) -> bool:
        """Return whether the last snapshot is so recent that one that can wait should do so."""
        if now < self._rested_at:
            return True
        longer = (BULK_RESTS - 1) * self._settings.snapshot_rest
        return self.is_loading() and self._rested_at > 0 and now < self._rested_at + longer

    def is_loading(self) -> bool:
        """Return whether most of the work since the last snapshot was for a bulk load."""
        state = self._backlog.state
        return 2 * (state.bulk_work - self._bulk_work_then) > state.work - self._work_then

    def _can_wait(self) -> bool:
        """Return whether the snapshot for a journal that has grown can wait until `Settings.snapshot_rest` is over."""
        newest = self._compaction.newest
        if newest is None or self._requested or self._space.full or self._gate.room < UNLIMITED_SPACE:
            return False
        return self._gate.journal_bytes < min(self._settings.snapshot_bytes_at_most, JOURNAL_A_SNAPSHOT * newest.size)

    def stop(self) -> None:
        """Let no snapshot be due any more."""
        self._stopped = True

    def request(self) -> None:
        """Take a snapshot soon, so that the next start is fast. Has no effect if snapshots are taken only at checkpoints."""
        self._requested = not self._at_checkpoints

    def take(self, now: int, leader: NodeId | None, effects: Effects) -> None:
        """Take the snapshot that is due. A witness asks a peer for one instead, every second time the `leader`."""
        # A snapshot that is being written does not contain the latest entries. After it, take the requested one.
        self._requested = self._requested and (self._compaction.busy or self._compaction.rotate)
        if self._backlog.state.witness:
            self._asks_at = now + PACE_US
            if not self._compaction.busy:
                self._search.ask_in_turn(self._compaction.index, leader, now, effects, WITNESS_STALL_TIMEOUT_US)
            return
        self._rested_at = now + self._settings.snapshot_rest
        self._work_then, self._bulk_work_then = self._backlog.state.work, self._backlog.state.bulk_work
        early = self._gate.journal_bytes < self._space.snapshot_at
        self._compaction.take(self._backlog.state, self._members(), effects, early=early)

    def take_at_checkpoint(self, state: StateCopy, effects: Effects, *, final: bool = False) -> None:
        """Take a snapshot of the state at a checkpoint. Later entries may have been applied while its digest was computed.
        `final`: whether the checkpoint ends the epoch of a committee."""
        self._backlog.forget_up_to(state.index, state.term)
        self._compaction.take_at_checkpoint(state, self._members_at(state.index), effects, final=final)

    def offer(self, peer: NodeId, index: int, effects: Effects) -> None:
        """Offer a snapshot of entry `index` or later to a peer. If there is none, take one, unless this node is a witness or
        snapshots are taken at checkpoints only. The peer will ask again."""
        offered = self._compaction.offer(peer, index, effects)
        if not (offered or self._at_checkpoints or self._backlog.state.witness) and self._backlog.is_checked:
            self._compaction.take(self._backlog.state, self._members(), effects)

    def _members(self) -> Sequence[str]:
        # The log may already begin after a fetched snapshot although not all entries up to there are applied.
        return self._members_at(max(self._backlog.state.applied_index, self._compaction.index))
