"""JSON Lines and Parquet, whose rows may have objects in them.

Each field of an object is a column, named by its path: `user.id`. The fields of a list of objects are columns, too:
`items[].sku`. The cell of such a column is a JSON list, until `Table.spread` makes a row of each element.
"""

import json
import shutil
from collections.abc import Iterator
from functools import reduce
from itertools import islice
from typing import Any, Final, NamedTuple

from node.admin.tables.database import Database, QueryError, literal, literals
from node.admin.tables.source import Source, UnreadableTable
from node.admin.tables.table import EXAMPLES, MAX_COLUMNS, InvalidRows, Location, Part
from node.admin.tables.text import MAX_LINE_BYTES, write_copy

MAX_DEPTH: Final = 8
"""Maximum steps of a path. What lies deeper stays JSON."""
MAX_KEYS: Final = 1000
"""An object within a row that has more different keys is keyed by ids, and stays JSON."""
MAX_STRUCTURES: Final = 50_000
_EXACT_BELOW: Final = {"FLOAT": 1 << 24, "DOUBLE": 10**15}
"""Type -> the size from which its numbers may be integers that have lost digits."""


class _Field(NamedTuple):
    """A value within a JSON document."""

    path: tuple[str, ...]
    in_element: tuple[str, ...] | None = None
    """If `path` leads to a list of objects, the path within each of them."""

    @property
    def name(self) -> str:
        return ".".join(self.path) + ("" if self.in_element is None else f"[].{'.'.join(self.in_element)}")

    def cell(self, extracted: str) -> str:
        """Return SQL for the cell, given SQL for the text at `path`."""
        if self.in_element is None:
            return f"nullif({extracted}, '')"
        value = f"nullif(json_extract_string(element, {literal(_pointer(self.in_element))}), '')"
        return f"to_json([{value} FOR element IN json_extract({extracted}, '$[*]')])::VARCHAR"


def _pointer(path: tuple[str, ...]) -> str:
    return "".join("/" + key.replace("~", "~0").replace("/", "~1") for key in path)


def _fields(structure: Any, path: tuple[str, ...], *, in_list: bool = False) -> Iterator[_Field]:
    """Yield the fields below a path. `structure`: what `_structure` has found there."""
    is_object = isinstance(structure, dict) and (not path or len(structure) <= MAX_KEYS)
    is_list_of_objects = isinstance(structure, list) and isinstance(structure[0], dict)
    if is_object and len(path) < MAX_DEPTH:
        for key, inner in structure.items():
            yield from _fields(inner, (*path, key), in_list=in_list)
    elif is_list_of_objects and not in_list and len(structure[0]) <= MAX_KEYS:
        for field in _fields(structure[0], (), in_list=True):
            yield _Field(path, field.path)
    else:
        yield _Field(path)


def _structure(part: Part, database: Database, query: str) -> Any:
    """Return what all documents together have, because the last may be the first with some key. `query` has them as `document`.
    `json_group_structure` would do this, but keeps every document in memory."""
    each = f"SELECT json_structure(document)::VARCHAR AS structure FROM ({query})"
    found = database.rows(f"SELECT structure FROM ({each}) GROUP BY 1 ORDER BY count(*) DESC, 1 LIMIT {MAX_STRUCTURES}")
    if len(found) == MAX_STRUCTURES:
        part.notes.append(f"the rows have over {MAX_STRUCTURES:,} different sets of keys; keys of the rarest sets are not read")
    try:
        return reduce(_merged, (json.loads(text) for (text,) in found), None)
    except RecursionError:
        raise UnreadableTable(f"{part.name}: a row is nested too deeply") from None


def _merged(known: Any, other: Any) -> Any:
    """Add one structure to another. An object or a list counts for more than a plain value in its place, which is often null."""
    if isinstance(known, dict) and isinstance(other, dict):
        for key, inner in other.items():
            known[key] = _merged(known.get(key), inner)
        return known
    if isinstance(known, list) and isinstance(other, list):
        return [_merged(known[0], other[0])]
    return known if isinstance(known, dict | list) else other


def _extracted(document: str, fields: list[_Field]) -> str:
    """Return SQL for a list with the texts at the paths of the fields. It parses each document only once."""
    return f"json_extract_string({document}, {literals(_pointer(field.path) for field in fields)})"


class JsonLines(Part):
    row_name = "line"
    has_fixed_columns = False

    def __init__(self, name: str, blocks: Iterator[str], database: Database) -> None:
        """`blocks`: from `text.decoded`. Raises UnreadableTable."""
        super().__init__(name)
        self._database = database
        self._copy = database.new_path()
        self._lines = write_copy((block.replace("\x01", "\x02") for block in blocks), self._copy)  # neither is valid JSON
        self._all = (
            f"read_csv({literal(str(self._copy))}, auto_detect = false, header = false, new_line = '\\n', delim = '\x01', "
            f"quote = '', escape = '', compression = 'none', hive_partitioning = false, max_line_size = {MAX_LINE_BYTES}, "
            f"buffer_size = {MAX_LINE_BYTES}, columns = {{document: 'VARCHAR'}})"
        )
        self._is_object = "coalesce(starts_with(ltrim(document, e' \\t'), '{') AND json_valid(document), false)"
        self._objects = f"SELECT document FROM {self._all} WHERE {self._is_object}"
        self._skipped: list[int] = []
        """The numbers of the lines without an object."""

        structure = _structure(self, database, self._objects)
        if not isinstance(structure, dict):
            raise UnreadableTable(f"{name}, line 1: the line is not a JSON object, or is nested too deeply")
        self._fields = list(islice(_fields(structure, ()), MAX_COLUMNS + 1))
        if len(self._fields) > MAX_COLUMNS:
            raise UnreadableTable(f"{name}: more than {MAX_COLUMNS:,} different keys")
        self.columns = [field.name for field in self._fields]

    def query(self) -> str:
        cells = (f"{field.cell(f'texts[{place + 1}]')} AS c{place}" for place, field in enumerate(self._fields))
        return f"SELECT {', '.join(cells)} FROM (SELECT {_extracted('document', self._fields)} AS texts FROM ({self._objects}))"

    def check(self, rows: str, count: int) -> list[int]:
        if count == self._lines:
            return []
        others = f"SELECT ordinality, left(document, 200) FROM {self._all} WITH ORDINALITY WHERE NOT {self._is_object}"
        for number, line in self._database.rows(f"{others} ORDER BY ordinality"):
            self._skipped.append(number)
            text = (line or "").strip()
            if text and not text.startswith("```"):  # a fence of Markdown
                self.malformed = self.malformed or InvalidRows("the line is not a JSON object", text)
                self.malformed.count += 1
                self.malformed.first += [Location(number)][: EXAMPLES - len(self.malformed.first)]
        return []

    def number(self, index: int) -> int:
        number = index + 1
        for skipped in self._skipped:
            number += skipped <= number
        return number

    def close(self) -> None:
        self._copy.unlink()


class Parquet(Part):
    def __init__(self, source: Source, database: Database) -> None:
        """Raises UnreadableTable."""
        super().__init__(source.name)
        self._copy = database.new_path()
        with source.opened() as stream, self._copy.open("wb") as copy:
            shutil.copyfileobj(stream, copy)
        self._file = f"read_parquet({literal(str(self._copy))}, hive_partitioning = false)"
        try:
            schema = database.rows(f"SELECT column_name, column_type FROM (DESCRIBE FROM {self._file})")
        except QueryError, OSError:
            raise UnreadableTable(f"{self.name}: not a Parquet file, or an incomplete one") from None

        self._cells: list[str] = []
        for place, (name, kind) in enumerate(schema):
            column = f"#{place + 1}"
            if not kind.startswith(("STRUCT", "MAP")):
                self.columns.append(name)
                self._cells.append(_as_text(column, kind))
                continue
            document = f"json_object({literal(name)}, {column})"
            structure = _structure(self, database, f"SELECT {document} AS document FROM {self._file}")
            fields = [field for field in _fields(structure, ()) if field.path]
            self.columns += [field.name for field in fields]
            self._cells += [field.cell(f"{_extracted(document, fields)}[{at + 1}]") for at, field in enumerate(fields)]

    def query(self) -> str:
        return f"SELECT {', '.join(f'{cell} AS c{place}' for place, cell in enumerate(self._cells))} FROM {self._file}"

    def close(self) -> None:
        self._copy.unlink()


def _as_text(column: str, kind: str) -> str:
    """Return SQL for the text of a column of this type. A number that may have lost digits gets an exponent, by which `ids.py`
    and `times.py` know it."""
    if kind.endswith("]"):
        return f"to_json({column})::VARCHAR"
    if kind == "BLOB":
        return f"nullif(coalesce(try(decode({column})), try({column}::UUID)::VARCHAR, {column}::VARCHAR), '')"
    if kind.startswith("DECIMAL"):
        return f"regexp_replace({column}::VARCHAR, '\\.0*$|(\\.\\d*[1-9])0+$', '\\1')"
    if kind in _EXACT_BELOW:
        pattern = "%.5e" if kind == "FLOAT" else "%.16e"
        return (
            f"CASE WHEN isnan({column}) THEN NULL WHEN abs({column}) >= {_EXACT_BELOW[kind]} THEN printf('{pattern}', {column})"
            f" WHEN {column} = trunc({column}) THEN {column}::BIGINT::VARCHAR ELSE {column}::VARCHAR END"
        )
    return f"nullif({column}::VARCHAR, '')"
