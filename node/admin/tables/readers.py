"""Opens a table of any format, in one file or in several."""

import re
from contextlib import ExitStack, closing
from dataclasses import replace
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Final

from node.admin.tables import parts
from node.admin.tables.database import Database, QueryError, literal
from node.admin.tables.grids import Delimited, Workbook
from node.admin.tables.nested import JsonLines, Parquet
from node.admin.tables.source import EmptyFile, Source, UnreadableTable, listed
from node.admin.tables.table import Format, Part, Table, Wanted, Watch, column_keys
from node.admin.tables.text import decoded

_SEPARATOR_OF_DATA_SET: Final = {"ratings.dat": "::"}
"""MovieLens 1M and 10M. A drill reads them without options."""


def open_table(path: Path, form: Format, wanted: Wanted, stack: ExitStack, watch: Watch) -> Table:
    """Read a file, a folder, or standard input if `path` is `-`. What is read does not change with the files afterwards. `stack`
    removes the table. Raises UnreadableTable, and OSError if there is no room for temporary files."""
    name = f"{path} and {len(form.more_files):,} more" if form.more_files else str(path)
    reader = _Reader(name if parts.is_in_parts(path, form) else None, Database(stack), wanted)
    files = parts.find_files([path, *form.more_files]) if reader.name else {path: {}}

    def watch_file(done: int, share: float) -> None:
        watch((done + share) / len(files))

    for done, (file, partitions) in enumerate(files.items()):
        try:
            reader.add(file, replace(form, partitions=tuple(partitions)), partitions, partial(watch_file, done))
        except EmptyFile:  # left by a task that had no rows
            if not reader.name:
                raise
        except QueryError as error:
            raise UnreadableTable(f"{file}: cannot be read: {error}") from None
    if reader.table is None:
        raise UnreadableTable(f"{name}: there is no file with rows")
    return reader.table


class _Reader:
    """Adds files to a table, and checks that they fit each other."""

    def __init__(self, name: str | None, database: Database, wanted: Wanted) -> None:
        """`name`: that of a table in parts."""
        self.name = name
        self.table: Table | None = None
        self._database = database
        self._wanted = wanted
        self._first: Part | None = None
        self._last_names: list[str] = []

    def add(self, file: Path, form: Format, partitions: parts.Partitions, watch: Watch) -> None:
        part = self._open(file, form, watch)
        names = part.columns
        if self.table is None or self._first is None:
            self.table, self._first = Table(self._database, self.name or part.name, part), part
        elif self._lacks_header(part, self.table):
            if part.has_header is None:
                part = self._open(file, replace(form, header=False), watch)
            names = self._names_by_position(part)
        else:
            _check_columns(part, self._first)

        self._last_names = names
        self.table.add(part, names, {name: literal(value) if value else "NULL" for name, value in partitions.items()})

    def _open(self, path: Path, form: Format, watch: Watch) -> Part:
        with ExitStack() as stack:
            source = Source(path, form.member, stack)
            if form.member is not None and source.member is None:
                raise UnreadableTable(f"{source.name}: this is no archive", "leave out --member")
            if source.is_workbook:
                return Workbook(source, form, self._database, self._wanted)
            if form.sheet is not None:
                raise UnreadableTable(f"{source.name}: this is no workbook", "leave out --sheet")
            if source.head.startswith(b"PAR1"):
                return Parquet(source, self._database)

            blocks = stack.enter_context(closing(decoded(source, form.encoding, watch)))
            first = next(blocks, "")
            _check_is_table(source.name, first.lstrip()[:4096])
            if re.match(r"\s*((```|//).*\s*)?\{\s*[\"}]", first):
                return JsonLines(source.name, chain([first], blocks), self._database)
            form = replace(form, separator=form.separator or _SEPARATOR_OF_DATA_SET.get(Path(source.member or path).name))
            return Delimited(source.name, chain([first], blocks), form, self._database, self._wanted)

    def _lacks_header(self, part: Part, table: Table) -> bool:
        if part.has_header is None:
            return set(column_keys(table.columns)).isdisjoint(column_keys(part.columns))
        return not part.has_header

    def _names_by_position(self, part: Part) -> list[str]:
        """A file without a header continues the one before it, as after `split`."""
        if len(part.columns) != len(self._last_names):
            raise UnreadableTable(
                f"{part.name}: it has no header and {len(part.columns)} columns, but the file before it has "
                f"{len(self._last_names)}; name only files of one table"
            )
        return self._last_names


def _check_is_table(name: str, start: str) -> None:
    if not start:
        raise EmptyFile(f"{name}: the file is empty")
    if len(re.findall("[\0\x02-\x08]", start)) > max(1, len(start) // 50):
        raise UnreadableTable(f"{name}: this is binary data, and none of CSV, JSON Lines, Parquet and xlsx")
    if re.match(r'\[\s*\{|\{\s*\n\s*"', start):
        raise UnreadableTable(
            f"{name}: this is one JSON document, not JSON Lines with an object on each line; `jq -c '.[]'` converts a list"
        )
    if re.match(r"<(\?xml|!doctype|html|table)", start, re.IGNORECASE):
        raise UnreadableTable(f"{name}: this is HTML or XML, not a table; perhaps a download has failed")


def _check_columns(part: Part, first: Part) -> None:
    """Columns may be added or dropped over time. A file that has others in their place belongs to another table."""
    if first.has_header is False:
        cause = f"{part.name}: it seems to have a header, but {first.name} has none"
        raise UnreadableTable(cause, "say it with --header or --no-header")
    expected, keys = set(column_keys(first.columns)), set(column_keys(part.columns))
    if part.has_fixed_columns and not (keys <= expected or keys >= expected):
        raise UnreadableTable(
            f"{part.name}: its columns are {listed(part.columns)}, but those of {first.name} are {listed(first.columns)}; "
            "name only files of one table"
        )
