"""The statements that members sign, and the interface to the signing keys.

The signed bytes contain a tag of this program (`DOMAIN`), the cluster, the epoch (the number of the committee) and the type of
the statement. So no signature is valid in another cluster, in another epoch, or for another type. Other projects have had such
bugs: in raijin (#17), two types of statement had the same signed bytes; in commonware (#4038), signed acknowledgements did not
contain their epoch.
"""

import struct
from collections import OrderedDict
from enum import IntEnum
from hashlib import sha256
from typing import Final, Protocol

from consensus.bft.committee import Committee
from consensus.core import NodeId

DOMAIN: Final = b"ridethrough/bft/1"
MAX_SIGNATURES: Final = 1 << 13
"""Number of signatures that are cached."""
_HEAD: Final = struct.Struct(">BQ")  # length of the cluster's name, epoch
_U64: Final = struct.Struct(">Q")


class Keyring(Protocol):
    """Signs as this node and verifies the signatures of all members. It is passed to the core, which has no keys itself."""

    def sign(self, data: bytes) -> bytes:
        """Return this node's signature of `data`."""

    def verify(self, node: NodeId, data: bytes, signature: bytes) -> bool:
        """Whether `signature` is `node`'s signature of `data`. False for an unknown node and for malformed signatures."""


class CachingKeyring:
    """A keyring that caches the latest valid signatures, so that they are not verified again."""

    __slots__ = ("_inner", "_known", "_node", "failures")

    def __init__(self, inner: Keyring, node: NodeId) -> None:
        """`node`: the member as which `inner` signs."""
        self._inner = inner
        self._node = node
        self._known: OrderedDict[tuple[NodeId, bytes, bytes], None] = OrderedDict()
        self.failures = 0
        """Number of invalid signatures so far."""

    def sign(self, data: bytes) -> bytes:
        """See `Keyring.sign`. The signature is cached, because it will come back in certificates."""
        signature = self._inner.sign(data)
        self._remember((self._node, data, signature))
        return signature

    def verify(self, node: NodeId, data: bytes, signature: bytes) -> bool:
        """See `Keyring.verify`. Only valid signatures are cached, so that invalid ones cannot displace them."""
        key = (node, data, signature)
        if key in self._known:
            return True
        if not self._inner.verify(node, data, signature):
            self.failures += 1
            return False
        self._remember(key)
        return True

    def _remember(self, key: tuple[NodeId, bytes, bytes]) -> None:
        if len(self._known) >= MAX_SIGNATURES:
            self._known.popitem(last=False)
        self._known[key] = None


class Statement(IntEnum):
    """Types of signed statements."""

    PROPOSAL = 1
    VOTE = 2
    TIMEOUT = 3
    CHECKPOINT = 4
    CONSENT = 8
    CHANGE = 9
    PRESENCE = 10
    DEMAND_CONSENT = 11
    CHECKPOINT_REQUEST = 12


def _statement(committee: Committee, what: Statement, body: bytes) -> bytes:
    cluster = committee.cluster.encode()
    return b"".join((DOMAIN, _HEAD.pack(len(cluster), committee.epoch), cluster, bytes((what,)), body))


def proposal_statement(committee: Committee, round: int, block: bytes) -> bytes:
    """Return what a leader signs to propose the block with digest `block`. The digest covers all fields of the block."""
    return _statement(committee, Statement.PROPOSAL, _U64.pack(round) + block)


def vote_statement(committee: Committee, round: int, block: bytes) -> bytes:
    """Return what a member signs to vote. The member thereby asserts that it has stored the block with that digest and its
    batches, and that it votes for no other block in this round."""
    return _statement(committee, Statement.VOTE, _U64.pack(round) + block)


def timeout_statement(committee: Committee, round: int, high_round: int) -> bytes:
    """Return what a member signs to give up `round`, because its leader takes too long. The member thereby asserts that it will
    not vote in any round up to this one. It also states the round of the highest certificate (votes of a quorum for a block) that
    it knows, `high_round`."""
    return _statement(committee, Statement.TIMEOUT, _U64.pack(round) + _U64.pack(high_round))


def checkpoint_statement(committee: Committee, body: bytes) -> bytes:
    """Return what a member signs after it has applied the log up to a checkpoint, an entry at which all members compare their
    states. `body` describes the member's state there (`Checkpoint.body`)."""
    return _statement(committee, Statement.CHECKPOINT, sha256(body).digest())


def consent_statement(committee: Committee, domains: tuple[int, ...]) -> bytes:
    """Return what a member signs to agree that leaders follow these power domains (`Committee.domain_numbers`), or
    with `switch.TO_PROBATION` in their place, to agree to probation."""
    return _statement(committee, Statement.CONSENT, bytes(domains))


def change_statement(committee: Committee, roster: bytes, last_index: int, last_height: int) -> bytes:
    """Return what a member signs to agree that the roster with digest `roster` follows this committee (`lineage`). The consent
    counts only in a block with at most this log index and this height."""
    return _statement(committee, Statement.CHANGE, _U64.pack(last_index) + _U64.pack(last_height) + roster)


def presence_statement(committee: Committee, roster: bytes) -> bytes:
    """Return what a member of the roster with digest `roster` signs to prove its key (`change`). It promises nothing."""
    return _statement(committee, Statement.PRESENCE, roster)


def demand_consent_statement(committee: Committee, last_height: int) -> bytes:
    """Return what a member signs to agree that a block of at most this height switches to blocks on demand (`demand`)."""
    return _statement(committee, Statement.DEMAND_CONSENT, _U64.pack(last_height))


def checkpoint_request_statement(committee: Committee, index: int) -> bytes:
    """Return what a member signs to ask for a checkpoint after the log entry at `index` (`demand`). It promises nothing."""
    return _statement(committee, Statement.CHECKPOINT_REQUEST, _U64.pack(index))
