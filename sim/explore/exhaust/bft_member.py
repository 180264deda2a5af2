"""Honest members of a BFT cluster, for the exhaustive search. They run the real core, `BftCore`. With all its details, a single
member would have tens of thousands of states. So the search leaves out what makes no difference for safety:

- **Who has signed a certificate.** As soon as a core has counted a quorum, the certificate gets the signatures of all members,
  instead of those that were counted.
- **Incomplete certificates.** In a real run, votes arrive one by one, but they have no effect until the last one completes the
  certificate. So here all of them arrive together. The same holds for timeouts, the messages that give a round up. Two of them
  already make a member give up the round, too, but here it may do so at any time anyway.
- **What a member can forget.** After each input, a member forgets which proposals it has seen, as after a restart, and the blocks
  that it can get again. So its voting rules alone must prevent a second vote. It remembers what they need: its last vote and
  timeout, and its highest certificate.
- **Statistics, caches, and how long to wait.**"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import cache
from hashlib import sha512
from typing import Any, Final

from consensus.bft.block import Block, batch_digest, genesis, genesis_qc
from consensus.bft.certificates import QuorumCertificate, TimeoutCertificate
from consensus.bft.chain import extend
from consensus.bft.committee import Committee
from consensus.bft.core import BftCore
from consensus.bft.rules import Safety
from consensus.bft.signing import timeout_statement, vote_statement
from consensus.bft.storage import records
from consensus.bft.storage.sources import Sources
from consensus.bft.storage.withheld import Withheld
from consensus.bft.timing import Timing
from consensus.bft.tuning.attendance import Attendance
from consensus.bft.tuning.pacing import Pacing
from consensus.bft.tuning.slowness import Slowness
from consensus.bft.votes import Timeouts, Votes
from consensus.core import NEVER, EntryKind, NodeId, Out, Record
from sim.explore.exhaust.protocol import NO_CHANCE, NOW

BYZANTINE: Final = "n2"
"""The Byzantine member. It leads the first round of the scope and the third one."""
COMMITTEE: Final = Committee.usual("exhaust", 1, ("n1", BYZANTINE, "n3", "n4"))
TIMING: Final = Timing(probe=0)
PAYLOADS: Final = (b"a", b"b")
"""The batches (payloads of log entries) that all members have at the beginning. The Byzantine member has sent them."""
BATCHES: Final = tuple((batch_digest(EntryKind.BLOCK, payload), len(payload)) for payload in PAYLOADS)


class Keys:
    """A keyring whose signatures are cheap hashes. Nobody forges any: `bft_adversary`, which makes the messages of the Byzantine
    member, signs a certificate for all members only if a quorum could have made it."""

    def __init__(self, node: NodeId) -> None:
        self._node = node

    def sign(self, data: bytes) -> bytes:
        return sha512(self._node.encode() + data).digest()

    def verify(self, node: NodeId, data: bytes, signature: bytes) -> bool:
        return Keys(node).sign(data) == signature


@cache
def votes_of_all(round: int, block: bytes) -> QuorumCertificate:
    """Return the certificate of a block for which a quorum has voted."""
    statement = vote_statement(COMMITTEE, round, block)
    return QuorumCertificate(round, block, tuple((name, Keys(name).sign(statement)) for name in COMMITTEE.members))


@cache
def timeouts_of_all(round: int, high_round: int, high_qc: bytes) -> TimeoutCertificate:
    """Return the certificate of a round that a quorum has given up. `high_qc`: the highest certificate that one of them knew; it
    is of round `high_round`."""
    statement = timeout_statement(COMMITTEE, round, high_round)
    rows = tuple((name, high_round, Keys(name).sign(statement)) for name in COMMITTEE.members)
    return TimeoutCertificate(round, rows, high_qc)


class _Votes(Votes):
    """Counts votes like the real class, but its certificates name all members."""

    def _certificate(self, round: int, block: bytes) -> QuorumCertificate | None:
        found = super()._certificate(round, block)
        return None if found is None else votes_of_all(found.round, found.block)

    def with_late_votes(self, qc: QuorumCertificate) -> QuorumCertificate:
        return qc


class _Timeouts(Timeouts):
    """Counts timeouts like the real class, but its certificates name all members."""

    def certificate(self) -> TimeoutCertificate | None:
        found = super().certificate()
        return None if found is None else timeouts_of_all(found.round, found.high_round, found.high_qc)


def _first_blocks() -> Block:
    """Return the block with which the scope begins. The rounds 2 and 3 were given up, so their leaders n3 and n4 have lost their
    turns, and n1 and n2 lead by turns: round 7 n2, round 8 n1, round 9 n2 again."""
    block = genesis(COMMITTEE)
    for round, author in ((1, BYZANTINE), (4, "n1"), (5, BYZANTINE), (6, "n1")):
        qc = votes_of_all(block.round, block.digest) if block.round else genesis_qc(COMMITTEE)
        block = extend(block, qc.encode(), round, author, (), COMMITTEE, TIMING)
    return block


BASE: Final = _first_blocks()
"""The last committed block at the beginning."""
FIRST_ROUND: Final = BASE.round + 1
LAST_ROUND: Final = BASE.round + 3
"""The search ends with the certificates of this round."""


@dataclass(slots=True, frozen=True)
class Start:
    """What a member's disk contains at the beginning: the last committed block, its certificate, and batches for new blocks."""

    def journal(self) -> list[Record]:
        signed = records.LastSigned(COMMITTEE.epoch, Safety(BASE.round, BASE.round, 0, 0))
        signed.high_qc = votes_of_all(BASE.round, BASE.digest).encode()
        batches = [records.batch(BYZANTINE, EntryKind.BLOCK, payload) for payload in PAYLOADS]
        return [(records.BASE, BASE.encoded), *batches, signed.record()]

    def meta(self, members: tuple[NodeId, ...]) -> None:
        """There is no snapshot."""


@dataclass(slots=True, frozen=True)
class Delivery:
    """Messages that arrive together. `text` describes them for people. `parts`: (sender, message) of each."""

    text: str
    parts: tuple[tuple[NodeId, Any], ...] = field(hash=False)  # messages have no hashes

    def __str__(self) -> str:
        return self.text


class HonestMember(BftCore):
    """An honest member. See the module docstring."""

    def __init__(self, node: NodeId) -> None:
        super().__init__(node, COMMITTEE, Keys(node), NO_CHANCE, TIMING)
        self.votes = _Votes(COMMITTEE, self._keyring, self.evidence)
        self.timeouts = _Timeouts(COMMITTEE, self.evidence)

    def receive(self, sender: NodeId, message: Any, now: int, out: Out) -> None:
        for author, part in message.parts:
            super().receive(author, part, now, out)

    def timeout(self, now: int, out: Out) -> None:
        if self.round < LAST_ROUND:  # the search ends with this round, so giving it up has no effect
            super().timeout(now, out)

    def reset(self, ticket: int) -> None:
        """Forget what the module docstring lists, and subtract `ticket` from all tickets (numbers of journal writes)."""
        self.rejected.clear()
        self._ignored.clear()
        self.attendance = Attendance(self.node, COMMITTEE, self._keyring, TIMING)
        self._pacing = Pacing(self.ledger, self.pacemaker)
        self._slowness = Slowness(self.node, COMMITTEE, TIMING, self.pacemaker, self._pacing)
        self._withheld = Withheld(self.ledger, self.sync, self.leader)
        self._keyring._known.clear()
        self._keyring.failures = 0
        self._verifier._qcs.clear()
        self._verifier._tcs.clear()
        self._reset_rounds()
        self._reset_signed()
        self._forget_blocks()
        self._renumber(ticket)

    def _reset_rounds(self) -> None:
        self.evidence._found.clear()
        self.pacemaker.view_changes = self.pacemaker.given_up = self.pacemaker.hasty = 0
        self.pacemaker.resends = 0
        self.pacemaker.busy_since = NEVER
        self.votes._rounds.clear()
        self.votes._made.clear()
        self.timeouts.given.clear()
        self.proposals._rounds.clear()

    def _reset_signed(self) -> None:
        """Forget what this member signed in earlier rounds, since it has been sent. Remember only up to which round the member
        may not vote."""
        state, signed, safety = self.state, self.state.last_signed, self.state.safety
        if safety.timeout_round < self.round:
            safety.voted_round = max(safety.voted_round, safety.timeout_round)
            safety.timeout_round, signed.timeout = 0, None
        if safety.voted_round < self.round:
            signed.vote = None
        if safety.proposed_round < self.round:
            safety.proposed_round, signed.proposal = 0, None
        if self.round >= LAST_ROUND or self.leader(BASE, self.round) != self.node:
            state.high_tc, signed.high_tc = None, b""  # only the leader of a round needs it

    def _forget_blocks(self) -> None:
        """Forget all uncommitted blocks except two and their ancestors: the block with the highest certificate, and the one that
        this member has voted for in this round. The member can get the others again. Request the first one if it is missing."""
        sync, tree, high, vote = self.sync, self.tree, self.high_qc, self.state.last_signed.vote
        needed = {high.block, vote.block if vote else b""}
        for digest, placed in reversed(tree.open.items()):  # children before their parents
            if digest in needed and placed.parent is not None:
                needed.add(placed.parent.block.digest)
        for digest in [digest for digest in tree.open if digest not in needed]:
            del tree.open[digest], tree._placed[digest]
        for digest in list(sync.pending):
            sync.drop(digest)
        sync._blocks.clear()
        sync._sources = Sources(TIMING.resend)
        self._responder._helped.clear()
        self._responder._served.clear()
        sync.deadline = NEVER
        sync.request_highest(NOW)

    def _renumber(self, ticket: int) -> None:
        journal = self.ledger.journal
        journal.ticket -= ticket
        journal.durable = max(0, journal.durable - ticket)
        journal._recorded_commit = self.tree.committed.block.digest
        for placed in self.tree._placed.values():
            placed.ticket = max(0, placed.ticket - ticket)


def make(node: NodeId, members: Sequence[NodeId]) -> HonestMember:
    """Create the core of an honest member."""
    return HonestMember(node)
