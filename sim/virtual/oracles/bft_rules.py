"""Oracles for the rules by which honest members of a BFT cluster vote, propose and give up rounds.

An honest member signs at most one vote and one proposal a round, and does not vote in a round after its timeout message, with
which it gives up the round. This also holds across power cuts and the loss of its disk. Everything is on disk before it is
sent.

These oracles detect the first message that breaks a rule. Such a message rarely leads to conflicting commits, which those in
`sim.virtual.oracles.bft` detect.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Any, ClassVar, Final

import msgpack

from consensus.bft.messages import Proposal, Timeout, Vote
from consensus.core import Record, entry_position
from sim.check.audit.bft_leaders import Header, read_header, why_wrong
from sim.faults.byzantine.committee import EPOCH
from sim.virtual.base_world import BaseWorld
from sim.virtual.hosts.host import Host
from sim.virtual.oracles.bft_reader import (
    BASE_RECORD,
    BATCH_RECORD,
    BLOCK_RECORD,
    CONSENT,
    SAFETY_RECORD,
    Bad,
    Reader,
    SeenBlock,
    batch_digest,
    reader_of,
)
from sim.virtual.oracles.oracle import JournalOracle, Oracle
from sim.virtual.records.result import CONFLICTS

VOTED: Final = 0
TIMED_OUT: Final = 2
PROPOSED: Final = 3
"""Positions in the list of rounds that a node records: the last rounds in which it voted, timed out and proposed. At position 1
is the round of the highest certificate that the node knows."""
_ACTIONS: Final = ("voted", "seen a certificate", "timed out", "proposed")


class OneMessagePerRound(Oracle):
    """In each round, an honest member signs at most one vote, one timeout message and one proposal. It may send the same message
    again at any time."""

    name = "one message per round"
    listens: ClassVar[tuple[type, ...]] = (Vote, Timeout, Proposal)

    def __init__(self, world: BaseWorld, reader: Reader | None = None) -> None:
        super().__init__(world)
        self._reader = reader or reader_of(world)
        self._votes: dict[tuple[str, int], bytes] = {}
        self._timeouts: dict[tuple[str, int], bytes] = {}
        self._proposals: dict[tuple[str, int], bytes] = {}
        self._of_liars: dict[tuple[str, type, int], bytes | None] = {}
        """(Byzantine node, class of a message, round) -> its first valid signature, or None once it has sent another."""

    def overheard(self, host: Host, dest: str, message: Any) -> None:
        """Count the rounds in which a Byzantine member sends two valid votes, or two valid proposals."""
        name, kind = host.name, type(message)
        if kind is Vote and self._reader.vote(name, message.round, message.block, message.signature):
            self._note_signature((name, kind, message.round), message.signature)
        elif kind is Proposal:
            try:
                block = self._reader.block(message.block)
            except Bad:
                return
            if self._reader.proposal(name, block.round, block.digest, message.signature):
                self._note_signature((name, kind, block.round), message.signature)

    def _note_signature(self, slot: tuple[str, type, int], signature: bytes) -> None:
        first = self._of_liars.setdefault(slot, signature)
        if first is not None and first != signature:
            self._of_liars[slot] = None
            self.world.count(CONFLICTS)

    def said(self, host: Host, dest: str, message: Any) -> None:
        name, kind = host.name, type(message)
        if kind is Vote:
            known = self._votes.setdefault((name, message.round), message.block)
            if known != message.block:
                self.violated(
                    f"{name} votes for two blocks in round {message.round}: {known.hex()[:12]} and {message.block.hex()[:12]}",
                    name,
                )
        elif kind is Timeout:
            known = self._timeouts.setdefault((name, message.round), message.signature)
            if known != message.signature:
                self.violated(f"{name} signs two different timeouts for round {message.round}", name)
        else:
            try:
                block = self._reader.block(message.block)
            except Bad as error:
                self.violated(f"{name} proposes an invalid block: {error}", name)
            if (name, block.round) not in self._proposals:
                self.world.count("leaders")  # each round with a proposal has its own leader
            known = self._proposals.setdefault((name, block.round), block.digest)
            if known != block.digest:
                self.violated(f"{name} proposes two blocks in round {block.round}", name)
            if block.author != name or not self._reader.proposal(name, block.round, block.digest, message.signature):
                self.violated(f"{name} proposes a block of {block.author}, or without a valid signature", name)


@dataclass(slots=True)
class _Contents:
    """What a journal contains. `rounds`: see `PROPOSED`. `vote`: the block of the last vote. `blocks`: digest of a block ->
    digests of its batches (each has the commands of one log entry). `base_round`: the round up to which a snapshot covers the
    log."""

    rounds: list[int] = field(default_factory=lambda: [0, 0, 0, 0])
    vote: bytes = b""
    base_round: int = 0
    blocks: dict[bytes, tuple[bytes, ...]] = field(default_factory=dict)
    block_rounds: dict[int, None] = field(default_factory=dict)
    batches: dict[bytes, None] = field(default_factory=dict)


class DurableMessages(JournalOracle):
    """Votes, timeouts and proposals are on disk before they are sent (rules 1 and 2 of `consensus.core`). Once a node has
    recorded that it timed out in a round, it records no new vote for this round or an earlier one. The blocks of applied entries
    are on the node's own disk (rule 3). After a power cut, a node still knows everything that it has sent."""

    name = "durable messages"
    listens: ClassVar[tuple[type, ...]] = (Vote, Timeout, Proposal)

    def __init__(self, world: BaseWorld, reader: Reader | None = None) -> None:
        super().__init__(world)
        self._reader = reader or reader_of(world)
        self._recorded: dict[str, _Contents] = {}
        """Node -> its journal, including records that are not synced yet."""
        self._durable: dict[str, _Contents] = {}
        """Node -> the synced part of its journal."""
        self._said: dict[str, list[int]] = {}
        """Node -> the highest rounds in its sent messages, at the positions `VOTED`, `TIMED_OUT` and `PROPOSED`."""
        self._voted: dict[tuple[str, int], None] = {}
        """(node, round) of all votes that were checked."""

    def formatted(self, host: Host) -> None:
        self._recorded[host.name], self._durable[host.name] = _Contents(), _Contents()
        self._said.setdefault(host.name, [0, 0, 0, 0])

    def forgot(self, host: Host) -> None:
        self._said[host.name] = [0, 0, 0, 0]  # the oracle `Rejoins` remembers these rounds

    def recorded(self, host: Host, records: Sequence[Record]) -> None:
        if host.lied:
            return
        self._read(self._recorded[host.name], records, host.name, True)
        self.store(host, records)

    def durable(self, host: Host, records: list[Record]) -> None:
        self._read(self._durable[host.name], records, host.name, False)

    def recovered(self, host: Host, records: Sequence[Record]) -> None:
        if host.lied:
            return
        name = host.name
        recorded, durable = _Contents(), _Contents()
        self._read(recorded, records, name, False)
        self._read(durable, records, name, False)
        for place, (back, said) in enumerate(zip(durable.rounds, self._said[name], strict=True)):
            if back < said:
                self.violated(
                    f"{name} had told others that it has {_ACTIONS[place]} in round {said}; after a restart its journal says "
                    f"{back}",
                    name,
                )
        self._recorded[name], self._durable[name] = recorded, durable

    def _read(self, journal: _Contents, records: Sequence[Record], name: str, check: bool) -> None:
        """Apply records to `journal`. `check`: also check that they do not contradict earlier records."""
        for kind, data in records:
            if kind == SAFETY_RECORD:
                value = msgpack.unpackb(data, raw=False)
                rounds, vote = value[1], value[2]
                if check:
                    self._check_rounds(journal, rounds, vote, name)
                journal.rounds, journal.vote = rounds, vote
            elif kind == BLOCK_RECORD:
                block = self._reader.block(data)
                journal.blocks[block.digest] = block.payload
                journal.block_rounds[block.round] = None
            elif kind == BATCH_RECORD:
                batch, end = data[0], 2 + data[1]
                journal.batches[batch_digest(batch, data[end:])] = None
            elif kind == BASE_RECORD:
                journal.base_round = max(journal.base_round, self._reader.block(data).round)

    def _check_rounds(self, journal: _Contents, rounds: list[int], vote: bytes, name: str) -> None:
        for place, (before, now) in enumerate(zip(journal.rounds, rounds, strict=True)):
            if now < before:
                self.violated(f"the last round in which {name} has {_ACTIONS[place]} goes back from {before} to {now}", name)
        if rounds[VOTED] > journal.rounds[VOTED] and rounds[VOTED] <= journal.rounds[TIMED_OUT]:
            self.violated(f"{name} votes in round {rounds[VOTED]} after it timed out in round {journal.rounds[TIMED_OUT]}", name)
        if rounds[VOTED] == journal.rounds[VOTED] and journal.vote and vote != journal.vote:
            self.violated(f"{name} changes its vote of round {rounds[VOTED]}", name)

    def said(self, host: Host, dest: str, message: Any) -> None:
        name, kind = host.name, type(message)
        disk = self._durable[name]
        if kind is Vote:
            place, round = VOTED, message.round
        elif kind is Timeout:
            place, round = TIMED_OUT, message.round
        else:
            place, round = PROPOSED, self._reader.block(message.block).round
        if disk.rounds[place] < round:
            self.violated(
                f"{name} tells {dest} that it has {_ACTIONS[place]} in round {round}; the last such round on its disk is "
                f"{disk.rounds[place]}",
                name,
            )
        self._said[name][place] = max(self._said[name][place], round)
        if kind is Vote and (name, round) not in self._voted:
            self._voted[name, round] = None
            if round > disk.base_round:
                self._check_payload(name, message, disk)

    def entered(self, host: Host, entry: bytes) -> None:
        disk = self._durable[host.name]
        index, round, _ = entry_position(entry)
        if not host.lied and round > disk.base_round and round not in disk.block_rounds:
            self.violated(f"{host.name} applies entry {index}; its disk holds no block of round {round}", host.name)

    def _check_payload(self, name: str, vote: Vote, disk: _Contents) -> None:
        payload = disk.blocks.get(vote.block)
        if payload is None:
            self.violated(f"{name} votes for a block of round {vote.round} that is not on its disk", name)
        missing = [digest for digest in payload if digest not in disk.batches]
        if missing:
            self.violated(
                f"{name} votes in round {vote.round} for payload that is not on its disk: {missing[0].hex()[:12]}", name
            )


class VoteRules(Oracle):
    """An honest member votes only for a block that extends its parent correctly and was proposed by the leader of its round.
    Normally the parent was certified (got the votes of a quorum) in the previous round. If the parent is older, the proposal must
    contain a timeout certificate of the previous round: the timeout messages of a quorum. Each of them names a certificate, and
    none of these may be of a later round than the parent. After a member has voted for a block, its timeout messages name the
    certificate of the block's parent or a later one. (Gelashvili et al., "Jolteon and Ditto", section 3.)

    The leaders are computed by `sim.check.audit.bft_leaders`."""

    name = "vote rules"
    listens: ClassVar[tuple[type, ...]] = (Proposal, Vote, Timeout)

    def __init__(self, world: BaseWorld, reader: Reader | None = None) -> None:
        super().__init__(world)
        self._reader = reader or reader_of(world)
        self._blocks: dict[bytes, SeenBlock] = {}
        self._fields: dict[bytes, Header] = {}
        """Digest of a block -> the fields that determine leaders."""
        tolerated = world.plan.committee
        self._stop = tolerated[0] if tolerated else len(world.names) - self._reader.quorum
        if world.lineage is not None:
            self._stop = world.lineage.rosters[self._reader.epoch - EPOCH].stop
        self._in_turn: dict[bytes, None] = {}
        """Blocks whose author and schedule were found to be right."""
        self._excused: dict[bytes, None] = {}
        """Blocks that came with a timeout certificate of the previous round, which allows them to have an older parent."""
        self._voted: dict[tuple[str, int], None] = {}
        self._timed_out: dict[tuple[str, int], None] = {}
        """(member, round) of the votes and timeout messages that were checked. Members send them several times."""
        self._knows: dict[str, int] = {}
        """Member -> the highest round of a certificate that the member must know, because it has voted for a child of the
        certified block."""

    def said(self, host: Host, dest: str, message: Any) -> None:
        kind, name = type(message), host.name
        if kind is Proposal:
            self._proposed(message)
        elif kind is Vote:
            if (name, message.round) not in self._voted:
                self._voted[name, message.round] = None
                self._vote(name, message)
        elif (name, message.round) not in self._timed_out:
            self._timed_out[name, message.round] = None
            self._timeout(name, message)

    def overheard(self, host: Host, dest: str, message: Any) -> None:
        if type(message) is Proposal:
            try:
                self._proposed(message)
            except Exception:
                return  # a Byzantine member may send anything

    def _proposed(self, message: Proposal) -> None:
        try:
            block = self._reader.block(message.block)
            if block.digest not in self._blocks:
                self._fields[block.digest] = replace(read_header(block.ordinary), digest=block.digest)
                self._blocks[block.digest] = block
            if message.tc and block.digest not in self._excused and self._reader.tc(message.tc) == block.round - 1:
                _, rows, _ = msgpack.unpackb(message.tc, raw=False)
                if block.parent_round >= max(high for _, high, _ in rows):
                    self._excused[block.digest] = None
        except Bad:
            return  # another oracle (`sim.virtual.oracles.bft_chain.Chain`) reports this

    def _vote(self, name: str, vote: Vote) -> None:
        block = self._blocks.get(vote.block)
        if block is None:
            return
        what = f"{name} votes in round {block.round}"
        if block.parent_round + 1 != block.round and block.digest not in self._excused:
            self.violated(
                f"{what} for a block whose parent is of round {block.parent_round}, and no timeout certificate of round "
                f"{block.round - 1} allows such an old parent",
                name,
            )
        self._knows[name] = max(self._knows.get(name, 0), block.parent_round)
        parent = self._blocks.get(block.parent)
        if parent is not None:
            self._check_child(what, name, block, parent)
        if block.height == 1:
            self._check_first(what, name, block)

    def _check_first(self, what: str, name: str, block: SeenBlock) -> None:
        header = self._fields[block.digest]
        has_probation = block.epoch > EPOCH or bool(self.world.plan.timing.get("probation_from_start"))
        if header.domains and header.probation != has_probation:
            self.violated(f"{what} for a first block that disagrees with the cluster's setting of probation", name, block.author)

    def _check_child(self, what: str, name: str, block: SeenBlock, parent: SeenBlock) -> None:
        header = self._fields[block.digest]
        index = parent.index + len(block.payload) + (1 if block.mark else 0)
        if (block.height, block.index) != (parent.height + 1, index):
            self.violated(
                f"{what} for a block of height {block.height} that ends at entry {block.index}; after its parent, these must be "
                f"{parent.height + 1} and {index}",
                name,
            )
        if block.digest in self._in_turn:
            return
        problem = why_wrong(header, self._fields[parent.digest], self._reader.members, self._stop)
        if problem:
            self.violated(f"{what} for {problem}", name, block.author)
        if header.consents:
            subject = b"\xff" if header.probation else bytes(header.domains)
            for member, signature in zip(self._reader.members, header.consents, strict=False):
                if not self._reader.signed(member, CONSENT, subject, signature):
                    self.violated(f"{what} for a switch of the schedule to which {member} has not consented", name, block.author)
        self._in_turn[block.digest] = None

    def _timeout(self, name: str, message: Timeout) -> None:
        try:
            high, _ = self._reader.qc(message.high_qc)
        except Bad:
            return
        known = self._knows.get(name, 0)
        if high < known:
            self.violated(
                f"{name} times out in round {message.round} with a certificate of round {high}, although it has voted for a "
                f"child of a block of round {known}",
                name,
            )
