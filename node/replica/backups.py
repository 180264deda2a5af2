"""Sends a snapshot to the operator, for a backup (`node.admin.backup.download`).

The operator fetches it with the messages that peers use: `StateWanted`, and then a `ChunkRequest` for each piece. A backup does
not need the leader, and adds nothing to the log. It costs this node one snapshot, and at most one piece in each turn.

In a BFT cluster, the snapshot is one that a quorum has signed already. The operator fetches the blocks after it with
`HistoryRequest` (`node.admin.backup.bft_download`)."""

from typing import Final

from consensus.core import Core
from node.effects import Effects
from node.protocol import Chunk, ChunkRequest, Code, HistoryPart, HistoryRequest, QueryRefused, StateOffer, StateWanted
from node.replica.repair import Repair
from node.replica.snapshots import SnapshotSchedule
from node.settings import Settings
from node.storage.compaction import Compaction
lazy from consensus.bft.core import BftCore

NOT_THE_OPERATOR: Final = "only the operator may take a backup; `operator` in the node's configuration names the certificate"
PART_BYTES: Final = 1 << 20
"""An answer has blocks and batches of at most this size, unless it has a single block."""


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
        core: Core,
    ) -> None:
        """`witness`: this node applies no entries. `byzantine`: the cluster tolerates Byzantine members."""
        self._operator = settings.operator
        self._compaction = compaction
        self._snapshots = snapshots
        self._repair = repair
        self._witness = witness
        self._byzantine = byzantine
        self._core = core

    def answer(
        self, request: StateWanted | ChunkRequest | HistoryRequest, owner: str, now: int, effects: Effects
    ) -> StateOffer | Chunk | HistoryPart | QueryRefused:
        """Return the answer to a request of the client `owner`. `effects`: those of the current turn."""
        if isinstance(request, HistoryRequest):
            return self._history(request.height, owner, effects)
        if owner != self._operator:
            return _refused(Code.BAD_QUERY, NOT_THE_OPERATOR)
        if self._byzantine and isinstance(request, StateWanted):
            return _refused(Code.BAD_QUERY, "a BFT node sends only snapshots that a quorum has signed")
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

    def _history(self, height: int, owner: str, effects: Effects) -> HistoryPart | QueryRefused:
        core = self._core
        if not isinstance(core, BftCore):
            return _refused(Code.BAD_QUERY, "only a BFT node has blocks")
        if core.rejoining:
            # Its certificate could be lower than one that it has relied on in a vote.
            return _refused(Code.TOO_OLD, "it has lost its disk, and has not rejoined yet")
        part = HistoryPart(core.state.last_signed.high_qc, core.ledger.transfer.checkpoints.encoded(), [], [])
        # The certificates are no secret. With several operators, each needs them from a quorum of the members.
        if not height:
            return part
        if owner != self._operator:
            return _refused(Code.BAD_QUERY, NOT_THE_OPERATOR)
        if any(type(reply) is HistoryPart and reply.blocks for _, reply in effects.clients):
            return _refused(Code.BUSY, "it sends one piece at a time")
        if height <= core.tree.root.block.height:
            return _refused(Code.TOO_OLD, f"it has deleted the block of height {height} after a newer checkpoint")
        wanted = []
        placed = core.tree.committed
        while placed.parent is not None and placed.block.height >= height:
            wanted.append(placed)
            placed = placed.parent
        size_bytes = 0
        for placed in reversed(wanted):
            size_bytes += len(placed.block.encoded) + sum(len(payload) for _, _, payload in placed.batches)
            if part.blocks and size_bytes > PART_BYTES:
                break
            part.blocks.append(placed.block.encoded)
            part.batches += [bytes((kind,)) + payload for _, kind, payload in placed.batches]
        return part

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
