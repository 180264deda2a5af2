"""Hashes of a table's rows in the order of its files, with which any run of them can be found in a longer table.

Clusters store these hashes (`node.admin.model.import_records`), so no constant or formula here may ever change."""

from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from typing import Any, Final, Protocol

lazy import numpy as np
lazy from numpy.typing import NDArray

type Hashes = NDArray[np.uint64]
type Keys = NDArray[np.uint32]
type Positions = NDArray[np.intp]

RUN: Final = 32
"""A *visit* is a sequence of rows of one user, and a *run* has the first rows of so many visits. Shorter runs also recur in the
daily files of a shop whose regulars repeat their orders."""
ANCHOR_BITS: Final = 16
"""The *anchor* of a row is so many bits of its hash. That is enough to find it quickly, and too few to tell its ids."""

_BASE: Final = 0x9E3779B97F4A7C15
_MODULUS: Final = 1 << 64
_LOW_BITS: Final = 12
_BLOCK: Final = 1 << 16
"""So many rows are hashed at once, which keeps the temporary arrays in the processor's cache."""


class Columns(Protocol):
    """Some consecutive rows."""

    @property
    def user(self) -> NDArray[Any]: ...
    @property
    def item(self) -> NDArray[Any]: ...
    @property
    def value(self) -> NDArray[Any]: ...
    @property
    def time(self) -> NDArray[Any]: ...


class RowHashes:
    """Takes 17 bytes for each row. The *position* of a row counts the valid rows before it, including those that are left out."""

    def __init__(self, total: int, file_starts: Sequence[int], batches: Iterable[Columns], *, has_dates: bool) -> None:
        self.total = total
        self.files = [range(start, stop) for start, stop in pairwise([*file_starts, total]) if start < stop]
        self.has_dates = has_dates
        self.has_times = False
        """Whether the rows have times, which need not be dates."""
        self.pairs: Keys = np.empty(total, np.uint32)
        """The hash of each row's user and item."""
        self.seconds: Keys = np.zeros(total, np.uint32)
        """The date of each row in seconds since 1970, or 0."""
        self._begins_visit = np.empty(total, np.bool_)
        self._sums: Hashes = np.zeros(total + 1, np.uint64)
        """The sum of hash * _BASE ** position over the rows before each position. The hash covers user, item and value."""
        self._low_powers = _powers(_BASE, 1 << _LOW_BITS)
        self._high_powers = _powers(pow(_BASE, 1 << _LOW_BITS, _MODULUS), (total >> _LOW_BITS) + 1)
        self._fill(batches)

    def _fill(self, batches: Iterable[Columns]) -> None:
        stop, last_user = 0, None
        for batch in batches:
            self.has_times = self.has_times or bool(batch.time.any())
            for first in range(0, len(batch.user), _BLOCK):
                block = slice(first, first + _BLOCK)
                users = batch.user[block]
                start, stop = stop, stop + len(users)

                pairs = _mixed(_mixed(users) + batch.item[block])
                self.pairs[start:stop] = pairs >> 32
                terms = _mixed(pairs + batch.value[block].astype(np.uint64)) * self._power(np.arange(start, stop))
                self._sums[start + 1 : stop + 1] = np.cumsum(terms) + self._sums[start]

                if self.has_dates:
                    self.seconds[start:stop] = np.clip(batch.time[block] // 1_000_000, 0, (1 << 32) - 1)
                self._begins_visit[start] = users[0] != last_user
                self._begins_visit[start + 1 : stop] = users[1:] != users[:-1]
                last_user = users[-1]

    def _power(self, exponents: Positions) -> Hashes:
        powers: Hashes = self._high_powers[exponents >> _LOW_BITS] * self._low_powers[exponents & ((1 << _LOW_BITS) - 1)]
        return powers

    def digest(self, rows: range) -> int:
        """Return a hash of these rows that does not depend on where they stand, or on their times."""
        shifted = int(self._sums[rows.stop]) - int(self._sums[rows.start])
        return shifted * pow(_BASE, -rows.start, _MODULUS) % _MODULUS

    def matching(self, starts: Positions, length: int, digest: int) -> Positions:
        """Return those of `starts` at which `length` rows with this digest begin."""
        starts = starts[(starts >= 0) & (starts <= self.total - length)]
        found: Positions = starts[self._sums[starts + length] - self._sums[starts] == self._power(starts) * np.uint64(digest)]
        return found

    def anchor(self, rows: range) -> tuple[int, int]:
        """Return the offset and the anchor of one of these rows. A frequent pair of ids is as likely as a rare one."""
        offset = int(self.pairs[rows.start : rows.stop].argmin())
        return offset, int(self.pairs[rows.start + offset]) & ((1 << ANCHOR_BITS) - 1)

    def positions_of(self, anchors: Sequence[int]) -> dict[int, Positions]:
        """Return anchor -> the positions of the rows that have it, in order."""
        is_wanted = np.zeros(1 << ANCHOR_BITS, np.bool_)
        is_wanted[list(anchors)] = True
        blocks = range(0, self.total, _BLOCK)
        hits = [np.flatnonzero(is_wanted[self.pairs[at : at + _BLOCK].astype(np.uint16)]) + at for at in blocks]

        positions = np.concatenate(hits)
        found = self.pairs[positions].astype(np.uint16)
        ends = np.bincount(found, minlength=1 << ANCHOR_BITS).cumsum().tolist()
        positions, starts = positions[found.argsort(kind="stable")], [0, *ends]
        return {anchor: positions[starts[anchor] : ends[anchor]] for anchor in anchors}

    def visits(self, rows: range) -> int:
        """Return the number of visits in these rows."""
        return 1 + int(np.count_nonzero(self._begins_visit[rows.start + 1 : rows.stop]))

    def runs(self, rows: range) -> Iterator[tuple[Positions, Hashes]]:
        """Yield the hashes of all runs in these rows, some at a time, with the positions of the visits that they consist of. Run
        number `i` has the positions `[i : i + RUN]`."""
        visits: Positions = np.zeros(0, np.intp)
        for start in range(rows.start, rows.stop, _BLOCK):
            later = np.flatnonzero(self._begins_visit[start : min(start + _BLOCK, rows.stop)]) + start
            if start == rows.start:
                later = np.concatenate([[start], later[later > start]])
            visits = np.concatenate([visits[1 - RUN :], later])
            if len(visits) < RUN:
                continue

            hashes, width = self.pairs[visits].astype(np.uint64), 1
            while width < RUN:
                hashes = hashes[:-width] * np.uint64(pow(_BASE, width, _MODULUS)) + hashes[width:]
                width *= 2
            yield visits, hashes

    def sorted_keys(self, ranges: Sequence[range], *, with_dates: bool) -> Keys:
        """Return a hash for each of these rows, the smallest first. It covers the user, the item and, if wanted, the date."""
        keys: Keys = np.empty(sum(map(len, ranges)), np.uint32)
        filled = 0
        for rows in ranges:
            for start in range(rows.start, rows.stop, _BLOCK):
                block = slice(start, min(start + _BLOCK, rows.stop))
                some: NDArray[Any] = self.pairs[block]
                if with_dates:
                    some = _mixed(some.astype(np.uint64) << 32 | self.seconds[block]) >> 32
                keys[filled : filled + len(some)] = some
                filled += len(some)
        keys.sort()
        return keys

    def period(self, ranges: Sequence[range]) -> tuple[int, int] | None:
        """Return the earliest and the latest date of these rows in seconds, or None if they have no dates."""
        if not self.has_dates:
            return None
        parts = [self.seconds[rows.start : rows.stop] for rows in ranges]
        return min(int(part.min()) for part in parts), max(int(part.max()) for part in parts)


def _powers(base: int, count: int) -> Hashes:
    factors = np.full(count, base, np.uint64)
    factors[0] = 1
    return factors.cumprod(dtype=np.uint64)


def _mixed(values: NDArray[Any]) -> Hashes:
    """Return a hash of each value, by the last step of SplitMix64. This only has to tell honest rows apart."""
    mixed: Hashes = (values ^ values >> 30) * np.uint64(0xBF58476D1CE4E5B9)
    mixed ^= mixed >> 27
    mixed *= np.uint64(0x94D049BB133111EB)
    mixed ^= mixed >> 31
    return mixed
