"""JSON Lines and Parquet, whose rows may have objects in them.

Each field of an object is a column, named by its path: `user.id`. The fields of a list of objects are columns, too:
`items[].sku`. If one of them is read, each element of the list gives a row.
"""

import json
from collections.abc import Callable, Iterator, Sequence
from importlib.util import find_spec
from itertools import islice
from typing import Any, Final

lazy import pyarrow
lazy from pyarrow import compute, parquet, types

from node.admin.tables.batch import Batch
from node.admin.tables.cells import RoundedFloat
from node.admin.tables.delimited import read_lines
from node.admin.tables.source import Source, UnreadableTable
from node.admin.tables.table import MAX_COLUMNS, SAMPLE, Row, Table

BATCH: Final = 4096
"""Number of rows of a Parquet file that are decoded together."""
MAX_DEPTH: Final = 8
"""Maximum steps of a path."""
MAX_MAP_KEYS: Final = 1000
_EACH: Final = None

type FieldPath = tuple[str | None, ...]
"""The keys that lead to a value. `_EACH` stands for the elements of a list; a path goes through at most one."""


def _name(path: FieldPath) -> str:
    return "".join("[]" if key is _EACH else f".{key}" for key in path)[1:]


def _common_list(table: Table, paths: Sequence[FieldPath]) -> FieldPath:
    """Return the path of the list whose elements are the rows, or an empty one. Raises UnreadableTable."""
    lists = list(dict.fromkeys(path[: path.index(_EACH)] for path in paths if _EACH in path))
    if len(lists) > 1:
        raise UnreadableTable(
            f"{table.name}: the columns are in different lists, {_name(lists[0])} and {_name(lists[1])}",
            "choose columns of one list with --item and the other options",
        )
    return lists[0] if lists else ()


def _at(value: Any, path: FieldPath, element: Any = None) -> Any:
    """Return the value at a path, or None. `element` stands for `_EACH`."""
    for key in path:
        if key is _EACH:
            value = element
        elif type(value) is dict:
            value = value.get(key)
        else:
            value = None
    return value


class JsonLines(Table):
    row_name = "line"
    has_fixed_columns = False
    malformed = "the line is not a JSON object, or is nested too deeply"

    def __init__(self, source: Source, encoding: str, watch: Callable[[float], None]) -> None:
        """Reads the whole file, because the last line may be the first with some key."""
        super().__init__(source.name)
        self._source = source
        self._encoding = encoding
        self._paths = self._find_paths(watch)
        self.columns = [_name(path) for path in self._paths]
        if not self.columns:
            raise UnreadableTable(f"{self.name}, line 1: {self.malformed}")

    @property
    def share_read(self) -> float:
        return self._source.share_read

    def _find_paths(self, watch: Callable[[float], None]) -> list[FieldPath]:
        has_value: dict[FieldPath, bool] = {}
        early = 0
        for count, (_, found) in enumerate(self._objects()):
            if not count % BATCH:
                watch(self.share_read)
            if isinstance(found, dict):
                _collect(found, (), has_value)
            if count < SAMPLE:
                early = len(has_value)
            if len(has_value) > MAX_COLUMNS:
                self.notes.append(f"there are over {MAX_COLUMNS:,} different keys; those that appear later are not read")
                break
        late = set(islice(has_value, early, None))
        # An object that is null or empty in some rows is no column itself.
        parents = {path[:length] for path in has_value for length in range(1, len(path))}
        paths = [path for path, filled in has_value.items() if filled or path not in parents]
        self.late_columns = {place for place, path in enumerate(paths) if path in late}
        return paths

    def _objects(self) -> Iterator[tuple[int, dict[str, Any] | str]]:
        for number, line in enumerate(read_lines(self._source, self._encoding), 1):
            try:
                found = json.loads(line)
            except ValueError, RecursionError:
                found = None
            if type(found) is dict:
                yield number, found
            elif line.strip():
                yield number, line.strip()

    def rows(self, columns: Sequence[int]) -> Iterator[Row]:
        paths = [self._paths[column] for column in columns]
        keys = [self.columns[column] for column in columns]
        is_flat = all(len(path) == 1 for path in paths)
        list_path = _common_list(self, paths)
        for number, found in self._objects():
            if isinstance(found, str):
                yield number, found
            elif is_flat:
                yield number, tuple(map(found.get, keys))
            else:
                elements = _at(found, list_path)
                for element in elements if type(elements) is list and elements else [None]:
                    yield number, [_at(found, path, element) for path in paths]


def _collect(fields: dict[str, Any], parent: FieldPath, has_value: dict[FieldPath, bool]) -> None:
    """Add the paths of an object to `has_value`: path -> whether it was ever more than null or empty."""
    for key, value in fields.items():
        path = (*parent, key)
        kind = type(value)
        if value is None or (not value and (kind is dict or kind is list)):
            has_value.setdefault(path, False)
        elif kind is dict and len(path) < MAX_DEPTH:
            _collect(value, path, has_value)
        elif kind is list and type(value[0]) is dict and _EACH not in path:
            for element in value:
                if type(element) is dict:
                    _collect(element, (*path, _EACH), has_value)
        else:
            has_value[path] = True


class Parquet(Table):
    def __init__(self, source: Source) -> None:
        super().__init__(source.name)
        if find_spec("pyarrow") is None:
            raise UnreadableTable(
                f"{self.name}: Parquet needs the package pyarrow, the optional extra `tables`: "
                "pip install pyarrow; CSV needs no package"
            )
        self._errors: tuple[type[Exception], ...] = (pyarrow.ArrowException, OSError, ValueError, OverflowError, KeyError)
        self._read = 0
        try:
            # Without these two options, whole row groups are read ahead, and memory grows with the file.
            self._file: Any = parquet.ParquetFile(source.unpacked(), buffer_size=1 << 20, pre_buffer=False)
            self._paths = [*self._leaves((field.name,), field.type) for field in self._file.schema_arrow]
        except self._errors as error:
            raise UnreadableTable(f"{self.name}: not a Parquet file: {error}") from None
        self.columns = [_name(path) for path in self._paths]

    def _leaves(self, path: FieldPath, kind: Any) -> Iterator[FieldPath]:
        is_list = types.is_list(kind) or types.is_large_list(kind)
        if len(path) >= MAX_DEPTH:
            yield path
        elif types.is_struct(kind):
            for field in kind:
                yield from self._leaves((*path, field.name), field.type)
        elif types.is_map(kind) and types.is_string(kind.key_type) and (keys := self._keys_of_map(path)):
            for key in keys:
                yield from self._leaves((*path, key), kind.item_type)
        elif is_list and types.is_struct(kind.value_type) and _EACH not in path:
            yield from self._leaves((*path, _EACH), kind.value_type)
        else:
            yield path

    def _keys_of_map(self, path: FieldPath) -> list[str]:
        """Reads the whole column, because the schema does not have the keys. Returns none if they are too many for columns."""
        keys: dict[str, None] = {}
        for batch in self._file.iter_batches(BATCH, columns=[path[0]]):
            keys.update(dict.fromkeys(_array(batch, path).keys.unique().to_pylist()))
            if len(keys) > MAX_MAP_KEYS:
                return []
        return list(keys)

    @property
    def share_read(self) -> float:
        return self._read / max(1, int(self._file.metadata.num_rows))

    def rows(self, columns: Sequence[int]) -> Iterator[Row]:
        paths = [self._paths[column] for column in columns]
        for cells, lengths in self._decoded(paths):
            if lengths is None:
                yield from enumerate(zip(*cells, strict=True), self._read + 1)
            else:
                yield from self._elements(lengths, paths, cells)

    def batches(self, columns: Sequence[int]) -> Iterator[Batch]:
        paths = [self._paths[column] for column in columns]
        if _common_list(self, paths):
            yield from super().batches(columns)
            return
        for cells, _ in self._decoded(paths):
            yield Batch(range(self._read + 1, self._read + 1 + len(cells[0])), [*cells])

    def _decoded(self, paths: Sequence[FieldPath]) -> Iterator[tuple[list[list[Any]], list[int | None] | None]]:
        """Yield the cells of some rows for each path, and the length of each row's list if a path goes through one."""
        self._read = 0
        list_path = _common_list(self, paths)
        try:
            for batch in self._file.iter_batches(BATCH, columns=list(dict.fromkeys(path[0] for path in paths))):
                cells = [self._values(_array(batch, path)) for path in paths]
                yield cells, _array(batch, list_path).value_lengths().to_pylist() if list_path else None
                self._read += batch.num_rows
        except self._errors as error:
            raise UnreadableTable(f"{self.name}: cannot be read after row {self._read}: {error}") from None

    def _elements(self, lengths: list[int | None], paths: Sequence[FieldPath], cells: list[list[Any]]) -> Iterator[Row]:
        """Yield a row for each element of a list. `cells` has a value for each element if its path goes through the list."""
        in_list = [_EACH in path for path in paths]
        start = 0
        for row, length in enumerate(lengths):
            number = self._read + row + 1
            if not length:
                yield number, [None if inside else column[row] for inside, column in zip(in_list, cells, strict=True)]
                continue
            for element in range(start, start + length):
                yield number, [column[element if inside else row] for inside, column in zip(in_list, cells, strict=True)]
            start += length

    def _values(self, column: Any) -> list[Any]:
        if pyarrow.types.is_timestamp(column.type):  # Python's times have no nanoseconds, and zones would need a database
            column = column.cast(pyarrow.timestamp("us"), safe=False)
        elif pyarrow.types.is_float32(column.type):  # 3.7 is 3.70000005 otherwise
            numbers = [None if text is None else float(text) for text in column.cast(pyarrow.string()).to_pylist()]
            return self._marked(numbers, exact_below=1 << 24)
        elif pyarrow.types.is_float16(column.type):
            return self._marked(column.to_pylist(), exact_below=1 << 11)
        values: list[Any] = column.to_pylist()
        return values

    def _marked(self, numbers: list[Any], exact_below: int) -> list[Any]:
        return [RoundedFloat(number) if number and abs(number) >= exact_below else number for number in numbers]


def _array(batch: Any, path: FieldPath) -> Any:
    array = batch.column(path[0])
    for key in path[1:]:
        if key is _EACH:
            array = array.flatten()
        elif types.is_map(array.type):
            array = compute.map_lookup(array, key, "last")
        else:  # unlike `field`, `flatten` makes a field null where its struct is null
            array = array.flatten()[array.type.get_field_index(key)]
    return array
