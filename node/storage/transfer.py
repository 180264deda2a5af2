"""Transfer of snapshots between replicas. The receiver requests one piece after the other, and checks each with the announced
hash (the *root* of the snapshot).

If a Raft follower needs entries that the leader has dropped, the leader's heartbeat offers it a snapshot instead. The follower
requests the pieces and checks each one, so the leader need not track which of them have arrived. Snapshots at the same index have
the same bytes, so another node can complete a transfer.

Until the follower has caught up, the leader keeps the snapshot, unless its disk is short of space. It also keeps the entries
after the snapshot in memory, up to four times `retain_bytes` plus twice the snapshot's size. Otherwise the follower would need
the next snapshot as soon as it has this one.
"""

from dataclasses import dataclass
from typing import Final

from consensus.core import NEVER, NodeId, SnapshotMeta
from consensus.marks import sometimes
from node.disk import Disk, DiskError
from node.protocol import Chunk, ChunkRequest
from node.storage import snapshot
from node.storage.segment import Identity

PIECE_TIMEOUT_US: Final = 1_000_000
"""Microseconds to wait for a piece before it is requested again. On a slow link it is longer: twice as long as the last piece
took, or as the one that is arriving has taken so far, and doubled after each request. Otherwise the link would be busy with
copies of pieces that are on their way already."""
MAX_PIECE_TIMEOUT: Final = 16 * PIECE_TIMEOUT_US
"""But it is never longer than this. A request may also have been lost because the link had failed."""
OPENING_BYTES: Final = 128 << 10
"""For the limit `SERVED_BYTES`, opening a snapshot counts as much as sending this many bytes."""
STALLED: Final = 3 * PIECE_TIMEOUT_US
PIECE_TIME: Final = PIECE_TIMEOUT_US // 4
"""If peers may be Byzantine, a newer snapshot does not replace the one that is being fetched for `STALLED` microseconds. Each
piece extends this time by `PIECE_TIME`. So one slow, Byzantine peer cannot hold a node up for long. But all peers may be slow, so
each snapshot that is given up for a newer one doubles `PIECE_TIME`, until one is complete."""
FETCHING_US: Final = 30_000_000
"""A peer counts as fetching a snapshot for this many microseconds after each piece that this node has sent to it. If peers may be
Byzantine, it asks all members in turn, so a while can pass before it asks this one again."""
SERVED_BYTES: Final = 8 << 20
SERVED_EVERY_US: Final = 100_000
"""If peers may be Byzantine, each of them gets at most about `SERVED_BYTES` bytes of pieces in this many microseconds. Further
requests in that time are ignored. Without this limit, a peer could keep the disk busy with short requests."""


def _timeout_for(took: int) -> int:
    """Return how long to wait for a piece, on a link on which one has taken this many microseconds."""
    return min(max(PIECE_TIMEOUT_US, 2 * took), MAX_PIECE_TIMEOUT)


@dataclass(slots=True)
class _AskedPeer:
    """A peer that was asked for pieces of the current snapshot. In a BFT cluster, the core names another peer several times a
    second. If each of them got a request each time, slow links would carry little but copies."""

    piece: int = -1
    """The piece for which it was asked last."""
    asked_at: int = 0
    busy_until: int = 0
    """It gets no further request until then, unless it answers."""
    patience: int = PIECE_TIMEOUT_US
    repeated: bool = False
    """Whether it was ever asked twice for a piece."""
    answered: int = -1
    """The piece of its last answer."""
    denied: bool = False
    """Whether its last answer was that it does not have the snapshot."""

    def note_request(self, piece: int, now: int) -> None:
        if self.busy_until and piece == self.piece:
            self.repeated = True
        self.piece, self.busy_until = piece, now + self.patience
        self.asked_at = now

    def note_receiving(self, now: int) -> None:
        if self.busy_until:
            self.busy_until = max(self.busy_until, self.asked_at + _timeout_for(now - self.asked_at))

    def note_answer(self, chunk: Chunk, now: int) -> None:
        # A second answer shows that the link is slow. Silence does not: the link may have failed for a while.
        if self.repeated and chunk.pieces and chunk.piece == self.answered:
            self.patience = min(2 * self.patience, MAX_PIECE_TIMEOUT)
        if chunk.piece == self.piece:
            self.busy_until = 0
        elif self.busy_until:  # it is still working through earlier requests
            self.busy_until = now + self.patience
        self.answered, self.denied = chunk.piece, not chunk.pieces


class Transfer:
    """The snapshot that is being received, and the one that is being sent."""

    def __init__(self, disk: Disk, identity: Identity, distrust: bool = False, lazy: bool = False) -> None:
        """`distrust`: peers may be Byzantine, and a quorum has signed the snapshot's root. After a bad reply of one peer, the
        pieces received so far are kept, and the core names another peer. Without `distrust`, a bad reply
        ends the transfer. `lazy`: see `Assembly`."""
        self._disk = disk
        self._lazy = lazy
        self._distrust = distrust
        self._identity = identity
        self.assembly: snapshot.Assembly | None = None
        self.source: NodeId | None = None
        """The peer from which pieces are requested."""
        self.deadline = NEVER
        """When `timeout` is due."""
        self.piece_timeout = PIECE_TIMEOUT_US
        """How long to wait for the next piece, judged by the last one, before it is requested again."""
        self._repeated = 0
        """How often the missing piece was requested again. Each time doubles the wait."""
        self._asked_at = 0
        """When the missing piece was requested for the first time."""
        self._offered: SnapshotMeta | None = None
        """The snapshot of the last offer. It may be newer than the one that is being fetched."""
        self._offered_at = -NEVER
        """When the last offer came, or a part of a long message behind which the next one may be waiting."""
        self._stalled_at = 0
        """Until then, a newer snapshot does not replace the one that is being fetched."""
        self._piece_time = PIECE_TIME
        """By how much the next piece extends that time."""
        self._sending: snapshot.Pieces | None = None
        self.damaged = False
        """Whether a snapshot of this node was found to be damaged when a peer requested it."""
        self._unreadable = 0
        """Index of the last snapshot of which a piece could not be read. Peers would begin it again and again."""
        self._served: dict[NodeId, tuple[int, int]] = {}
        """Peer -> (start of the current interval, bytes sent in it)."""
        self._fetching: dict[NodeId, tuple[int, int]] = {}
        """Peer -> (index of the snapshot of which it was last sent a piece, when that was)."""
        self._asked: dict[NodeId, _AskedPeer] = {}
        """Peers that have been asked for pieces of the current snapshot."""
        self._denying: set[NodeId] = set()
        """Those of them that have said, since the last piece arrived, that they do not have it."""

    def fetch(self, source: NodeId, meta: SnapshotMeta, now: int) -> list[tuple[NodeId, ChunkRequest]]:
        """Start or continue to fetch a snapshot that `source` offers. Returns the request to send, if any. A newer snapshot
        replaces the one that is being fetched. A repeated offer changes nothing, unless it is the first one for a while. If
        another peer makes the offer, the missing pieces are requested from that peer. If that peer does not have the same
        snapshot, its reply says so."""
        # With Raft, the offer is repeated all the time. A gap shows that the source or the link had failed, and with them perhaps
        # the last request.
        renewed = source != self.source or now - self._offered_at > STALLED
        self.source, self._offered, self._offered_at = source, meta, now
        if renewed:
            self.piece_timeout, self._repeated, self._asked_at = PIECE_TIMEOUT_US, 0, now
        if self._must_give_way_to(meta):
            sometimes("a snapshot that its signers have deleted is given up at once")
            self.assembly = None
        # In a BFT cluster, newer snapshots are certified all the time. If each of them replaced the one that is being fetched,
        # the transfer of a large state might never end.
        arrives = self._distrust and now < self._stalled_at
        if self.assembly is not None and (arrives or self.assembly.meta.index >= meta.index):
            if not renewed:
                return []
            sometimes("another leader is asked for the rest of a snapshot")
            return self._ask(now)
        if self.assembly is not None:
            sometimes("a half fetched snapshot is given up for a newer one")
            self._piece_time = min(2 * self._piece_time, STALLED)
        self.assembly = snapshot.Assembly(meta, self._identity, self._lazy)
        self._asked.clear()
        self._denying.clear()
        self._asked_at = now
        self._stalled_at = now + STALLED
        return self._ask(now)

    def _must_give_way_to(self, offered: SnapshotMeta) -> bool:
        """Whether the snapshot that is being fetched is gone, and the offered one is newer."""
        return self.assembly is not None and self.assembly.meta.index < offered.index and self._is_gone(self.assembly)

    def _is_gone(self, assembly: snapshot.Assembly) -> bool:
        """Whether all peers that were asked deny having the snapshot, so that no piece is on its way. Once a piece has arrived,
        they must be a third of the members or more: Byzantine peers alone could otherwise make this node lose its pieces again
        and again. Before that, it has nothing to lose, and a newer snapshot is more likely to be there."""
        if not self._denying or not self._denying >= self._asked.keys():
            return False
        return assembly.wanted == 0 or 3 * len(self._denying) >= len(assembly.meta.members)

    def _has_few_holders(self, wanted: SnapshotMeta) -> bool:
        """Whether an honest peer denies having the snapshot, and those that do not deny it may all be Byzantine."""
        denials = sum(peer.denied for peer in self._asked.values())
        return 3 * (len(self._asked) - denials) < len(wanted.members) <= 3 * denials

    def timeout(self, now: int) -> list[tuple[NodeId, ChunkRequest]]:
        """Request the missing piece again, if it is due. Returns the request to send, if any."""
        if now < self.deadline:
            return []
        sometimes("a piece of a snapshot is asked for again")
        self._repeated += 1
        return self._ask(now)

    def _ask(self, now: int, instead: NodeId | None = None) -> list[tuple[NodeId, ChunkRequest]]:
        """Request the missing piece. `instead`: the peer to ask if `source` is still busy with an earlier request."""
        wanted = self.assembly.wanted if self.assembly is not None else None
        if self.assembly is None or wanted is None or self.source is None:
            self.deadline = NEVER
            return []
        self.deadline = now + min(self.piece_timeout << self._repeated, MAX_PIECE_TIMEOUT)
        for name in (self.source, instead or self.source):
            peer = self._asked.setdefault(name, _AskedPeer())
            if not self._distrust or now >= peer.busy_until:
                peer.note_request(wanted, now)
                return [(name, ChunkRequest(self.assembly.meta.index, wanted))]
        return []

    def receiving(self, sender: NodeId, now: int) -> None:
        """Note that a long message from `sender` is still arriving. It is probably the missing piece, so the wait for that grows.
        It may be another message, so `MAX_PIECE_TIMEOUT` still holds."""
        if sender not in self._asked:
            return
        self._asked[sender].note_receiving(now)
        if sender == self.source:
            self._offered_at = now
            self.piece_timeout = max(self.piece_timeout, _timeout_for(now - self._asked_at))
            self.deadline = max(self.deadline, self._asked_at + self.piece_timeout)

    def receive(self, sender: NodeId, chunk: Chunk, now: int) -> list[tuple[NodeId, ChunkRequest]]:
        """Add a piece, and return the request for the next one, if any. Raises SnapshotError if the piece does not match the
        announced hash; without `distrust`, this also ends the transfer."""
        # With a signed root, pieces are also accepted from peers that were asked earlier. The core names another peer from time
        # to time. On a slow link, every piece might otherwise arrive after such a change.
        awaited = sender in self._asked if self._distrust else sender == self.source
        if self.assembly is None or not awaited or chunk.index != self.assembly.meta.index:
            sometimes("a piece comes of a snapshot that is not being fetched")
            return []
        if self._distrust:
            self._asked[sender].note_answer(chunk, now)
        if chunk.pieces == 0 and self._distrust:
            sometimes("a peer denies a snapshot that a quorum has")
            self._denying.add(sender)
            # Do not wait until the offer is repeated. If checkpoints come quickly, that snapshot would be deleted by then, too.
            if self.source is not None and self._offered is not None and self._must_give_way_to(self._offered):
                return self.fetch(self.source, self._offered, now)
            return []
        if chunk.pieces == 0:
            sometimes("a snapshot is gone while it is fetched")
            self.stop()  # the peer no longer has it; the leader will offer a newer one
            return []
        try:
            taken = self.assembly.add(chunk.piece, chunk.data)
        except snapshot.SnapshotError:
            sometimes("a piece of a snapshot is not what was announced")
            if not self._distrust:
                self.stop()
            raise
        if not taken:
            return []
        self._denying.clear()
        # A Byzantine peer may offer an old snapshot that only it has kept, and send it slowly. This holds only for the first
        # snapshot: if honest peers delete theirs early, the one that is left must be allowed to finish.
        if self._piece_time > PIECE_TIME or not self._has_few_holders(self.assembly.meta):
            self._stalled_at = min(now + STALLED, self._stalled_at + self._piece_time)
        self.piece_timeout = _timeout_for(now - self._asked_at)
        self._asked_at, self._repeated = now, 0
        return self._ask(now, sender)

    def complete(self) -> snapshot.Assembly | None:
        """Return the fetched snapshot if every piece has arrived, else None."""
        assembly = self.assembly
        if assembly is None or assembly.wanted is not None:
            return None
        return assembly

    def stop(self) -> None:
        """Forget the snapshot that is being fetched, whether complete or not."""
        self.assembly = None
        self._asked.clear()
        self._piece_time = PIECE_TIME
        self.piece_timeout, self._repeated = PIECE_TIMEOUT_US, 0
        self.deadline = NEVER

    def serve(self, peer: NodeId, request: ChunkRequest, now: int) -> Chunk | None:
        """Return the piece that a peer requests, with `pieces` 0 if the snapshot does not exist (any more). Returns None if the
        peer has reached its limit for now."""
        if self._distrust and self._at_limit(peer, now):
            return None
        opened = self._sending
        chunk = self._piece(request)
        since, given = self._served.get(peer, (now, 0))
        # A request without a result costs something, too.
        self._served[peer] = (since, given + len(chunk.data) + (4096 if self._sending is opened else OPENING_BYTES))
        if chunk.pieces:
            self._fetching[peer] = (request.index, now)
        return chunk

    def fetched_by_peers(self, now: int) -> set[int]:
        """Return the indexes of the snapshots that peers are fetching, at most one for each peer."""
        return {index for index, sent_at in self._fetching.values() if now - sent_at < FETCHING_US and index != self._unreadable}

    def close(self) -> None:
        """Close the file that is being sent. A new snapshot of the same entry may have replaced it."""
        self._sending = None

    def _at_limit(self, peer: NodeId, now: int) -> bool:
        """Return whether a peer has received all that it may get in the current interval. Starts a new interval if it is time."""
        since, given = self._served.get(peer, (now, 0))
        if now - since >= SERVED_EVERY_US or now < since:
            self._served[peer] = (now, 0)
            return False
        return given >= SERVED_BYTES

    def _piece(self, request: ChunkRequest) -> Chunk:
        gone = Chunk(request.index, request.piece, 0, b"")
        try:
            if self._sending is None or self._sending.meta.index != request.index:
                self._sending = snapshot.pieces(self._disk, request.index)
            data = self._sending[request.piece]
        except IndexError:
            return gone
        except (FileNotFoundError, snapshot.SnapshotError, DiskError) as error:
            sometimes("a piece is asked for that is not here (any more)")
            self._sending = None
            if not isinstance(error, FileNotFoundError):
                self._unreadable = request.index
            self.damaged = self.damaged or isinstance(error, snapshot.SnapshotCorrupt)
            return gone
        return Chunk(request.index, request.piece, len(self._sending), data)
