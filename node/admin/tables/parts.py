"""Finds the files of a table in parts, such as the folders that Spark and Hive write."""

import os
import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final
from urllib.parse import unquote

from node.admin.tables.source import STANDARD_INPUT, UnreadableTable
from node.admin.tables.table import Format
from node.io.durable_file import belongs_to_volume
from node.io.file_lookup import exists, explain, files_below, glob, is_dir, is_file

_NO_DATA: Final = re.compile(r"\..*|_[^=]*|.*(\.crc|_\$folder\$)|(readme|licen[cs]e|manifest)(\..*)?|thumbs\.db", re.IGNORECASE)
"""Marks such as _SUCCESS, checksums, and descriptions."""
_VERSIONED: Final = {"_delta_log": "Delta Lake", ".hoodie": "Hudi", "metadata/*.metadata.json": "Iceberg"}
_ENDINGS: Final = re.compile(r"(\.(csv|tsv|txt|jsonl?|ndjson|parquet|xlsx|snappy|gz|bz2|xz|zst|zip))+$", re.IGNORECASE)
_PARTITION: Final = re.compile(r"([^=]+)=(.*)")
_NO_PARTITION: Final = "__HIVE_DEFAULT_PARTITION__"

type Partitions = dict[str, str | None]
"""Column -> value, from the names of folders such as `day=2026-01-31`."""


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


def _partitions(file: Path, top: Path) -> Partitions:
    """Return the columns that folders such as `day=2026-01-31` give a file. Above `top`, the folder that the user has named,
    they count only as long as each folder is one."""
    found: Partitions = {}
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


def find_files(named: Sequence[Path]) -> dict[Path, Partitions]:
    """Return the files in their order, each with what its folders add. Raises UnreadableTable."""
    found: dict[Path, Partitions] = {}
    real: dict[str, Path] = {}
    try:
        for path in _as_in_their_folder(named) if len(named) > 1 else named:
            for file in _files_in(path) if is_dir(path) else [path]:
                if (target := os.path.realpath(file)) in real:
                    raise UnreadableTable(f"{file}: its rows would be read twice, because it is also given as {real[target]}")
                real[target] = file
                found[file] = _partitions(file, path if is_dir(path) else path.parent)
    except OSError as error:
        raise UnreadableTable(explain(error)) from None
    return found
