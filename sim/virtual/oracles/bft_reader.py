"""Reads and verifies blocks, certificates (signed votes of a quorum) and signatures of the BFT log, for the oracles that check
simulated runs.

This module knows the same wire format as the code under test, but uses none of its functions.
"""

import struct
from collections.abc import Sequence
from dataclasses import dataclass
from hashlib import sha256
from typing import Any, Final

import msgpack
from blake3 import blake3

from consensus.core import EntryKind
from node.state.signed_requests import open_statement
from sim.faults.byzantine.committee import CLUSTER, EPOCH, max_byzantine, notary
from sim.virtual.base_world import BaseWorld

_TAG: Final = b"ridethrough/bft/1"
PROPOSAL: Final = 1
VOTE: Final = 2
TIMEOUT: Final = 3
CHECKPOINT: Final = 4
CONSENT: Final = 8
CHANGE: Final = 9
PRESENCE: Final = 10
DEMAND_CONSENT: Final = 11
CHECKPOINT_REQUEST: Final = 12
"""The types of signed statements."""

BATCH_RECORD: Final = 1
BLOCK_RECORD: Final = 2
SAFETY_RECORD: Final = 3
BASE_RECORD: Final = 4
"""The kinds of journal records: a batch of commands, a block, the state that keeps a node from voting twice, and the block up to
which a snapshot covers the log."""
HANDOVER_RECORD: Final = 10
"""The kind of the record with which the next epoch begins."""
_ENDING_VERSION: Final = 4
"""A block of this version has a roster and consents, and then the fields of an ordinary one."""
_ON_DEMAND_VERSION: Final = 5
"""A block of this version has the index of a checkpoint and signatures, and then the fields of an ordinary one."""

COMMANDS: Final = 3
OPENING: Final = 4
"""The kinds of signed client requests in a batch: commands of a session, and the opening of a session."""


class Bad(Exception):
    """The data is invalid. The text says why."""


@dataclass(slots=True, frozen=True)
class SeenBlock:
    """The fields of a block that the oracles need. `justify`: the encoded certificate of its parent. `payload`: a digest for each
    of its log entries with commands. `index`: the log index of its last entry."""

    digest: bytes
    epoch: int
    round: int
    height: int
    author: str
    justify: bytes
    payload: tuple[bytes, ...]
    index: int
    parent: bytes
    parent_round: int
    is_ending: bool
    """Whether this block or an ancestor ends the epoch."""
    successor: bytes
    """The encoded roster of the next committee, if this block ends the epoch."""
    consents: list[Any]
    """For that roster: (member, last index, last height, signature)."""
    is_on_demand: bool
    signatures: list[Any]
    """The consents to blocks on demand, or the requests for a checkpoint: (member, height or index, signature)."""
    ordinary: bytes
    """The encoded block without these five fields."""
    mark: int
    """Not 0 if the last log entry of the block tells all members to compare their states: the kind of that entry."""


def statement(what: int, body: bytes, epoch: int = EPOCH) -> bytes:
    """Returns the bytes that a member of the simulated cluster signs. `what`: the type of the statement, such as `VOTE`."""
    name = CLUSTER.encode()
    return _TAG + struct.pack(">BQ", len(name), epoch) + name + bytes([what]) + body


def batch_digest(kind: int, payload: bytes) -> bytes:
    """Returns the digest by which blocks name a batch."""
    function: Any = blake3 if kind == EntryKind.BLAKE3_BLOCK else sha256
    digest: bytes = function(_TAG + b"/batch" + bytes((kind,)) + payload).digest()
    return digest


def u64(number: int) -> bytes:
    """Returns a number as it is signed."""
    return struct.pack(">Q", number)


class Reader:
    """Reads data of one simulated cluster. Caches blocks and valid certificates by their bytes."""

    def __init__(
        self, members: list[str], clients: int, lie: int | None = None, epoch: int = EPOCH, nodes: Sequence[str] = ()
    ) -> None:
        """`clients`: how many clients have keys. `lie`: how many members may be Byzantine. None: as many as a cluster of this
        size tolerates. `nodes`: all nodes of the run, if not all are members."""
        self.epoch = epoch
        self.members = tuple(members)
        n, r = len(members), max_byzantine(len(members)) if lie is None else lie
        # Two quorums share at least 2q - n members. That must be more than can be Byzantine.
        self.quorum = next(q for q in range(1, n + 1) if 2 * q - n > r)
        self.lie = r
        self._notary = notary(tuple(nodes or members), clients)
        self._blocks: dict[bytes, SeenBlock] = {}
        self._qcs: dict[bytes, tuple[int, bytes]] = {}
        self._tcs: dict[bytes, int] = {}

    def signed(self, who: str, what: int, body: bytes, signature: bytes) -> bool:
        """Returns whether a member has signed a statement."""
        return self._notary.verify(who, statement(what, body, self.epoch), signature)

    def signed_with(self, key: bytes, what: int, body: bytes, signature: bytes) -> bool:
        """Returns whether the owner of a public key has signed a statement."""
        return self._notary.verify_key(key, statement(what, body, self.epoch), signature)

    def vote(self, who: str, round: int, block: bytes, signature: bytes) -> bool:
        """Returns whether a vote carries the member's signature."""
        return self.signed(who, VOTE, u64(round) + block, signature)

    def timeout(self, who: str, round: int, high: int, signature: bytes) -> bool:
        """Returns whether a timeout message, with which a member gives up a round, carries its signature. `high`: the round of
        the highest certificate that the member names."""
        return self.signed(who, TIMEOUT, u64(round) + u64(high), signature)

    def proposal(self, who: str, round: int, block: bytes, signature: bytes) -> bool:
        """Returns whether a proposal carries the member's signature."""
        return self.signed(who, PROPOSAL, u64(round) + block, signature)

    def is_nonce(self, payload: bytes) -> bool:
        """Returns whether a batch is a nonce: it only opens a session, and is signed with a key that was made for that."""
        groups = msgpack.unpackb(payload, raw=False)
        if len(groups) != 1 or groups[0][0] != OPENING or groups[0][1] not in self._notary.nonce_keys:
            return False
        _, key, nonce, signature = groups[0]
        return self._notary.verify_key(key, open_statement(CLUSTER, key, nonce), signature)

    def block(self, data: bytes) -> SeenBlock:
        """Decode a block. Raises Bad."""
        known = self._blocks.get(data)
        if known is None:
            try:
                value: Any = msgpack.unpackb(data, raw=False)
                is_ending, successor, consents, ordinary = value[0] == _ENDING_VERSION, b"", [], data
                if is_ending:
                    successor, consents, value = value[1], value[2], value[3:]
                    ordinary = msgpack.packb(value)
                is_on_demand, signatures = value[0] == _ON_DEMAND_VERSION, []
                if is_on_demand:
                    signatures, value = value[2], value[3:]
                    ordinary = msgpack.packb(value)
                _, epoch, round, height, author, justify, payload, index = value[:8]
                mark = int(value[9])
                parent_round, parent, _ = msgpack.unpackb(justify, raw=False)
            except Exception as error:
                raise Bad(f"not a block: {error}") from None
            digest = sha256(_TAG + b"/block" + data).digest()
            known = self._blocks[data] = SeenBlock(
                digest, epoch, round, height, author, justify, tuple(payload), index, parent, parent_round,
                is_ending, successor, consents, is_on_demand, signatures, ordinary, mark,
            )  # fmt: skip
        return known

    def check_signers(self, rows: list[Any], what: str) -> None:
        """Raise Bad unless the rows begin with the names of a quorum, and of nobody else."""
        names = [row[0] for row in rows]
        if len(dict.fromkeys(names)) != len(names):
            raise Bad(f"it contains two {what} of one member: {names}")
        if any(name not in self.members for name in names):
            raise Bad(f"it contains {what} of nodes that are not members: {names}")
        if len(names) < self.quorum:
            raise Bad(f"it contains {len(names)} {what}, but a quorum is {self.quorum}")

    def qc(self, data: bytes) -> tuple[int, bytes]:
        """Returns (round, digest of the block) of a valid quorum certificate. Raises Bad."""
        known = self._qcs.get(data)
        if known is None:
            try:
                round, block, votes = msgpack.unpackb(data, raw=False)
            except Exception as error:
                raise Bad(f"not a quorum certificate: {error}") from None
            if round > 0:
                self.check_signers(votes, "votes")
                for name, signature in votes:
                    if not self.vote(name, round, block, signature):
                        raise Bad(f"{name} has not signed the vote of round {round}")
            elif votes:
                raise Bad("the certificate of round 0 contains votes; it must be empty")
            known = self._qcs[data] = (round, block)
        return known

    def tc(self, data: bytes) -> int:
        """Returns the round of a valid timeout certificate (the timeout messages of a quorum). Raises Bad."""
        known = self._tcs.get(data)
        if known is None:
            try:
                round, rows, high_qc = msgpack.unpackb(data, raw=False)
            except Exception as error:
                raise Bad(f"not a timeout certificate: {error}") from None
            self.check_signers(rows, "timeouts")
            for name, high, signature in rows:
                if not self.timeout(name, round, high, signature):
                    raise Bad(f"{name} has not signed the timeout of round {round}")
            highest = max(high for _, high, _ in rows)
            if self.qc(high_qc)[0] != highest or highest >= round:
                raise Bad(f"it must carry the certificate of the highest round that its signers name ({highest})")
            known = self._tcs[data] = round
        return known

    def checkpoint(self, data: bytes) -> list[Any]:
        """Returns the fields of a checkpoint (a description of the replicated state) that a quorum has signed. Raises Bad."""
        try:
            body, header, rows = msgpack.unpackb(data, raw=False)
            fields: list[Any] = msgpack.unpackb(body, raw=False)
        except Exception as error:
            raise Bad(f"not a checkpoint certificate: {error}") from None
        self.check_signers(rows, "checkpoints")
        for name, signature in rows:
            if not self.signed(name, CHECKPOINT, sha256(body).digest(), signature):
                raise Bad(f"{name} has not signed the checkpoint")
        block = self.block(header)
        if (block.height, block.round, block.digest, block.index) != tuple(fields[:4]):
            raise Bad("its header is not the block that the checkpoint names")
        return fields


def reader_of(world: BaseWorld, epoch: int = EPOCH) -> Reader:
    """Returns a new reader for an epoch of a run."""
    if world.lineage is None:
        return Reader(world.names, world.plan.clients, world.may_lie)
    roster = world.lineage.rosters[epoch - EPOCH]
    return Reader(list(roster.names), world.plan.clients, roster.lie, epoch, world.names)
