"""How a chain gets the schedule that follows the power domains (`rotation`).

One block, the *switch*, is the first to carry the domains. The rounds after it follow the new schedule. A new cluster switches
in its first block. A running cluster switches in a block with the *consent* of every member: its signature of the domains. Only
a member whose committee names these domains gives it.

A chain with domains switches once more, to *probation* (`rotation`), again in a block with the consent of every member. Members
give this consent unasked, so the switch follows as soon as all of them run.

A member that limps on purpose would never consent. So a new cluster has probation in its first block, if its members are set up
for that (`Timing.probation_from_start`). A member votes only for a first block that agrees with its own setting. Otherwise the
first leader could choose: it could leave probation out.

Nothing here is stored. Members repeat their consent until the switch is committed, and from then on every block has the domains.
"""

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
TO_PROBATION: Final[tuple[int, ...]] = (255,)
"""Stands for the domains in a consent to probation. No domain has this number."""


class Switch:
    """Sends this node's consent, collects those of the others, and verifies those in a proposal."""

    def __init__(self, node: NodeId, committee: Committee, keyring: Keyring, timing: Timing) -> None:
        self._node = node
        self._committee = committee
        self._keyring = keyring
        self._timing = timing
        self._domains = committee.domain_numbers()
        self._signatures: dict[tuple[int, ...], dict[NodeId, bytes]] = {self._domains: {}, TO_PROBATION: {}}
        """The domains that this node knows, or `TO_PROBATION` -> member -> its verified consent."""
        self._repeat_at = 0

    def remind(self, committed: Block, now: int, out: Out) -> None:
        """Send this node's consent if it wants a switch that is not committed yet. `committed`: the last committed block."""
        step = self._next_step(committed)
        if not step or now < self._repeat_at:
            return
        if committed.height < (self._timing.probation_height if step == TO_PROBATION else self._timing.switch_height):
            return
        self._repeat_at = now + REPEAT_US
        signature = self._keyring.sign(consent_statement(self._committee, step))
        self._signatures[step][self._node] = signature
        consent = Consent(bytes(step), signature)
        out.now += [(peer, consent) for peer in self._committee.members if peer != self._node]

    def _next_step(self, block: Block) -> tuple[int, ...]:
        """Return what this node wants a chain that ends with `block` to switch to: domains, `TO_PROBATION`, or nothing."""
        if block.rotation is None:
            return self._domains
        return () if block.rotation.probation or not self._timing.probation_height else TO_PROBATION

    def on_consent(self, sender: NodeId, message: Consent, now: int, out: Out) -> None:
        """Keep a member's consent. Raises Rejected if it is invalid, or is for other domains than this node knows."""
        step: tuple[int, ...] = TO_PROBATION if message.domains == bytes(TO_PROBATION) else self._domains
        if not step:
            return
        if message.domains != bytes(step):
            raise Rejected("a consent to other power domains than this node knows")
        if not self._keyring.verify(sender, consent_statement(self._committee, step), message.signature):
            raise Rejected("a consent with an invalid signature")
        self._signatures[step][sender] = message.signature

    def missing(self, block: Block) -> list[NodeId]:
        """Return the members whose consent this node lacks for the next switch of a chain that ends with `block`."""
        if block.rotation is not None and block.rotation.probation:
            return []
        given = self._signatures[self._domains if block.rotation is None else TO_PROBATION]
        return [member for member in self._committee.members if member not in given]

    def consents(self, parent: Block) -> tuple[bytes, ...]:
        """Return the consents with which a child of `parent` switches, or nothing if it cannot or need not."""
        step = self._next_step(parent)
        if not step or self.missing(parent):
            return ()
        return tuple([self._signatures[step][member] for member in self._committee.members])

    def verify(self, proposed: Block) -> None:
        """Raise Rejected if this node must not vote for a block because of the way in which it switches. A certified block needs
        no such check: honest members have voted for it."""
        rotation = proposed.rotation
        if proposed.height == 1:
            domains = () if rotation is None else rotation.domains
            if domains != chain.founding_domains(self._committee, self._timing):
                raise Rejected("a first block with another schedule or other power domains than this node knows")
            if rotation is not None and rotation.probation != bool(self._timing.probation_from_start):
                raise Rejected("a first block that disagrees with this node's setting of probation")
        if rotation is None or not rotation.consents:
            return
        statement = consent_statement(self._committee, TO_PROBATION if rotation.probation else rotation.domains)
        if len(rotation.consents) != len(self._committee.members):
            raise Rejected("a switch of the schedule without the consent of every member")
        for member, signature in zip(self._committee.members, rotation.consents, strict=True):
            if not self._keyring.verify(member, statement, signature):
                raise Rejected("a switch of the schedule with an invalid consent")
