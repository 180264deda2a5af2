"""Finds the files of earlier imports in a table, each whole and at any place. The rows that none of them has are new."""

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

lazy import numpy as np

from node.admin.model.import_records import EarlierImport, Extent
from node.admin.model.row_hashes import Positions, RowHashes

_SURE_VISITS: Final = 8
"""Without dates, the rows of fewer visits may recur by chance in the middle of another file. Visits count instead of rows,
because a regular may order the same basket again."""
_SURE_VISITS_AT_AN_END: Final = 3
"""The same, for the first or the last rows of a file."""
_SURE_ROWS: Final = 100
"""So many rows are more than a basket, whoever has them."""
_ROUTINE_SHARE: Final = 0.75
_ROUNDING_S: Final = 60
"""A spreadsheet may drop the seconds."""
_TIME_ZONE_S: Final = 14 * 3600


@dataclass(frozen=True, slots=True)
class Found:
    """An extent, and the position of its first row in the table."""

    number: int
    """Of its import, in the list of earlier imports."""
    extent: Extent
    start: int
    is_replaced: bool
    """Whether a later import has recorded these rows once more."""

    @property
    def rows(self) -> range:
        return range(self.start, self.start + self.extent.length)


def find(hashes: RowHashes, imports: Sequence[EarlierImport], name_hash: int) -> list[Found]:
    """Return the extents that the table has, those of the latest import first. `name_hash`: see `Record.name_hash`."""
    positions = hashes.positions_of(list({extent.anchor for one in imports for extent in one.record.extents}))
    search, latest = _Search(hashes, routine_extents(imports)), latest_with_name(imports, name_hash)
    for number, earlier in reversed(list(enumerate(imports))):
        for extent in earlier.record.extents:
            starts = hashes.matching(positions[extent.anchor] - extent.anchor_offset, extent.length, extent.digest)
            if len(starts):
                search.place(number, extent, starts, has_same_name=number == latest)
    return search.found


def latest_with_name(imports: Sequence[EarlierImport], name_hash: int) -> int | None:
    """Return the number of the latest import that was given a file or a folder of this name."""
    return max(
        (number for number, earlier in enumerate(imports) if name_hash and earlier.record.name_hash == name_hash), default=None
    )


def routine_extents(imports: Sequence[EarlierImport]) -> set[Extent]:
    """Return the small files without dates whose rows are nearly all in other such files, too. They are the orders of regulars,
    so it means nothing if one more file resembles them."""
    extents = [extent for earlier in imports if not earlier.record.is_again for extent in earlier.record.extents]
    small = [one for one in extents if not one.first_s and one.length < _SURE_ROWS and one.recorded == (0, one.length)]
    files_with = Counter(key for extent in small for key in extent.sample)
    return {one for one in small if sum(files_with[key] > 1 for key in one.sample) >= _ROUTINE_SHARE * len(one.sample)}


class _Search:
    """Decides where each extent stands, if its rows occur in the table."""

    def __init__(self, hashes: RowHashes, routine: set[Extent]) -> None:
        self.found: list[Found] = []
        self._hashes, self._routine = hashes, routine
        self._file_starts = np.array([file.start for file in hashes.files])
        self._file_stops = np.array([file.stop for file in hashes.files])
        self._is_taken = np.zeros(hashes.total, np.bool_)
        """Whether the import of an extent in `found` has recorded the row."""

    def place(self, number: int, extent: Extent, starts: Positions, *, has_same_name: bool) -> None:
        is_dated = bool(extent.first_s) and self._hashes.has_dates
        if is_dated:
            shifts_s = np.abs(self._hashes.seconds[starts].astype(np.int64) - extent.first_s)
            starts = starts[shifts_s <= _tolerance_s(extent)]
        if not len(starts):
            return

        files = self._file_starts.searchsorted(starts, side="right") - 1
        is_first, is_last = starts == self._file_starts[files], starts + extent.length == self._file_stops[files]
        is_file = is_first & is_last
        visits = self._hashes.visits(range(starts[0], starts[0] + min(extent.length, _SURE_ROWS)))
        if extent in self._routine:
            visits = 0  # they recur in any order
        is_sure = is_dated or visits >= _SURE_VISITS or extent.length >= _SURE_ROWS
        if not is_sure:
            may_have_grown = has_same_name or visits >= _SURE_VISITS_AT_AN_END
            is_likely = is_first | is_last if may_have_grown else is_file
            starts, is_file = starts[is_likely], is_file[is_likely]
        if not len(starts):
            return

        best = self._best(extent, starts, is_file)
        self._add(number, extent, best, is_replaced=bool(self._is_taken[best + extent.recorded[0]]))
        if is_sure:  # a folder may have a second copy of a file
            for start in starts[is_file & (starts != best)].tolist():
                self.found.append(Found(number, extent, start, is_replaced=True))

    def _best(self, extent: Extent, starts: Positions, is_file: np.ndarray) -> int:
        """Choose among several places with the same rows."""
        if len(starts) == 1:
            return int(starts[0])
        # A file that has grown is found in its later form, too. Its earlier form must not claim further rows elsewhere.
        is_inside = np.zeros(len(starts), np.bool_)
        for rows in union(one.rows for one in self.found):
            is_inside |= (starts >= rows.start) & (starts + extent.length <= rows.stop)
        is_taken = self._is_taken[starts + extent.recorded[0]]
        return int(starts[np.lexsort((~is_file, ~is_inside, is_taken))[0]])

    def _add(self, number: int, extent: Extent, start: int, *, is_replaced: bool) -> None:
        self.found.append(Found(number, extent, start, is_replaced))
        for rows in extent.own_rows(start):
            self._is_taken[rows.start : rows.stop] = True


def _tolerance_s(extent: Extent) -> int:
    """Return how far the dates of the same rows may move. If they no longer overlap, the same things have happened again, such as
    the orders of a subscription."""
    return min(max(extent.latest_s - extent.earliest_s, _ROUNDING_S), _TIME_ZONE_S)


def union(ranges: Iterable[range]) -> list[range]:
    """Return the same positions as few ranges, in order."""
    joined: list[range] = []
    for rows in sorted(ranges, key=lambda rows: rows.start):
        if joined and rows.start <= joined[-1].stop:
            joined[-1] = range(joined[-1].start, max(joined[-1].stop, rows.stop))
        else:
            joined.append(rows)
    return joined


def rest_of_files(files: Sequence[range], old: Iterable[range]) -> dict[range, list[range]]:
    """Return file -> its rows that are not `old`, for the files that have such rows."""
    pending = union(old)[::-1]
    rest: dict[range, list[range]] = {}
    for file in files:
        start = file.start
        while start < file.stop:
            if pending and pending[-1].stop <= start:
                pending.pop()
            elif pending and pending[-1].start <= start:
                start = pending[-1].stop
            else:
                stop = min(pending[-1].start, file.stop) if pending else file.stop
                rest.setdefault(file, []).append(range(start, stop))
                start = stop
    return rest
