"""Decides which rows of a table an import sends, so that none is recorded twice."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property, partial
from typing import Any

lazy import numpy as np

from node.admin.interactions.rows import Rows
from node.admin.model import recognition, unrecorded
from node.admin.model.import_records import EarlierImport, History, Record
from node.admin.model.recognition import Found, rest_of_files, union
from node.admin.model.resemblance import Resemblance, extent_of
from node.admin.model.row_hashes import RowHashes
from node.admin.model.unrecorded import Reading, UnrecordedImport, source_of


class ChangedTable(Exception):
    """The table has rows that were imported before, and it is not clear which."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Step:
    """A source whose rows are not all recorded."""

    source: str
    count: int
    chunks: Callable[[], Iterator[list[Any]]]
    rows: Rows
    """For their ids and titles."""
    record: Record | None = None
    """What must be stored before the first row. None if the import of this source has begun."""


@dataclass(frozen=True, slots=True)
class Plan:
    steps: list[Step]
    """To be taken in this order."""
    has_record: bool
    """Whether a record describes rows of the table, once the steps are taken. Imports of 0.8.0 have none."""


class Planner:
    """Plans the import of one table. `name_hash`, `beginning`, `options`: as in `Record`. Its methods raise ChangedTable."""

    def __init__(self, rows: Rows, *, name_hash: int, beginning: int, options: str) -> None:
        self._rows, self._name_hash, self._beginning, self._options = rows, name_hash, beginning, options

    @cached_property
    def _hashes(self) -> RowHashes:
        rows = self._rows
        return RowHashes(rows.total, rows.file_starts, rows.columns(), has_dates=rows.dates is not None)

    def new_rows(self, history: History, unlearned: int) -> Plan:
        """Plan to finish the imports that have begun with rows of the table, and then to record the rows that none has."""
        hashes, imports = self._hashes, history.imports
        found = recognition.find(hashes, imports, self._name_hash)
        latest = imports[found[0].number].key if found else None
        steps = [self._rest_of(history, number, found) for number in _unfinished(imports, found)]

        old = [one.rows for one in found]
        for earlier in self._unrecorded(history, latest, rest_of_files(hashes.files, old)):
            old += (spans := self._spans_of(earlier))
            if earlier.recorded < (count := len(earlier.positions)):
                steps.append(Step(source=earlier.source, count=count, chunks=earlier.chunks, rows=self._rows.only(spans)))

        new = rest_of_files(hashes.files, old)
        if not new:
            return Plan(steps, has_record=bool(found))
        if similar := Resemblance(hashes, imports, found, new).earlier_import(self._name_hash, self._beginning):
            raise ChangedTable(self._how_changed(similar))
        rows = self._only([rows for ranges in new.values() for rows in ranges])
        if rows.count:
            record = self._record(rows, new, unlearned, is_again=False)
            steps.append(_step(history.names_for(source_of(rows.chunks()))[1], rows, record))
        return Plan(steps, has_record=bool(found or rows.count))

    def all_rows(self, history: History, unlearned: int) -> Plan:
        """Plan to record all rows once more, unless that was asked for before: repeating a command must do no harm."""
        rows = self._rows
        record = self._record(rows, rest_of_files(self._hashes.files, ()), unlearned, is_again=True)
        used, unused = history.names_for(source_of(rows.chunks()))
        for earlier in reversed(history.imports):
            if earlier.key in used and earlier.record.is_again and _dates(earlier.record) == _dates(record):
                if not earlier.is_complete:
                    return Plan([_step(used[earlier.key], rows)], has_record=True)
                # The model may have lost these rows since, by a freeze or by a reset that has left their count.
                if unlearned - earlier.record.unlearned < rows.count:
                    return Plan([], has_record=True)
                break
        return Plan([_step(unused, rows, record)], has_record=True)

    def _only(self, ranges: Sequence[range]) -> Rows:
        ranges = union(ranges)
        return self._rows if ranges == [range(self._rows.total)] else self._rows.only(ranges)

    def _record(self, rows: Rows, new: dict[range, list[range]], unlearned: int, *, is_again: bool) -> Record:
        return Record(
            rows=rows.count,
            name_hash=self._name_hash,
            beginning=self._beginning,
            unlearned=unlearned,
            is_again=is_again,
            options="".join(filter(str.isprintable, self._options)),
            extents=tuple(extent_of(self._hashes, file, ranges) for file, ranges in new.items()),
        )

    def _rest_of(self, history: History, number: int, found: list[Found]) -> Step:
        """Return the step that finishes an import. It needs the same rows in the same order."""
        earlier = history.imports[number]
        parts = [one for one in found if one.number == number and not one.is_replaced]
        rows = self._only([rows for one in parts for rows in one.extent.own_rows(one.start)])
        used, _ = history.names_for(source_of(rows.chunks()))
        if earlier.key not in used:
            raise ChangedTable(self._how_changed(earlier))
        return _step(used[earlier.key], rows)

    def _how_changed(self, earlier: EarlierImport) -> str:
        record = earlier.record
        how = f"with {record.options}" if record.options else "without options"
        if not earlier.is_complete:
            return (
                f"an import {how} has recorded {earlier.recorded:,} of {record.rows:,} rows, and this table has some of them. "
                "To finish that import, repeat it with the same files and options"
            )
        if record.options != self._options:
            return f"rows of it were imported before {how}. The same options import only the rows that were added since"
        return (
            "rows of it were imported before, and the table has not only grown at its beginning or its end since: rows were "
            "changed, removed or sorted in another way. You can import the new rows as a file of their own"
        )

    def _unrecorded(self, history: History, latest: str | None, new: dict[range, list[range]]) -> list[UnrecordedImport]:
        """Return the imports of 0.8.0 that have recorded the table, or single files of it."""
        found: list[UnrecordedImport] = []
        # Whatever began before the import with the key `latest` was looked for by that import.
        if new and (counts := history.without_records(after=latest)):
            for reading, is_sorted in self._readings(self._rows):
                if earlier := unrecorded.of_table(reading, counts, is_sorted=is_sorted):
                    found.append(earlier)

        files = [file for file, ranges in new.items() if ranges == [file]]
        if files and len(self._hashes.files) > 1 and (counts := history.without_records()):
            for reading, _ in self._readings(self._only(files)):
                found += unrecorded.of_files(reading, counts, files)
        return list({earlier.source: earlier for earlier in found}.values())  # several readings may give the same rows

    def _readings(self, rows: Rows) -> Iterator[tuple[Reading, bool]]:
        """Yield each way in which 0.8.0 may have read these rows, and whether it sorts them."""
        for by_time in (False, True) if self._hashes.has_times else (False,):
            for unfiltered in (False, True) if self._rows.count < self._rows.total else (False,):
                yield partial(rows.as_written, by_time=by_time, unfiltered=unfiltered), by_time

    def _spans_of(self, earlier: UnrecordedImport) -> list[range]:
        """Return the rows of each file from the first to the last that an import has."""
        old, others = np.sort(earlier.positions), np.sort(earlier.others)
        spans = []
        for file in self._hashes.files:
            first, stop = old.searchsorted([file.start, file.stop])
            if first == stop:
                continue
            spans.append(range(int(old[first]), int(old[stop - 1]) + 1))
            if others.searchsorted(spans[-1].start) != others.searchsorted(spans[-1].stop):
                raise ChangedTable(
                    f"release 0.8.0 has imported {len(old):,} of its rows, and the newer ones stand between them. "
                    "You can import the new rows as a file of their own"
                )
        return spans


def _step(source: str, rows: Rows, record: Record | None = None) -> Step:
    return Step(source=source, count=rows.count, chunks=rows.chunks, rows=rows, record=record)


def _unfinished(imports: Sequence[EarlierImport], found: list[Found]) -> list[int]:
    """Return the numbers of the imports that must be finished, the oldest first."""
    return sorted({one.number for one in found if not one.is_replaced and not imports[one.number].is_complete})


def _dates(record: Record) -> list[int]:
    return [extent.first_s for extent in record.extents]
