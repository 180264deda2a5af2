"""Encodes and decodes snapshots of the key-value store.

This module is never compiled (`sim.native`). Snapshots are encoded in a thread beside the node's main loop, and a loop in
compiled code would keep Python's global lock until it ends."""

from collections.abc import Sequence
from typing import Final
from zlib import crc32

import msgpack

from node.formats import NewerFormat, check_version

FORMAT: Final = 1
"""Version of the snapshot. In version 1, every chunk is an array of rows, and the number is not written: replicas of different
releases must make the same bytes of the same state. The first chunk of any later version is a map with the key `format`."""
CHUNK_BYTES: Final = 1 << 20
"""Maximum bytes of a snapshot chunk."""
_ROOM_BYTES: Final = CHUNK_BYTES - 4096
"""Maximum bytes of the rows in a chunk."""
_ROW_BYTES: Final = 16
"""Bytes that a row needs at most in addition to its key and value."""
_PART_BYTES: Final = CHUNK_BYTES // 2
"""Maximum bytes of a value in one row."""


def to_chunks(values: dict[bytes, bytes]) -> list[bytes]:
    """Return a snapshot of these keys and values."""
    # Sort many short lists: sorting one long list would block all other threads.
    count = len(values) // 256 + 1
    buckets: list[list[bytes]] = [[] for _ in range(count)]
    for key in values:
        buckets[crc32(key) % count].append(key)
    pack = msgpack.Packer(use_bin_type=True).pack  # a new one: two threads must not share it
    chunks: list[bytes] = []
    rows: list[tuple[bytes, bytes]] = []
    size = 0
    for keys in buckets:
        keys.sort()
        found = [*map(values.__getitem__, keys)]
        total = sum(map(len, keys)) + sum(map(len, found)) + _ROW_BYTES * len(keys)
        if total <= _PART_BYTES and size + total <= _ROOM_BYTES:  # usually all rows of a bucket fit, and can be added at once
            rows += zip(keys, found, strict=True)
            size += total
            continue
        for key in keys:
            value = values[key]
            # Long values are split, so that no chunk exceeds its limit. A further row [key, part] continues the value of the key.
            for start in range(0, max(len(value), 1), _PART_BYTES):
                part = value[start : start + _PART_BYTES]
                if size + len(key) + len(part) > _ROOM_BYTES:
                    chunks.append(pack(rows))
                    rows, size = [], 0
                rows.append((key, part))
                size += len(key) + len(part) + _ROW_BYTES
    chunks.append(pack(rows))
    return chunks


def from_chunks(chunks: Sequence[bytes]) -> dict[bytes, bytes]:
    """Return the keys and values of a snapshot. Raises ValueError if it is malformed or of a later version."""
    values: dict[bytes, bytes] = {}
    try:
        for chunk in chunks:
            rows = msgpack.unpackb(chunk, raw=False)
            if type(rows) is dict:
                check_version("the key-value snapshot", rows.get("format"), FORMAT)
            for key, part in rows:
                if type(key) is not bytes or type(part) is not bytes:
                    raise ValueError("a row is [key, part of the value]")
                values[key] = values.get(key, b"") + part
    except NewerFormat:
        raise
    except Exception as error:
        raise ValueError(f"not a snapshot of a key-value machine: {error}") from None
    return values
