"""A Byzantine strategy against the schedule of leaders."""

from dataclasses import replace
from typing import Any

from consensus.bft.block import Block, Rotation, SignedNumber, decode_block
from consensus.bft.certificates import QuorumCertificate
from consensus.bft.chain import extend
from consensus.bft.messages import Needs, Proposal
from consensus.bft.signing import checkpoint_request_statement, consent_statement, demand_consent_statement
from consensus.bft.tuning.switch import TO_PROBATION
from consensus.core import NodeId
from sim.faults.byzantine import forging
from sim.faults.byzantine.base import ByzantineContext, Send
from sim.faults.byzantine.strategy import Strategy


class Schemer(Strategy):
    """Tries to take the turns of another member, its victim. As a leader it hides the victim's vote, or keeps its block from the
    victim, or fails on purpose so that its domain is passed over. It also blames the victim in its blocks, and switches the
    schedule with forged consents.

    Where chains work on demand, it tells only the victim that it may rest, and forges the switch and requested checkpoints."""

    name = "schemer"

    def __init__(self, own: ByzantineContext) -> None:
        super().__init__(own)
        self._victim = own.rng.choice(own.peers)
        self._original = b""
        """The last block that its node has proposed."""
        self._instead: dict[NodeId, Proposal] = {}
        """Peer -> what it gets instead of that block."""
        self._heard: dict[NodeId, SignedNumber] = {}
        """Member -> its latest request for a checkpoint."""

    def incoming(self, sender: NodeId, message: Any, now: int) -> list[Send]:
        if type(message) is Needs and message.request:
            self._heard[sender] = SignedNumber(sender, message.request_index, message.request)
        return [(sender, message)]

    def outgoing(self, dest: NodeId, message: Any, now: int) -> list[Send]:
        if type(message) is Needs:
            return [(dest, replace(message, is_calm=dest == self._victim, rests=dest == self._victim))]
        if type(message) is not Proposal:
            return [(dest, message)]
        if message.block != self._original:
            self._original, self._instead = message.block, self._scheme(message)
        return [(dest, self._instead[dest])] if dest in self._instead else []

    def _scheme(self, proposal: Proposal) -> dict[NodeId, Proposal]:
        block, peers = decode_block(proposal.block), self.own.peers
        if self.own.timing.on_demand_height and self.rng.random() < 0.3:
            return dict.fromkeys(peers, forging.proposal(self.own, self._with_forged_demand(block), proposal.tc))

        draw = self.rng.random()
        if draw < 0.1:
            return {}
        if draw < 0.3:
            return {peer: proposal for peer in peers if peer != self._victim}
        if draw < 0.6:
            made = self._without_victims_vote(block)
        elif block.rotation is None or (draw < 0.8 and self.own.timing.probation_height and not block.rotation.probation):
            made = self._with_forged_switch(block)
        else:
            made = self._with_victim_blamed(block, block.rotation)
        return dict.fromkeys(peers, forging.proposal(self.own, made, proposal.tc))

    def _without_victims_vote(self, block: Block) -> Block:
        own, parent = self.own, self.known.parent(block)
        votes = tuple(vote for vote in block.parent.votes if vote[0] != self._victim)
        if parent is None or len(votes) < own.committee.quorum:
            return block
        justify = QuorumCertificate(parent.round, parent.digest, votes).encode()
        return extend(parent, justify, block.round, own.node, [], own.committee, own.timing)

    def _with_forged_switch(self, block: Block) -> Block:
        """Returns a switch to domains of its own choice, or to probation if the chain has domains. All is right but the consents,
        which are copies of its own."""
        own, parent = self.own, self.known.parent(block)
        if parent is None:
            return block
        committee = replace(own.committee, domains=own.committee.members)
        step = committee.domain_numbers() if parent.rotation is None else TO_PROBATION
        consents = (own.sign(consent_statement(committee, step)),) * len(committee.members)
        return extend(parent, block.justify, block.round, own.node, [], committee, own.timing, consents)

    def _with_forged_demand(self, block: Block) -> Block:
        """Returns a switch to blocks on demand, or a checkpoint if the chain has switched. The signatures are copies of its own,
        or requests that an earlier checkpoint may have fulfilled."""
        own, parent = self.own, self.known.parent(block)
        if parent is None:
            return block
        if parent.on_demand is None:
            number, needed = block.height, len(own.committee.members)
            signature = own.sign(demand_consent_statement(own.committee, number))
        else:
            number, needed = parent.index, own.committee.honest
            signature = own.sign(checkpoint_request_statement(own.committee, number))

        mine = SignedNumber(own.node, number, signature)
        under_other_names = [SignedNumber(member, number, signature) for member in own.committee.members]
        signatures = self.rng.choice(([mine], [mine] * needed, under_other_names, [mine, *self._heard.values()]))[:needed]
        return extend(parent, block.justify, block.round, own.node, [], own.committee, own.timing, signatures=tuple(signatures))

    def _with_victim_blamed(self, block: Block, rotation: Rotation) -> Block:
        victim = self.own.committee.members.index(self._victim)
        failures = list(rotation.failures)
        failures[victim] = 1
        others = tuple(number for number in block.schedule if number != victim)
        return forging.with_fields(block, rotation=replace(rotation, failures=tuple(failures)), schedule=others or block.schedule)
