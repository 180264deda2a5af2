"""Describes a file for its record, and notices by that description a table that has rows of the file without having it whole.

Such a table has been edited or sorted, has lost its oldest rows, or is read with other options. Nobody can tell which of its rows
are new, so it is refused. But the separate files of a shop whose customers repeat their orders must pass. So each sign here is
one that such files hardly ever show."""

import math
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

lazy import numpy as np

from node.admin.model.import_records import EarlierImport, Extent
from node.admin.model.recognition import Found, latest_with_name, routine_extents
from node.admin.model.row_hashes import RUN, Hashes, Keys, Positions, RowHashes

SAMPLED_KEYS: Final = 64
SAMPLED_RUNS: Final = 8
"""In addition to the first and the last run."""
_LEAST_KEY_BITS: Final = 16
_SPARE_KEY_BITS: Final = 6
"""A sampled key has so many more bits than the number of rows. So thousands of pairs of ids would fit it as well as its own."""
_VARIED_VISITS: Final = 8
"""A run counts only if it has so many different rows, because a few regulars can take turns in only a few ways."""
_CHANCE: Final = 1e-5
"""Sampled rows with dates count as found if chance would give so many hits less often than this."""
_MANY_ROWS: Final = 100
_MANY_KEYS: Final = 16
"""Without dates, a smaller file may well recur in another order on another day."""
_FEW_KEYS: Final = 3
_FILTER_BITS: Final = 22


def extent_of(hashes: RowHashes, file: range, new: Sequence[range]) -> Extent:
    """Describe a file, of which an import records the rows `new`."""
    bits = min(32, max(_LEAST_KEY_BITS, sum(map(len, new)).bit_length() + _SPARE_KEY_BITS))
    keys = hashes.sorted_keys(new, with_dates=bool(hashes.seconds[file.start]))
    keys >>= 32 - bits
    counts: dict[int, int] = {}
    start = 0
    while start < len(keys) and len(counts) < SAMPLED_KEYS:
        stop = int(keys.searchsorted(keys[start], side="right"))
        counts[int(keys[start])], start = stop - start, stop

    offset, anchor = hashes.anchor(file)
    earliest_s, latest_s = hashes.period([file]) or (0, 0)
    return Extent(
        length=len(file),
        digest=hashes.digest(file),
        anchor_offset=offset,
        anchor=anchor,
        first_s=int(hashes.seconds[file.start]),
        earliest_s=earliest_s,
        latest_s=latest_s,
        sample_bits=bits,
        sample=tuple(counts),
        sample_counts=tuple(counts.values()),
        runs=_sampled_runs(hashes, file),
        recorded=tuple(bound - file.start for rows in new for bound in (rows.start, rows.stop)),
    )


def _sampled_runs(hashes: RowHashes, file: range) -> tuple[int, ...]:
    """Return the first and the last run, which show a window that has moved, and the runs with the smallest hashes."""
    smallest: dict[int, Positions] = {}
    first: dict[int, Positions] = {}
    last: dict[int, Positions] = {}
    for visits, runs in hashes.runs(file):
        first = first or {int(runs[0]): visits[:RUN]}
        last = {int(runs[-1]): visits[-RUN:]}
        places = np.flatnonzero(runs < max(smallest)) if len(smallest) == SAMPLED_RUNS else np.arange(len(runs))
        for place in places[runs[places].argsort()[:SAMPLED_RUNS]].tolist():
            smallest[int(runs[place])] = visits[place : place + RUN].copy()
        smallest = {run: smallest[run] for run in sorted(smallest)[:SAMPLED_RUNS]}
    chosen = first | last | smallest
    return tuple(run for run, visits in chosen.items() if len(set(hashes.pairs[visits].tolist())) >= _VARIED_VISITS)


class Resemblance:
    """Compares the new rows of a table with the extents that it does not have whole. `new`: file -> its new rows."""

    def __init__(
        self, hashes: RowHashes, imports: Sequence[EarlierImport], found: Sequence[Found], new: Mapping[range, list[range]]
    ) -> None:
        self._hashes, self._imports, self._found, self._new = hashes, imports, found, new
        self._new_rows = [rows for ranges in new.values() for rows in ranges]
        self._period = hashes.period(self._new_rows)
        self._keys: dict[bool, Keys] = {}
        passed_over = {one.extent for one in found} | routine_extents(imports)
        self._missing = [
            (number, extent)
            for number, earlier in reversed(list(enumerate(imports)))
            for extent in earlier.record.extents
            if extent not in passed_over
        ]

    def earlier_import(self, name_hash: int, beginning: int) -> EarlierImport | None:
        """Return an import that has probably recorded some of the new rows. `name_hash`, `beginning`: as in `Record`."""
        return next((self._imports[number] for number in self._suspects(name_hash, beginning)), None)

    def _suspects(self, name_hash: int, beginning: int) -> Iterator[int]:
        if self._new_rows[0].start == 0:
            yield from (number for number, earlier in enumerate(self._imports) if earlier.record.beginning == beginning)

        latest = latest_with_name(self._imports, name_hash)
        for number, extent in self._missing:
            if self._has_sample_of(extent, was_this_file=number == latest):
                yield number

        yield from self._with_runs()

    def _has_sample_of(self, extent: Extent, *, was_this_file: bool) -> bool:
        if self._period is not None and extent.first_s:
            return extent.earliest_s <= self._period[1] and self._period[0] <= extent.latest_s and self._has_dated_sample(extent)
        if extent.first_s:  # its keys cover dates, which this table lacks
            return False

        then, now = np.array(extent.sample_counts), self._counts(extent, with_dates=False)
        equal = int(np.count_nonzero(now == then))
        if was_this_file and len(then) >= _FEW_KEYS and len(then) - equal <= 1 + len(then) // _MANY_KEYS:
            return True
        # Sorting keeps how often each pair occurs, and growing only raises that for some. On another day, most would differ.
        is_large = len(then) >= _MANY_KEYS and sum(map(len, extent.own_rows(0))) >= _MANY_ROWS
        return is_large and bool((now >= then).all()) and 2 * equal >= len(then)

    def _has_dated_sample(self, extent: Extent) -> bool:
        hits = int(np.count_nonzero(self._counts(extent, with_dates=True)))
        expected = len(extent.sample) * len(self._keys[True]) / (1 << extent.sample_bits)
        return expected**hits / math.factorial(hits) < _CHANCE and hits > expected

    def _counts(self, extent: Extent, *, with_dates: bool) -> Positions:
        """Return how many of the new rows have each of the sampled keys."""
        if with_dates not in self._keys:
            self._keys[with_dates] = self._hashes.sorted_keys(self._new_rows, with_dates=with_dates)
        keys, cut = self._keys[with_dates], 32 - extent.sample_bits
        lowest = np.array(extent.sample, np.uint32) << cut
        return keys.searchsorted(lowest | ((1 << cut) - 1), side="right") - keys.searchsorted(lowest)

    def _with_runs(self) -> Iterator[int]:
        """Yield the imports of which a sampled run is in a file with new rows."""
        owners: dict[int, list[tuple[int, Extent]]] = {}
        for number, extent in self._missing:
            for run in extent.runs:
                owners.setdefault(run, []).append((number, extent))
        if not owners:
            return
        may_be_wanted = np.zeros(1 << _FILTER_BITS, np.bool_)
        may_be_wanted[_filter_places(np.array(list(owners), np.uint64))] = True

        for file in self._new:
            for visits, runs in self._hashes.runs(file):
                places = np.flatnonzero(may_be_wanted[_filter_places(runs)])
                for run, position in zip(runs[places].tolist(), visits[places].tolist(), strict=True):
                    yield from (number for number, extent in owners.get(run, ()) if self._may_be_from(number, extent, position))

    def _may_be_from(self, number: int, extent: Extent, position: int) -> bool:
        """Return whether the row at `position`, which begins a run of this extent, may be one of its rows."""
        date_s = int(self._hashes.seconds[position])
        if date_s and extent.first_s and not extent.earliest_s <= date_s <= extent.latest_s:
            return False
        # A later import has taken these rows as they are now, with --again.
        return not any(one.number > number and position in one.rows for one in self._found)


def _filter_places(runs: Hashes) -> Positions:
    return (runs & ((1 << _FILTER_BITS) - 1)).astype(np.intp)
