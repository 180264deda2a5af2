"""Remembers the latest deletions by the rules 3, so that rankings leave these ids out even if they are named as candidates.

A small site deletes far more items than it ever has at one time, so an id takes only 8 bytes here: a hash of it, its *key*. The
keys are in a ring of segments. A segment is sorted when it is full, so no further index is needed."""

from collections.abc import Sequence
from hashlib import blake2b
from typing import Final

import numpy as np

from node.ranking.arithmetic.layout import SEGMENT, Int64s
from node.ranking.compiling import compiled
from node.ranking.ids import Id
from node.ranking.tables.store import Table

CAPACITY: Final = 26 * SEGMENT
"""The number of keys in the ring. While one segment is overwritten, the others still have more than the 100,000 deletions that
earlier rules remember. This is part of the log's meaning."""
KEY_BYTES: Final = 8


def find(table: Table, following: int, ids: Sequence[Id]) -> list[bool]:
    """Return for each id whether it is remembered. `following`: the row that the next key takes."""
    found = np.zeros(len(ids), np.uint8)
    if table.rows:
        unsorted_start = following - following % SEGMENT
        compiled.find_keys(_keys(ids), _column(table)[: table.rows], unsorted_start, found)
    return [bool(one) for one in found.tolist()]


def remember(table: Table, following: int, ids: Sequence[Id]) -> int:
    """Add ids, which take the place of the oldest ones if need be. Returns the new `following`."""
    keys = _keys(ids)
    while len(keys):  # each round writes to one segment
        start = following - following % SEGMENT
        stop = min(following + len(keys), start + SEGMENT)
        is_full = stop == start + SEGMENT
        if stop > table.rows:
            table.reserve(stop)
            table.append(stop - table.rows)
        table.touch_each(np.arange(start if is_full else following, stop))  # sorting moves all keys of a full segment
        column = _column(table)
        column[following:stop], keys = keys[: stop - following], keys[stop - following :]
        if is_full:
            column[start:stop].sort()
        following = stop % CAPACITY
    return following


def _column(table: Table) -> Int64s:
    return table.columns["deleted_keys"].raw


def _keys(ids: Sequence[Id]) -> Int64s:
    hashes = b"".join([blake2b(str(identity).encode(), digest_size=KEY_BYTES).digest() for identity in ids])
    return np.frombuffer(hashes, "<i8").astype(np.int64)
