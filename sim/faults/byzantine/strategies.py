"""Strategies of Byzantine nodes that attack the agreement on the log.

Strategies that lie to clients or about states are in `client_lies`, which also lists all strategies by name.
"""

from typing import Any, ClassVar, Final

import msgpack

from consensus.bft.block import MAX_BATCHES, Block, batch_digest, decode_block, genesis_qc
from consensus.bft.certificates import CertificateError, TimeoutCertificate, decode_qc, decode_tc
from consensus.bft.chain import extend
from consensus.bft.messages import (
    Batch,
    BatchRequest,
    BlockRequest,
    Blocks,
    Certificates,
    CheckpointVote,
    Proposal,
    ReadReply,
    ReadRequest,
    Timeout,
    Vote,
)
from consensus.bft.signing import timeout_statement
from consensus.core import EntryKind, NodeId
from sim.faults.byzantine import forging
from sim.faults.byzantine.base import ByzantineContext, ByzantineStrategy, Send
from sim.faults.byzantine.general import Silent
from sim.faults.byzantine.keys import SIGNATURE_SIZE
from sim.faults.byzantine.strategy import Strategy, trim

CORE: Final = (
    Proposal, Vote, Timeout, Batch, BatchRequest, BlockRequest, Blocks, Certificates, ReadRequest, ReadReply, CheckpointVote,
)  # fmt: skip
"""The types of messages that a BFT core sends."""


class Equivocate(Strategy):
    """Proposes two blocks in a round and votes for both. The peers are split into two groups; each group gets one block and the
    vote for it. Sometimes a peer gets both."""

    name = "equivocate"

    def __init__(self, own: ByzantineContext) -> None:
        super().__init__(own)
        self._twins: dict[bytes, Block] = {}
        """Digest of a proposed block -> the second block for the same round."""
        self._second_group: list[NodeId] = []
        """The peers that get the second block in `_round`."""
        self._round = -1

    def _split_peers(self, round: int) -> None:
        if round != self._round:
            self._round = round
            peers = self.own.peers
            self._second_group = self.rng.sample(peers, self.rng.randint(1, max(1, len(peers) - 1)))

    def outgoing(self, dest: NodeId, message: Any, now: int) -> list[Send]:
        kind = type(message)
        if kind is Proposal:
            return self._propose(dest, message)
        if kind is Vote:
            twin = self._twins.get(message.block)
            if twin is not None:
                other = forging.vote(self.own, message.round, twin.digest)
            elif self.rng.random() < 0.3:
                other = forging.vote(self.own, message.round, self._rival(message))
            else:
                return [(dest, message)]
            self._split_peers(message.round)
            pair = [(dest, message), (dest, other)]
            if self.rng.random() < 0.3:
                return pair if self.rng.random() < 0.5 else pair[::-1]
            return pair[1:] if dest in self._second_group else pair[:1]
        return [(dest, message)]

    def _rival(self, message: Vote) -> bytes:
        """Returns the digest of another block of that round, or a random digest if none is known."""
        rivals = [
            block.digest for block in self.known.blocks.values() if block.round == message.round and block.digest != message.block
        ]
        return self.rng.choice(rivals) if rivals else self.rng.randbytes(32)

    def _propose(self, dest: NodeId, message: Proposal) -> list[Send]:
        block = decode_block(message.block)
        twin = self._twins.get(block.digest)
        if twin is None:
            twin = forging.sibling(self.own, self.known, block)
            if twin is None:
                return [(dest, message)]
            self._twins[block.digest] = twin
            trim(self._twins, 16)
        self._split_peers(block.round)
        other = forging.proposal(self.own, twin, message.tc)
        if self.rng.random() < 0.2:
            return [(dest, message), (dest, other)]
        return [(dest, other if dest in self._second_group else message)]


class Late(Strategy):
    """Delays or drops its votes, timeout messages and checkpoint votes (signatures of its state), separately for each
    receiver."""

    name = "late"

    def outgoing(self, dest: NodeId, message: Any, now: int) -> list[Send]:
        if type(message) in (Vote, Timeout, CheckpointVote):
            draw = self.rng.random()
            if draw < 0.4:
                return []
            if draw < 0.8:
                return self.later(self.rng.randrange(5_000, 800_000), dest, message, now)
        return [(dest, message)]


class SlowLeader(Strategy):
    """Delays each of its proposals by at least half the time after which a round times out, sometimes until after the timeout. If
    the other members tolerated this, it would keep its turns as leader and slow down every round that it leads."""

    name = "slow leader"

    def outgoing(self, dest: NodeId, message: Any, now: int) -> list[Send]:
        if type(message) is Proposal:
            timeout = self.own.timing.round
            return self.later(self.rng.randint(timeout // 2, timeout + timeout // 8), dest, message, now)
        return [(dest, message)]


class Stale(Strategy):
    """Uses old certificates. It proposes blocks that fork off an old certified block, reports an old certificate as its highest,
    and votes in rounds that it has already given up."""

    name = "stale"

    def _older_qc(self, encoded: bytes) -> bytes:
        older = [data for data in self.known.qcs if data != encoded]
        return self.rng.choice(older) if older else encoded

    def outgoing(self, dest: NodeId, message: Any, now: int) -> list[Send]:
        kind = type(message)
        if kind is Proposal:
            made = forging.other_parent(self.own, self.known, decode_block(message.block))
            if made is not None and self.rng.random() < 0.7:
                return [(dest, forging.proposal(self.own, made, message.tc))]
        elif kind is Timeout:
            old = self._older_qc(message.high_qc)
            sent: list[Send] = [(dest, forging.timeout(self.own, message.round, old, message.tc))]
            # Also vote in a round that this node has given up.
            blocks = [block for block in self.known.blocks.values() if block.round <= message.round]
            if blocks and self.rng.random() < 0.5:
                block = blocks[-1]
                sent.append((dest, forging.vote(self.own, block.round, block.digest)))
            return sent
        elif kind is Certificates:
            return [(dest, Certificates(message.epoch, self._older_qc(message.high_qc), b"", message.checkpoint))]
        elif kind is ReadReply:
            return [(dest, ReadReply(message.nonce, self._older_qc(message.high_qc)))]
        return [(dest, message)]


class Forge(Strategy):
    """Sends certificates that nodes must reject, in all kinds of messages that carry one. The certificates have too few,
    duplicated or no votes, votes of non-members, or votes for another block, round, epoch or cluster. Some are for blocks that do
    not exist."""

    name = "forge"
    every = 60_000

    def _bad_qc(self, ahead: int = 3) -> bytes:
        rounds = [certificate.round for certificate in self.known.qcs.values()] or [1]
        round = max(rounds) + self.rng.randint(0, ahead)
        rivals = [block.digest for block in self.known.blocks.values() if block.round >= round]
        block = self.rng.choice(rivals) if rivals and self.rng.random() < 0.6 else self.rng.randbytes(32)
        return forging.bad_qc(self.own, self.known, round, block)

    def outgoing(self, dest: NodeId, message: Any, now: int) -> list[Send]:
        kind = type(message)
        if kind is Timeout and self.rng.random() < 0.5:
            return [(dest, forging.timeout(self.own, message.round, self._bad_qc(), message.tc))]
        if kind is ReadReply:
            return [(dest, ReadReply(message.nonce, self._bad_qc()))]
        if kind is Proposal and self.rng.random() < 0.5:
            made = self._block(decode_block(message.block))
            if made is not None:
                return [(dest, forging.proposal(self.own, made, message.tc))]
        return [(dest, message)]

    def _block(self, block: Block) -> Block | None:
        own = self.own
        parent = self.known.parent(block)
        if parent is None:
            return None
        justify = forging.bad_qc(own, self.known, parent.round, parent.digest)
        return extend(parent, justify, block.round, own.node, [], own.committee, own.timing)

    def tick(self, now: int) -> list[Send]:
        dest = self.rng.choice(self.own.peers)
        return [(dest, Certificates(self.own.committee.epoch, self._bad_qc(30), b"", b""))]


class BadPayload(Strategy):
    """Proposes blocks whose payload is missing, late, invented or not signed by a client. Answers requests for payload
    wrongly. A block's payload consists of batches, each with the commands of one log entry; the block has only their digests."""

    name = "bad payload"

    def outgoing(self, dest: NodeId, message: Any, now: int) -> list[Send]:
        kind = type(message)
        if kind is Batch:
            draw = self.rng.random()
            if draw < 0.4:
                return []  # the receiver may request it
            if draw < 0.6:
                return [(dest, self._forged_batch(message)), (dest, message)]
            if draw < 0.7:
                other = self.rng.choice(self.own.peers)
                return [(dest, Batch(other, message.kind, message.payload))]  # under another member's name
        elif kind is Proposal and self.rng.random() < 0.5:
            made = self._forged_block(decode_block(message.block))
            if made is not None:
                return [(dest, forging.proposal(self.own, made, message.tc))]
        elif kind is Blocks and self.rng.random() < 0.5:
            blocks = list(self.known.blocks.values())
            return [(dest, Blocks([self.rng.choice(blocks).encoded for _ in message.blocks] if blocks else []))]
        return [(dest, message)]

    def incoming(self, sender: NodeId, message: Any, now: int) -> list[Send]:
        if type(message) is BatchRequest and self.rng.random() < 0.6:
            return []
        return [(sender, message)]

    def _forged_batch(self, batch: Batch) -> Batch:
        how = self.rng.randrange(5)
        if how == 0:
            return Batch(batch.author, batch.kind, self.rng.randbytes(40))
        if how == 1:  # requests without signatures, as in a Raft log
            return Batch(self.own.node, int(EntryKind.BLOCK), msgpack.packb([[0, 1 << 20, 0, [1], [b"x"]], [1, "n1", 5]]))
        if how == 2:
            return Batch(self.own.node, self.rng.choice((0, 2, 3, 9, 1, 5)), batch.payload)
        if how == 3:
            return Batch("nobody", batch.kind, batch.payload)
        return Batch(self.own.node, batch.kind, _altered(batch.payload, self.rng.randrange(1 << 30)))

    def _forged_block(self, block: Block) -> Block | None:
        own = self.own
        parent = self.known.parent(block)
        if parent is None or parent.ending is not None:
            return None
        if self.known.batches and self.rng.random() < 0.5:
            made = self._forged_batch(self.rng.choice(list(self.known.batches.values())))
            batches = [(batch_digest(made.kind & 0xFF, made.payload), len(made.payload))]
        elif block.payload and self.rng.random() < 0.5:
            sizes = self.known.sizes(block, parent)
            batches = [*sizes[: MAX_BATCHES - 1], sizes[0]] if sizes else []  # the same batch twice
        else:
            batches = [(self.rng.randbytes(32), self.rng.randrange(1, 5_000))]
        return extend(parent, block.justify, block.round, own.node, batches, own.committee, own.timing)


def _altered(payload: bytes, draw: int) -> bytes:
    if not payload:
        return b"\x90"
    changed = bytearray(payload)
    changed[draw % len(changed)] ^= 1 + draw % 255
    return bytes(changed)


class Replay(Strategy):
    """Resends old messages, its own and those of others, under its own name. Also sends forged certificates, some of them with
    signatures that members made for another cluster or epoch."""

    name = "replay"
    every = 15_000

    def tick(self, now: int) -> list[Send]:
        own, rng, known = self.own, self.rng, self.known
        sent: list[Send] = []
        if known.said:
            sent.append((rng.choice(own.peers), rng.choice(known.said)))
        if known.blocks and rng.random() < 0.4:
            block = rng.choice(list(known.blocks.values()))
            forged = forging.bad_qc(own, known, block.round + rng.randint(0, 2), block.digest)
            epoch = own.committee.epoch + rng.randint(0, 1)
            sent.append((rng.choice(own.peers), Certificates(epoch, forged, b"", b"")))
        return sent


class Garbage(Strategy):
    """Sends messages with broken or random fields."""

    name = "garbage"

    def outgoing(self, dest: NodeId, message: Any, now: int) -> list[Send]:
        if type(message) in CORE and self.rng.random() < 0.4:
            return [(dest, forging.spoilt(self.own, message))]
        if type(message) is Blocks and self.rng.random() < 0.5:
            # A reply that begins well: its receiver must not keep the first block and forget to ask for the others.
            return [(dest, Blocks([*message.blocks[:1], b"garbage"]))]
        return [(dest, message)]

    def tick(self, now: int) -> list[Send]:
        rng, own = self.rng, self.own
        number = rng.choice((0, 1, rng.getrandbits(16), (1 << 63) - 1))
        junk = rng.randbytes(rng.choice((0, 1, 32, 64, 300)))
        made: Any = rng.choice((
            Proposal(junk, junk, junk),
            Vote(own.committee.epoch, number, junk, rng.randbytes(64)),
            Timeout(own.committee.epoch, number, junk, junk, junk),
            Batch(own.node, number % 300, junk),
            BatchRequest([rng.randbytes(32) for _ in range(rng.choice((0, 5, 500)))]),
            BlockRequest(junk, number, number),
            Blocks([junk] * rng.choice((0, 1, 50))),
            Certificates(number, junk, junk, junk),
            ReadReply(number, junk),
            ReadRequest(number),
            CheckpointVote(own.committee.epoch, junk, junk),
        ))  # fmt: skip
        return [(rng.choice(own.peers), made)]


class Hasty(Strategy):
    """Sends timeout messages and votes for future rounds, and floods peers with requests for blocks and their contents."""

    name = "hasty"
    every = 10_000

    def tick(self, now: int) -> list[Send]:
        own, rng, known = self.own, self.rng, self.known
        if not known.qcs:
            return []
        encoded = max(known.qcs, key=lambda data: known.qcs[data].round)
        round = decode_qc(encoded).round
        peers = own.peers
        sent: list[Send] = []
        draw = rng.random()
        if draw < 0.4:
            ahead = round + rng.choice((1, 1, 2, 3, 50, 10**9))
            timeout = forging.timeout(own, ahead, encoded)
            sent += [(peer, timeout) for peer in peers]
        elif draw < 0.7:
            ahead = round + rng.randint(1, 40)
            sent += [(peer, forging.vote(own, ahead, rng.randbytes(32))) for peer in peers]
        else:
            dest = rng.choice(peers)
            digests = list(known.blocks)[-8:]
            sent += [(dest, BlockRequest(digest, 64, 0)) for digest in digests]
            sent += [(dest, BatchRequest(list(known.batches)[-20:])), (dest, ReadRequest(rng.getrandbits(30)))]
        return sent


class Fabulist(Strategy):
    """Proposes blocks with a field that contradicts the chain, such as index, height, leader schedule, author or epoch."""

    name = "fabulist"

    def outgoing(self, dest: NodeId, message: Any, now: int) -> list[Send]:
        if type(message) is not Proposal or self.rng.random() < 0.4:
            return [(dest, message)]
        block = decode_block(message.block)
        made = self._changed(block)
        return [(dest, forging.proposal(self.own, made, message.tc))]

    def _changed(self, block: Block) -> Block:
        rng = self.rng
        own_number = self.own.committee.members.index(self.own.node)
        field, value = rng.choice((
            ("epoch", block.epoch + 1), ("round", block.round + rng.randint(1, 5)), ("height", block.height + 1),
            ("author", rng.choice(self.own.peers)), ("index", block.index + rng.randint(1, 9)), ("weight", 0),
            ("mark", rng.choice((1, 2, 3))), ("marked", (block.height, block.index)),
            ("schedule", (own_number,) * max(1, len(block.schedule))),
            ("standing", tuple((block.height, 0) for _ in block.standing)),
        ))  # fmt: skip
        return forging.with_fields(block, **{field: value})

    def tick(self, now: int) -> list[Send]:
        """Sometimes propose a block in a round that another member may lead."""
        if self.rng.random() > 0.05 or not self.known.blocks:
            return []
        own = self.own
        encoded = max(self.known.qcs, key=lambda data: self.known.qcs[data].round, default=b"")
        parent = self.known.blocks.get(self.known.qcs[encoded].block) if encoded else None
        if parent is None:
            return []
        made = extend(parent, encoded, parent.round + self.rng.randint(1, 2), own.node, [], own.committee, own.timing)
        return [(peer, forging.proposal(own, made)) for peer in own.peers]


_KEPT = 32
"""How many timeout messages and timeout certificates are remembered."""


class ForgeTimeouts(Strategy):
    """Sends timeout messages with wrong signatures. A correct signature covers the round of the certificate that the message
    names. Some of the wrong ones are random, others cover an earlier round. Also sends timeout certificates that nodes must
    reject, and blocks that rely on them; `_bad_tc` lists the kinds."""

    name = "forge timeouts"
    every = 40_000

    def __init__(self, own: ByzantineContext) -> None:
        super().__init__(own)
        self._beginning = genesis_qc(own.committee).encode()
        """The certificate of the first block, which is valid without votes."""
        self._tcs: dict[bytes, TimeoutCertificate] = {}
        """Encoded -> decoded timeout certificates that it has seen."""
        self._timeouts: dict[tuple[int, NodeId], tuple[int, bytes]] = {}
        """(round that timed out, member) -> (round of its highest certificate, its signature)."""

    def incoming(self, sender: NodeId, message: Any, now: int) -> list[Send]:
        self._remember(sender, message)
        return [(sender, message)]

    def _remember(self, sender: NodeId, message: Any) -> None:
        kind = type(message)
        if kind is Timeout:
            try:
                high = decode_qc(message.high_qc).round
            except CertificateError:
                return
            self._timeouts[message.round, sender] = high, message.signature
            trim(self._timeouts, _KEPT)
        if kind is Certificates:
            encoded = message.high_tc
        elif kind in (Proposal, Timeout):
            encoded = message.tc
        else:
            encoded = b""
        if encoded and encoded not in self._tcs:
            try:
                self._tcs[encoded] = decode_tc(encoded)
            except CertificateError:
                return
            trim(self._tcs, _KEPT)

    def outgoing(self, dest: NodeId, message: Any, now: int) -> list[Send]:
        self._remember(self.own.node, message)
        kind, rng, own = type(message), self.rng, self.own
        if kind is Timeout and rng.random() < 0.5:
            high = decode_qc(message.high_qc).round
            forged = (
                Timeout(message.epoch, message.round, message.high_qc, message.tc, rng.randbytes(SIGNATURE_SIZE)),
                forging.timeout(own, message.round, message.high_qc, message.tc, claimed=max(0, high - 1)),
                Timeout(message.epoch, message.round, message.high_qc, self._bad_tc(message.round - 1), message.signature),
            )
            return [(dest, rng.choice(forged))]
        if kind is Proposal and rng.random() < 0.5:
            block = decode_block(message.block)
            made = forging.other_parent(own, self.known, block) or block
            return [(dest, forging.proposal(own, made, self._bad_tc(made.round - 1)))]
        if kind is Certificates:
            return [(dest, Certificates(message.epoch, message.high_qc, self._bad_tc(self._highest_round()), b""))]
        return [(dest, message)]

    def tick(self, now: int) -> list[Send]:
        forged = self._bad_tc(self._highest_round() + self.rng.randrange(3))
        return [(self.rng.choice(self.own.peers), Certificates(self.own.committee.epoch, b"", forged, b""))]

    def _highest_round(self) -> int:
        return max((found.round for found in self.known.qcs.values()), default=1)

    def _bad_tc(self, round: int) -> bytes:
        """Returns a forged timeout certificate that a careless check would accept. `round`: its round, unless it is made from a
        real certificate."""
        own, rng = self.own, self.rng
        committee = own.committee
        known = sorted(self.known.qcs, key=lambda data: self.known.qcs[data].round)
        low = next((data for data in known if 0 < self.known.qcs[data].round < round), self._beginning)
        high = decode_qc(low).round
        mine = (own.node, high, own.sign(timeout_statement(committee, round, high)))
        real = [(who, *said) for (at, who), said in self._timeouts.items() if at == round and who != own.node]
        how = rng.randrange(7)
        if how == 0:  # too few signers
            rows = [mine, *real][: committee.quorum - 1]
        elif how == 1:  # the same signer many times
            rows = [mine] * committee.quorum
        elif how == 2:  # invented signatures of all members
            rows = [mine, *((peer, high, rng.randbytes(SIGNATURE_SIZE)) for peer in own.peers)]
        elif how == 3:  # its own signature under every name
            rows = [(member, high, mine[2]) for member in committee.members]
        elif how == 4:  # real signatures, but of other rounds
            others = {who: (at_high, signature) for (_, who), (at_high, signature) in self._timeouts.items()}
            rows = [mine, *((who, *said) for who, said in others.items() if who != own.node)]
        elif how == 5:  # real signatures of this round, but with a lower certificate round than was signed
            rows = [mine, *((who, high, signature) for who, _, signature in real)]
        elif self._tcs:  # real signatures, but with an older block certificate than the newest that they cover
            found = rng.choice(list(self._tcs.values()))
            return TimeoutCertificate(found.round, found.timeouts, low).encode()
        else:
            rows = []
        return TimeoutCertificate(max(0, round), tuple(rows), low).encode()


class Whimsical(Strategy):
    """Switches at random between the strategies in `of`."""

    name = "whimsical"
    every = 20_000
    of: ClassVar[tuple[type[ByzantineStrategy], ...]] = ()

    def __init__(self, own: ByzantineContext) -> None:
        super().__init__(own)
        self._all = [kind(own) for kind in self.of]
        for one in self._all:
            if isinstance(one, Strategy):
                one.known = self.known
        self._active = self.rng.choice(self._all)
        self._until = 0

    def _current(self, now: int) -> ByzantineStrategy:
        if now >= self._until:
            self._active = self.rng.choice(self._all)
            self._until = now + self.rng.randrange(20_000, 500_000)
        return self._active

    def outgoing(self, dest: NodeId, message: Any, now: int) -> list[Send]:
        return self._current(now).outgoing(dest, message, now)

    def incoming(self, sender: NodeId, message: Any, now: int) -> list[Send]:
        return self._current(now).incoming(sender, message, now)

    def replying(self, message: Any, now: int) -> list[Any]:
        return self._current(now).replying(message, now)

    def tick(self, now: int) -> list[Send]:
        due = [*one.take_due(now) for one in self._all]
        return due + self._current(now).tick(now)


ORDERING: Final[tuple[type[ByzantineStrategy], ...]] = (
    Silent, Equivocate, Late, SlowLeader, Stale, Forge, BadPayload, Replay, Garbage, Hasty, Fabulist,
)  # fmt: skip
"""The strategies that attack the agreement on the log."""
