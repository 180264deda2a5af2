"""Oracles (checks that watch a simulated run) that test whether honest members of a BFT cluster keep the promises in their signed
messages.

An honest member signs at most one vote and one proposal a round, and does not vote in a round after its timeout message, with
which it gives up the round. This also holds across power cuts. Everything is on disk before it is sent.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Any, ClassVar, Final

import msgpack
from blake3 import blake3

from consensus.bft.messages import Proposal, Timeout, Vote
from consensus.core import EntryKind, Record, entry_position
from sim.virtual.base_world import BaseWorld
from sim.virtual.host import Host
from sim.virtual.oracles.bft_reader import BASE_RECORD, BATCH_RECORD, BLOCK_RECORD, SAFETY_RECORD, Bad, Reader
from sim.virtual.oracles.oracle import JournalOracle, Oracle

VOTED: Final = 0
TIMED_OUT: Final = 2
PROPOSED: Final = 3
"""Positions in the list of rounds that a node records: the last rounds in which it voted, timed out and proposed. At position 1
is the round of the highest certificate (votes of a quorum for a block) that the node knows."""
_ACTIONS: Final = ("voted", "seen a certificate", "timed out", "proposed")


class OneMessagePerRound(Oracle):
    """In each round, an honest member signs at most one vote, one timeout message and one proposal. It may send the same message
    again at any time."""

    name = "one message per round"
    listens: ClassVar[tuple[type, ...]] = (Vote, Timeout, Proposal)

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._reader = Reader(world.names, world.plan.clients, world.may_lie)
        self._votes: dict[tuple[str, int], bytes] = {}
        self._timeouts: dict[tuple[str, int], bytes] = {}
        self._proposals: dict[tuple[str, int], bytes] = {}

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

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._reader = Reader(world.names, world.plan.clients, world.may_lie)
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
                function: Any = blake3 if batch == EntryKind.BLAKE3_BLOCK else sha256
                journal.batches[function(b"ridethrough/bft/1/batch" + bytes((batch,)) + data[end:]).digest()] = None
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
