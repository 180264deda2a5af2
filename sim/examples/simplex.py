"""Simplex (Chan and Pass, "Simplex Consensus: A Simple and Fast Consensus Protocol", TCC 2023), which tolerates f Byzantine
members among 3f + 1. For the numbered rules see `consensus/core.py`.

The members take turns to lead a round.

1. The leader proposes a block. Its parent must be notarized, and every round since the parent's must have been skipped.
2. A member votes for the first such block that it gets from the leader. A quorum of these votes *notarizes* the block.
3. If the round takes too long, a member votes to skip it. The paper calls this a vote for the dummy block.
4. A quorum of either kind of vote ends the round. A member that sees a notarized block, and has not voted to skip the round,
   votes to finalize the block. A quorum of these votes makes the block and all its ancestors final.

Two quorums share a correct member. So a round has at most one notarized block, and a round with a final block is never skipped.
Every later block therefore descends from the final one.

In the paper, no message is ever lost, no member restarts, and messages carry the whole chain. Here a member stores its votes
before it sends them, repeats them while a round lasts, and asks a peer for what it has missed.

Left out: snapshots, so the chain grows for ever, in memory and on disk; and limits on how often a peer may ask for it.

The end of this file has strategies with which a Byzantine member attacks the protocol in campaigns.
"""

import heapq
from collections import deque
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from hashlib import sha256
from random import Random
from typing import Any, Final, NamedTuple

import msgpack

from ridethrough import (
    NEVER,
    ByzantineContext,
    ByzantineStrategy,
    Core,
    CoreView,
    EntryKind,
    Out,
    Record,
    Refusal,
    RefusalCode,
    Seat,
    SnapshotMeta,
    encode_entry,
    register,
    sometimes,
)

PROPOSE, NOTARIZE, SKIP, FINALIZE = "propose", "notarize", "skip", "finalize"
SLOTS: Final = {PROPOSE: "proposal", NOTARIZE: "vote", SKIP: "outcome", FINALIZE: "outcome"}
"""A member makes three decisions in a round, and signs at most one statement for each. To skip and to finalize exclude each
other, so they share a slot."""

BLOCK, CERTIFICATE, OWN_VOTE = 1, 2, 3
"""The kinds of journal records."""

BLOCK_BYTES: Final = 1 << 20
"""A block takes no further payload once it has this many bytes of them."""
PENDING_PAYLOADS: Final = 4096
"""A member refuses requests while this many payloads are not final yet."""
ROUNDS_AHEAD: Final = 8
"""Blocks and single votes that are further ahead are dropped, or a Byzantine member could fill the memory with them."""
ROUNDS_A_REPLY: Final = 32


# ---------------------------------------------------------------------------------------------------------------- messages


@register(170)
@dataclass(slots=True)
class Block:
    """A leader's proposal. Each payload becomes a log entry of the kind at the same position in `kinds`."""

    round: int
    parent_round: int
    parent: bytes
    kinds: list[int]
    payloads: list[bytes]
    signature: bytes

    def digest(self) -> bytes:
        return sha256(msgpack.packb([self.round, self.parent_round, self.parent, self.kinds, self.payloads])).digest()


@register(171)
@dataclass(slots=True)
class Votes:
    """The vote of one member, or equal votes of several. Those of a quorum are a *certificate*. To skip, `digest` is empty."""

    kind: str
    round: int
    digest: bytes
    signers: list[str]
    signatures: list[bytes]


@register(172)
@dataclass(slots=True)
class Request:
    """A payload that clients have given to the sender. Every member gets it, so that the next correct leader proposes it."""

    kind: int
    payload: bytes


@register(173)
@dataclass(slots=True)
class CatchUp:
    """Send me the certificates and notarized blocks after this round."""

    final_round: int


@register(174)
@dataclass(slots=True)
class ReadRequest:
    token: int


@register(175)
@dataclass(slots=True)
class ReadReply:
    """The sender has not voted to finalize any round after this one."""

    token: int
    round: int


def statement(kind: str, round: int, digest: bytes) -> bytes:
    """Return the bytes that a member signs. They name the kind and the round, or a signature could be used again for another."""
    return bytes(msgpack.packb([kind, round, digest]))


def sign(seat: Seat, kind: str, round: int, digest: bytes) -> bytes:
    return seat.sign((round, SLOTS[kind]), statement(kind, round, digest))


def leader_of(seat: Seat, round: int) -> str:
    return seat.committee.members[round % len(seat.committee.members)]


# ---------------------------------------------------------------------------------------------------------------- protocol


class Read(NamedTuple):
    """A read barrier. `rounds`: member -> the round in its reply."""

    expires: int
    rounds: dict[str, int]


class Simplex(Core):
    byzantine = True
    strategies: tuple[type[ByzantineStrategy], ...] = ()  # set at the end of this file

    def __init__(self, seat: Seat, rng: Random) -> None:
        self.seat, self.rng = seat, rng
        self.quorum = seat.committee.quorum
        self.idle, self.round_timeout = 100_000, 200_000  # microseconds; the paper's time-out is 3 Delta
        self.deadline = NEVER

        # The journal has these three.
        self.blocks: dict[bytes, Block] = {}
        self.certificates: dict[tuple[str, int], Votes] = {(NOTARIZE, 0): Votes(NOTARIZE, 0, b"", [], [])}
        self.own_votes: dict[tuple[str, int], Votes] = {}
        self.journal: list[Record] = []

        self.round = 1
        self.began = self.timer = 0  # when this member entered the round, and when it will give it up
        self.proposals: dict[int, Block] = {}  # round -> the first block of its leader
        self.votes: dict[tuple[str, int], dict[str, tuple[bytes, bytes]]] = {}  # (kind, round) -> member -> (digest, signature)
        self.notarized_round = 0  # the highest one
        self.to_finalize: list[int] = []  # a heap of the rounds after `final_round` that have a finalization
        self.final_round = self.final_index = 0
        self.undelivered: deque[tuple[int, bytes]] = deque()  # final entries: (the ticket that they wait for, entry)
        self.durable_ticket = 0

        self.pending: dict[tuple[int, bytes], None] = {}  # (kind, payload) that are not final yet, oldest first
        self.reads: dict[int, Read] = {}
        self.may_ask_at = self.asked_after = 0

    def set_timeouts(self, heartbeat: int, election: int) -> None:
        self.idle, self.round_timeout = min(heartbeat, election // 2), election

    def observe(self) -> CoreView:
        return self.seat.view(round=self.round, leader=leader_of(self.seat, self.round), commit_index=self.final_index)

    # ---------------------------------------------------------------------------------------------------------- journal

    def recover(self, records: Iterable[Record], snapshot: SnapshotMeta | None) -> None:
        self.journal = list(records)
        for kind, data in self.journal:
            fields = msgpack.unpackb(data)
            if kind == BLOCK:
                self._keep_block(Block(*fields))
            elif kind == CERTIFICATE:
                self._keep_certificate(Votes(*fields))
            else:
                vote = Votes(*fields)
                self.own_votes[vote.kind, vote.round] = vote
        self.round = 1 + max(round for _, round in self.certificates)

    def state_records(self) -> list[Record]:
        return list(self.journal)

    def _write(self, kind: int, item: Block | Votes, out: Out) -> None:
        record = kind, msgpack.packb([getattr(item, name) for name in item.__slots__])
        self.journal.append(record)
        out.records.append(record)
        out.ticket += 1

    def _broadcast(self, message: Block | Votes, out: Out) -> None:
        """Send to all peers once everything is durable (rule 1). A member counts its own vote before that, but whatever it
        concludes from the vote leaves through here, or waits in `undelivered`."""
        out.wait += [(peer, message) for peer in self.seat.peers]

    def _keep_block(self, block: Block) -> None:
        self.blocks[block.digest()] = block
        self.proposals.setdefault(block.round, block)

    def _keep_certificate(self, certificate: Votes) -> None:
        self.certificates[certificate.kind, certificate.round] = certificate
        if certificate.kind == NOTARIZE:
            self.notarized_round = max(self.notarized_round, certificate.round)
        elif certificate.kind == FINALIZE:
            heapq.heappush(self.to_finalize, certificate.round)

    # ----------------------------------------------------------------------------------------------------------- inputs

    def start(self, now: int, out: Out) -> None:
        self._enter(self.round, now)
        self._repeat(now, out)
        self._step(now, out)

    def receive(self, sender: str, message: Any, now: int, out: Out) -> None:
        if sender not in self.seat.peers:
            return
        match message:
            case Votes():
                self._on_votes(message, now, out)
            case Block():
                self._on_block(message, out)
            case Request() if len(self.pending) < PENDING_PAYLOADS and self.seat.check(message.kind, message.payload) is None:
                self.pending[message.kind, message.payload] = None
            case CatchUp():
                self._on_catch_up(sender, message.final_round, out)
            case ReadRequest():
                out.now.append((sender, ReadReply(message.token, self.notarized_round)))
            case ReadReply() if message.token in self.reads:
                self.reads[message.token].rounds[sender] = message.round
            case _:
                return
        self._step(now, out)

    def propose(self, payloads: Sequence[tuple[int, bytes]], now: int, out: Out) -> Refusal | None:
        if len(self.pending) >= PENDING_PAYLOADS:
            return Refusal(RefusalCode.BUSY, "too many requests wait to be ordered")
        for kind, payload in payloads:
            self.pending[int(kind), payload] = None
            out.now += [(peer, Request(int(kind), payload)) for peer in self.seat.peers]
        self._step(now, out)
        return None

    def timeout(self, now: int, out: Out) -> None:
        if now < self.deadline:
            return
        if now >= self.timer:
            self.timer = now + self.round_timeout
            if (SKIP, self.round) in self.own_votes:
                self._repeat(now, out)
            else:
                self._vote(SKIP, self.round, b"", now, out)
                self._ask_a_peer(now, out)
        self._step(now, out)

    def persisted(self, ticket: int, now: int, out: Out) -> None:
        self.durable_ticket = ticket
        self._step(now, out)

    def _step(self, now: int, out: Out) -> None:
        """Do everything that has become possible, and set the deadline."""
        round = 0
        while round != self.round:  # this member's own vote may end the round
            round = self.round
            self._propose_block(now, out)
            self._vote_for_block(now, out)
        self._finalize(now, out)
        self._finish_reads(now, out)
        times = [self.timer, *(read.expires for read in self.reads.values())]
        if self._must_propose() and now < self.began + self.idle:
            times.append(self.began + self.idle)
        self.deadline = min(times)

    # ----------------------------------------------------------------------------------------------------------- rounds

    def _enter(self, round: int, now: int) -> None:
        # The paper knows the longest delay of the network. We do not, so time-outs grow while no round succeeds.
        doublings = min(max(0, round - self.final_round - 3), 2)
        self.round, self.began, self.timer = round, now, now + (self.round_timeout << doublings)

    def _must_propose(self) -> bool:
        return leader_of(self.seat, self.round) == self.seat.node and self.round not in self.proposals

    def _propose_block(self, now: int, out: Out) -> None:
        if not self._must_propose():
            return
        parent = self.certificates[NOTARIZE, self.notarized_round]
        block = Block(self.round, parent.round, parent.digest, [], [], b"")
        if not self._extends_notarized_chain(block):
            self._ask_a_peer(now, out)
            return
        self._fill(block)
        if block.payloads or now >= self.began + self.idle:
            block.signature = sign(self.seat, PROPOSE, block.round, block.digest())
            self._keep_block(block)
            self._write(BLOCK, block, out)
            self._broadcast(block, out)

    def _fill(self, block: Block) -> None:
        """Add the oldest pending payloads that are in none of the block's ancestors."""
        taken: set[bytes] = set()
        ancestor = self.blocks.get(block.parent)
        while ancestor is not None and ancestor.round > self.final_round:
            taken.update(ancestor.payloads)
            ancestor = self.blocks.get(ancestor.parent)
        size = 0
        for kind, payload in self.pending:
            if payload not in taken and size < BLOCK_BYTES:
                block.kinds.append(kind)
                block.payloads.append(payload)
                size += len(payload)

    def _on_block(self, block: Block, out: Out) -> None:
        digest = block.digest()
        if digest in self.blocks or block.round <= self.final_round:
            return
        is_first = block.round not in self.proposals and block.round <= self.round + ROUNDS_AHEAD
        if (is_first or self._is_notarized(block.round, digest)) and self._is_valid(block, digest):
            if block.round in self.proposals:
                sometimes("simplex: a leader's second block is the notarized one")
            self._keep_block(block)
            self._write(BLOCK, block, out)  # before the vote, so a notarized block survives a blackout

    def _is_valid(self, block: Block, digest: bytes) -> bool:
        if not self.seat.verify(leader_of(self.seat, block.round), statement(PROPOSE, block.round, digest), block.signature):
            return False
        if block.parent_round >= block.round or len(block.kinds) != len(block.payloads):
            return False
        return all(self.seat.check(kind, payload) is None for kind, payload in zip(block.kinds, block.payloads, strict=True))

    def _is_notarized(self, round: int, digest: bytes) -> bool:
        certificate = self.certificates.get((NOTARIZE, round))
        return certificate is not None and certificate.digest == digest

    def _extends_notarized_chain(self, block: Block) -> bool:
        """The safety of Simplex rests on this check: a block may leave out only rounds that a quorum has skipped."""
        left_out = range(block.parent_round + 1, block.round)
        if not all((SKIP, round) in self.certificates for round in left_out):
            return False
        return self._is_notarized(block.parent_round, block.parent)

    # ------------------------------------------------------------------------------------------------------------ votes

    def _vote_for_block(self, now: int, out: Out) -> None:
        block = self.proposals.get(self.round)
        if block is not None and (NOTARIZE, self.round) not in self.own_votes and self._extends_notarized_chain(block):
            self._vote(NOTARIZE, block.round, block.digest(), now, out)

    def _vote(self, kind: str, round: int, digest: bytes, now: int, out: Out) -> None:
        vote = Votes(kind, round, digest, [self.seat.node], [sign(self.seat, kind, round, digest)])
        self.own_votes[kind, round] = vote
        self._write(OWN_VOTE, vote, out)
        self._broadcast(vote, out)
        self._on_votes(vote, now, out)

    def _on_votes(self, votes: Votes, now: int, out: Out) -> None:
        kind, round, digest = votes.kind, votes.round, votes.digest
        if kind not in (NOTARIZE, SKIP, FINALIZE) or round <= self.final_round or (kind, round) in self.certificates:
            return
        signed = {
            signer: signature
            for signer, signature in zip(votes.signers, votes.signatures, strict=False)
            if self.seat.verify(signer, statement(kind, round, digest), signature)
        }
        if len(signed) < self.quorum and round <= self.round + ROUNDS_AHEAD:
            collected = self.votes.setdefault((kind, round), {})
            for signer, signature in signed.items():
                collected.setdefault(signer, (digest, signature))  # a member's second vote does not replace its first
            signed = {signer: signature for signer, (chosen, signature) in collected.items() if chosen == digest}
        if len(signed) >= self.quorum:
            self._on_certificate(Votes(kind, round, digest, list(signed), list(signed.values())), now, out)

    def _on_certificate(self, certificate: Votes, now: int, out: Out) -> None:
        self._keep_certificate(certificate)
        self._write(CERTIFICATE, certificate, out)
        round = certificate.round
        if round < self.round:
            return
        self._enter(round + 1, now)
        self._broadcast(certificate, out)  # so that all members enter the round within one message delay
        if certificate.kind != NOTARIZE:
            return
        if (SKIP, round) in self.own_votes:
            sometimes("simplex: a block is notarized after this member has voted to skip its round")
        else:
            self._vote(FINALIZE, round, certificate.digest, now, out)

    # --------------------------------------------------------------------------------------------------------- finality

    def _finalize(self, now: int, out: Out) -> None:
        """Turn final blocks into log entries, and hand out those whose blocks are on this node's disk (rule 3)."""
        while self.to_finalize:
            chain = self._chain_to(self.certificates[FINALIZE, self.to_finalize[0]])
            if chain is None:
                sometimes("simplex: a final block is missing")
                self._ask_a_peer(now, out)
                break
            self.final_round = heapq.heappop(self.to_finalize)
            self.votes = {(kind, round): votes for (kind, round), votes in self.votes.items() if round > self.final_round}
            for block in chain:
                for kind, payload in zip(block.kinds, block.payloads, strict=True):
                    self.final_index += 1
                    self.undelivered.append((out.ticket, encode_entry(self.final_index, block.round, kind, payload)))
                    self.pending.pop((kind, payload), None)
        while self.undelivered and self.undelivered[0][0] <= self.durable_ticket:
            out.committed.append(self.undelivered.popleft()[1])

    def _chain_to(self, finalization: Votes) -> list[Block] | None:
        """Return the blocks that this certificate makes final, oldest first, or None if something is missing. Each needs its
        notarization, too, because a peer that catches up accepts no old block without one."""
        chain = []
        round, digest = finalization.round, finalization.digest
        while round > self.final_round:
            block = self.blocks.get(digest)
            if block is None or not self._is_notarized(round, digest):
                return None
            chain.append(block)
            round, digest = block.parent_round, block.parent
        if round != self.final_round or not self._is_notarized(round, digest):
            raise ValueError(f"the final block of round {finalization.round} does not descend from that of {self.final_round}")
        return chain[::-1]

    # ------------------------------------------------------------------------------------------------------ catching up

    def _repeat(self, now: int, out: Out) -> None:
        """Messages may have been lost, so send those of this round again, and ask what the others know."""
        if leader_of(self.seat, self.round) == self.seat.node and self.round in self.proposals:
            self._broadcast(self.proposals[self.round], out)
        for vote in [self.own_votes[key] for key in ((NOTARIZE, self.round), (SKIP, self.round)) if key in self.own_votes]:
            self._broadcast(vote, out)
            self._on_votes(vote, now, out)  # after a restart, this member has not counted it yet
        self._ask_a_peer(now, out)

    def _ask_a_peer(self, now: int, out: Out) -> None:
        has_used_the_reply = self.final_round >= self.asked_after + ROUNDS_A_REPLY
        if self.seat.peers and (has_used_the_reply or now >= self.may_ask_at):
            self.may_ask_at, self.asked_after = now + self.round_timeout // 4, self.final_round
            out.now.append((self.rng.choice(self.seat.peers), CatchUp(self.final_round)))

    def _on_catch_up(self, peer: str, after: int, out: Out) -> None:
        for round in range(after + 1, self.round):
            known = [self.certificates[kind, round] for kind in (NOTARIZE, SKIP, FINALIZE) if (kind, round) in self.certificates]
            blocks = [self.blocks[one.digest] for one in known if one.kind == NOTARIZE and one.digest in self.blocks]
            out.wait += [(peer, message) for message in (*known, *blocks)]
            # A reply ends with a finalization, or the peer would ask for the same rounds again.
            if after + ROUNDS_A_REPLY <= round <= self.final_round and (FINALIZE, round) in self.certificates:
                return

    # ------------------------------------------------------------------------------------------------------------ reads

    def read(self, token: int, now: int, out: Out, lazy: bool = False) -> None:
        self.reads[token] = Read(now + 2 * self.round_timeout, {self.seat.node: self.notarized_round})
        out.now += [(peer, ReadRequest(token)) for peer in self.seat.peers]
        self._step(now, out)

    def _finish_reads(self, now: int, out: Out) -> None:
        """A quorum has voted to finalize every acknowledged write, and any other quorum contains a correct one of these members.
        So a read may go on once this member is as far as a quorum has said. A round that is invented simply does not count."""
        for token, read in list(self.reads.items()):
            if sum(round <= self.final_round for round in read.rounds.values()) >= self.quorum:
                out.reads.append((token, self.final_index))
                del self.reads[token]
            elif now >= read.expires:
                out.refused_reads.append((token, Refusal(RefusalCode.NO_QUORUM, "no quorum has answered in time")))
                del self.reads[token]


# ---------------------------------------------------------------------------------------------------------------- attacks


def signed_block(seat: Seat, round: int, parent: Votes, request: tuple[int, bytes]) -> Block:
    block = Block(round, parent.round, parent.digest, [int(request[0])], [request[1]], b"")
    return replace(block, signature=sign(seat, PROPOSE, round, block.digest()))


def own_vote(seat: Seat, kind: str, round: int, digest: bytes) -> Votes:
    return Votes(kind, round, digest, [seat.node], [sign(seat, kind, round, digest)])


class Attack(ByzantineStrategy):
    """Collects the certificates that its node sends, and calls `attack` whenever one of them ends a round. To readers it
    claims that nothing has happened yet."""

    def __init__(self, own: ByzantineContext) -> None:
        super().__init__(own)
        self.seen = deque([Votes(NOTARIZE, 0, b"", [], [])], maxlen=64)

    def outgoing(self, dest: str, message: Any, now: int) -> list[tuple[str, Any]]:
        if isinstance(message, Votes) and len(message.signers) > 1 and message.round > self.seen[-1].round:
            self.seen.append(message)
            self.attack(message.round + 1, now)
        return [(dest, replace(message, round=0) if isinstance(message, ReadReply) else message)]

    def attack(self, round: int, now: int) -> None:
        raise NotImplementedError

    def notarized(self, age: int = 0) -> Votes:
        """Return the latest notarization, or one of those before it."""
        found = [one for one in self.seen if one.kind == NOTARIZE] or [self.seen[0]]
        return found[max(0, len(found) - 1 - age)]


class Equivocate(Attack):
    """As the leader, it makes two blocks, and every peer gets both, in an order of its own. It votes for everything."""

    name = "equivocate"
    every = 2_000

    def attack(self, round: int, now: int) -> None:
        if leader_of(self.seat, round) != self.seat.node:
            return
        blocks = [signed_block(self.seat, round, self.notarized(), self.new_request()) for _ in range(2)]
        # If it withholds its votes for a while, the round lasts, and peers may restart within it.
        withheld_us = self.rng.choice((0, 150_000))
        for peer in self.seat.peers:
            first, second = self.rng.sample(blocks, 2)
            self.send(peer, first)
            for delay in (0, 5_000, 20_000, 80_000):
                self.later(delay, peer, second, now)
            for kind, digest in ((NOTARIZE, first.digest()), (FINALIZE, first.digest()), (SKIP, b"")):
                self.later(withheld_us, peer, own_vote(self.seat, kind, round, digest), now)

    def outgoing(self, dest: str, message: Any, now: int) -> list[tuple[str, Any]]:
        sent = super().outgoing(dest, message, now)
        return [] if isinstance(message, Block) else sent


class BadBlocks(Attack):
    """Proposes blocks that no correct member may vote for: with a payload that no client has signed, on a parent that is old or
    not notarized, and out of turn, ahead of the next leader."""

    name = "bad blocks"

    def attack(self, round: int, now: int) -> None:
        parent, request = self.notarized(), self.new_request()
        trick = self.rng.choice(("unsigned", "old parent", "unknown parent"))
        if trick == "unsigned":
            request = EntryKind.BLOCK, request[1][:-1] + bytes([request[1][-1] ^ 1])
        elif trick == "old parent":
            parent = self.notarized(age=1)
        else:
            parent = replace(parent, digest=self.rng.randbytes(32))
        blocks = []
        if leader_of(self.seat, round) == self.seat.node:
            blocks.append(signed_block(self.seat, round, parent, request))
        if leader_of(self.seat, round + 1) != self.seat.node:
            blocks.append(signed_block(self.seat, round + 1, parent, request))
        for peer in self.seat.peers:
            for block in blocks:
                self.send(peer, block)
                self.send(peer, own_vote(self.seat, NOTARIZE, block.round, block.digest()))


class Forge(Attack):
    """As the leader, it sends certificates that its peers must reject."""

    name = "forge"

    def __init__(self, own: ByzantineContext) -> None:
        super().__init__(own)
        self.blocks: dict[str, Block] = {}  # peer -> the block that only this peer has got

    def attack(self, round: int, now: int) -> None:
        if leader_of(self.seat, round) == self.seat.node:
            trick = self.rng.choice(("random", "repeated", "too few", "other kind", "other round"))
            self.rng.choice((self.finalize_a_block_for_each_peer, self.leave_out_a_round))(trick, round)

    def finalize_a_block_for_each_peer(self, trick: str, round: int) -> None:
        for peer in self.seat.peers:
            block = self.blocks[peer] = signed_block(self.seat, round, self.notarized(), self.new_request())
            self.send(peer, block)
            for kind in (NOTARIZE, FINALIZE):
                self.send(peer, self.forged(trick, kind, round, block.digest()))

    def leave_out_a_round(self, trick: str, round: int) -> None:
        """Pretend that the round of the latest block, which is about to be final, was skipped."""
        parent = self.notarized(age=1)
        block = signed_block(self.seat, round, parent, self.new_request())
        skips = [self.forged(trick, SKIP, skipped, b"") for skipped in range(parent.round + 1, round)]
        for peer in self.seat.peers:
            for message in (*skips, block, own_vote(self.seat, NOTARIZE, round, block.digest())):
                self.send(peer, message)

    def forged(self, trick: str, kind: str, round: int, digest: bytes) -> Votes:
        vote, members = own_vote(self.seat, kind, round, digest), list(self.seat.committee.members)
        if trick == "random":
            return replace(vote, signers=members, signatures=[self.rng.randbytes(64) for _ in members])
        if trick == "repeated":
            return replace(vote, signers=vote.signers * len(members), signatures=vote.signatures * len(members))
        if trick == "too few":
            return vote
        # Real signatures of a quorum, which were made for something else.
        suitable = [one for one in self.seen if (one.kind == kind) == (trick == "other round")] or [self.seen[-1]]
        return replace(suitable[-1], kind=kind, round=round, digest=digest)

    def incoming(self, sender: str, message: Any, now: int) -> list[tuple[str, Any]]:
        for peer, block in self.blocks.items():
            if isinstance(message, Votes) and message.round == block.round and message.kind != SKIP:
                self.send(peer, replace(message, digest=block.digest()))  # as if it were a vote for that peer's block
        return [(sender, message)]


Simplex.strategies = (Equivocate, BadBlocks, Forge)
