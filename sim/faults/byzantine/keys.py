"""Keys and signatures for simulated runs: keyed hashes instead of public-key signatures, about a hundred times cheaper.

Only the `Notary` knows all secrets, and it verifies signatures for every node. A party that has only its own `Signer` cannot
forge the signature of another.
"""

from hashlib import blake2b
from typing import Final

from consensus.core import NodeId

SIGNATURE_SIZE: Final = 64
KEY_SIZE: Final = 32


class Signer:
    """The key of one party. `public`: the 32-byte public key."""

    __slots__ = ("_secret", "public")

    def __init__(self, secret: bytes) -> None:
        self._secret = secret
        self.public = _public(secret)

    def sign(self, data: bytes) -> bytes:
        """Returns a signature of 64 bytes."""
        return _signature(self._secret, data)


class VirtualKeyring:
    """Signs as one member and verifies the signatures of all members. This is the `Keyring` (`consensus.bft.signing`) that the
    member's core, its protocol state machine, needs."""

    __slots__ = ("_notary", "_signer", "node")

    def __init__(self, notary: Notary, node: NodeId) -> None:
        self._notary = notary
        self.node = node
        self._signer = notary.signer(node)

    def sign(self, data: bytes) -> bytes:
        return self._signer.sign(data)

    def verify(self, node: NodeId, data: bytes, signature: bytes) -> bool:
        """Whether `signature` is the signature of `data` by the member `node`."""
        return self._notary.verify(node, data, signature)


class Notary:
    """Holds all keys of a run. `names`: the members (the nodes). `secret`: determines all keys. Members are verified by name,
    clients by public key."""

    def __init__(self, names: tuple[str, ...], secret: bytes = b"virtual") -> None:
        self._seed = secret
        self._members = {name: self._secret_of("member", name) for name in names}
        self._by_public = {_public(secret): secret for secret in self._members.values()}
        """Public key of a member or a client -> its secret."""
        self.nonce_keys: set[bytes] = set()
        """The public keys of `nonce_signer`."""
        self._blanks: dict[tuple[NodeId, bytes], bytes | None] = {}
        """(member, one of its blank signatures) -> the data that it is valid for, or None while that is open."""

    def _secret_of(self, role: str, name: str) -> bytes:
        return blake2b(f"{role}/{name}".encode(), key=self._seed, digest_size=32).digest()

    def signer(self, node: NodeId) -> Signer:
        """Returns a member's signer. Raises KeyError if the node is no member."""
        return Signer(self._members[node])

    def keyring(self, node: NodeId) -> VirtualKeyring:
        """Returns the keyring with which a member's core signs and verifies. Raises KeyError if the node is no member."""
        return VirtualKeyring(self, node)

    def client(self, name: str) -> Signer:
        """Returns a client's signer and registers its public key, so that `verify_key` accepts its signatures."""
        secret = self._secret_of("client", name)
        signer = Signer(secret)
        self._by_public[signer.public] = secret
        return signer

    def nonce_signer(self, entropy: bytes) -> Signer:
        """Like `client`, for the key with which a member signs one nonce (`consensus.bft.storage.rejoining`)."""
        signer = self.client(f"nonce/{entropy.hex()}")
        self.nonce_keys.add(signer.public)
        return signer

    def blank_signature(self, node: NodeId, number: int) -> bytes:
        """Returns a signature of a Byzantine member that is valid for the first data with which somebody verifies it, and for no
        other. A real attacker knows the protocol, so it could work out these data and sign them. This gives a forger the same
        power without that knowledge. Runs share a notary, and each counts `number` from 1, so this also makes the signature of an
        earlier run blank again."""
        signature = _signature(self._secret_of("blank", node), b"%d" % number)
        self._blanks[node, signature] = None
        return signature

    def verify(self, node: NodeId, data: bytes, signature: bytes) -> bool:
        """Whether `signature` is this member's signature of `data`."""
        secret = self._members.get(node)
        if secret is not None and _signature(secret, data) == signature:
            return True
        if (node, signature) not in self._blanks:
            return False
        if self._blanks[node, signature] is None:
            self._blanks[node, signature] = data
        return self._blanks[node, signature] == data

    def verify_key(self, key: bytes, data: bytes, signature: bytes) -> bool:
        """Whether `signature` is the signature of `data` by the owner of this public key."""
        secret = self._by_public.get(key)
        return secret is not None and _signature(secret, data) == signature


def _signature(secret: bytes, data: bytes) -> bytes:
    return blake2b(data, key=secret, digest_size=SIGNATURE_SIZE).digest()


def _public(secret: bytes) -> bytes:
    return blake2b(b"public", key=secret, digest_size=KEY_SIZE).digest()
