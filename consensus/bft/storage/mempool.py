"""Accepts batches from this node's clients and from other members, and puts them into the ledger's `payloads`. Sends this node's
own batches to all members, and again if they are not ordered in time."""

from collections.abc import Callable, Sequence
from typing import Final

from consensus.bft.block import batch_digest
from consensus.bft.messages import Batch, Rejected
from consensus.bft.pacemaker import Pacemaker
from consensus.bft.policy.trials import Trials
from consensus.bft.storage import records
from consensus.bft.storage.ledger import Ledger
from consensus.bft.storage.payload import OVERHEAD_BYTES
from consensus.bft.storage.sync import Synchronizer
from consensus.core import NEVER, NodeId, Out, Record, Refusal, RefusalCode
from consensus.hashing import has_commands
from consensus.marks import sometimes

type Check = Callable[[int, bytes], str | None]
"""Validates a batch (kind, payload). Returns the reason why it is invalid, or None if it is valid."""

IGNORED_US: Final = 10_000_000
"""Microseconds for which unrequested batches of a member are ignored after it has sent an invalid one. Checking a batch may take
tens of milliseconds, and honest members never send an invalid one."""


def accept_all(kind: int, payload: bytes) -> str | None:
    """The default `Check`: every batch is valid."""
    return None


class Mempool:
    """See the module docstring. Times in microseconds."""

    def __init__(self, ledger: Ledger, sync: Synchronizer, pacemaker: Pacemaker, trials: Trials, check: Check) -> None:
        self._node = ledger.node
        self._peers = ledger.peers
        self._timing = ledger.timing
        self._waits = ledger.waits
        self._committee = ledger.committee
        self._tree = ledger.tree
        self._payloads = ledger.payloads
        self._journal = ledger.journal
        self._sync = sync
        self._pacemaker = pacemaker
        self._trials = trials
        self._check = check
        self.deadline = NEVER
        """When to call `resend`."""
        self._held_up_at = -NEVER
        """When `_is_held_up` was last true."""
        self._ignored: dict[NodeId, int] = {}
        """Member -> time until which its unrequested batches are ignored."""

    def propose(self, payloads: Sequence[tuple[int, bytes]], now: int, out: Out) -> Refusal | None:
        """Accept batches of this node's clients. Returns None, or a refusal of all of them."""
        waiting = self._payloads.charged(self._node)
        room = self._timing.author_bytes - waiting
        for kind, payload in payloads:
            if not has_commands(kind):
                return Refusal(RefusalCode.BUSY, f"clients cannot propose entries of kind {kind}")
            if len(payload) > self._timing.batch_bytes:
                return Refusal(
                    RefusalCode.BUSY, f"a payload of {len(payload)} bytes; at most {self._timing.batch_bytes} are allowed"
                )
            room -= len(payload) + OVERHEAD_BYTES
        if room < 0 and (waiting or len(payloads) > 1):
            sometimes("a proposal is refused: too many bytes wait to be ordered")
            limit = self._timing.author_bytes
            reason = f"no room for more batches: {waiting} bytes from {self._node} wait to be ordered, the limit is {limit}"
            return Refusal(RefusalCode.BUSY, reason)
        # This check comes last, because a refused proposal must not use up the space that is left.
        if not self._journal.take_room(sum([len(payload) for _, payload in payloads])):
            return Refusal(RefusalCode.NO_SPACE, f"the disk of {self._node} has no space for another entry")
        fresh: list[Record] = []
        for kind, payload in payloads:
            if self._payloads.add(self._node, kind, payload, now) is None:
                continue
            fresh.append(records.batch(self._node, kind, payload))
            self._send(Batch(self._node, kind, payload), out)
            self._trials.saw_batch(len(payload), now)
        if fresh:
            self._journal.record_soon(out, now, *fresh)
        if payloads:
            self._pacemaker.hurry(now)
            self.deadline = min(self.deadline, now + self._waits.resend)
        return None

    def _send(self, batch: Batch, out: Out) -> None:
        out.now += [(peer, batch) for peer in self._peers]

    def set_deadline(self, now: int) -> None:
        """Set the time of the next `resend`, if batches of this node wait to be ordered."""
        self.deadline = now + self._waits.resend if self._payloads.charged(self._node) else NEVER

    def resend(self, now: int, out: Out) -> None:
        """Resend this node's batches that have waited too long to be ordered, if a copy can be of any use."""
        self.set_deadline(now)
        wait, round = 2 * self._waits.resend, self._pacemaker.round
        if self._is_held_up(now - wait, now):
            self._held_up_at = now
        if now < self._held_up_at + wait:
            return  # the first copy has had no chance to be ordered yet
        # A quorum has stored the batches of a certified block, and is about to store those of this round's.
        blocks = [placed.block for placed in self._tree.open.values() if placed.certified or placed.block.round == round]
        arrived = {digest for block in blocks for digest in block.payload}
        for author, kind, payload in self._payloads.overdue_own(now, wait, arrived):
            sometimes("an own batch is resent: it has waited too long to be ordered")
            self._send(Batch(author, kind, payload), out)

    def _is_held_up(self, sent_at: int, now: int) -> bool:
        """Whether something else than its loss explains that a batch which was sent at that time is not ordered."""
        if self._pacemaker.given_up:
            return True
        if self._sync.is_catching_up:
            return True  # the batch may be in a block that this node does not have yet
        clear = [peer for peer in self._peers if not self._waits.is_under_way(peer, sent_at, now)]
        return not self._committee.is_quorum([self._node, *clear])

    def on_batch(self, sender: NodeId, message: Batch, now: int, out: Out) -> list[bytes]:
        """Store a batch that this node has requested. Store any other batch only if its author sent it and this node has
        space for more batches of that author. Return the digests of the pending blocks that were waiting for the batch. Raises
        Rejected if the batch is invalid."""
        kind, payload, payloads = message.kind, message.payload, self._payloads
        if not has_commands(kind) or len(payload) > self._timing.batch_bytes:
            raise Rejected("a batch whose kind or size is not allowed")
        digest = batch_digest(kind, payload)
        wanted = self._sync.wants_batch(digest)
        from_author = message.author == sender
        if payloads.known(digest) and not wanted:
            if from_author:
                payloads.add(sender, kind, payload, now, digest=digest)
            return []
        if not wanted and (not from_author or payloads.full(sender, len(payload)) or now < self._ignored.get(sender, 0)):
            sometimes("an unrequested batch is refused, because of who sent or made it")
            return []
        if not self._journal.take_room(len(payload)):
            sometimes("a batch is not taken: the disk is full")
            return []
        if self._check(kind, payload) is not None:
            if wanted:
                # Every block that contains this batch is invalid, no matter who sent the batch.
                for block in self._sync.got_batch(digest, now):
                    self._sync.drop(block)
            else:
                self._ignored[sender] = now + IGNORED_US
            raise Rejected("a batch with an invalid payload")
        added = payloads.add(sender, kind, payload, now, digest=digest) if from_author else None
        if added is None and wanted:
            # Store it under the sender's name, not `message.author`, where the sender could have written any name. After a
            # restart, the batch counts against the limit of the member that is recorded here.
            added = payloads.add(sender, kind, payload, now, fetched=True, digest=digest)
        if added is not None:
            self._journal.record_soon(out, now, records.batch(sender, kind, payload))
            self._trials.saw_batch(len(payload), now)
            self._pacemaker.hurry(now)
        return self._sync.got_batch(digest, now) if wanted else []
