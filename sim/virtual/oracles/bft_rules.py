"""Oracle (a check that watches a simulated run) for the rules by which honest members of a BFT cluster vote and give up rounds.
It uses only their signed messages.

It detects the first message that breaks a rule. Such a message rarely leads to conflicting commits, which other oracles detect.
"""

from __future__ import annotations

from typing import Any, ClassVar, Final

import msgpack

from consensus.bft.messages import Proposal, Timeout, Vote
from sim.virtual.base_world import BaseWorld
from sim.virtual.host import Host
from sim.virtual.oracles.bft_reader import Bad, Reader, SeenBlock
from sim.virtual.oracles.oracle import Oracle

_MARK: Final = 9
_SCHEDULE: Final = 12
"""Positions of two fields in an encoded block. Mark: not 0 if the last log entry of the block tells all members to compare their
states. Schedule: the leaders of the rounds after the block."""


class VoteRules(Oracle):
    """An honest member votes only for a block that extends its parent correctly and was proposed by the leader of its round.
    Normally the parent was certified (got the votes of a quorum) in the previous round. If the parent is older, the proposal must
    contain a timeout certificate of the previous round: the timeout messages of a quorum. Each of them names a certificate, and
    none of these may be of a later round than the parent. After a member has voted for a block, its timeout messages name the
    certificate of the block's parent or a later one. (Gelashvili et al., "Jolteon and Ditto", section 3.)"""

    name = "vote rules"
    listens: ClassVar[tuple[type, ...]] = (Proposal, Vote, Timeout)

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._reader = Reader(world.names, world.plan.clients, world.may_lie)
        self._blocks: dict[bytes, SeenBlock] = {}
        self._fields: dict[bytes, tuple[int, list[int]]] = {}
        """Digest of a block -> (mark, schedule)."""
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

    def formatted(self, host: Host) -> None:
        self._knows[host.name] = 0

    def _proposed(self, message: Proposal) -> None:
        try:
            block = self._reader.block(message.block)
            if block.digest not in self._blocks:
                value = msgpack.unpackb(message.block, raw=False)
                self._fields[block.digest] = value[_MARK], value[_SCHEDULE]
                self._blocks[block.digest] = block
            if message.tc and block.digest not in self._excused and self._reader.tc(message.tc) == block.round - 1:
                _, rows, _ = msgpack.unpackb(message.tc, raw=False)
                if block.parent_round >= max(high for _, high, _ in rows):
                    self._excused[block.digest] = None
        except Bad:
            return  # another oracle (`sim.virtual.oracles.bft.Chain`) reports this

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

    def _check_child(self, what: str, name: str, block: SeenBlock, parent: SeenBlock) -> None:
        mark, _ = self._fields[block.digest]
        index = parent.index + len(block.payload) + (1 if mark else 0)
        if (block.height, block.index) != (parent.height + 1, index):
            self.violated(
                f"{what} for a block of height {block.height} that ends at entry {block.index}; after its parent, these must be "
                f"{parent.height + 1} and {index}",
                name,
            )
        _, schedule = self._fields[parent.digest]
        leader = self._reader.members[schedule[block.round % len(schedule)]]
        if block.author != leader:
            self.violated(f"{what} for a block of {block.author}, but {leader} leads that round", name, block.author)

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
