"""Decides when a replica takes a snapshot of its own state.

A snapshot makes the journal shorter and the next start faster. In a Raft cluster, each replica decides by itself. A witness,
which has no state, asks another member for a snapshot instead. In a BFT cluster, replicas take snapshots only at checkpoint
entries of the log. So all have the same ones, and a quorum can sign them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from consensus.core import NodeId
from node.effects import Effects
from node.replica.repair import Repair
from node.replica.snapshot_search import PACE, SnapshotSearch
from node.replica.unapplied import Backlog
from node.settings import Settings
from node.state.state import StateCopy
from node.storage.compaction import Compaction
from node.storage.durability_gate import Gate
from node.storage.space import Space

WITNESS_PATIENCE: Final = 20_000_000
"""A witness waits for the next piece of a snapshot for this many microseconds before it asks another peer. It is in no hurry, and
its connection may be slow."""


class SnapshotSchedule:
    """Decides when `Compaction` writes a snapshot of the state."""

    def __init__(
        self,
        settings: Settings,
        members_at: Callable[[int], Sequence[str]],
        backlog: Backlog,
        gate: Gate,
        space: Space,
        compaction: Compaction,
        repair: Repair,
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
        self._repair = repair
        self._search = search
        self._at_checkpoints = at_checkpoints
        self._requested = False  # whether `request` was called and no snapshot has been taken since
        self._rested_at = 0  # earliest time of the next snapshot that is taken only because of the number of commands
        self._asks_at = 0  # a witness does not ask for a snapshot before this time

    def is_due(self, now: int) -> bool:
        """Return whether to take a snapshot now, because the journal has grown, because many commands have been applied since the
        last snapshot, or because of `request`."""
        # `snapshot_at` is the setting `snapshot_bytes`, or less while the disk is full.
        grown = self._requested or self._gate.journal_bytes >= self._space.snapshot_at
        if self._backlog.state.witness:
            return grown and now >= self._asks_at
        if not grown and (self._backlog.state.commands_applied <= self._compaction.due_at_commands or now < self._rested_at):
            return False
        # A quarantined replica takes no snapshots, because its state is wrong. After a snapshot, the journal may continue in a
        # new file, which must repeat every entry that the snapshot does not cover. So a snapshot waits until all committed
        # entries are applied, unless the journal has reached its full size (`snapshot_bytes`).
        return not (self._repair.reason or self._at_checkpoints) and (
            not self._backlog.entries or self._gate.journal_bytes >= self._settings.snapshot_bytes
        )

    def request(self) -> None:
        """Take a snapshot soon, so that the next start is fast. Has no effect if snapshots are taken only at checkpoints."""
        self._requested = not self._at_checkpoints

    def take(self, now: int, leader: NodeId | None, effects: Effects) -> None:
        """Take the snapshot that is due. A witness asks a peer for one instead, every second time the `leader`."""
        # A snapshot that is being written does not contain the latest entries. After it, take the requested one.
        self._requested = self._requested and (self._compaction.busy or self._compaction.rotate)
        if self._backlog.state.witness:
            self._asks_at = now + PACE
            if not self._compaction.busy:
                self._search.ask_in_turn(self._compaction.index, leader, now, effects, WITNESS_PATIENCE)
            return
        self._rested_at = now + self._settings.snapshot_rest
        early = self._gate.journal_bytes < self._space.snapshot_at
        self._compaction.take(self._backlog.state, self._members(), effects, early=early)

    def take_at_checkpoint(self, state: StateCopy, effects: Effects) -> None:
        """Take a snapshot of the state at a checkpoint. Later entries may have been applied while its digest was computed."""
        self._backlog.forget_up_to(state.index)
        self._compaction.take_at_checkpoint(state, self._members(), effects)

    def offer(self, peer: NodeId, index: int, effects: Effects) -> None:
        """Offer a snapshot of entry `index` or later to a peer. If there is none, take one, unless this node is a witness or
        snapshots are taken at checkpoints only. The peer will ask again."""
        offered = self._compaction.offer(peer, index, effects)
        if not (offered or self._at_checkpoints or self._backlog.state.witness):
            self._compaction.take(self._backlog.state, self._members(), effects)

    def _members(self) -> Sequence[str]:
        # The log may already begin after a fetched snapshot although not all entries up to there are applied.
        return self._members_at(max(self._backlog.state.applied_index, self._compaction.index))
