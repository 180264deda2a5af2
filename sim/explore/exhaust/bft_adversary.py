"""The Byzantine member of the BFT scope. It is also the network: all messages between honest members pass through it. It may
deliver each one at any time, several times, or never.

`_relay` computes everything that it can send, from what honest members have signed so far. So it needs no state of its own. It
proposes two blocks in the first round of the scope, and a child of every certified block in the last one. It votes for all
blocks, and gives up every round. So two honest votes for a block are enough for its certificate, the votes of a quorum.

The search does not wait until two members commit different blocks: that would take more rounds, and many more states. It reports
a violation as soon as honest votes contradict one of two lemmas from the proof of safety in `consensus.bft.rules`:

- at most one block is certified in each round;
- if a block is committed, each certified block of a later round extends it."""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from functools import cache
from itertools import pairwise
from typing import Any, Final

from consensus.bft.block import Block, decode_block
from consensus.bft.certificates import decode_qc
from consensus.bft.chain import extend
from consensus.bft.messages import Blocks, Certificates, Proposal, Timeout, Vote
from consensus.bft.signing import proposal_statement, timeout_statement
from consensus.core import NodeId
from sim.explore.exhaust.bft_member import (
    BASE,
    BATCHES,
    BYZANTINE,
    COMMITTEE,
    FIRST_ROUND,
    LAST_ROUND,
    TIMING,
    Delivery,
    HonestMember,
    Keys,
    make,
    timeouts_of_all,
    votes_of_all,
)
from sim.explore.exhaust.protocol import Byzantine, ByzantineMoves, ExplorableProtocol

HONEST: Final = tuple(name for name in COMMITTEE.members if name != BYZANTINE)
_HELPERS: Final = COMMITTEE.quorum - 1
"""If this many honest members sign the same, there is a certificate, because the Byzantine member signs it, too."""


@dataclass(slots=True, frozen=True)
class HonestVote:
    """An honest member has voted for the block with this digest."""

    round: int
    block: bytes


@dataclass(slots=True, frozen=True)
class GaveUp:
    """An honest member has given up a round. `high`: round of the highest certificate that it knew."""

    round: int
    high: int


type GivenUp = list[tuple[int, Block, bytes]]
"""Timeout certificates: (round, the block of the highest quorum certificate in it, encoded certificate)."""


@dataclass(slots=True)
class _Knowledge:
    """What honest members have signed so far, and the blocks that the Byzantine member proposes."""

    blocks: dict[bytes, Block] = field(default_factory=dict)
    proposals: list[tuple[str, Block, Proposal]] = field(default_factory=list)
    """(description, block, message)."""
    votes: dict[bytes, set[NodeId]] = field(default_factory=lambda: defaultdict(set))
    """Digest of a block -> the honest members that have voted for it."""
    timeouts: dict[int, dict[NodeId, int]] = field(default_factory=lambda: defaultdict(dict))
    """Round -> member that gave it up -> round of the highest certificate that the member knew."""

    def add(self, block: Block, proposal: Proposal, reason: str = "") -> None:
        self.blocks[block.digest] = block
        self.proposals.append((f"the proposal of {show(block)}{reason}", block, proposal))

    def certified(self) -> list[Block]:
        """Return the blocks that have a certificate, in the order of their rounds."""
        voted = [block for digest, block in self.blocks.items() if len(self.votes.get(digest, ())) >= _HELPERS]
        return [BASE, *sorted(voted, key=lambda block: (block.round, block.digest))]

    def branch(self, block: Block) -> Iterator[Block]:
        """Yield a block and its ancestors after `BASE`, the newest first."""
        while block.round > BASE.round:
            yield block
            block = self.blocks.get(block.parent.block, BASE)


def show(block: Block) -> str:
    """Return a short name of a block, for people."""
    return f"block {block.digest.hex()[:8]} of round {block.round} (parent: {block.parent.block.hex()[:8]})"


@cache
def _child(parent: Block, round: int, batch: int | None) -> Block:
    """Return a block of the Byzantine member. `batch`: the position of its batch in BATCHES, or None if it is empty."""
    justify = votes_of_all(parent.round, parent.digest).encode()
    batches = () if batch is None else (BATCHES[batch],)
    return extend(parent, justify, round, BYZANTINE, batches, COMMITTEE, TIMING)


def _proposal(block: Block, tc: bytes = b"") -> Proposal:
    return Proposal(block.encoded, tc, Keys(BYZANTINE).sign(proposal_statement(COMMITTEE, block.round, block.digest)))


def _relay(sent: Iterable[tuple[NodeId, Any]]) -> ByzantineMoves:
    """See `Byzantine.relay`."""
    known = _Knowledge()
    for batch in range(len(BATCHES)):
        block = _child(BASE, FIRST_ROUND, batch)
        known.add(block, _proposal(block))
    for sender, message in sent:
        if type(message) is Proposal:
            known.add(decode_block(message.block), message)
        elif type(message) is HonestVote:
            known.votes[message.block].add(sender)
        else:
            highest = known.timeouts[message.round]
            highest[sender] = min(message.high, highest.get(sender, message.high))
    given_up = _given_up(known)
    for parent in known.certified():
        if parent.round < LAST_ROUND:
            _propose_last(parent, given_up, known)
    return ByzantineMoves([*_deliveries(known, given_up)], [*_useless(known, given_up)], _why_unsafe(known))


def _given_up(known: _Knowledge) -> GivenUp:
    """Return all timeout certificates that there can be."""
    found = []
    for round, highest in known.timeouts.items():
        for block in known.certified():
            # The Byzantine member states in its timeout that the certificate of this block is the highest that it knows.
            if block.round < round and sum(high <= block.round for high in highest.values()) >= _HELPERS:
                high_qc = votes_of_all(block.round, block.digest).encode()
                found.append((round, block, timeouts_of_all(round, block.round, high_qc).encode()))
    return found


def _propose_last(parent: Block, given_up: GivenUp, known: _Knowledge) -> None:
    """Propose a child of `parent` in the last round. If rounds lie between them, that needs a timeout certificate. Try every one,
    and also none, although honest members must not accept that."""
    block = _child(parent, LAST_ROUND, None)
    known.add(block, _proposal(block))
    if parent.round + 1 < LAST_ROUND:
        for round, high, tc in given_up:
            known.add(block, _proposal(block, tc), f", because members {_gave_up(round, high)}")


def _deliveries(known: _Knowledge, given_up: GivenUp) -> Iterator[Delivery]:
    """Yield everything that can be delivered to honest members."""
    for text, block, proposal in known.proposals:
        ancestors = Blocks([step.encoded for step in known.branch(block)][1:])
        yield Delivery(text, ((block.author, proposal), (BYZANTINE, ancestors)))
    for block in known.certified()[1:]:
        qc = votes_of_all(block.round, block.digest)
        votes = tuple((name, Vote(COMMITTEE.epoch, block.round, block.digest, signature)) for name, signature in qc.votes)
        yield Delivery(f"the votes for {show(block)}", votes)
        yield Delivery(f"{show(block)} and its ancestors", ((BYZANTINE, Blocks([step.encoded for step in known.branch(block)])),))
    for round, high, tc in given_up:
        text = _gave_up(round, high)
        yield Delivery(f"the certificate that members {text}", ((BYZANTINE, Certificates(COMMITTEE.epoch, b"", tc, b"")),))
        yield Delivery(f"the timeouts of members that {text}", _timeouts(round, high))


def _gave_up(round: int, high: Block) -> str:
    return f"gave up round {round}, and knew no certificate after that of {show(high)}"


def _timeouts(round: int, high: Block) -> tuple[tuple[NodeId, Timeout], ...]:
    """Return timeouts of all members. The Byzantine member comes first, and states the certificate of `high`. The others state
    that of `BASE`."""
    found = []
    for name in (BYZANTINE, *HONEST):
        block = high if name == BYZANTINE else BASE
        signature = Keys(name).sign(timeout_statement(COMMITTEE, round, block.round))
        high_qc = votes_of_all(block.round, block.digest).encode()
        found.append((name, Timeout(COMMITTEE.epoch, round, high_qc, b"", signature)))
    return tuple(found)


def _useless(known: _Knowledge, given_up: GivenUp) -> Iterator[tuple[NodeId, Any]]:
    """Yield (sender, message) of votes and timeouts that honest members may still send, but that add nothing, because there is
    such a certificate already. They count as sent, so that fewer states differ."""
    for name in HONEST:
        for block in known.certified()[1:]:
            yield name, HonestVote(block.round, block.digest)
        for round, high, _ in given_up:
            yield name, GaveUp(round, high.round)


def _why_unsafe(known: _Knowledge) -> str:
    """Return which of the lemmas in the module docstring does not hold, or an empty string."""
    certified = known.certified()
    for one, other in pairwise(certified):
        if one.round == other.round:
            return f"two blocks are certified in one round: {show(one)}, {show(other)}"
    for child in certified[1:]:
        parent = known.blocks.get(child.parent.block)
        if parent is None or parent.round + 1 != child.round:
            continue
        for later in certified:
            if later.round > parent.round and parent not in known.branch(later):
                return f"{show(parent)} is committed, but {show(later)} is certified and does not extend it"
    return ""


def _seen(receiver: NodeId, message: Any) -> Any:
    """See `Byzantine.seen`. The Byzantine member makes certificates and sends blocks itself, so it needs no others."""
    if receiver == BYZANTINE:
        if type(message) is Proposal and decode_block(message.block).round <= LAST_ROUND:
            return message
        if type(message) is Vote and message.round <= LAST_ROUND:
            return HonestVote(message.round, message.block)
        if type(message) is Timeout:
            return GaveUp(message.round, decode_qc(message.high_qc).round)
    return None


BFT: Final = ExplorableProtocol(
    name="bft",
    make=make,
    reset=HonestMember.reset,
    leads=lambda core: False,
    log=lambda core: (0, ()),
    term=lambda core: 0,
    byzantine=Byzantine(BYZANTINE, _relay, _seen),
)
