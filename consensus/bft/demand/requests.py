"""The members' requests for a checkpoint after a certain log entry (D3 in `policy.on_demand`).

A member repeats its request until it has the *certificate* of such a checkpoint, because only that lets it delete older batches.
Besides its replica (`consensus.core.CheckpointsOnRequest`), it has two reasons of its own to make one:

- The checkpoint is committed, but gets no certificate. A power cut can come between the snapshots and the votes for them.
- The log has had no new entry for a long time. A chain that rests would take hours to reach `Timing.idle_heights`.

Nothing here is stored.
"""

from typing import Final

from consensus.bft.block import Block, SignedNumber
from consensus.bft.messages import Rejected
from consensus.bft.signing import Keyring, checkpoint_request_statement
from consensus.bft.storage.ledger import Ledger
from consensus.core import NEVER, NodeId
from consensus.marks import sometimes

CERTIFIED_WITHIN_US: Final = 20_000_000
"""A member asks for another checkpoint if one has no certificate after this time. With a state of 100 MB, that takes 2 to 4 s.
The time doubles with each attempt, because the members' snapshots may never agree."""
_NO_ENTRY: Final = -1


class CheckpointRequests:
    """Signs this member's request, and keeps those of the others. The number of each is the log entry that the checkpoint must
    follow. Times in microseconds."""

    def __init__(self, ledger: Ledger) -> None:
        self._node = ledger.node
        self._committee = ledger.committee
        self._keyring: Keyring = ledger.keyring
        self._tree = ledger.tree
        self._checkpoints = ledger.transfer.checkpoints
        self._given: dict[NodeId, SignedNumber] = {}
        self._wanted_index = _NO_ENTRY
        """This member wants a certified checkpoint after this entry."""
        self._retry_at = NEVER
        self._retry_pause = CERTIFIED_WITHIN_US

        self._idle_limit = ledger.timing.idle_heights * ledger.timing.idle
        self._last_index = _NO_ENTRY
        self._last_index_at = 0
        """The last committed entry, and since when it has been that."""

    def own(self) -> SignedNumber | None:
        """Return this member's request, or None if it has none."""
        return self._given.get(self._node)

    def want(self, index: int) -> None:
        """Note that this member wants a checkpoint after the entry at `index`."""
        self._wanted_index = max(self._wanted_index, index)

    def renew(self, now: int) -> None:
        """Sign, replace or withdraw this member's request, as far as that is due."""
        committed = self._tree.committed.block
        if committed.on_demand is None:
            return
        checkpoint_index = committed.on_demand.checkpoint_index
        certified_index = max(self._checkpoints.index, self._committee.start_index)

        if committed.index != self._last_index:
            self._last_index, self._last_index_at = committed.index, now
        elif now - self._last_index_at >= self._idle_limit and committed.index > max(checkpoint_index, certified_index):
            sometimes("a checkpoint is requested because the log has long been idle")
            self.want(committed.index)

        if certified_index > self._wanted_index:
            self._given.pop(self._node, None)
            self._retry_at, self._retry_pause = NEVER, CERTIFIED_WITHIN_US
        else:
            self._sign(self._index_to_request(checkpoint_index, now))

    def _index_to_request(self, checkpoint_index: int, now: int) -> int:
        """`checkpoint_index`: that of the newest committed checkpoint."""
        own = self.own()
        index = self._wanted_index if own is None else max(self._wanted_index, own.number)
        if checkpoint_index <= index:
            self._retry_at = NEVER
        elif self._retry_at == NEVER:
            self._retry_at = now + self._retry_pause
        elif now >= self._retry_at:
            sometimes("a checkpoint is requested again: the last one has got no certificate")
            self._retry_at, self._retry_pause = NEVER, 2 * self._retry_pause
            return checkpoint_index
        return index

    def _sign(self, index: int) -> None:
        own = self.own()
        if own is None or own.number != index:
            signature = self._keyring.sign(checkpoint_request_statement(self._committee, index))
            self._given[self._node] = SignedNumber(self._node, index, signature)

    def add(self, request: SignedNumber) -> bool:
        """Keep the request of another member, and return whether it is new. Raises Rejected if it is invalid."""
        known = self._given.get(request.member)
        if known is not None and known.number >= request.number:
            return False
        statement = checkpoint_request_statement(self._committee, request.number)
        if not self._keyring.verify(request.member, statement, request.signature):
            raise Rejected("a request for a checkpoint with an invalid signature")
        self._given[request.member] = request
        return True

    def for_child(self, parent: Block) -> tuple[SignedNumber, ...]:
        """Return the requests with which a child of `parent` gets a checkpoint, or nothing if too few are unfulfilled."""
        if parent.on_demand is None:
            return ()
        checkpoint_index, needed = parent.on_demand.checkpoint_index, self._committee.honest
        unfulfilled = [request for request in self._given.values() if request.number >= checkpoint_index]
        return tuple(unfulfilled[:needed]) if len(unfulfilled) >= needed else ()
