"""The state that a BFT member with a user's machine saves when it shuts down, so that its next start applies no command again.

A Raft node takes an ordinary snapshot for this. A BFT member can have those only at checkpoints, where a quorum signs them. So it
writes a file of its own, which neither its core nor its peers know."""

from collections.abc import Sequence
from hashlib import sha256
from typing import Final

import msgpack

from node.disk import Append, Create, Disk, Op, Remove, Rename, Sync, SyncDirectory
from node.state.state import StateCopy

FILE: Final = "state-at-stop"
VERSION: Final = 1
_PARTIAL: Final = f"{FILE}.partial"
_HASH_BYTES: Final = 32


def write_ops(state: StateCopy) -> Sequence[Op]:
    """Return the operations that replace the file. Its content is a hash, and then the msgpack array [version, index, chunks]."""
    body = msgpack.packb([VERSION, state.index, list(state.chunks())])
    data = sha256(body).digest() + body
    return [Remove(_PARTIAL), Create(_PARTIAL), Append(_PARTIAL, data), Sync(_PARTIAL), Rename(_PARTIAL, FILE), SyncDirectory()]


def remove_ops(disk: Disk) -> list[Op]:
    """Return the operations that remove the file, and what an interrupted write has left."""
    found: list[Op] = [Remove(name) for name in disk.names() if name in (FILE, _PARTIAL)]
    return [*found, SyncDirectory()] if found else []


def read(disk: Disk) -> tuple[int, list[bytes]] | None:
    """Return (index of the last applied entry, chunks of the state). None if the file is missing, damaged, or of a later release:
    the log still has everything. Raises DiskError."""
    if FILE not in disk.names():
        return None
    data = disk.read(FILE)
    body = data[_HASH_BYTES:]
    if sha256(body).digest() != data[:_HASH_BYTES]:
        return None
    version, *fields = msgpack.unpackb(body)
    if version != VERSION:
        return None
    index, chunks = fields
    return index, chunks
