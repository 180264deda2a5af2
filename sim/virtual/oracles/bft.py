"""Oracles for the BFT log. They read the messages of all members, and the journal records of honest ones.

The log is a chain of blocks. In each round, one member leads and proposes a block, and all members vote.

An invalid message of a Byzantine member is no violation. But its valid votes, blocks and certificates count, because honest
members may build on them.
"""

from __future__ import annotations

from bisect import bisect_left
from hashlib import sha256
from typing import Any, ClassVar, Final

import msgpack

from consensus.bft.messages import CheckpointVote
from consensus.core import EntryKind, entry_payload, entry_position
from node.protocol import Answer, DigestReport
from node.state.blocks import FIRST, LIMITS, NEEDS
from node.storage.compaction import UNREADABLE
from sim.check.history import Operation
from sim.virtual.base_world import BaseWorld
from sim.virtual.host import Host
from sim.virtual.oracles.bft_catching_up import CatchingUp
from sim.virtual.oracles.bft_chain import Chain
from sim.virtual.oracles.bft_reader import CHECKPOINT, COMMANDS, OPENING, Reader
from sim.virtual.oracles.bft_rejoining import Rejoins
from sim.virtual.oracles.bft_rules import DurableMessages, OneMessagePerRound, VoteRules
from sim.virtual.oracles.oracle import Oracle
from sim.virtual.oracles.standard import CommittedLog, is_strong
from sim.virtual.timeline import MILLION


class BftLog(CommittedLog):
    """Agreement: honest members have the same entry at an index. Validity: every command and every opened session in the log
    carries a client's signature for exactly this content and this cluster. The only exception is the nonce with which a
    member rejoins."""

    name = "bft log"

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._reader = Reader(world.names, world.plan.clients, world.may_lie)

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
        if self._reader.is_nonce(payload):
            return
        for group in msgpack.unpackb(payload, raw=False):
            signature = group[-1]
            said = self.world.signed.get(signature) if type(signature) is bytes else None
            if group[0] == COMMANDS:
                _, session, low, seqs, commands, key, _ = group
                fits = said == (key, session, low, tuple(seqs), tuple(commands))
            elif group[0] == OPENING:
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
    Rejoins,
    CatchingUp,
    Checkpoints,
    Blame,
)
