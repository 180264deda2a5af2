"""`Strategy`, the base class of Byzantine behaviour. A Byzantine node runs the same code as an honest one, but its strategy
changes the messages that the node exchanges with others.

A strategy sees every message that its node sends or receives, and may replace it. It holds the key of its own node only. It gets
signatures of other members from messages that it has seen, or from another cluster (`ByzantineContext.elsewhere`). It does not
depend on whether the cluster is simulated or real. All its random choices come from the generator `ByzantineContext.rng`.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random
from typing import Any, ClassVar, Final

from consensus.bft.block import Block, BlockError, batch_digest, decode_block
from consensus.bft.certificates import CertificateError, QuorumCertificate, decode_qc
from consensus.bft.committee import Committee
from consensus.bft.messages import Batch, Blocks, Certificates, Proposal, Timeout, Vote
from consensus.bft.signing import Keyring
from consensus.bft.timing import Timing
from consensus.core import NodeId
from sim.faults.byzantine.keys import SIGNATURE_SIZE

Send = tuple[NodeId, Any]
"""(receiver, message), or (sender, message) for incoming messages."""

Statement = Callable[[Committee], bytes]
"""Returns the bytes to sign for a given committee (the nodes that vote on the log, under one cluster name and epoch)."""

KEPT: Final = 256
"""A strategy remembers at most this many blocks, batches (the commands of one log entry), certificates (signed votes of a quorum)
and messages, and the votes for at most this many blocks."""


@dataclass(slots=True)
class ByzantineContext:
    """What a Byzantine node can use. `rng`: the source of its random choices. `elsewhere(node, statement)` returns a signature
    that an honest member has made with the same key in another cluster or epoch. `elsewhere` is None if there are no
    such signatures."""

    node: NodeId
    committee: Committee
    keyring: Keyring
    rng: Random
    timing: Timing = field(default_factory=Timing)
    elsewhere: Callable[[NodeId, Statement], bytes] | None = None

    @property
    def peers(self) -> list[NodeId]:
        """All other members."""
        return [member for member in self.committee.members if member != self.node]

    def sign(self, statement: bytes) -> bytes:
        """Sign with the node's own key."""
        return self.keyring.sign(statement)


class Knowledge:
    """What a Byzantine node has seen in messages: blocks, batches, votes, certificates. Its size is limited."""

    def __init__(self) -> None:
        self.blocks: dict[bytes, Block] = {}
        self.batches: dict[bytes, Batch] = {}
        """Digest of a batch, by which blocks refer to it -> the batch."""
        self.votes: dict[tuple[int, bytes], dict[NodeId, bytes]] = {}
        """(round, digest of a block) -> member that voted for it -> signature."""
        self.qcs: dict[bytes, QuorumCertificate] = {}
        """Encoded -> decoded certificate, in the order of arrival. Not verified."""
        self.said: list[Any] = []
        """Messages of all nodes, for strategies that replay them."""

    def see(self, sender: NodeId, message: Any) -> None:
        """Remember a message and the blocks, votes and certificates in it, valid or not."""
        kind = type(message)
        if kind is Proposal:
            self._block(message.block)
        elif kind is Blocks:
            for data in message.blocks:
                self._block(data)
        elif kind is Batch:
            self.batches[batch_digest(message.kind & 0xFF, message.payload)] = message
            trim(self.batches)
        elif kind is Vote and len(message.signature) == SIGNATURE_SIZE:
            self.votes.setdefault((message.round, message.block), {})[sender] = message.signature
            trim(self.votes)
        elif kind is Timeout or kind is Certificates:
            self._qc(message.high_qc)
        self.said.append(message)
        if len(self.said) > KEPT:
            del self.said[: KEPT // 2]

    def _block(self, data: bytes) -> None:
        try:
            block = decode_block(data)
        except BlockError:
            return
        self.blocks[block.digest] = block
        trim(self.blocks)
        self._qc(block.justify)

    def _qc(self, data: bytes) -> None:
        if data and data not in self.qcs:
            try:
                self.qcs[data] = decode_qc(data)
            except CertificateError:
                return
            trim(self.qcs)

    def parent(self, block: Block) -> Block | None:
        """Returns the parent block if it has been seen, else None."""
        return self.blocks.get(block.parent.block)

    def sizes(self, block: Block, parent: Block) -> list[tuple[bytes, int]] | None:
        """Returns (digest, size in bytes) for each batch of a block. If a batch has not been seen, only the sum of the sizes is
        right. Returns None if the sum is unknown, too."""
        if all(digest in self.batches for digest in block.payload):
            return [(digest, len(self.batches[digest].payload)) for digest in block.payload]
        if not block.payload or block.weight < parent.weight:
            return None
        # Only the sum of the sizes matters to validation.
        first, *rest = block.payload
        return [(first, block.weight - parent.weight), *((digest, 0) for digest in rest)]


def trim(kept: dict[Any, Any], most: int = KEPT) -> None:
    """Remove the oldest items until at most `most` are left."""
    while len(kept) > most:
        del kept[next(iter(kept))]


class Strategy:
    """Behaves honestly unless `outgoing`, `incoming`, `replying` or `tick` are overridden. The node calls `say`, `hear`, `answer`
    and `pass_time`, which call these four. `every`: microseconds between two calls of `tick`. `now`, in all methods: the time in
    microseconds."""

    name: ClassVar[str] = "honest"
    every: ClassVar[int] = 20_000

    def __init__(self, own: ByzantineContext) -> None:
        self.own = own
        self.rng = own.rng
        self.known = Knowledge()
        self._late: list[tuple[int, int, NodeId, Any]] = []
        """Delayed messages: (time when due, number, receiver, message)."""
        self._count = 0
        self.lies = 0
        """How many outgoing messages it has changed, delayed, dropped or added."""

    # ---------------------------------------------------------------------- called by the simulator or a real node

    def say(self, dest: NodeId, message: Any, now: int) -> list[Send]:
        """Returns the messages to send in place of one that its own node sends."""
        self.known.see(self.own.node, message)
        sent = self.outgoing(dest, message, now)
        if len(sent) != 1 or sent[0][0] != dest or sent[0][1] is not message:
            self.lies += 1
        return sent

    def hear(self, sender: NodeId, message: Any, now: int) -> list[Send]:
        """Returns the (sender, message) pairs that its own node receives in place of an incoming message."""
        self.known.see(sender, message)
        return self.incoming(sender, message, now)

    def pass_time(self, now: int) -> list[Send]:
        """Returns delayed messages that are now due, and new ones from `tick`."""
        due = [(dest, message) for at, _, dest, message in self._late if at <= now]
        self._late = [item for item in self._late if item[0] > now]
        more = self.tick(now)
        self.lies += len(more)
        return due + more

    def answer(self, message: Any, now: int) -> list[Any]:
        """Returns the messages that a client receives in place of a reply."""
        sent = self.replying(message, now)
        if len(sent) != 1 or sent[0] is not message:
            self.lies += 1
        return sent

    # ------------------------------------------------------------------------------------ overridden by strategies

    def outgoing(self, dest: NodeId, message: Any, now: int) -> list[Send]:
        """Returns what to send in place of a message to a peer."""
        return [(dest, message)]

    def incoming(self, sender: NodeId, message: Any, now: int) -> list[Send]:
        """Returns what its node receives in place of an incoming message."""
        return [(sender, message)]

    def replying(self, message: Any, now: int) -> list[Any]:
        """Returns what to send in place of a reply to a client."""
        return [message]

    def tick(self, now: int) -> list[Send]:
        """Returns additional messages to send."""
        return []

    def later(self, delay: int, dest: NodeId, message: Any, now: int) -> list[Send]:
        """Delay a message by at least `delay` microseconds. The first call of `pass_time` after that returns it. Returns an empty
        list, so that `outgoing` can end with `return self.later(...)`."""
        self._count += 1
        self._late.append((now + delay, self._count, dest, message))
        return []
