"""Oracles for the BFT log. They read the messages of all members, and the journal records of honest ones.

The log is a chain of blocks. In each round, one member leads and proposes a block, and all members vote.

An invalid message of a Byzantine member is no violation. But its valid votes, blocks and certificates count, because honest
members may build on them.
"""

from hashlib import sha256
from typing import Any, ClassVar, Final

import msgpack

from consensus.bft.messages import CheckpointVote
from consensus.core import EntryKind
from node.protocol import DigestReport
from sim.virtual.base_world import BaseWorld
from sim.virtual.hosts.host import Host
from sim.virtual.oracles.bft_catching_up import CatchingUp
from sim.virtual.oracles.bft_chain import Chain
from sim.virtual.oracles.bft_demand import OnDemand
from sim.virtual.oracles.bft_reader import CHECKPOINT, Reader, reader_of
from sim.virtual.oracles.bft_reads import ReadQuorums
from sim.virtual.oracles.bft_rejoining import Rejoins
from sim.virtual.oracles.bft_rules import DurableMessages, OneMessagePerRound, VoteRules
from sim.virtual.oracles.bft_slow_members import SlowMembers
from sim.virtual.oracles.byzantine import SignedLog, TrueAges
from sim.virtual.oracles.oracle import Oracle

_OF_OTHER_EPOCHS: Final = ("a proposal of another epoch", "invalid certificate")
"""Why a node may reject the message of an honest member that is in another epoch. The answer to a read barrier names no
epoch, so its certificate only looks invalid."""


class BftLog(SignedLog):
    """Agreement and validity, for a log whose own entries are digest entries and checkpoints."""

    name = "bft log"

    def own_kinds(self) -> tuple[EntryKind, ...]:
        return EntryKind.DIGEST, EntryKind.CHECKPOINT


class Checkpoints(Oracle):
    """At a checkpoint, which is a log entry, all members compare their states, take a snapshot and sign the state. All honest
    members sign the same state. They take snapshots only at entries where states are compared, because a quorum can confirm only
    such snapshots."""

    name = "checkpoints"
    listens: ClassVar[tuple[type, ...]] = (CheckpointVote, DigestReport)

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._readers: dict[int, Reader] = {}
        self._said: dict[tuple[int, str], tuple[list[Any], str]] = {}
        """(index of a checkpoint, state or snapshot) -> (what was signed there, first member that signed it)."""
        self._marks: dict[int, None] = {}
        """Indexes at which members have exchanged digests (hashes) of their states."""

    def event(self, host: Host, name: str, fields: dict[str, Any]) -> None:
        if name == "snapshot" and not host.lied and fields["index"] not in self._marks:
            self.violated(
                f"{host.name} takes a snapshot at index {fields['index']}, where the log does not ask for one", host.name
            )
        elif name == "bad_snapshot" and not host.lied and not fields["unreadable"]:
            # A quorum has signed the hash of its manifest, which contains the hashes of all its parts.
            self.violated(f"{host.name} has fetched a snapshot that cannot be restored: {fields['reason']}", host.name)

    def said(self, host: Host, dest: str, message: Any) -> None:
        if type(message) is DigestReport:
            self._marks[message.index] = None
            return
        if host.name in self.world.damage.harmed:
            return
        body = message.checkpoint
        if message.epoch not in self._readers:
            self._readers[message.epoch] = reader_of(self.world, message.epoch)
        if not self._readers[message.epoch].signed(host.name, CHECKPOINT, sha256(body).digest(), message.signature):
            self.violated(f"{host.name} sends a checkpoint with an invalid signature", host.name)
        *state, root, size = msgpack.unpackb(body, raw=False)
        index, lineage = state[3], self.world.lineage
        self._require_same(host.name, index, "state", state)
        if lineage is None or (host.name, index) not in lineage.odd_snapshots:
            self._require_same(host.name, index, "snapshot", [root, size])

    def _require_same(self, name: str, index: int, what: str, fields: list[Any]) -> None:
        known, other = self._said.setdefault((index, what), (fields, name))
        if known != fields:
            self.violated(f"{name} signs another {what} at index {index} than {other}", name, other)


class Blame(Oracle):
    """Evidence of equivocation (two contradictory signed messages) names only Byzantine members. In a run without Byzantine
    members, no member rejects a message. Only a member whose disk was replaced reports that."""

    name = "blame"

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._calls = 0

    def event(self, host: Host, name: str, fields: dict[str, Any]) -> None:
        if name == "rolled_back" and host.name not in self.world.damage.restored:
            self.violated(f"{host.name} reports that it runs on an older copy of its disk, but it does not", host.name)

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
        rejected = facts.get("rejected", {})
        if self.world.lineage is not None and self.world.lineage.handovers:
            rejected = {reason: count for reason, count in rejected.items() if reason not in _OF_OTHER_EPOCHS}
        if not self.world.byzantine and rejected:
            self.violated(f"{host.name} rejects messages of honest members: {rejected}", host.name)


BFT_ORACLES: Final[tuple[type[Oracle], ...]] = (
    BftLog,
    OneMessagePerRound,
    DurableMessages,
    VoteRules,
    OnDemand,
    TrueAges,
    ReadQuorums,
    Chain,
    Rejoins,
    CatchingUp,
    SlowMembers,
    Checkpoints,
    Blame,
)
