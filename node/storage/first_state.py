"""The state with which a recovered BFT cluster begins, before entry 1 of its log.

No quorum of the new cluster has signed this state, so no member may take it from a peer. Each operator computes it from the
backup, and it lies beside the node's configuration, which names its hash. It is not in the data folder, because a member that has
lost its disk needs it again."""

from collections.abc import Sequence
from hashlib import sha256
from pathlib import Path
from typing import Final

import msgpack

FILE: Final = "first-state.snap"


def encode(chunks: Sequence[bytes]) -> bytes:
    """Return the contents of the file. `chunks`: a snapshot of the state, which has its own format number."""
    packed: bytes = msgpack.packb(list(chunks))
    return packed


def root_of(data: bytes) -> str:
    """Return the hash that identifies the file with these contents, in hexadecimal."""
    return sha256(data).hexdigest()


def decode(data: bytes, root: str) -> list[bytes]:
    """Return the chunks of the snapshot. Raises ValueError unless the data has the hash `root`."""
    if root_of(data) != root:
        raise ValueError(f"{FILE} does not have the hash that first_state.root names")
    chunks: list[bytes] = msgpack.unpackb(data)
    return chunks


def read(folder: Path, root: str) -> list[bytes]:
    """Like `decode`, for the file in `folder`. Raises ValueError, also if it cannot be read."""
    try:
        return decode((folder / FILE).read_bytes(), root)
    except OSError as error:
        raise ValueError(f"{FILE} cannot be read: {error.strerror or error}") from None
