"""Ed25519 keys. The members of a BFT cluster sign their messages with them, and its clients sign their requests.

TLS authenticates only the two ends of a connection. A signature also authenticates a message that a third node forwards. The TLS
certificates use P-256 keys. Signatures use Ed25519, because these are always 64 bytes long and deterministic: signing the same
data twice gives the same bytes.

All nodes must verify with the same library. Libraries agree on every signature of an honest signer, but not on all that an
attacker can construct. With different libraries, nodes could disagree on whether a request is valid.
"""

from collections.abc import Mapping
from functools import cache
from pathlib import Path
from types import ModuleType
from typing import Final

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
lazy import nacl.bindings
lazy from nacl.exceptions import BadSignatureError

from consensus.core import NodeId
from node.io.durable_file import write_new
from node.io.file_lookup import with_advice
from node.io.security.names import PUBLIC_BYTES

"""Length of a public key."""
SIGNATURE_BYTES: Final = 64


class SigningKeyError(Exception):
    """A signing key cannot be written or read. The text names the file and the reason."""


@cache
def _sodium() -> ModuleType:
    """Returns libsodium, which signs and verifies in half the time that OpenSSL needs. It is loaded when first used, because Raft
    nodes start faster without it."""
    return nacl.bindings


def _bad_signature() -> type[Exception]:
    return BadSignatureError


class SigningKey:
    """A private key, and its public key as 32 bytes."""

    __slots__ = ("_pair", "_private", "public")

    def __init__(self, private: Ed25519PrivateKey | None = None) -> None:
        """Without `private`, a new key is generated."""
        self._private = private or Ed25519PrivateKey.generate()
        self.public: bytes = self._private.public_key().public_bytes_raw()
        self._pair = self._private.private_bytes_raw() + self.public  # the form in which libsodium takes a private key

    def sign(self, data: bytes) -> bytes:
        """Returns the signature of `data`, 64 bytes."""
        signed: bytes = _sodium().crypto_sign(data, self._pair)
        return signed[:SIGNATURE_BYTES]

    def save(self, path: Path) -> None:
        """Write a PEM file that only its owner can read. Raises SigningKeyError if the file exists or cannot be written."""
        text = self._private.private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
        try:
            # An existing key is never replaced. The other members know only its public key, and would reject messages signed
            # with another one.
            write_new(path, text, 0o600)
        except FileExistsError:
            raise SigningKeyError(f"{path} exists already and is not overwritten; remove it first") from None
        except OSError as error:
            raise SigningKeyError(f"cannot write {path}: {(error.strerror or str(error)).lower()}") from None


def load_key(path: Path) -> SigningKey:
    """Read a private key from a PEM file. Raises SigningKeyError if that fails, or if it is not an unencrypted Ed25519 key."""
    try:
        data = path.read_bytes()
    except OSError as error:
        raise SigningKeyError(with_advice(f"{path}: {(error.strerror or str(error)).lower()}", error)) from None
    try:
        key = serialization.load_pem_private_key(data, None)
    except ValueError, TypeError:
        raise SigningKeyError(f"{path}: not an unencrypted private key in PEM form") from None
    if not isinstance(key, Ed25519PrivateKey):
        raise SigningKeyError(f"{path}: not an Ed25519 key")
    return SigningKey(key)


def verify(key: bytes, data: bytes, signature: bytes) -> bool:
    """Whether `signature` is a valid signature of `data` for the public key `key`. Returns False for malformed keys and
    signatures."""
    if len(key) != PUBLIC_BYTES or len(signature) != SIGNATURE_BYTES:
        return False
    try:
        _sodium().crypto_sign_open(signature + data, key)
    except _bad_signature():
        return False
    return True


class MemberKeyring:
    """Signs with this node's key, and verifies signatures of the members. Implements `consensus.bft.signing.Keyring`."""

    def __init__(self, key: SigningKey, members: Mapping[NodeId, bytes]) -> None:
        """`members`: the public key of every member. Raises ValueError if one is malformed."""
        self._key = key
        for name, public in members.items():
            if len(public) != PUBLIC_BYTES:
                raise ValueError(f"the public key of {name} has {len(public)} bytes, not {PUBLIC_BYTES}")
        self._publics = dict(members)

    def sign(self, data: bytes) -> bytes:
        """Returns this node's signature of `data`."""
        return self._key.sign(data)

    def verify(self, node: NodeId, data: bytes, signature: bytes) -> bool:
        """Whether `signature` is the signature of `data` by the member `node`. Returns False if there is no such member."""
        public = self._publics.get(node)
        return public is not None and verify(public, data, signature)
