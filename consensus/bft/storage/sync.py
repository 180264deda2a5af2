"""How a member catches up with the others. `Synchronizer` fetches the blocks, batches and states that this node lacks, and
`Responder` answers such requests of peers. A block is *pending* while its parent or some of its batches are missing here.

A Byzantine member cannot exceed these bounds: At most one uncertified proposal per sender is pending. All other pending blocks
are certified: a verified certificate shows that a quorum has voted for them. So there are no more of them than the certified
chain has. Each peer gets a bounded number of bytes within a given time.

Nor can it set the pace. What is certified is requested from its voters, who share this node's time (`sources`).
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final

from consensus.bft import chain
from consensus.bft.block import MAX_BATCHES, Block, decode_block
from consensus.bft.certificates import CertificateVerifier, QuorumCertificate, TimeoutCertificate
from consensus.bft.chain import Leader
from consensus.bft.messages import Batch, BatchRequest, BlockRequest, Blocks, Certificates, ReadReply, ReadRequest, Rejected
from consensus.bft.policy import on_demand
from consensus.bft.storage import records
from consensus.bft.storage.ledger import Ledger
from consensus.bft.storage.sources import Sources
from consensus.bft.storage.tree import TreeBlock
from consensus.core import NEVER, NodeId, Out
from consensus.marks import sometimes

MAX_AHEAD: Final = 32
"""When the batches of a pending block are requested, so are those of up to this many of its descendants."""
MAX_DIGESTS: Final = 64
"""Maximum number of batches requested in one message."""
MAX_BLOCKS: Final = 256
"""Maximum number of blocks requested in one message."""
REPLY_BYTES: Final = 1 << 20
"""Maximum bytes of blocks in one reply. The first block is always sent, however large."""
MAX_DOUBLINGS: Final = 2
"""Each time that all peers have been asked for something in vain, the wait for a reply doubles, but only so often."""
_REPLY_OVERHEAD_BYTES: Final = 200
"""Bytes that are added to the size of each reply when the bytes sent to a peer are counted."""
_MAX_PENDING: Final = 256
"""A node with a full disk fetches no more blocks when it has this many pending ones."""
_FEW: Final = 32
"""If at most this many blocks are pending, unneeded ones are deleted after every commit. With more, they are deleted less
often, because that takes long."""

Request = tuple[NodeId, BatchRequest | BlockRequest]


@dataclass(slots=True)
class PendingBlock:
    """A block that is not in the tree of verified blocks yet. `justify`: the certificate of its parent. `proposed`: it was
    received as a proposal. `tc`: the proposal's timeout certificate, if the parent is not of the previous round."""

    block: Block
    justify: QuorumCertificate
    sender: NodeId
    proposed: bool
    tc: TimeoutCertificate | None = None
    certified: bool = False
    """Whether this node has seen a certificate of the block. If so, the block stays pending when its sender proposes another
    one."""


@dataclass(slots=True)
class _MissingItem:
    """A missing block or batch: when to request it next, and the peers to ask in turn. `round`: the round of a missing block; 0
    for a batch."""

    sources: list[NodeId]
    ask_at: int
    round: int = 0
    holders: int = 0
    """How many of the first `sources` are said to have it. 0 if it is not certified: only the proposer must have it then."""
    tries: int = 0
    awaited: NodeId = ""
    """The peer that was asked last, if the wait counts against its share of the time."""
    asked_at: int = 0
    asked: dict[NodeId, bytes] = field(default_factory=dict)
    """Peer -> the block for which it was asked. That is a descendant of the missing one if other peers have sent blocks since."""
    sent_at: dict[NodeId, int] = field(default_factory=dict)
    """Peer -> when it was last sent a request that is still unanswered."""
    answered_tries: int = 0
    """The value of `tries` when a peer last answered that it has deleted the item, or sent other batches. Only later tries were
    in vain."""


class Synchronizer:
    """Holds the pending blocks, decides what to request from which peer, and verifies a block when it lacks nothing. `rejected`
    counts invalid blocks by reason. Times in microseconds."""

    def __init__(self, ledger: Ledger, verifier: CertificateVerifier, leader: Leader, rejected: Counter[str]) -> None:
        self._node = ledger.node
        self._committee = ledger.committee
        self._timing = ledger.timing
        self._waits = ledger.waits
        self._state = ledger.state
        self._tree = ledger.tree
        self._payloads = ledger.payloads
        self._transfer = ledger.transfer
        self._journal = ledger.journal
        self._ledger = ledger
        self._verifier = verifier
        self._leader = leader
        self._rejected = rejected
        self.deadline = NEVER
        """When to call `requests`."""
        self.pending: dict[bytes, PendingBlock] = {}
        self._rounds: dict[int, int] = {}
        """Round -> the number of its pending blocks, if it has any."""
        self._children: dict[bytes, list[bytes]] = {}
        """Digest of a block -> digests of its pending children."""
        self._proposals: dict[NodeId, bytes] = {}
        """Member -> digest of its pending proposal."""
        self._blocks: dict[bytes, _MissingItem] = {}
        """The missing blocks, by digest."""
        self._batches: dict[bytes, _MissingItem] = {}
        """The missing batches, by digest."""
        self._needed_by: dict[bytes, list[bytes]] = {}
        """Digest of a missing batch -> digests of the pending blocks that need it."""
        self._sources = Sources(ledger.timing.resend)
        self._doubted: set[NodeId] = set()
        """Peers that have not sent a certified batch, and have yet to say whether they still have its block."""
        self._fetched_at = -1
        """When a missing batch last arrived."""
        self._clean_at = 0
        """When to delete unneeded pending blocks, if there are many."""

    # --------------------------------------------------------------------------------------- pending blocks

    def add_pending(self, pending: PendingBlock) -> None:
        """Keep a block until its parent and its batches are available."""
        digest = pending.block.digest
        before = self.pending.get(digest)
        if before is not None:
            if pending.proposed and not before.proposed:
                before.proposed, before.tc = True, pending.tc
            return
        if pending.proposed:
            old = self._proposals.get(pending.sender)
            if old is not None and not self.pending[old].certified:
                sometimes("a pending proposal is dropped: its sender has made a later one")
                self.drop(old)
            self._proposals[pending.sender] = digest
        self.pending[digest] = pending
        self._rounds[pending.block.round] = self._rounds.get(pending.block.round, 0) + 1
        self._children.setdefault(pending.justify.block, []).append(digest)
        if self._blocks.pop(digest, None) is not None:
            pending.certified = True
        self.certify(pending.justify.block)

    def certify(self, digest: bytes) -> bool:
        """Note that there is a verified certificate of this block. Return whether the block is pending."""
        pending = self.pending.get(digest)
        if pending is not None:
            pending.certified = True
        return pending is not None

    def admit(self, pending: PendingBlock, now: int) -> TreeBlock | None:
        """Verify a pending block if its parent is in the tree and its batches are stored. If it is valid, return the parent; the
        block is not pending any more, and the caller adds it to the ledger. Otherwise drop the block or request what it lacks,
        and return None."""
        block = pending.block
        digest = block.digest
        committed_round = self._tree.committed.block.round
        if block.round <= committed_round or pending.justify.round < committed_round:
            self.drop(digest)
            return None
        parent = self._tree.get(pending.justify.block)
        if parent is None:
            self.request(pending.justify, (pending.sender,), now)
            return None
        # Check this before fetching any batches. Otherwise a member that does not lead the round, or that makes blocks which
        # are too large, could make every node fetch and record useless batches.
        if self._leader(parent.block, block.round) != block.author:
            self.drop(digest)
            self._rejected["a block whose author does not lead its round"] += 1
            return None
        missing = self._payloads.missing(block.payload)
        missing_set = set(missing)
        sizes = [self._payloads.size(batch) for batch in block.payload if batch not in missing_set]
        if len(block.payload) > 1 and sum(sizes) > self._timing.block_bytes:
            self.drop(digest)
            self._rejected["a block whose batches have too many bytes"] += 1
            return None
        if missing:
            self._fetch_batches(pending, missing, now)
            return None
        self.drop(digest)
        if chain.why_invalid(block, parent.block, sizes, self._committee, self._timing):
            self._rejected["a block with a field that does not follow from its parent"] += 1
            return None
        if block.successor is not None and not chain.may_end_epoch(block, self._committee, self._ledger.keyring):
            self._rejected["a block that ends the epoch without the consent of a quorum"] += 1
            return None
        if not on_demand.is_signed(block, parent.block, self._committee, self._ledger.keyring):
            self._rejected["a block without the consents or the requests that it needs"] += 1
            return None
        return parent

    def drop(self, digest: bytes) -> None:
        """Remove a pending block, because it is in the tree now, is invalid, or is not needed."""
        pending = self.pending.pop(digest, None)
        if pending is None:
            return
        others = self._rounds.pop(pending.block.round) - 1
        if others:
            self._rounds[pending.block.round] = others
        siblings = self._children[pending.justify.block]
        siblings.remove(digest)
        if not siblings:
            del self._children[pending.justify.block]
        if self._proposals.get(pending.sender) == digest:
            del self._proposals[pending.sender]
        for batch in pending.block.payload:
            blocks = self._needed_by.get(batch)
            if blocks is not None and digest in blocks:
                blocks.remove(digest)
                if not blocks:
                    del self._needed_by[batch]
                    self._batches.pop(batch, None)

    def children(self, digest: bytes) -> list[bytes]:
        """Return the digests of the pending blocks whose parent is that block."""
        return list(self._children.get(digest, ()))

    def clean_up(self, now: int) -> None:
        """Delete the pending blocks, requests and fetched batches that are not needed after the latest commit."""
        round = self._tree.committed.block.round
        if len(self.pending) <= _FEW or now >= self._clean_at:
            # A node that catches up commits one block at a time while many are pending. Scanning all of them each time
            # would be far too slow.
            self._clean_at = now + self._timing.resend
            self.forget(round)
            uncommitted = [digest for placed in self._tree.open.values() for digest in placed.block.payload]
            awaited = [digest for pending in self.pending.values() for digest in pending.block.payload]
            self._payloads.keep_fetched({*uncommitted, *awaited})

    def forget(self, round: int) -> None:
        """Drop pending blocks and requests for blocks of all rounds up to `round`, the round of the last committed block."""
        for digest in [digest for digest, pending in self.pending.items() if pending.block.round <= round]:
            self.drop(digest)
        for digest in [digest for digest, want in self._blocks.items() if want.round <= round]:
            del self._blocks[digest]

    # --------------------------------------------------------------------------------------- missing blocks

    def request(self, qc: QuorumCertificate, sources: tuple[NodeId, ...], now: int) -> None:
        """Request the block of a verified certificate from `sources` and its voters, then from the other members.
        Does nothing if a block of that round or a later one is committed, or if `left_behind` is true."""
        if qc.round > self._tree.committed.block.round and not self.left_behind():
            self.request_block(qc.block, qc.round, (*sources, *(signer for signer, _ in qc.votes)), now)

    def request_highest(self, now: int) -> None:
        """Request the block of the highest certificate if it is not in the tree."""
        if self._tree.get(self._state.high_qc.block) is None:
            self.request(self._state.high_qc, (), now)

    def request_block(self, digest: bytes, round: int, sources: Iterable[NodeId], now: int) -> None:
        """Request a certified block of that round, unless it is pending already. `sources` are the peers to ask first."""
        pending = self.pending.get(digest)
        if pending is not None:
            pending.certified = True
            self._turn_to_voters(pending, sources, now)
        elif digest not in self._blocks:
            self._blocks[digest] = self._certified_item(sources, now, round)

    def wants_block(self, digest: bytes) -> bool:
        """Whether that block is being requested."""
        return digest in self._blocks

    def left_behind(self) -> bool:
        """Whether this node has a full disk and many pending blocks. Such a node fetches no more blocks until it has disk space.
        The other members commit blocks without it."""
        return self._journal.full and len(self.pending) >= _MAX_PENDING

    def on_blocks(self, sender: NodeId, message: Blocks, now: int) -> list[bytes]:
        """Make the blocks of a reply pending. Return the digest of the oldest one, with which to begin, or nothing if none was
        wanted. Raises Rejected, BlockError or CertificateError if the reply is invalid."""
        # The reply starts with the newest block, then come its parent, grandparent and so on. Validate all of them before keeping
        # any. Otherwise an invalid ancestor could leave a pending block whose parent is never requested: pending blocks are not
        # requested again, so no other reply would bring its ancestors.
        if self.left_behind():
            return []
        self._doubted.discard(sender)
        if not message.blocks:
            return []
        first = decode_block(message.blocks[0]).digest
        # A Byzantine peer must not make a long reply useless by sending its first block a moment earlier.
        known = self._count_pending(first)
        taken: list[PendingBlock] = []
        expected = b""
        for encoded in message.blocks[known:MAX_BLOCKS]:
            block = decode_block(encoded)
            if block.digest != expected and not self.wants_block(block.digest):
                break
            if self._tree.get(block.digest) is not None or block.epoch != self._committee.epoch:
                break
            justify = self._verifier.qc(block.justify)
            if justify.round >= block.round:
                raise Rejected("a block whose round is not above its parent's")
            taken.append(PendingBlock(block, justify, sender, False))
            expected = justify.block
        if known or taken:
            self._answered(sender, first, now)
        if not taken:
            return []
        want = self._blocks[taken[0].block.digest]
        for pending in taken:
            self.add_pending(pending)
            if self._tree.get(pending.justify.block) is None:
                self.request(pending.justify, (sender,), now)
        following = self._blocks.get(expected)
        if want.tries and following is not None and not following.tries:
            # The reply to the open request will bring the next blocks, too. If each block that nobody has asked for caused a new
            # request, a Byzantine peer could fill the links of the correct ones with copies.
            want.round = following.round
            self._blocks[expected] = want
        return [taken[-1].block.digest]

    def _count_pending(self, digest: bytes) -> int:
        """Return how many blocks in a row are pending, from this one to its ancestors, up to MAX_BLOCKS."""
        count = 0
        while count < MAX_BLOCKS and digest in self.pending:
            digest = self.pending[digest].justify.block
            count += 1
        return count

    def _answered(self, sender: NodeId, digest: bytes, now: int) -> None:
        """End the request for that block, if `sender` has got one. Whatever is still missing is requested at once."""
        for want in self._blocks.values():
            if want.asked.get(sender) == digest:
                self._end_wait(want, now)
                want.asked.clear()
                want.sent_at.clear()
                want.tries = want.answered_tries = 0
                want.ask_at = now
                self.deadline = min(self.deadline, now)

    # -------------------------------------------------------------------------------------- missing batches

    def _fetch_batches(self, pending: PendingBlock, missing: list[bytes], now: int) -> None:
        """Request the missing batches of a pending block and of its next pending descendants."""
        if self._journal.full:
            sometimes("a block is not placed: the disk has no space for its batches")
            return
        delay = self._waits.resend // 8 if pending.proposed and not pending.certified else 0
        self.request_batches(missing, pending, delay, now)
        todo, ahead = self.children(pending.block.digest), 0
        while todo and ahead < MAX_AHEAD:
            ahead += 1
            later = self.pending[todo.pop()]
            if later.certified:  # otherwise anybody could have made this block, with any batches (see `admit`)
                self.request_batches(self._payloads.missing(later.block.payload), later, 0, now)
            todo += self.children(later.block.digest)

    def request_batches(self, missing: Sequence[bytes], pending: PendingBlock, delay: int, now: int) -> None:
        """Request the batches that a pending block lacks. They may be on their way already, so the first request is sent after
        `delay`."""
        digest = pending.block.digest
        for batch in missing:
            blocks = self._needed_by.setdefault(batch, [])
            if digest not in blocks:
                blocks.append(digest)
            if batch in self._batches:
                continue
            sources = [pending.sender, pending.block.author, *self._voters(pending)]
            if pending.certified:
                self._batches[batch] = self._certified_item(sources, now + delay)
            else:
                self._batches[batch] = _MissingItem(self._all_peers(sources), now + delay)
                self.deadline = min(self.deadline, now + delay)

    def _voters(self, pending: PendingBlock) -> list[NodeId]:
        """Return the voters of a block, who have stored its batches. If its certificate is not at hand, those of its parent."""
        digest, qc = pending.block.digest, pending.justify
        if digest in self._children:
            qc = self.pending[self._children[digest][0]].justify
        elif digest == self._state.high_qc.block:
            qc = self._state.high_qc
        return [signer for signer, _ in qc.votes]

    def _turn_to_voters(self, pending: PendingBlock, voters: Iterable[NodeId], now: int) -> None:
        """A proposal is certified. Stop relying on its author for the missing batches: it may withhold them from this node."""
        others = [voter for voter in voters if voter != pending.block.author and voter != self._node]
        for batch in pending.block.payload:
            want = self._batches.get(batch)
            if want is not None and not want.holders and others:
                ask_at = max(now, want.asked_at + self._waits.resend // 8) if want.tries else want.ask_at
                self._batches[batch] = self._certified_item(others, ask_at)

    def wants_batch(self, digest: bytes) -> bool:
        """Whether a pending block lacks that batch."""
        return digest in self._batches

    def got_batch(self, digest: bytes, now: int) -> list[bytes]:
        """Note that a batch has arrived. Return the digests of the pending blocks that needed it."""
        want = self._batches.pop(digest, None)
        if want is not None:
            self._end_wait(want, now)
            self._fetched_at = now
        return self._needed_by.pop(digest, [])

    # --------------------------------------------------------------------------------------- missing states

    @property
    def behind(self) -> bool:
        """Whether certified blocks are being requested, or a batch is still missing after all peers were asked for it."""
        return bool(self._blocks) or any(want.tries >= len(want.sources) for want in self._batches.values())

    @property
    def is_catching_up(self) -> bool:
        """Whether this node lacks a certified block, or some of its batches, and has room for them."""
        return not self._journal.full and self._tree.get(self._state.high_qc.block) is None

    def fetch_state(self, sender: NodeId, now: int, out: Out) -> None:
        """If this node lacks blocks, or the state with which the epoch began, fetch the state at the newest certified checkpoint.
        `sender` has shown a checkpoint certificate, so it may have deleted them."""
        # A Byzantine peer may keep the batches that all correct ones have deleted, and send each of them at the last moment.
        has_deleted = sender in self._doubted and bool(self._batches)
        self._doubted.discard(sender)
        lacks_state = self._ledger.lacks_state
        if self.behind or has_deleted or lacks_state:
            before = self._transfer.target
            target = self._transfer.add_target(sender, 0 if lacks_state else self._tree.committed.block.index)
            if target:
                self._journal.record(out, now, (records.CHECKPOINT, target))
                self._transfer.recorded(self._journal.ticket)
                self._fetch_batches_above(before or self._transfer.target, now)
            if self._transfer.target:
                self._keep_asking(sender)

    def _keep_asking(self, sender: NodeId) -> None:
        """Count a checkpoint as the answer to the requests for blocks, so that these do not become rarer. While this node fetches
        a state, only such answers tell it of new checkpoints, and so of batches that the others are about to delete."""
        for want in self._blocks.values():
            if want.sent_at.pop(sender, None) is not None:
                want.answered_tries = want.tries

    def _fetch_batches_above(self, above: int, now: int) -> None:
        """While a state is being fetched, request the missing batches of the pending blocks that end after entry `above`. Does
        nothing if there is no space for them."""
        # The others delete these batches after two more checkpoints, and fetching a large state can take longer. Without the
        # batches, this node would need the next state as soon as it has this one.
        if self._journal.full or self._payloads.crowded:
            return
        for pending in self.pending.values():
            if pending.certified and pending.block.index > above:
                self.request_batches(self._payloads.missing(pending.block.payload), pending, 0, now)

    # ------------------------------------------------------------------------------------- sending requests

    def requests(self, above: int, now: int) -> list[Request]:
        """Return the requests that are due, with their destinations. Each retry goes to another peer. `above` is the
        height of the last committed block."""
        if now < self.deadline:
            return []
        found: list[Request] = []
        due = NEVER
        for digest, want in self._blocks.items():
            if want.ask_at <= now:
                peer = self._next_peer(want, now)
                if peer is not None:
                    want.asked[peer] = digest
                    found.append((peer, BlockRequest(digest, self._gap(want.round), above)))
            due = min(due, want.ask_at)
        by_peer: dict[NodeId, list[bytes]] = {}
        blocks_too: dict[NodeId, bytes] = {}
        for digest, want in self._batches.items():
            if want.ask_at <= now:
                if self._fetched_at >= want.asked_at:
                    # Peers limit what they send at a time, so this batch may just have been too far back in the request. If the
                    # waits grew for that, a member would catch up the more slowly the more it lacks.
                    want.answered_tries = want.tries
                if want.awaited:
                    self._doubted.add(want.awaited)
                    blocks_too.setdefault(want.awaited, self._needed_by[digest][0])
                peer = self._next_peer(want, now)
                if peer is not None:
                    by_peer.setdefault(peer, []).append(digest)
                    if want.tries > len(want.sources):
                        # The batch may be so old that all peers have deleted it, together with the block. Request such a
                        # block, too: a peer that has deleted it answers with its newest checkpoint.
                        sometimes("nobody seems to have a batch")
                        blocks_too.setdefault(peer, self._needed_by[digest][0])
            due = min(due, want.ask_at)
        for peer, digests in by_peer.items():
            for start in range(0, len(digests), MAX_DIGESTS):
                found.append((peer, BatchRequest(digests[start : start + MAX_DIGESTS])))
        # These come last: the peer may limit what it sends, and blocks that this node has already must not displace batches.
        found += [(peer, BlockRequest(digest, 1, above)) for peer, digest in blocks_too.items()]
        self.deadline = due
        return found

    def _gap(self, round: int) -> int:
        """Return how many blocks to request, from the one of `round` back to the nearest pending one.

        While this node catches up, new blocks arrive out of order, because some of its links are fuller than others. If each
        small gap caused a long reply, the links would stay full, and the node would never catch up."""
        for count in range(1, MAX_BLOCKS):
            if round - count in self._rounds:
                return count
        return MAX_BLOCKS

    def _all_peers(self, sources: Iterable[NodeId]) -> list[NodeId]:
        """Return all peers, each once, those in `sources` first."""
        return [peer for peer in dict.fromkeys((*sources, *self._committee.members)) if peer != self._node]

    def _certified_item(self, holders: Iterable[NodeId], ask_at: int, round: int = 0) -> _MissingItem:
        """Return an item that is first requested at `ask_at`, from one of `holders`."""
        peers = [peer for peer in dict.fromkeys(holders) if peer != self._node]
        self.deadline = min(self.deadline, ask_at)
        return _MissingItem(self._all_peers(peers), ask_at, round, len(peers))

    def _end_wait(self, want: _MissingItem, now: int) -> None:
        if want.awaited:
            self._sources.waited(want.awaited, want.asked_at, now)
            want.awaited = ""

    def _wait_for(self, want: _MissingItem) -> int:
        laps = (want.tries - want.answered_tries) // max(len(want.sources), 1)
        return self._waits.resend << min(laps, MAX_DOUBLINGS)

    def shorten_waits(self, now: int) -> None:
        """Let no request wait for longer than the present time-outs allow."""
        for want in [*self._blocks.values(), *self._batches.values()]:
            want.ask_at = min(want.ask_at, now + self._wait_for(want))
            self.deadline = min(self.deadline, want.ask_at)

    def _next_peer(self, want: _MissingItem, now: int) -> NodeId | None:
        """Return the peer to ask now, and set the time of the next request. Return None if there are no peers, or if the reply
        of the one whose turn it is may still be under way."""
        want.ask_at = now + self._wait_for(want)
        if not want.sources:
            return None
        if want.tries:
            sometimes("a missing block or batch is requested again, from another peer")
        self._end_wait(want, now)
        if want.tries < want.holders:
            untried = want.sources[want.tries : want.holders]
            chosen = self._sources.least_awaited(untried) if want.tries else self._sources.choose(untried)
            want.sources.remove(chosen)
            want.sources.insert(want.tries, chosen)
        peer = want.sources[want.tries % len(want.sources)]
        want.tries += 1
        if peer in want.sent_at and self._waits.is_under_way(peer, want.sent_at[peer], now):
            return None
        want.asked_at = want.sent_at[peer] = now
        if want.holders:
            want.awaited = peer
        return peer


class Responder:
    """Answers the requests of peers, within a limit of bytes for each, and sends certificates to peers that are behind. Times in
    microseconds."""

    def __init__(self, ledger: Ledger) -> None:
        self._epoch = ledger.committee.epoch
        self._timing = ledger.timing
        self._state = ledger.state
        self._tree = ledger.tree
        self._payloads = ledger.payloads
        self._transfer = ledger.transfer
        self._served: dict[NodeId, tuple[int, int]] = {}
        """Peer -> (start of the current interval, bytes sent since then)."""
        self._helped: dict[NodeId, int] = {}
        """Peer -> time from which certificates may be sent to it again."""

    def help(self, peer: NodeId, now: int, out: Out) -> None:
        """Send the highest certificates to a peer that is in an earlier round, so that it enters the current one."""
        if self._send_certificates(peer, b"", now, out):
            sometimes("a peer in an earlier round is shown the certificates that ended it")

    def show_checkpoint(self, peer: NodeId, now: int, out: Out) -> bool:
        """Send a peer the newest checkpoint certificate. Return False if certificates were sent to it a moment ago."""
        return self._send_certificates(peer, self._transfer.checkpoints.encoded(), now, out)

    def _send_certificates(self, peer: NodeId, checkpoint: bytes, now: int, out: Out) -> bool:
        if not self.may_help(peer, now):
            return False
        signed = self._state.last_signed
        out.now.append((peer, Certificates(self._epoch, signed.high_qc, signed.high_tc, checkpoint)))
        return True

    def on_batch_request(self, sender: NodeId, message: BatchRequest, now: int, out: Out) -> None:
        """Send the requested batches that this node has."""
        for digest in message.digests[:MAX_BATCHES]:
            found = self._payloads.get(digest)
            if found is not None:
                if not self.may_serve(sender, len(found[2]), now):
                    return
                out.now.append((sender, Batch(*found)))

    def on_block_request(self, sender: NodeId, message: BlockRequest, now: int, out: Out) -> None:
        """Send the requested blocks. If this node does not have them any more, send the newest checkpoint certificate."""
        placed, root = self._tree.get(message.block), self._tree.root
        if placed is None or placed is root:  # the batches of the root, the oldest block here, are deleted
            if self._transfer.has_checkpoint_above(message.above) and self.show_checkpoint(sender, now, out):
                sometimes("a peer asks for blocks that are gone, and is shown the newest checkpoint")
            return
        found: list[bytes] = []
        size = 0
        step: TreeBlock | None = placed
        while step is not None and step is not root and step.block.height > message.above and len(found) < message.count:
            size += len(step.block.encoded)
            if (found and size > REPLY_BYTES) or len(found) >= MAX_BLOCKS:
                break
            found.append(step.block.encoded)
            step = step.parent
        if found and self.may_serve(sender, size, now):
            out.now.append((sender, Blocks(found)))

    def on_read_request(self, sender: NodeId, message: ReadRequest, now: int, out: Out) -> None:
        """Send the highest quorum certificate that this node knows, unless it may have forgotten a higher one."""
        if self._state.forgot:
            return
        is_known = self._state.high_qc.block == message.known_block
        out.now.append((sender, ReadReply(message.nonce, b"" if is_known else self._state.last_signed.high_qc)))

    def may_serve(self, peer: NodeId, size: int, now: int) -> bool:
        """Whether `size` bytes may be sent to a peer now. If so, they are counted."""
        since, given = self._served.get(peer, (0, 0))
        if now - since >= self._timing.resend or now < since:
            since, given = now, 0
        # Compare only the bytes sent earlier, without `size`. Otherwise a batch larger than the limit could never be sent.
        if given >= self._timing.served_bytes:
            sometimes("a peer asks for more than it may have at a time")
            return False
        self._served[peer] = (since, given + size + _REPLY_OVERHEAD_BYTES)
        return True

    def may_help(self, peer: NodeId, now: int) -> bool:
        """Whether to send certificates to a peer that is behind. For each peer, this is true at most once in a quarter of the
        time `resend`."""
        if now < self._helped.get(peer, 0):
            return False
        self._helped[peer] = now + self._timing.resend // 4
        return True
