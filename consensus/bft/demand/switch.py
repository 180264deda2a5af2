"""How a chain comes to work on demand (D1 in `policy.on_demand`).

A member of 0.8.0 gives up a round that rests, and rejects a requested checkpoint. So the switch needs the consent of every
member. Members give it unasked, in a message that those of 0.8.0 are never sent.

A consent expires, because its member may go back to 0.8.0 before the last one is upgraded. Nothing here is stored.
"""

from collections.abc import Collection
from typing import Final

from consensus.bft.block import Block, SignedNumber
from consensus.bft.messages import Rejected
from consensus.bft.signing import Keyring, demand_consent_statement
from consensus.bft.storage.ledger import Ledger
from consensus.core import NodeId
from consensus.marks import sometimes

CONSENT_BLOCKS: Final = 256
"""A consent holds for this many blocks. Under full load, they take longer than a message needs to reach the next leader."""
RENEWAL_BLOCKS: Final = 32
"""A member renews its consent after this many blocks."""


class Consents:
    """Signs this member's consent, and keeps those of the others. The number of each is the last height at which it counts."""

    def __init__(self, ledger: Ledger) -> None:
        self._node = ledger.node
        self._committee = ledger.committee
        self._keyring: Keyring = ledger.keyring
        self._tree = ledger.tree
        self._first_height = ledger.timing.on_demand_height
        self._given: dict[NodeId, SignedNumber] = {}

    def own(self) -> SignedNumber | None:
        """Return this member's latest consent, or None if it gives none."""
        return self._given.get(self._node)

    def renew(self) -> None:
        """Sign a new consent if one is due."""
        committed = self._tree.committed.block
        if committed.on_demand is not None or committed.ending is not None or committed.height + 1 < self._first_height:
            self._given.pop(self._node, None)
            return

        own, last_height = self.own(), committed.height + CONSENT_BLOCKS
        if own is None or last_height >= own.number + RENEWAL_BLOCKS:
            signature = self._keyring.sign(demand_consent_statement(self._committee, last_height))
            self._given[self._node] = SignedNumber(self._node, last_height, signature)

    def add(self, consent: SignedNumber) -> None:
        """Keep the consent of another member. Raises Rejected if it is invalid."""
        if not self._keyring.verify(consent.member, demand_consent_statement(self._committee, consent.number), consent.signature):
            raise Rejected("a consent with an invalid signature")
        self._given[consent.member] = consent

    def missing(self, parent: Block, silent: Collection[NodeId]) -> list[NodeId]:
        """Return the members whose consent a child of `parent` would lack. A `silent` member may have gone back to 0.8.0."""
        valid = [member for member, consent in self._given.items() if consent.number > parent.height]
        return [member for member in self._committee.members if member not in valid or member in silent]

    def for_child(self, parent: Block, silent: Collection[NodeId]) -> tuple[SignedNumber, ...]:
        """Return the consents with which a child of `parent` switches, or nothing if some are missing."""
        if self.missing(parent, silent):
            return ()
        sometimes("a leader switches the chain to blocks and checkpoints on demand")
        return tuple([self._given[member] for member in self._committee.members])
