"""The oracle that rebuilds the chain of certified and committed blocks from the messages of all BFT members."""

from collections.abc import Sequence
from typing import Any, ClassVar

import msgpack

from consensus.bft.messages import Blocks, Certificates, Proposal, ReadReply, Timeout, Vote
from consensus.core import Record, entry_position
from sim.virtual.base_world import BaseWorld
from sim.virtual.hosts.host import Host
from sim.virtual.oracles.bft_reader import BLOCK_RECORD, SAFETY_RECORD, Bad, Reader, SeenBlock, reader_of
from sim.virtual.oracles.oracle import Oracle, Violation


class Chain(Oracle):
    """Every certificate that an honest member sends is valid. No two blocks of one round are certified. Entries are applied only
    from committed blocks: a certified block whose child is certified in the next round, and all its ancestors."""

    name = "certified chain"
    listens: ClassVar[tuple[type, ...]] = (Proposal, Vote, Timeout, Blocks, Certificates, ReadReply)

    def __init__(self, world: BaseWorld, reader: Reader | None = None) -> None:
        super().__init__(world)
        self._reader = reader or reader_of(world)
        # Blocks are identified by their digest.
        self._blocks: dict[bytes, SeenBlock] = {}
        self._children: dict[bytes, list[SeenBlock]] = {}
        self._votes: dict[tuple[int, bytes], dict[str, None]] = {}
        """(round, block) -> members that have voted for it."""
        self._certified: dict[bytes, int] = {}
        """Certified block -> its round."""
        self._of_round: dict[int, bytes] = {}
        """Round -> its certified block."""
        self._final: dict[bytes, None] = {}
        """Committed blocks."""
        self._at_height: dict[int, bytes] = {}
        """Height (how many ancestors a block has) -> the committed block of this height."""
        self._round_at: dict[int, int] = {}
        """Index -> round of its block, from the first honest member that applied it."""

    # Messages and records

    def said(self, host: Host, dest: str, message: Any) -> None:
        try:
            self._read(host.name, message, True)
        except Bad as error:
            self.violated(f"{host.name} sends {dest} an invalid {type(message).__name__}: {error}", host.name)

    def overheard(self, host: Host, dest: str, message: Any) -> None:
        try:
            self._read(host.name, message, False)
        except Violation:
            raise  # the certificates in the message are valid, so honest members have signed what they must not sign
        except Exception:
            return  # a Byzantine member may send anything

    def _read(self, name: str, message: Any, honest: bool) -> None:
        """Verify the certificates in a message, and add its votes, blocks and certificates to the chain. `honest`: whether the
        sender is honest. If so, its signature of a vote or timeout message must be valid, too. Raises Bad."""
        kind = type(message)
        reader = self._reader
        if kind is Vote:
            if reader.vote(name, message.round, message.block, message.signature):
                self._add_vote(name, message.round, message.block)
            elif honest:
                raise Bad("the signature is not its own")
        elif kind is Proposal:
            block = reader.block(message.block)
            self._add_certificate(block.justify)
            if message.tc:
                reader.tc(message.tc)
            self._add_block(block)
        elif kind is Timeout:
            high, _ = self._add_certificate(message.high_qc)
            if message.tc:
                reader.tc(message.tc)
            if honest and not reader.timeout(name, message.round, high, message.signature):
                raise Bad("the signature is not its own, or covers another certificate round")
        elif kind is Blocks:
            for data in message.blocks:
                block = reader.block(data)
                self._add_certificate(block.justify)
                self._add_block(block)
        elif kind is Certificates:
            if message.high_qc:
                self._add_certificate(message.high_qc)
            if message.high_tc:
                reader.tc(message.high_tc)
            if message.checkpoint:
                reader.checkpoint(message.checkpoint)
        elif message.high_qc:
            self._add_certificate(message.high_qc)

    def recorded(self, host: Host, records: Sequence[Record]) -> None:
        """Check the certificates in the journal, too. After a power cut, a node may rely on one that it has sent to nobody."""
        if host.lied:
            return
        try:
            for kind, data in records:
                if kind == BLOCK_RECORD:
                    block = self._reader.block(data)
                    self._add_certificate(block.justify)
                    self._add_block(block)
                elif kind == SAFETY_RECORD:
                    high_qc = msgpack.unpackb(data, raw=False)[5]
                    if high_qc:
                        self._add_certificate(high_qc)
        except Bad as error:
            self.violated(f"{host.name} records invalid data: {error}", host.name)

    def recovered(self, host: Host, records: Sequence[Record]) -> None:
        self.recorded(host, records)

    # The chain of blocks

    def _add_vote(self, name: str, round: int, block: bytes) -> None:
        voters = self._votes.setdefault((round, block), {})
        voters[name] = None
        if len(voters) >= self._reader.quorum:
            self._certify(round, block)

    def _add_certificate(self, data: bytes) -> tuple[int, bytes]:
        round, block = self._reader.qc(data)
        if round > 0:  # the first block needs no votes, so a Byzantine node can write any digest into its certificate
            self._certify(round, block)
        return round, block

    def _certify(self, round: int, block: bytes) -> None:
        if block in self._certified:
            return
        other = self._of_round.setdefault(round, block)
        if other != block:
            self.violated(f"two blocks of round {round} are certified: {other.hex()[:12]} and {block.hex()[:12]}")
        self._certified[block] = round
        known = self._blocks.get(block)
        if known is not None:
            self._commit_parent(known)
        for child in self._children.get(block, ()):
            self._commit_parent(child)

    def _add_block(self, block: SeenBlock) -> None:
        if block.digest in self._blocks:
            return
        self._blocks[block.digest] = block
        self._children.setdefault(block.parent, []).append(block)
        self._commit_parent(block)
        for child in self._children.get(block.digest, ()):
            self._commit_parent(child)
            if child.digest in self._final:
                self._commit(block)

    def _commit_parent(self, child: SeenBlock) -> None:
        """If `child` and its parent are certified in consecutive rounds, commit the parent and all its ancestors."""
        if child.digest not in self._certified or child.round != child.parent_round + 1:
            return
        parent = self._blocks.get(child.parent)
        if parent is not None and child.parent in self._certified:
            self._commit(parent)

    def _commit(self, block: SeenBlock | None) -> None:
        """Commit a block and all its known ancestors."""
        while block is not None and block.digest not in self._final:
            self._final[block.digest] = None
            other = self._at_height.setdefault(block.height, block.digest)
            if other != block.digest:
                self.violated(
                    f"two blocks of height {block.height} are committed: {other.hex()[:12]} and {block.digest.hex()[:12]}"
                )
            block = self._blocks.get(block.parent)

    def first_committed_round(self, batches: set[bytes]) -> int | None:
        """Returns the lowest round of a committed block with one of these batches (digests), or None if there is none."""
        blocks = [self._blocks[digest] for digest in self._final]
        return min([block.round for block in blocks if not batches.isdisjoint(block.payload)], default=None)

    def entered(self, host: Host, entry: bytes) -> None:
        if not host.lied:
            index, round, _ = entry_position(entry)
            self._round_at.setdefault(index, round)

    def applied(self, host: Host, index: int, chain: bytes) -> None:
        # Check when the node has finished its current turn. The vote that
        # completes the certificate may be its own, sent later in this turn.
        self.world.timeline.after(0, self._check_committed, (host, host.life, index))

    def _check_committed(self, what: tuple[Host, int, int]) -> None:
        host, life, index = what
        round = self._round_at.get(index)
        if host.life != life or host.lied or round is None:
            return
        block = self._of_round.get(round)
        if block is None:
            self.violated(
                f"{host.name} applies entry {index} of round {round}, but no block of that round is certified", host.name
            )
        if block not in self._final:
            self.violated(
                f"{host.name} applies entry {index} of round {round}, but no two certified blocks of consecutive rounds "
                f"commit it",
                host.name,
            )
