"""How a chain gets the schedule that follows the power domains (`rotation`).

One block, the *switch*, is the first to carry the domains. The rounds after it follow the new schedule. A new cluster switches
in its first block. A running cluster switches in a block with the *consent* of every member: its signature of the domains. Only
a member that knows the new schedule, and whose committee names these domains, gives it.

Nothing here is stored. Members repeat their consent until the switch is committed, and from then on every block has the domains.
"""

from __future__ import annotations

from typing import Final

from consensus.bft import chain
from consensus.bft.block import Block
from consensus.bft.committee import Committee
from consensus.bft.messages import Consent, Rejected
from consensus.bft.signing import Keyring, consent_statement
from consensus.bft.timing import Timing
from consensus.core import NodeId, Out

REPEAT_US: Final = 500_000
"""A member sends its consent at most this often."""


class Switch:
    """Sends this node's consent, collects those of the others, and verifies those in a proposal."""

    def __init__(self, node: NodeId, committee: Committee, keyring: Keyring, timing: Timing) -> None:
        self._node = node
        self._committee = committee
        self._keyring = keyring
        self._timing = timing
        self._domains = committee.domain_numbers()
        self._signatures: dict[NodeId, bytes] = {}
        """Member -> its verified consent to the domains that this node knows."""
        self._repeat_at = 0

    def remind(self, committed: Block, now: int, out: Out) -> None:
        """Send this node's consent if it wants a switch that is not committed yet. `committed`: the last committed block."""
        if committed.rotation is not None or not self._domains:
            return
        if now < self._repeat_at or committed.height < self._timing.switch_height:
            return
        self._repeat_at = now + REPEAT_US
        signature = self._keyring.sign(consent_statement(self._committee, self._domains))
        self._signatures[self._node] = signature
        consent = Consent(bytes(self._domains), signature)
        out.now += [(peer, consent) for peer in self._committee.members if peer != self._node]

    def on_consent(self, sender: NodeId, message: Consent, now: int, out: Out) -> None:
        """Keep a member's consent. Raises Rejected if it is invalid, or is for other domains than this node knows."""
        if not self._domains:
            return
        if message.domains != bytes(self._domains):
            raise Rejected("a consent to other power domains than this node knows")
        if not self._keyring.verify(sender, consent_statement(self._committee, self._domains), message.signature):
            raise Rejected("a consent with an invalid signature")
        self._signatures[sender] = message.signature

    def missing(self) -> list[NodeId]:
        """Return the members whose consent this node lacks."""
        return [member for member in self._committee.members if member not in self._signatures]

    def consents(self, parent: Block) -> tuple[bytes, ...]:
        """Return the consents with which a child of `parent` switches, or nothing if it cannot or need not."""
        if parent.rotation is not None or self.missing():
            return ()
        return tuple([self._signatures[member] for member in self._committee.members])

    def verify(self, proposed: Block) -> None:
        """Raise Rejected if this node must not vote for a block because of the way in which it switches. A certified block needs
        no such check: honest members have voted for it."""
        rotation = proposed.rotation
        if proposed.height == 1:
            domains = () if rotation is None else rotation.domains
            if domains != chain.founding_domains(self._committee, self._timing):
                raise Rejected("a first block with another schedule or other power domains than this node knows")
        if rotation is None or not rotation.consents:
            return
        statement = consent_statement(self._committee, rotation.domains)
        if len(rotation.consents) != len(self._committee.members):
            raise Rejected("a switch of the schedule without the consent of every member")
        for member, signature in zip(self._committee.members, rotation.consents, strict=True):
            if not self._keyring.verify(member, statement, signature):
                raise Rejected("a switch of the schedule with an invalid consent")
