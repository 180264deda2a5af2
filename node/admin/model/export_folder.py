"""The folder that `export` writes and `load` reads: the tables `users` and `items`, and `model.json`, which describes them.
docs/reference/model-files.md defines the files."""

import json
from dataclasses import dataclass, field, fields
from pathlib import Path
from typing import Any, Final, get_origin

from node.admin.tables.source import UnreadableTable
from node.admin.tables.table_files import CSV, PARQUET
from node.formats import check_version
from node.io.durable_file import is_half_replaced
from node.io.file_lookup import is_file
from node.ranking.ids import stored

FORMAT: Final = 1
"""Version of the exported files."""
MODEL_FILE: Final = "model.json"
USERS, ITEMS = "users", "items"
RESCUED: Final = "this export is a rescue: it may lack hidden ids, and the writes after index {index}"
"""What `export` and `load` say about such files."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """The keys of `model.json` that `load` needs. Those with a default are missing in the exports of some earlier releases."""

    last_index: int
    frozen: bool
    interactions: int
    users: int
    items: int
    settings: dict[str, Any]
    model: int = 1
    formats: list[str] = field(default_factory=list)
    exact: bool = False
    rescued: bool = False
    hidden_ids: list[str] = field(default_factory=list)
    popularity_phase: int = 0


def read_facts(folder: Path) -> Facts | None:
    """Return what the `model.json` in a folder says, or None if no export has written one. Raises UnreadableTable."""
    if is_half_replaced(folder):
        raise UnreadableTable(f"{folder}: an export to this folder was interrupted, so its tables may not match", "export again")
    path = folder / MODEL_FILE
    if not is_file(path):
        return None
    try:
        content = json.loads(path.read_bytes())
        # Other programs have files of this name, too.
        if not isinstance(content, dict) or "first_index" not in content:
            return None
        check_version("the export", content.get("format", 1), FORMAT)
        return _checked(content)
    except (OSError, ValueError, TypeError, RecursionError) as error:
        raise UnreadableTable(f"{path}: {error}", "export again, or copy the file again") from None


def _checked(content: dict[str, Any]) -> Facts:
    """Raises ValueError and TypeError."""
    facts = Facts(**{key.name: content[key.name] for key in fields(Facts) if key.name in content})
    for key in fields(Facts):
        value = getattr(facts, key.name)
        if type(value) is not (get_origin(key.type) or key.type):
            raise ValueError(f"{key.name} cannot be {value!r:.40}")
    if any(stored(identity) is None for identity in facts.hidden_ids):
        raise ValueError("hidden_ids has a value that is no id")
    return facts


def files_in(folder: Path) -> dict[str, list[Path]]:
    """Return table -> the file to load, followed by any file that must have the same rows. Raises UnreadableTable."""
    facts = read_facts(folder)
    formats = facts.formats if facts else []
    found = {}
    for table in (USERS, ITEMS):
        paths = [folder / f"{table}.{ending}" for ending in (PARQUET, CSV) if is_file(folder / f"{table}.{ending}")]
        # The files of an older export may be there in the other format. Earlier releases do not say which ones are theirs.
        own = [path for path in paths if path.suffix.removeprefix(".") in formats]
        if paths:
            found[table] = own[:1] or paths
    if not found:
        raise UnreadableTable(
            f"{folder}: this is no folder with {USERS}.{PARQUET}, {ITEMS}.{PARQUET} or such CSV files",
            "name single files with --users and --items",
        )
    return found
