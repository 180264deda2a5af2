"""The two hash functions for client commands. Without special instructions, SHA-256 takes ten times as long as BLAKE3.

Everything that is hashed says which of the two applies to it: a log entry by its kind, a client's signature by its length. So a
log can be read without knowing the settings of its cluster, and may contain both. All other hashes are SHA-256."""

from hashlib import sha256
from typing import Final

from blake3 import blake3

from consensus.core import EntryKind

SHA256: Final = "sha256"
BLAKE3: Final = "blake3"
BLOCK_KINDS: Final = {SHA256: int(EntryKind.BLOCK), BLAKE3: int(EntryKind.BLAKE3_BLOCK)}
"""Name of a hash function -> kind of the entries with client commands that are hashed with it."""

_BLOCK: Final = int(EntryKind.BLOCK)
_BLAKE3_BLOCK: Final = int(EntryKind.BLAKE3_BLOCK)


def has_commands(kind: int) -> bool:
    """Whether entries of this kind contain client commands."""
    return kind in (_BLOCK, _BLAKE3_BLOCK)


def hash_of(kind: int, head: bytes, content: bytes) -> bytes:
    """Return the 32-byte hash of `head + content`, with the function for entries of this kind."""
    if kind == _BLAKE3_BLOCK:
        # BLAKE3 hashes 16 KiB in parallel only if they are aligned. After a separate `update(head)`, the first ones would not be.
        return blake3(head + content).digest()
    hashed = sha256(head)
    hashed.update(content)
    return hashed.digest()
