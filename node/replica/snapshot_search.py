"""Asks peers for their snapshots. A replica does this in three cases: its own state is wrong (`node.replica.repair`); it is a
witness, which cannot take snapshots itself (`node.replica.snapshot_schedule`); or it cannot be elected without entries that its
peers have only in a snapshot (`consensus.raft.lending`). A follower that is far behind need not ask: its leader offers a
snapshot."""

from __future__ import annotations

from typing import Final

from consensus.core import NEVER, NodeId, SnapshotMeta
from node.effects import Effects
from node.protocol import StateOffer, StateWanted
from node.replica.digests import DigestWatch
from node.replica.unapplied import Backlog
from node.storage.compaction import Compaction

PACE: Final = 500_000
"""Microseconds to wait for the first piece of a snapshot before another peer is asked. Also the time between two calls of
`ask_in_turn`. If no peer has sent a piece in this time, perhaps because all are far away, the wait is doubled, up to
`MOST_DOUBLED` times."""
MOST_DOUBLED: Final = 3
PATIENCE: Final = 2_500_000
"""Microseconds to wait for the next piece. This is longer, because a lost piece is first requested again
(`node.storage.transfer`)."""


class SnapshotSearch:
    """The search for a peer's snapshot: whom this node has asked, and which offers it accepts. While pieces of a snapshot arrive,
    from whichever peer, nobody else is asked."""

    def __init__(self, digests: DigestWatch, backlog: Backlog, compaction: Compaction) -> None:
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
        self._advanced_at = -NEVER
        """When a peer was asked, or when the number of fetched pieces was last seen to have grown."""

    @property
    def peers(self) -> list[NodeId]:
        """All other members."""
        return [member for member in self._digests.members if member != self._digests.node]

    def ask_in_turn(self, above: int, leader: NodeId | None, now: int, effects: Effects, patience: int = PATIENCE) -> None:
        """Ask one peer for a snapshot of a later entry than `above`. To be called every `PACE` microseconds until a snapshot has
        arrived: if the peer sends nothing, or nothing more for `patience` microseconds, a later call asks another one."""
        peers = self.peers
        if not peers or self._advances(now, patience):
            return
        # Ask the leader every second time, because it is reachable.
        source = peers[self._tries // 2 % len(peers)]
        if leader in peers and self._tries % 2 == 0:
            source = leader
        self._tries += 1
        self._ask(source, above, False, now, effects)

    def ask(self, peer: NodeId, now: int, effects: Effects) -> None:
        """Ask this peer for a snapshot of entries that this node does not know to be committed. Not for clusters with Byzantine
        peers, which could invent such entries."""
        if self._advances(now, PATIENCE):
            return  # the snapshot requested last, perhaps from another peer, may still arrive
        self._ask(peer, self._backlog.last_index, True, now, effects)

    def _advances(self, now: int, patience: int) -> bool:
        """Return whether the snapshot of the last request may still arrive."""
        before, self._pieces = self._pieces, self._compaction.fetched_pieces
        if self._pieces > before:
            self._advanced_at = now
            self._fruitless = 0
        elif self._pieces < before:
            return False  # the transfer has ended
        rounds = self._fruitless // (2 * max(1, len(self.peers)))  # `ask_in_turn` asks the leader every second time
        if not self._pieces:
            return now - self._advanced_at < PACE << min(rounds, MOST_DOUBLED)
        return now - self._advanced_at < max(patience, 2 * self._compaction.piece_patience)

    def _ask(self, peer: NodeId, above: int, may_be_ahead: bool, now: int, effects: Effects) -> None:
        if above > self._above:
            self._fruitless = 0  # this node has received a snapshot, or log entries, since the last request
        self._source, self._above, self._may_be_ahead = peer, above, may_be_ahead
        self._fruitless += 1
        self._pieces, self._advanced_at = 0, now
        self._compaction.give_up()
        effects.peers.append((peer, StateWanted(above + 1)))

    def offered(self, sender: NodeId, offer: StateOffer, now: int, effects: Effects) -> None:
        """Fetch the snapshot that a peer offers, if it was requested from this peer and is useful."""
        known = self._may_be_ahead or offer.index <= self._backlog.last_index
        if sender == self._source and offer.index > self._above and known:
            meta = SnapshotMeta(offer.index, offer.term, offer.chain, tuple(offer.members), offer.root, offer.size)
            self._compaction.offered(sender, meta, now, effects)

    def failed(self) -> None:
        """Note that the last peer does not have the snapshot any more, so that another peer can be asked immediately."""
        self._advanced_at = -NEVER

    def stop(self) -> None:
        """Accept no more offers until a snapshot is requested again."""
        self._source = None
        self._fruitless = 0

    def begin_with_leader(self) -> None:
        """Ask the leader first in the next search, instead of the peer whose turn it would be."""
        self._tries = 0
