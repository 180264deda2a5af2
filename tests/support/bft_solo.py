"""A single BFT core. The test plays the other members (with their keys), the disk and the clock."""

import random
from collections.abc import Sequence
from typing import Any

from solo_core import SoloCore

from consensus.bft import chain
from consensus.bft.block import Block, batch_digest, genesis, genesis_qc
from consensus.bft.certificates import QuorumCertificate, TimeoutCertificate
from consensus.bft.committee import Committee
from consensus.bft.core import BftCore
from consensus.bft.messages import Batch, Proposal, Timeout, Vote
from consensus.bft.signing import Keyring, proposal_statement, timeout_statement, vote_statement
from consensus.bft.timing import Timing
from consensus.core import EntryKind, Record, SnapshotMeta
from sim.faults.byzantine.keys import Notary

FOUR = ("n1", "n2", "n3", "n4")
NO_MARKS = Timing(mark_heights=1 << 40, turns=1 << 40, probe=0)
"""With these limits, the log gets no marks, and the members lead in a fixed order as long as no round is given up."""
BLOCK = int(EntryKind.BLOCK)


class Counting:
    """A keyring that counts signatures and verifications."""

    def __init__(self, inner: Keyring) -> None:
        self.inner = inner
        self.signed = self.verified = 0

    def sign(self, data: bytes) -> bytes:
        self.signed += 1
        return self.inner.sign(data)

    def verify(self, node: str, data: bytes, signature: bytes) -> bool:
        self.verified += 1
        return self.inner.verify(node, data, signature)


def bare_core(committee: Committee, timing: Timing, node: str = "a") -> BftCore:
    """Returns a core that has not started and has no journal, for tests that work on its parts."""
    return BftCore(node, committee, Notary(committee.members).keyring(node), random.Random(1), timing)


class Solo(SoloCore[BftCore]):
    """Member `node` of a committee."""

    def __init__(
        self,
        node: str = "n1",
        members: Sequence[str] = FOUR,
        timing: Timing = NO_MARKS,
        journal: Sequence[Record] = (),
        snapshot: SnapshotMeta | None = None,
        committee: Committee | None = None,
        **options: Any,
    ) -> None:
        self.committee = committee or Committee.usual("solo", 1, members)
        self.notary = Notary(tuple(members))
        self.keys = Counting(self.notary.keyring(node))
        self.timing = timing
        super().__init__(BftCore(node, self.committee, self.keys, random.Random(1), timing, **options), journal, snapshot)

    def sync(self) -> None:
        """Make all records durable, including those that the core writes in response."""
        while self.records:
            super().sync()

    def pass_time(self, duration: int) -> None:
        """Advance the clock by `duration`, and handle every timeout on the way."""
        end = self.clock + duration
        while self.core.deadline <= end:
            self.clock = max(self.clock, self.core.deadline)
            self.core.timeout(self.clock, self.out)
            self.take()
            self.sync()
        self.clock = end

    def said[T](self, kind: type[T], box: str = "wait") -> list[T]:
        """Returns all messages of one kind so far. A message to several receivers counts once."""
        first = next(member for member in self.committee.members if member != self.core.node)
        return [m for dest, m in getattr(self, box) if type(m) is kind and dest == first]

    def again(self, snapshot: SnapshotMeta | None = None, **options: Any) -> Solo:
        """Returns a new core that has recovered from this one's journal, as after a power cut."""
        options = {"timing": self.timing, "committee": self.committee} | options
        return Solo(self.core.node, self.committee.members, journal=self.journal, snapshot=snapshot, **options)

    # --------------------------------------------------------------------------------------- messages of the other members

    @property
    def genesis(self) -> Block:
        return genesis(self.committee)

    @property
    def genesis_qc(self) -> QuorumCertificate:
        return genesis_qc(self.committee)

    def block(
        self,
        parent: Block,
        round: int,
        payloads: Sequence[bytes] = (),
        author: str | None = None,
        justify: QuorumCertificate | None = None,
    ) -> Block:
        """Returns a child of `parent`, by default from the leader of the round."""
        author = author or chain.leader_of(parent, round, self.committee)
        justify = justify or self.qc(parent)
        batches = [(batch_digest(BLOCK, payload), len(payload)) for payload in payloads]
        return chain.extend(parent, justify.encode(), round, author, batches, self.committee, self.timing)

    def qc(self, block: Block, signers: Sequence[str] | None = None) -> QuorumCertificate:
        """Returns a quorum certificate for a block."""
        if block.round == 0:
            return self.genesis_qc
        signers = signers or self.committee.members[: self.committee.quorum]
        statement = vote_statement(self.committee, block.round, block.digest)
        votes = tuple((name, self.notary.keyring(name).sign(statement)) for name in signers)
        return QuorumCertificate(block.round, block.digest, votes)

    def tc(self, round: int, high: QuorumCertificate, signers: Sequence[str] | None = None) -> TimeoutCertificate:
        """Returns a timeout certificate. `high`: the highest certificate that all of its signers know."""
        signers = signers or self.committee.members[: self.committee.quorum]
        statement = timeout_statement(self.committee, round, high.round)
        rows = tuple((name, high.round, self.notary.keyring(name).sign(statement)) for name in signers)
        return TimeoutCertificate(round, rows, high.encode())

    def proposal(self, block: Block, tc: TimeoutCertificate | None = None) -> Proposal:
        statement = proposal_statement(self.committee, block.round, block.digest)
        signature = self.notary.keyring(block.author).sign(statement)
        return Proposal(block.encoded, tc.encode() if tc else b"", signature)

    def vote(self, name: str, block: Block) -> Vote:
        statement = vote_statement(self.committee, block.round, block.digest)
        return Vote(self.committee.epoch, block.round, block.digest, self.notary.keyring(name).sign(statement))

    def timeout(self, name: str, round: int, high: QuorumCertificate, tc: TimeoutCertificate | None = None) -> Timeout:
        signature = self.notary.keyring(name).sign(timeout_statement(self.committee, round, high.round))
        return Timeout(self.committee.epoch, round, high.encode(), tc.encode() if tc else b"", signature)

    def show(self, block: Block, tc: TimeoutCertificate | None = None, payloads: Sequence[bytes] = ()) -> None:
        """Deliver a proposal from the block's author to the core, after the block's payloads."""
        for payload in payloads:
            self.give(block.author, Batch(block.author, BLOCK, payload))
        self.give(block.author, self.proposal(block, tc))

    def chain(self, *rounds: int, parent: Block | None = None) -> list[Block]:
        """Create a chain with one block for each of these rounds, and deliver the proposals to the core. Returns the blocks."""
        parent = parent or self.genesis
        made = []
        for round in rounds:
            tc = self.tc(round - 1, self.qc(parent)) if round != parent.round + 1 else None
            block = self.block(parent, round)
            if block.author != self.core.node:
                self.show(block, tc)
            made.append(block)
            parent = block
        return made
