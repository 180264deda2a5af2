"""The hash chain values of a log, which may lack its beginning and have gaps.

The chain value of entry i is the hash of (chain value of entry i - 1 + encoded entry i); before the first entry it is 32 zero
bytes. Two logs with equal chain values at one index are equal up to that index. So one comparison of arrays finds the first index
at which two logs differ.

Only the indexes that a log has take memory, 49 bytes each."""

import hashlib
from array import array
from bisect import bisect_left
from typing import Final

import numpy as np
from blake3 import blake3
from numpy.typing import NDArray

from consensus.core import EntryKind, entry_position

ZERO: Final = bytes(32)
"""Chain value before the first entry. At other indexes, a `Chain` stores it where the value is unknown."""

type Indexes = NDArray[np.int64]
type Rows = NDArray[np.uint64]
"""Chain values, each as a row of four integers."""


class Chain:
    """The positions of one log, in the order of their indexes. A position is an entry, or the end of a snapshot."""

    def __init__(self) -> None:
        self._indexes = array("q")
        self._terms = array("Q")
        self._values = bytearray()
        self._has_entry = bytearray()

    @property
    def last_index(self) -> int:
        return self._indexes[-1] if self._indexes else 0

    def at(self, index: int) -> bytes | None:
        """Return the chain value at an index, or None if it is unknown."""
        if index == 0:
            return ZERO
        row = self._row_of(index)
        if row is None:
            return None
        value = bytes(self._values[32 * row : 32 * row + 32])
        return None if value == ZERO else value

    def term_at(self, index: int) -> int | None:
        """Return the term at an index, or None if the log has no such position."""
        row = self._row_of(index)
        return None if row is None else self._terms[row]

    def _row_of(self, index: int) -> int | None:
        if not self._indexes or index > self._indexes[-1]:
            return None
        if index == self._indexes[-1]:  # the usual case while a log is read
            return len(self._indexes) - 1
        row = bisect_left(self._indexes, index)
        return row if self._indexes[row] == index else None

    def append(self, index: int, term: int, value: bytes | None, *, has_entry: bool = False) -> None:
        """Add a position after the last one. `value`: None if it is unknown."""
        self._indexes.append(index)
        self._terms.append(term)
        self._values += value or ZERO
        self._has_entry.append(has_entry)

    def cut(self, index: int) -> None:
        """Remove the position `index` and all later ones."""
        if index <= self.last_index:
            row = bisect_left(self._indexes, index)
            del self._indexes[row:], self._terms[row:], self._values[32 * row :], self._has_entry[row:]

    def entries(self, upto: int) -> Indexes:
        """Return the indexes up to `upto` whose entries the log has."""
        indexes = np.array(self._indexes, dtype=np.int64)
        return np.extract(np.array(self._has_entry, dtype=bool) & (indexes <= upto), indexes)

    def known(self, upto: int) -> tuple[Indexes, Rows]:
        """Return the indexes up to `upto` whose values are known, and these values."""
        indexes = np.array(self._indexes, dtype=np.int64)
        rows = np.frombuffer(bytes(self._values), dtype=np.uint64).reshape(-1, 4)
        wanted = rows.any(axis=1) & (indexes <= upto)
        return indexes[wanted], rows[wanted]

    def compare(self, other: Chain, upto: int) -> tuple[Indexes, Indexes]:
        """Return the indexes up to `upto` at which both logs are known to have the same value, and those at which they differ."""
        (own_indexes, own_rows), (other_indexes, other_rows) = self.known(upto), other.known(upto)
        shared, here, there = np.intersect1d(own_indexes, other_indexes, assume_unique=True, return_indices=True)
        same = (own_rows[here] == other_rows[there]).all(axis=1)
        return shared[same], shared[~same]

    def take_values(self, other: Chain, upto: int) -> None:
        """Add the values up to `upto` that only `other` knows, and extend this chain to `upto`. Afterwards it has nothing but
        values: no terms and no entries."""
        last = max(self.last_index, upto)
        (own_indexes, own_rows), (other_indexes, other_rows) = self.known(last), other.known(upto)
        # Of equal indexes, `unique` names the first, which is this chain's.
        indexes, first = np.unique(np.concatenate((own_indexes, other_indexes)), return_index=True)
        self._indexes = array("q", indexes.tobytes())
        self._values = bytearray(np.concatenate((own_rows, other_rows))[first].tobytes())
        self._terms = array("Q", bytes(8 * len(indexes)))
        self._has_entry = bytearray(len(indexes))
        if last > self.last_index:
            self.append(last, 0, None)


def next_value(previous: bytes, entry: bytes) -> bytes:
    """Return the chain value of an entry. `previous`: that of the entry before it."""
    function = blake3 if position_of(entry)[2] == EntryKind.BLAKE3_BLOCK else hashlib.sha256
    return function(previous + entry).digest()


def position_of(entry: bytes) -> tuple[int, int, int]:
    """Return (index, term, kind) of an entry; (0, 0, 0) if its bytes are too short."""
    try:
        return entry_position(entry)
    except ValueError:
        return 0, 0, 0
