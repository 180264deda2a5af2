"""A roster describes the committee of one epoch in full: who the members are, their keys, and where they can be reached. It is
what members consent to when the committee changes, and what members and clients keep of it (`lineage`)."""

from collections.abc import Callable
from dataclasses import dataclass
from hashlib import sha256
from typing import Any, Final

from consensus.bft.committee import MAX_MEMBERS, Committee, CommitteeError
from consensus.bft.signing import Keyring
from consensus.core import NodeId
from consensus.wire import MAX_INT, pack, unpack_arrays

MAX_ENCODED_BYTES: Final = 40 << 10
"""Longest roster. It must fit into a block, beside the consents of all members."""
_KEY_BYTES: Final = 32
_LONGEST_NAME: Final = 255

Verify = Callable[[bytes, bytes, bytes], bool]
"""(public key, data, signature) -> whether the signature is valid."""


@dataclass(slots=True, frozen=True)
class RosterMember:
    """A member and its public key. The roster of the first epoch has no more than that, because each node's configuration has
    addresses of its own."""

    name: NodeId
    key: bytes
    domain: str = ""
    address: str = ""
    """As `host:port`."""
    authority: str = ""
    """In a cluster of several operators: the certificate of this member's authority, in PEM form."""


@dataclass(slots=True, frozen=True)
class Roster:
    """`stop` and `lie` are those of `Committee`. Raises CommitteeError if the members do not make a valid committee."""

    epoch: int
    members: tuple[RosterMember, ...]
    stop: int
    lie: int

    def __post_init__(self) -> None:
        self.committee("")
        keys = [member.key for member in self.members]
        if any(len(key) != _KEY_BYTES for key in keys) or len(set(keys)) != len(keys):
            raise CommitteeError(f"each member needs a public key of its own, of {_KEY_BYTES} bytes")
        size_bytes = len(self.encode())
        if size_bytes > MAX_ENCODED_BYTES:
            raise CommitteeError(f"the description of the members has {size_bytes} bytes; the limit is {MAX_ENCODED_BYTES}")

    @property
    def names(self) -> tuple[NodeId, ...]:
        return tuple([member.name for member in self.members])

    @property
    def quorum(self) -> int:
        return self.committee("").quorum

    def member(self, name: NodeId) -> RosterMember | None:
        """Return the member of this name, or None."""
        return next((member for member in self.members if member.name == name), None)

    def committee(self, cluster: str, start_index: int = 0, origin: bytes = b"") -> Committee:
        """Return the committee. Its leaders follow the power domains if every member names one."""
        domains = tuple([member.domain for member in self.members])
        return Committee(
            cluster, self.epoch, self.names, self.stop, self.lie, domains if all(domains) else (), start_index, origin
        )

    def encode(self) -> bytes:
        """Return the roster as bytes."""
        rows = [(one.name, one.key, one.domain, one.address, one.authority) for one in self.members]
        return pack((self.epoch, rows, self.stop, self.lie))

    def digest(self) -> bytes:
        """Return a 32-byte hash of all fields."""
        return sha256(self.encode()).digest()


def decode_roster(data: bytes) -> Roster:
    """Decode the bytes of `Roster.encode`. Raises CommitteeError if they are malformed, or describe no valid committee."""
    if len(data) > MAX_ENCODED_BYTES:
        raise CommitteeError(f"a roster of {len(data)} bytes; at most {MAX_ENCODED_BYTES} are allowed")
    try:
        epoch, rows, stop, lie = unpack_arrays(data, MAX_MEMBERS + 2)
        members = tuple([_decode_member(row) for row in rows])
    except Exception as error:
        raise CommitteeError(f"malformed roster: {type(error).__name__}") from None
    if any(type(number) is not int or not 0 <= number <= MAX_INT for number in (epoch, stop, lie)):
        raise CommitteeError("a number of a roster has the wrong type or is out of range")
    return Roster(epoch, members, stop, lie)


def _decode_member(row: Any) -> RosterMember:
    name, key, domain, address, authority = row
    if type(key) is not bytes or any(type(text) is not str for text in (name, domain, address, authority)):
        raise TypeError
    if not 0 < len(name.encode()) <= _LONGEST_NAME:
        raise ValueError
    return RosterMember(name, key, domain, address, authority)


class RosterKeyring:
    """Verifies the signatures of a roster's members, and signs with `own`. Without `own`, it can only verify."""

    def __init__(self, roster: Roster, verify: Verify, own: Keyring | None = None) -> None:
        self._keys = {member.name: member.key for member in roster.members}
        self._verify = verify
        self._own = own

    def sign(self, data: bytes) -> bytes:
        """See `Keyring.sign`."""
        assert self._own is not None
        return self._own.sign(data)

    def verify(self, node: NodeId, data: bytes, signature: bytes) -> bool:
        """See `Keyring.verify`."""
        key = self._keys.get(node)
        return key is not None and self._verify(key, data, signature)
