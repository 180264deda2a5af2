"""Reads several files as one table, such as the folders that Spark and Hive write."""

import os
import re
from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final
from urllib.parse import unquote

from node.admin.tables.batch import Batch
from node.admin.tables.source import STANDARD_INPUT, EmptyFile, UnreadableTable, listed
from node.admin.tables.table import Format, Row, Table, column_keys
from node.io.durable_file import belongs_to_volume
from node.io.file_lookup import exists, explain, files_below, glob, is_dir, is_file

MAX_OPEN: Final = 32
"""Number of files that stay open. The others are opened again for each reading."""
_NO_DATA: Final = re.compile(r"\..*|_[^=]*|.*(\.crc|_\$folder\$)|(readme|licen[cs]e|manifest)(\..*)?|thumbs\.db", re.IGNORECASE)
"""Marks such as _SUCCESS, checksums, and descriptions."""
_VERSIONED: Final = {"_delta_log": "Delta Lake", ".hoodie": "Hudi", "metadata/*.metadata.json": "Iceberg"}
_ENDINGS: Final = re.compile(r"(\.(csv|tsv|txt|jsonl?|ndjson|parquet|xlsx|snappy|gz|bz2|xz|zst|zip))+$", re.IGNORECASE)
_PARTITION: Final = re.compile(r"([^=]+)=(.*)")
_NO_PARTITION: Final = "__HIVE_DEFAULT_PARTITION__"

type OpenFile = Callable[[Path, Format, ExitStack], Table]
_Key = tuple[str, int]


def is_in_parts(path: Path, form: Format) -> bool:
    """Whether there is more to read than the content of one file. Raises UnreadableTable."""
    if form.more_files:
        return True
    if path == STANDARD_INPUT:
        return False
    try:
        return is_dir(path) or (is_file(path) and bool(_partitions(path, path.parent)))
    except OSError as error:
        raise UnreadableTable(explain(error)) from None


def _partitions(file: Path, top: Path) -> dict[str, str | None]:
    """Return the columns that folders such as `day=2026-01-31` give a file. Above `top`, the folder that the user has named,
    they count only as long as each folder is one."""
    found: dict[str, str | None] = {}
    top = Path(os.path.abspath(top))
    for folder in Path(os.path.abspath(file)).parents:
        if named := _PARTITION.fullmatch(folder.name):
            found.setdefault(unquote(named[1]), None if named[2] == _NO_PARTITION else unquote(named[2]))
        elif top.is_relative_to(folder):
            break
    return dict(reversed(found.items()))


def _in_natural_order(path: Path) -> tuple[list[str], str]:
    """`month=2` comes before `month=10`."""
    return [piece.zfill(30) if piece.isdigit() else piece for piece in re.split(r"(\d+)", path.name)], path.name


def _check_complete(folder: Path) -> None:
    """Raise UnreadableTable if the files of a folder are not just the rows of its table."""
    for mark, kind in _VERSIONED.items():
        if glob(folder, mark):
            raise UnreadableTable(
                f"{folder}: this is a table of {kind}, whose files also hold deleted and replaced rows; export it as Parquet"
            )
    if files_below(folder / "_temporary"):
        raise UnreadableTable(f"{folder}: it has files in _temporary, so the job that writes it has not finished")


def _files_in(folder: Path) -> Iterator[Path]:
    _check_complete(folder)
    stems: dict[str, Path] = {}
    for path in sorted(folder.iterdir(), key=_in_natural_order):
        if _NO_DATA.fullmatch(path.name) or belongs_to_volume(path):
            continue
        if is_dir(path):
            yield from _files_in(path)
            continue
        twin = stems.setdefault(_ENDINGS.sub("", path.name), path)
        if twin != path:
            raise UnreadableTable(f"{folder}: {twin.name} and {path.name} may have the same rows; name the files that you mean")
        yield path


def _as_in_their_folder(named: Sequence[Path]) -> list[Path]:
    """Undo what a shell does for a `*`. Then `events/*` has the rows of `events` in the same order, and is the same import."""
    paths = []
    for path in named:
        is_mark = path.name != ".." and _NO_DATA.fullmatch(path.name) and not path.name.endswith((".csv", ".jsonl", ".parquet"))
        if is_mark and exists(path):
            _check_complete(path.parent)
        else:
            paths.append(path)
    if paths == sorted(paths, key=str):
        paths.sort(key=lambda path: [_in_natural_order(Path(name)) for name in path.parts])
    return paths


def _find_files(named: Sequence[Path]) -> dict[Path, Path]:
    """Return file -> the folder in which it was found. Raises UnreadableTable."""
    found: dict[Path, Path] = {}
    real: dict[str, Path] = {}
    try:
        for path in _as_in_their_folder(named) if len(named) > 1 else named:
            for file in _files_in(path) if is_dir(path) else [path]:
                if (target := os.path.realpath(file)) in real:
                    raise UnreadableTable(f"{file}: its rows would be read twice, because it is also given as {real[target]}")
                real[target] = file
                found[file] = path if is_dir(path) else path.parent
    except OSError as error:
        raise UnreadableTable(explain(error)) from None
    return found


@dataclass(slots=True)
class _Part:
    path: Path
    form: Format
    table: Table | None
    """None if it is not kept open."""
    places: dict[_Key, int]
    """Where the file has each of its columns."""
    partitions: dict[_Key, str | None]
    has_rows: bool = False
    last: int = 0
    """The number within the file of the latest row that was read."""


class Parts(Table):
    """The rows of several files, one after the other. Columns are matched by name. Rows are numbered through all files."""

    def __init__(self, path: Path, form: Format, open_file: OpenFile, stack: ExitStack, watch: Callable[[float], None]) -> None:
        """Opens each file to see its columns. Raises UnreadableTable."""
        more = len(form.more_files)
        super().__init__(f"{path} and {more:,} more" if more else str(path))
        self._open_file = open_file
        self._parts: list[_Part] = []
        self._names: dict[_Key, str] = {}
        self._starts: list[int] = []
        """For each file that was read, the number of the last row before it."""
        self._current: tuple[int, Table] | None = None
        files = _find_files([path, *form.more_files])
        for count, (file, top) in enumerate(files.items()):
            watch(count / len(files))
            with ExitStack() as brief:
                keep = count < MAX_OPEN or not is_file(file)  # a pipe can be opened only once
                self._add(file, top, form, stack if keep else brief, keep)
        if not self._parts:
            raise UnreadableTable(f"{self.name}: there is no file with rows")
        for file, top in files.items():
            for name in _partitions(file, top):
                self._names.setdefault(column_keys([name])[0], name)
        self._keys = list(self._names)
        self.columns = list(self._names.values())
        for place, key in enumerate(self._keys):
            if any(key not in part.places and key not in part.partitions for part in self._parts):
                self.late_columns.add(place)

    def _add(self, file: Path, top: Path, form: Format, stack: ExitStack, keep: bool) -> None:
        of_folders = _partitions(file, top)
        form = replace(form, partitions=tuple(of_folders))
        try:
            table = self._open_file(file, form, stack)
        except EmptyFile:  # left by a task that had no rows
            return
        names = table.columns
        if not self._parts:
            self.row_name, self.malformed = table.row_name, table.malformed
            self.separator, self.has_header = table.separator, table.has_header
        elif self._lacks_header(table):
            if table.has_header is None:
                form = replace(form, header=False)
                table = self._open_file(file, form, stack)
            names = self._names_by_position(table)
        else:
            self._check_columns(table)
        keys = column_keys(names)
        for key, name in zip(keys, names, strict=True):
            self._names.setdefault(key, name)
        self._add_notes(table)
        partitions = {column_keys([name])[0]: value for name, value in of_folders.items()}
        places = {key: place for place, key in enumerate(keys)}
        self._parts.append(_Part(file, form, table if keep else None, places, partitions))

    def _lacks_header(self, table: Table) -> bool:
        if table.has_header is None:
            return self._names.keys().isdisjoint(column_keys(table.columns))
        return not table.has_header

    def _names_by_position(self, table: Table) -> list[str]:
        """A file without a header continues the one before it, as after `split`."""
        before = self._parts[-1]
        if len(table.columns) != len(before.places):
            raise UnreadableTable(
                f"{table.name}: it has no header and {len(table.columns)} columns, but {before.path} has {len(before.places)}; "
                "name only files of one table"
            )
        return [self._names[key] for key in before.places]

    def _check_columns(self, table: Table) -> None:
        """Columns may be added or dropped over time. A file that has others in their place belongs to another table."""
        first = self._parts[0]
        if self.has_header is False:
            raise UnreadableTable(
                f"{table.name}: it seems to have a header, but {first.path} has none", "say it with --header or --no-header"
            )
        expected, keys = first.places.keys(), set(column_keys(table.columns))
        if table.has_fixed_columns and not (keys <= expected or keys >= expected):
            raise UnreadableTable(
                f"{table.name}: its columns are {listed(table.columns)}, but those of {first.path} are "
                f"{listed([self._names[key] for key in expected])}; name only files of one table"
            )

    def _add_notes(self, table: Table) -> None:
        for note in table.notes:
            if not any(known.endswith(note) for known in self.notes):
                self.notes.append(f"{table.name}: {note}")

    @property
    def share_read(self) -> float:
        if self._current is None:
            return 0.0
        count, table = self._current
        return (count + table.share_read) / len(self._parts)

    @property
    def files(self) -> list[Path]:
        """The files in which rows were found so far."""
        return [part.path for part in self._parts if part.has_rows]

    def locate(self, number: int) -> str:
        count = bisect_left(self._starts, number) - 1
        return f"{number - self._starts[count]} of {self._parts[count].path}"

    def rows(self, columns: Sequence[int]) -> Iterator[Row]:
        keys = [self._keys[column] for column in columns]
        for part, table, start in self._opened_parts():
            for number, cells in _cells(part, table, keys):
                part.has_rows, part.last = True, number
                yield start + number, cells

    def batches(self, columns: Sequence[int]) -> Iterator[Batch]:
        keys = [self._keys[column] for column in columns]
        for part, table, start in self._opened_parts():
            for batch in table.batches(_requested(part, keys)):
                last = max([*batch.numbers[-1:], *(row.number for row in batch.malformed[-1:])], default=0)
                if last:
                    part.has_rows, part.last = True, last
                own, count = iter(batch.columns), len(batch.numbers)
                yield Batch(
                    [start + number for number in batch.numbers],
                    [next(own) if key in part.places else [part.partitions.get(key)] * count for key in keys],
                    [row._replace(number=start + row.number) for row in batch.malformed],
                )

    def _opened_parts(self) -> Iterator[tuple[_Part, Table, int]]:
        """Yield each file while it is open, with the number of the last row before it. The caller sets `_Part.last`."""
        start = 0
        for count, part in enumerate(self._parts):
            if count == len(self._starts):
                self._starts.append(start)
            with ExitStack() as stack:
                table = part.table or self._open_file(part.path, part.form, stack)
                self._current, part.last = (count, table), 0
                try:
                    yield part, table, start
                finally:
                    self._current = None
                self._add_notes(table)
            start += part.last


def _requested(part: _Part, keys: Sequence[_Key]) -> list[int]:
    """Return where a file has those of the columns that it has, filled up to the two that a table yields at least."""
    places = [part.places[key] for key in keys if key in part.places]
    return places if len(places) > 1 else (places or [0]) * 2


def _cells(part: _Part, table: Table, keys: Sequence[_Key]) -> Iterator[Row]:
    """Yield the rows of one file, with the values of its folders, and None for columns that it lacks."""
    slots = [slot for slot, key in enumerate(keys) if key in part.places]
    rows = table.rows(_requested(part, keys))
    if len(slots) == len(keys):
        yield from rows
        return
    constants = [part.partitions.get(key) for key in keys]
    for number, cells in rows:
        if isinstance(cells, str):
            yield number, cells
            continue
        row = constants.copy()
        for slot, cell in zip(slots, cells, strict=False):
            row[slot] = cell
        yield number, row
