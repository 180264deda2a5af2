"""Tables that can be grown, frozen and copied with work that does not depend on their size.

- **Growing.** A large column reserves addresses for all rows that it can ever have. Only written pages take memory.
- **Freezing.** A frozen table is the table itself and an *undo log*. Whoever changes a row announces that first (`Table.touch`,
  or `touch` in a compiled loop), which saves the old row in each undo log. A frozen table can be read in any thread. Its undo
  log ends when nothing refers to it any more.
- **Copying.** A column may have a *source*, a frozen column, from which it takes each row before that row is first used, and
  the others in portions. How far this has come makes no difference to any reader. A source may have a source itself, but such a
  chain is cut at `MAX_DEPTH`. That is the one case in which a column is copied at once (`Table.freeze_as_sources`).

Some of the model's steps still take longer the more items there are: a ranking of all items, the first ranking after a publish,
the first update after a reset, a publish or reset that cuts such a chain, freeing a version, and the switch to a later model,
to later rules or to `expire`."""

import contextlib
import mmap
import sys
import weakref
from math import prod
from typing import Any, Final

import numpy as np
import numpy.typing as npt

from consensus.marks import sometimes
from node import system
from node.ranking.arithmetic import layout
from node.ranking.arithmetic.layout import MARK_SHIFT, Bytes, Int64s
from node.ranking.compiling import compiled
from node.ranking.tables.change_log import ChangeLog

Array = npt.NDArray[Any]

LARGE_BYTES: Final = 1 << 20
"""A smaller array is copied when it grows, which takes less than a millisecond."""
RESERVED_ROWS: Final = 1 << 24
"""The maximum of the settings `max_users` and `max_items`."""
PORTION_BYTES: Final = 256 << 10
"""Bytes that are copied or hashed in one step."""
MAX_DEPTH: Final = 4
"""Maximum length of a column's chain of sources. Each keeps a column and an undo log in memory, and every read passes it."""
_LITTLE_ENDIAN: Final = "<|=" if sys.byteorder == "little" else "<|"
"""The values of `dtype.byteorder` that mean little-endian on this machine."""
_NO_FLAGS: Final = np.zeros(0, np.uint8)


def zeros(shape: tuple[int, ...], kind: npt.DTypeLike) -> Array:
    """Return an array of zeros. A large one takes memory only where it is written, and gives it back to the system at its end."""
    size = prod(shape) * np.dtype(kind).itemsize
    if size < LARGE_BYTES:
        return np.zeros(shape, kind)
    memory = system.zeroed_memory(size, sparse=True)
    # The first write to a huge page takes milliseconds, and one log entry could write to all pages of a column.
    with contextlib.suppress(AttributeError, OSError):
        memory.madvise(mmap.MADV_NOHUGEPAGE)
    return np.frombuffer(memory, kind).reshape(shape)


def with_room(shape: tuple[int, ...], kind: npt.DTypeLike) -> Array:
    """Return an array of zeros with room for more rows than `shape` says."""
    rows, *row = shape
    large = 2 * prod(shape) * np.dtype(kind).itemsize >= LARGE_BYTES
    # Where addresses are scarce, columns grow by doubling.
    if large and system.has_spare_addresses():
        with contextlib.suppress(OSError, OverflowError):
            return zeros((max(2 * rows, RESERVED_ROWS), *row), kind)
    return zeros((max(2 * rows, 256), *row), kind)


def grown(array: Array, rows: int) -> Array:
    """Return `array` if it has this many rows, else a larger copy."""
    if rows <= len(array):
        return array
    larger = with_room((rows, *array.shape[1:]), array.dtype)
    larger[: len(array)] = array
    return larger


def _release(array: Array, start: int, stop: int) -> None:
    """Give the memory of these rows back to the system. They must be zero, and so must all later rows."""
    memory: Any = array
    while isinstance(memory, np.ndarray):  # find the `mmap` behind the views; a small array has none
        memory = memory.base
    # Both ends are rounded up to whole pages. That spares the rows before `start`, and those after `stop` are zero anyway.
    first, last = (-(-row * row_bytes(array) // mmap.PAGESIZE) * mmap.PAGESIZE for row in (start, stop))
    if isinstance(memory, memoryview) and isinstance(memory.obj, mmap.mmap) and first < last:
        with contextlib.suppress(AttributeError, OSError):
            memory.obj.madvise(mmap.MADV_DONTNEED, first, last - first)


def row_bytes(array: Array) -> int:
    return array.itemsize * prod(array.shape[1:])


def as_bytes(array: Array) -> Bytes:
    """Return the bytes of an array in little-endian order, on every machine."""
    if array.dtype.byteorder not in _LITTLE_ENDIAN:
        array = array.astype(array.dtype.newbyteorder("<"))
    return array.ravel().view(np.uint8)


class Values:
    """The content of a column."""

    def __init__(self, raw: Array, source: FrozenColumn | None = None) -> None:
        self.raw = raw
        """Contains only those rows of the source that have been copied."""
        self.row_bytes = row_bytes(raw)
        self.source = source if source is not None and source.rows else None
        """None as soon as all its rows have been copied."""
        self.copied: Bytes = _NO_FLAGS if source is None else np.zeros(source.rows, np.uint8)
        self.may_differ = False
        """Whether rows of the source were erased here, or handed out to somebody who may have changed them."""
        self._reached = 0

    @property
    def depth(self) -> int:
        """The length of the chain of sources."""
        return 0 if self.source is None else 1 + self.source.depth

    def some(self, rows: npt.ArrayLike) -> Array:
        """Return the column, of which only `rows` may be used."""
        if self.source is not None:
            self.may_differ = True
            wanted = np.asarray(rows, np.int64)
            wanted = wanted[wanted < self.source.rows]
            wanted = wanted[self.copied[wanted] == 0]
            if len(wanted):
                self.raw[wanted] = self.source.take(wanted)
                self.copied[wanted] = 1
        return self.raw

    def erase(self, rows: Int64s) -> None:
        """Set some rows to zero, without copying them first."""
        self.raw[rows] = 0
        if self.source is not None:
            self.copied[rows[rows < self.source.rows]] = 1
            self.may_differ = True

    def erase_row(self, row: int) -> None:
        """Like `erase`, for one row. numpy indexes with a number four times as fast as with an array of one number."""
        self.raw[row] = 0
        if self.source is not None:
            if row < self.source.rows:
                self.copied[row] = 1
            self.may_differ = True

    def whole(self) -> Array:
        """Return the column, after copying all that is missing."""
        while self.source is not None:
            self.copy_portion()
        return self.raw

    def copy_portion(self, share: int = 1) -> None:
        """Copy the next rows of the source, if there are any: a portion, divided by `share`."""
        if self.source is None:
            return
        if self._reached and self.source.is_overtaken:
            sometimes("a column that is partly copied is overtaken by writes")
        stop = min(self.source.rows, self._reached + max(1, self.source.portion // share))
        rows = np.arange(self._reached, stop)
        portion, present = self.source.take(rows), self.copied[self._reached : stop].nonzero()[0]
        if len(present):
            portion[present] = self.raw[rows[present]]  # these may have changed since
        self.raw[self._reached : stop] = portion
        self.copied[self._reached : stop] = 1
        self._reached = stop
        if stop == self.source.rows:
            self.source, self.copied = None, _NO_FLAGS


class _UndoLog:
    """The old content of those rows that have changed since some columns of a table were frozen."""

    def __init__(self, rows: int, values: list[Values]) -> None:
        columns, sizes = [one.raw for one in values], [one.row_bytes for one in values]
        places, saved = zeros((rows,), np.int32), zeros((rows, sum(sizes)), np.uint8)
        self._addressed = (places, saved, columns)  # keeps in memory what the header points to
        listed = [number for column, size in zip(columns, sizes, strict=True) for number in (column.ctypes.data, size)]
        self.header: Int64s = np.array([rows, 0, places.ctypes.data, saved.ctypes.data, sum(sizes), *listed, 0], np.int64)
        self.address = self.header.ctypes.data

    @property
    def has_rows(self) -> bool:
        """Whether a row has been saved."""
        return bool(self.header[layout.USED])

    @property
    def saved_bytes(self) -> int:
        return int(self.header[layout.USED] * self.header[layout.ROW_BYTES])


class _Lease:
    """What frozen columns hold of an undo log. The table holds the log itself, so that a reader that ends in another thread does
    not free memory to which a loop is writing."""

    def __init__(self, log: _UndoLog) -> None:
        self.log = log


class FrozenColumn:
    """The first `rows` rows of a column as they are now. Without a `lease`, the content of the column must never change.
    `offset`: where the column begins in a row of the undo log."""

    def __init__(self, values: Values, rows: int, lease: _Lease | None = None, offset: int = 0) -> None:
        self.rows = rows
        self.shape = (rows, *values.raw.shape[1:])
        self.dtype = values.raw.dtype
        self.row_bytes = values.row_bytes
        self.portion = max(1, PORTION_BYTES // max(8, self.row_bytes))
        """Number of rows in a portion."""
        self._raw, self._source = values.raw, values.source
        self.depth: int = 0 if values.source is None else values.depth
        self._copied = _NO_FLAGS if values.source is None else values.copied.copy()
        self._lease, self._offset = lease, offset

    @property
    def is_overtaken(self) -> bool:
        """Whether rows of the table have changed since it was frozen."""
        return self._lease is not None and self._lease.log.has_rows

    def take(self, rows: Int64s) -> Array:
        """Return a copy of some rows."""
        copies = self._raw.take(rows, axis=0)
        if self._lease is not None:
            compiled.undo(self._lease.log.header, self._offset, self.row_bytes, rows, copies.ctypes.data)
        if self._source is not None:
            missing = (rows < self._source.rows).nonzero()[0]
            missing = missing[self._copied[rows[missing]] == 0]
            if len(missing):
                copies[missing] = self._source.take(rows[missing])
        return copies

    def read(self, start: int, stop: int) -> Bytes:
        """Return the bytes of the column from `start` up to `stop` - 1."""
        first, skipped = divmod(start, self.row_bytes)
        return as_bytes(self.take(np.arange(first, -(-stop // self.row_bytes))))[skipped : skipped + stop - start]


class Table:
    """Columns that have the same rows. The rows from `rows` on are zero."""

    def __init__(self) -> None:
        self.rows = 0
        self.columns: dict[str, Values] = {}
        self.guard: Int64s = np.zeros(layout.GUARD_SIZE, np.int64)
        """What a compiled loop passes to `touch`."""
        self.capacity = 0
        self._marks: Bytes = np.zeros(0, np.uint8)
        self._change_log: ChangeLog | None = None
        self.has_logs = False
        """Whether there are undo logs. A table is asked that before each batch of commands."""
        self._logs: list[tuple[weakref.ref[_Lease], _UndoLog]] = []
        self._log_addresses: Int64s = np.zeros(0, np.int64)

    def reserve(self, rows: int) -> None:
        """Make room for this many rows. This may replace the arrays."""
        for name, values in self.columns.items():
            if len(values.raw) < rows:
                self.columns[name] = Values(grown(values.whole(), rows))
        if len(self._marks) <= rows >> MARK_SHIFT:
            self._marks = grown(self._marks, (rows >> MARK_SHIFT) + 1)
            self.guard[layout.MARKS] = self._marks.ctypes.data
        self.capacity = min([len(self._marks) << MARK_SHIFT, *[len(values.raw) for values in self.columns.values()]])

    def put(self, name: str, values: Values) -> None:
        """Add a column, or replace it. What was frozen keeps the old one."""
        self.columns[name] = values
        self.reserve(self.rows)
        self.touch_all()

    def append(self, count: int = 1) -> None:
        """Add rows of zeros, for which there must be room. They need not be touched until the table is frozen."""
        self._marks[self.rows >> MARK_SHIFT : ((self.rows + count - 1) >> MARK_SHIFT) + 1] = 1
        self.rows += count

    def touch(self, row: int) -> None:
        """Announce that a row is about to change."""
        compiled.touch_row(self.guard, row)

    def touch_each(self, rows: Int64s) -> None:
        """Like `touch`, for many rows."""
        if self._logs:
            for row in rows.tolist():
                compiled.touch_row(self.guard, row)
        else:
            self._marks[rows >> MARK_SHIFT] = 1
            if self._change_log is not None:
                self._change_log.add(rows)

    def erase(self, rows: Int64s) -> None:
        """Set some rows to zero."""
        if len(rows) == 1:  # worth a quicker way, because a small model that is full drops one id at a time
            row = rows.item()
            self.touch(row)
            for values in self.columns.values():
                values.erase_row(row)
            return
        self.touch_each(rows)
        for values in self.columns.values():
            values.erase(rows)

    def shrink(self, rows: int) -> None:
        """Drop the rows from `rows` on."""
        self.erase(np.arange(rows, self.rows))
        for values in self.columns.values():
            _release(values.raw, rows, self.rows)
        self.rows = rows
        if rows:  # the digest must hash the last group of blocks again, because that may have lost some
            self._marks[(rows - 1) >> MARK_SHIFT] = 1

    def touch_all(self) -> None:
        """Let all rows count as changed. This does not permit changing them."""
        self._marks[: -(-self.rows >> MARK_SHIFT)] = 1
        if self._change_log is not None:
            self._change_log.add_all()

    def log_changes(self) -> ChangeLog:
        """Begin a log of the rows that are touched from now on. It takes the place of an earlier one."""
        self._change_log = ChangeLog(self.guard)
        return self._change_log

    def take_changes(self, block: int) -> Int64s:
        """Return the blocks of `block` rows in which something was touched since the last call."""
        blocks, marks = -(-self.rows // block), block >> MARK_SHIFT
        changed = np.zeros(blocks * marks, np.uint8)
        used = self._marks[: len(changed)]
        changed[: len(used)] = used
        used[:] = 0
        return np.flatnonzero(changed.view(f"u{marks}"))  # reads all marks of a block as one integer

    def freeze(self, names: list[str] | None = None) -> dict[str, FrozenColumn]:
        """Return some columns, or all, as they are now."""
        columns = {name: self.columns[name] for name in (self.columns if names is None else names)}
        if not columns or not self.rows:
            return {name: FrozenColumn(values, 0) for name, values in columns.items()}
        lease = _Lease(_UndoLog(self.rows, list(columns.values())))
        self._set_logs([*self._logs, (weakref.ref(lease), lease.log)])
        frozen, offset = {}, 0
        for name, values in columns.items():
            frozen[name] = FrozenColumn(values, self.rows, lease, offset)
            offset += frozen[name].row_bytes
        return frozen

    def freeze_as_sources(self, names: list[str]) -> dict[str, FrozenColumn]:
        """Like `freeze`, for columns that become the sources of others. These can be frozen in turn, any number of times before
        the first copy is complete."""
        unchanged = {}
        for name in names:
            values = self.columns[name]
            if values.source is not None and values.source.rows == self.rows and not values.may_differ:
                unchanged[name] = values.source  # it has the same content, so the chain need not grow
            elif values.depth >= MAX_DEPTH:
                sometimes("a chain of unfinished copies is cut")
                values.whole()
        return unchanged | self.freeze([name for name in names if name not in unchanged])

    def kept_bytes(self) -> int:
        """Return the bytes of the old rows in those undo logs that are still read."""
        return sum(log.saved_bytes for lease, log in self._logs if lease() is not None)

    def tidy(self) -> None:
        """End the undo logs that nobody reads any more."""
        if any(lease() is None for lease, _ in self._logs):
            self._set_logs(self._logs)

    def _set_logs(self, logs: list[tuple[weakref.ref[_Lease], _UndoLog]]) -> None:
        self._logs = [(lease, log) for lease, log in logs if lease() is not None]
        self.has_logs = bool(self._logs)
        self._log_addresses = np.array([log.address for _, log in self._logs], np.int64)
        first = self._log_addresses.ctypes.data if self._logs else 0
        self.guard[layout.UNDO_COUNT], self.guard[layout.UNDO_LOGS] = len(self._logs), first
