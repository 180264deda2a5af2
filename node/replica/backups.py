"""Sends a snapshot to the operator, for a backup (`node.admin.download`).

The operator fetches it with the messages that peers use: `StateWanted`, and then a `ChunkRequest` for each piece. A backup does
not need the leader, and adds nothing to the log. It costs this node one snapshot, and at most one piece in each turn."""

from __future__ import annotations

from typing import Final

from node.effects import Effects
from node.protocol import Chunk, ChunkRequest, Code, QueryRefused, StateOffer, StateWanted
from node.replica.repair import Repair
from node.replica.snapshots import SnapshotSchedule
from node.settings import Settings
from node.storage.compaction import Compaction

NOT_THE_OPERATOR: Final = "only the operator may take a backup; `operator` in the node's configuration names the certificate"


class Backups:
    """Answers the requests of a backup. A refusal with `Code.BUSY` means that the request must be repeated."""

    def __init__(
        self,
        settings: Settings,
        compaction: Compaction,
        snapshots: SnapshotSchedule,
        repair: Repair,
        *,
        witness: bool,
        byzantine: bool,
    ) -> None:
        """`witness`: this node applies no entries. `byzantine`: the cluster tolerates Byzantine members."""
        self._operator = settings.operator
        self._compaction = compaction
        self._snapshots = snapshots
        self._repair = repair
        self._witness = witness
        self._byzantine = byzantine

    def answer(
        self, request: StateWanted | ChunkRequest, owner: str, now: int, effects: Effects
    ) -> StateOffer | Chunk | QueryRefused:
        """Return the answer to a request of the client `owner`. `effects`: those of the current turn."""
        if owner != self._operator:
            return _refused(Code.BAD_QUERY, NOT_THE_OPERATOR)
        if self._byzantine:
            return _refused(Code.BAD_QUERY, "only Raft clusters can be backed up")
        if self._witness:
            return _refused(Code.WITNESS, "it is a witness, and has no state")
        if self._repair.reason:
            return _refused(Code.QUARANTINED, self._repair.reason)
        if isinstance(request, StateWanted):
            return self._offer(request.index)
        # Many short requests at once must not make a turn read, hash and hold a MiB for each.
        if any(type(reply) is Chunk for _, reply in effects.clients):
            return _refused(Code.BUSY, "it sends one piece at a time")
        return self._compaction.piece_for(owner, request, now) or _refused(Code.BUSY, "it has sent too many pieces")

    def _offer(self, index: int) -> StateOffer | QueryRefused:
        """Offer a snapshot of entry `index` or later. If there is none, have one taken, unless `index` is 0."""
        newest = self._compaction.newest
        if newest is not None and newest.index >= index:
            return StateOffer(newest.index, newest.term, newest.chain, [*newest.members], newest.root, newest.size)
        if not index:
            return _refused(Code.BUSY, "it has no snapshot yet")
        if not self._compaction.busy:  # the snapshot that is being written may be recent enough
            if self._compaction.full:
                return _refused(Code.NO_SPACE, "its disk has no space for a snapshot")
            self._snapshots.request()
        return _refused(Code.BUSY, "it is writing a snapshot")


def _refused(code: Code, reason: str) -> QueryRefused:
    return QueryRefused(0, int(code), reason, None)
