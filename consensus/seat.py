"""What a protocol gets if it declares that it tolerates Byzantine members: its place in a committee.

The committee says who the members are and how many make a quorum. The seat adds the member's key, the public keys of the others,
and the check that a payload was signed by clients. Real nodes use Ed25519, and the simulator uses a much cheaper substitute.
"""

from collections.abc import Callable, Hashable
from typing import Final

from consensus.bft.committee import Committee
from consensus.bft.signing import CachingKeyring, Keyring
from consensus.bft.timing import MAX_PAYLOAD_BYTES
from consensus.core import CoreView, NodeId

DOMAIN: Final = b"ridethrough/seat/1"
LONGEST_CACHED_BYTES: Final = 4096
"""Signatures of longer statements are not remembered. The cache keeps thousands of statements, and a liar may choose them."""

type PayloadCheck = Callable[[int, bytes], str | None]
"""(kind of an entry, its payload) -> what is wrong with them, or None."""
OnSign = Callable[[Hashable, bytes, bytes], None]
"""Is told (slot, statement, signature) whenever a member signs."""


class ForkError(ValueError):
    """A core raises this if it finds that two conflicting blocks are final. The simulator reports it as a violation of agreement,
    not as a crash. A real node stops, as after any other exception of its core."""


def accept_any(kind: int, payload: bytes) -> None:
    """The `PayloadCheck` of cores that run without clients."""


class Seat:
    """One member's place in the committee. `node` is its name, and `peers` are the other members. Of the `committee`, a protocol
    usually needs `members`, `quorum` (2f + 1) and `honest` (f + 1)."""

    def __init__(
        self, node: NodeId, committee: Committee, keyring: Keyring, check: PayloadCheck = accept_any,
        on_sign: OnSign | None = None,
    ) -> None:  # fmt: skip
        self.node = node
        self.committee = committee
        self.peers = tuple(member for member in committee.members if member != node)
        self._check = check
        self.keyring = keyring
        """The bare keys, for a protocol whose signed bytes have a fixed format and name the cluster themselves."""
        self._caching = CachingKeyring(keyring, node)
        self.on_sign = on_sign
        cluster = committee.cluster.encode()
        self._prefix = b"%s %d %d %s " % (DOMAIN, committee.epoch, len(cluster), cluster)

    def check(self, kind: int, payload: bytes) -> str | None:
        """Return None if a member may vote for this payload, and otherwise what is wrong with it. Clients must have signed it,
        and it may have at most 4 MiB + 4 KiB. Do not check again what is stored, or what a quorum has voted for: a stored
        block may be older than this limit."""
        if len(payload) > MAX_PAYLOAD_BYTES:
            return f"a payload of {len(payload)} bytes; the limit is {MAX_PAYLOAD_BYTES}"
        return self._check(kind, payload)

    def sign(self, slot: Hashable, statement: bytes) -> bytes:
        """Return this member's signature of `statement`, which is valid only in this cluster.

        `slot` names the decision that the signature belongs to, such as `(round, "vote")`. A correct member never sends
        signatures of two different statements for one slot, not even after a restart, and the simulator checks that. The slot
        itself is not signed, so the statement must contain all that the signature is meant to cover."""
        if type(statement) is not bytes:
            raise TypeError(f"a statement must be bytes, not {type(statement).__name__}; call sign(slot, statement)")
        hash(slot)  # a list as a slot would otherwise fail only in the simulator, far from this call
        signature = self._keyring_for(statement).sign(self._prefix + statement)
        if self.on_sign is not None:
            self.on_sign(slot, statement, signature)
        return signature

    def verify(self, member: NodeId, statement: bytes, signature: bytes) -> bool:
        """Return whether `member` has signed `statement`. False for a name that is no member, and for a malformed signature.
        Recent results for short statements are remembered, so it costs little to verify a signature again."""
        return self._keyring_for(statement).verify(member, self._prefix + statement, signature)

    def _keyring_for(self, statement: bytes) -> Keyring:
        return self._caching if len(statement) <= LONGEST_CACHED_BYTES else self.keyring

    def view(self, *, round: int, leader: NodeId | None, commit_index: int) -> CoreView:
        """Return what `Core.observe` must return. `round`: the current round, view or epoch. `leader`: who leads it.
        `commit_index`: the index of the last entry that is final."""
        # Clients cannot trust a leader to pass their requests on, so to them every member is one that accepts requests.
        return CoreView(
            self.node, "replica", round, voted_for=None, leader=self.node, commit_index=commit_index, durable_index=commit_index,
            first_index=1, last_index=commit_index, members=self.committee.members, match_index={}, storage_stalled=False,
            facts={"round": round, "leader": leader},
        )  # fmt: skip
