"""Oracles for the BFT log. They read the messages of all members, and the journal records of honest ones.

The log is a chain of blocks. In each round, one member leads and proposes a block, and all members vote.

An invalid message of a Byzantine member is no violation. But its valid votes, blocks and certificates count, because honest
members may build on them.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from hashlib import sha256
from typing import Any, ClassVar, Final

import msgpack

from consensus.bft.messages import Blocks, Certificates, CheckpointVote, Proposal, ReadReply, Timeout, Vote
from consensus.core import EntryKind, Record, entry_payload, entry_position
from node.protocol import Answer, DigestReport
from node.state.blocks import FIRST, LIMITS, NEEDS
from node.storage.compaction import UNREADABLE
from sim.check.history import Operation
from sim.virtual.base_world import BaseWorld
from sim.virtual.host import Host
from sim.virtual.oracles.bft_reader import BLOCK_RECORD, CHECKPOINT, SAFETY_RECORD, Bad, Reader, SeenBlock
from sim.virtual.oracles.bft_rules import DurableMessages, OneMessagePerRound, VoteRules
from sim.virtual.oracles.oracle import Oracle, Violation
from sim.virtual.oracles.standard import CommittedLog, is_strong
from sim.virtual.timeline import MILLION

_COMMANDS: Final = 3
_OPENING: Final = 4
"""The kinds of signed client requests in a block: commands of a session, and the opening of a session."""


class BftLog(CommittedLog):
    """Agreement: honest members have the same entry at an index. Validity: every command and every opened session in the log
    carries a client's signature for exactly this content and this cluster."""

    name = "bft log"

    def entered(self, host: Host, entry: bytes) -> None:
        if host.lied:
            return
        known = len(self._entries)
        super().entered(host, entry)
        index, _, kind = entry_position(entry)
        if index <= known:
            return
        if kind in (EntryKind.BLOCK, EntryKind.BLAKE3_BLOCK):
            self._check_signatures(host, index, entry_payload(entry))
        elif kind not in (EntryKind.DIGEST, EntryKind.CHECKPOINT) or entry_payload(entry):
            self.violated(
                f"entry {index} is of kind {kind} and has {len(entry_payload(entry))} bytes of payload; besides blocks, only "
                f"empty entries for digests and checkpoints are allowed",
                host.name,
            )

    def _check_signatures(self, host: Host, index: int, payload: bytes) -> None:
        for group in msgpack.unpackb(payload, raw=False):
            signature = group[-1]
            said = self.world.signed.get(signature) if type(signature) is bytes else None
            if group[0] == _COMMANDS:
                _, session, low, seqs, commands, key, _ = group
                fits = said == (key, session, low, tuple(seqs), tuple(commands))
            elif group[0] == _OPENING:
                fits = said == (group[1], group[2])
            else:
                fits = self._is_lead_in(host, group)
            if not fits:
                self.violated(f"no client has signed this request in entry {index}: {group!r:.200}", host.name)

    def _is_lead_in(self, host: Host, group: list[Any]) -> bool:
        """Whether this is one of the two groups that nodes add without a signature (`node.requests.formats`)."""
        formats = None if host.replica is None else host.replica.state.abilities.formats
        if formats is None:
            return False
        first = self.world.settings.first_command
        needs = [[LIMITS, NEEDS, known] for known in range(1, formats.newest_format + 1)]
        return group in needs or (bool(first) and group == [FIRST, first])


class Chain(Oracle):
    """Every certificate that an honest member sends is valid. No two blocks of one round are certified. Entries are applied only
    from committed blocks: a certified block whose child is certified in the next round, and all its ancestors."""

    name = "certified chain"
    listens: ClassVar[tuple[type, ...]] = (Proposal, Vote, Timeout, Blocks, Certificates, ReadReply)

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._reader = Reader(world.names, world.plan.clients, world.may_lie)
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


class Checkpoints(Oracle):
    """At a checkpoint, which is a log entry, all members compare their states, take a snapshot and sign the state. All honest
    members sign the same state. They take snapshots only at entries where states are compared, because a quorum can confirm only
    such snapshots."""

    name = "checkpoints"
    listens: ClassVar[tuple[type, ...]] = (CheckpointVote, DigestReport)

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._reader = Reader(world.names, world.plan.clients, world.may_lie)
        self._said: dict[int, tuple[bytes, str]] = {}
        """Index of a checkpoint -> (what was signed there, first member that signed it)."""
        self._marks: dict[int, None] = {}
        """Indexes at which members have exchanged digests (hashes) of their states."""

    def event(self, host: Host, name: str, fields: dict[str, Any]) -> None:
        if name == "snapshot" and not host.lied and fields["index"] not in self._marks:
            self.violated(
                f"{host.name} takes a snapshot at index {fields['index']}, where the log does not ask for one", host.name
            )
        elif name == "bad_snapshot" and not host.lied and not fields["reason"].startswith(UNREADABLE):
            # A quorum has signed the hash of its manifest, which contains the hashes of all its parts.
            self.violated(f"{host.name} has fetched a snapshot that cannot be restored: {fields['reason']}", host.name)

    def said(self, host: Host, dest: str, message: Any) -> None:
        if type(message) is DigestReport:
            self._marks[message.index] = None
            return
        if host.name in self.world.harmed:
            return
        body = message.checkpoint
        if not self._reader.signed(host.name, CHECKPOINT, sha256(body).digest(), message.signature):
            self.violated(f"{host.name} sends a checkpoint with an invalid signature", host.name)
        index = msgpack.unpackb(body, raw=False)[3]
        known, other = self._said.setdefault(index, (body, host.name))
        if known != body:
            self.violated(f"{host.name} signs another state at index {index} than {other}", host.name, other)


class Blame(Oracle):
    """Evidence of equivocation (two contradictory signed messages) names only Byzantine members. In a run without Byzantine
    members, no member rejects a message."""

    name = "blame"

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._calls = 0

    def applied(self, host: Host, index: int, chain: bytes) -> None:
        self._calls += 1
        if self._calls % 64 == 0:  # checking every time would be slow
            self._check(host)

    def finished(self) -> None:
        for host in self.world.hosts.values():
            if not host.lied:
                self._check(host)

    def _check(self, host: Host) -> None:
        if host.replica is None:
            return
        facts = host.replica.core.observe().facts
        for item in facts.get("evidence", ()):
            if item["node"] not in self.world.byzantine:
                self.violated(
                    f"{host.name} holds evidence against {item['node']}, which was never Byzantine: {item['kind']} of round "
                    f"{item['round']}",
                    host.name, item["node"],
                )  # fmt: skip
        if not self.world.byzantine and facts.get("rejected"):
            self.violated(f"{host.name} rejects messages of honest members: {facts['rejected']}", host.name)


class TrueAges(Oracle):
    """An answer may name its age: the time since the node began its last successful read barrier. If the node is honest, the
    answer includes every write that any client had learned of before the barrier began. Clients learn of writes from
    acknowledgements and linearizable reads.

    A client only accepts an answer that several nodes agree on. So the clients' history would rarely show that the read barriers
    of one node are broken."""

    name = "true ages"

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._times: list[int] = []
        """Times (virtual microseconds) at which a client learned of a higher index than all clients before."""
        self._highest: list[int] = []
        """For each of these times, the index that the client learned of."""

    def returned(self, operation: Operation) -> None:
        index = operation.index
        if operation.outcome == "ok" and is_strong(operation) and index and index > (self._highest or [0])[-1]:
            self._times.append(self.world.timeline.now)
            self._highest.append(index)

    def replied(self, host: Host, message: Any) -> None:
        if type(message) is not Answer or message.age is None or host.lied or host.name in self.world.diverged:
            return
        # The node measures the age with its own clock, which may run slowly.
        age = message.age * MILLION // (MILLION + host.clock.slowest) + 2
        before = bisect_left(self._times, self.world.timeline.now - age)
        floor = self._highest[before - 1] if before else 0
        if message.index < floor:
            self.violated(
                f"{host.name} answers from index {message.index} and claims an age of {message.age} us, but a client had learned "
                f"of index {floor} before that time",
                host.name,
            )


BFT_ORACLES: Final[tuple[type[Oracle], ...]] = (
    BftLog,
    OneMessagePerRound,
    DurableMessages,
    VoteRules,
    TrueAges,
    Chain,
    Checkpoints,
    Blame,
)
