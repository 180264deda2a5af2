"""Notes in a cluster's folder which tables were imported, and how.

The cluster knows an import by the rows that it records. Other options make other rows of the same table, so only these notes
show that they are the same interactions. A note says that an import may have begun; whether it has, only the cluster knows.
"""

from __future__ import annotations

import hashlib
import json
import os
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final

from node.admin.tables.table import Format

FILE_NAME: Final = "imports.jsonl"


@dataclass(frozen=True, slots=True, kw_only=True)
class ImportNote:
    """One way in which a table was read."""

    table: str
    """The hash of its first rows, as they are in the file."""
    parts: list[str]
    """The results of `hash_of` for its files."""
    source: str
    file: str
    options: str
    """As on the command line."""


def hash_of(file: Path, form: Format) -> str:
    """Return what identifies a file of a table. Raises OSError."""
    with file.open("rb") as stream:
        digest = hashlib.file_digest(stream, "sha256")
    # The same bytes are other rows in another folder such as `day=2026-01-31`, or if another sheet is read.
    partitions = [name for name in file.absolute().parent.parts if "=" in name]
    digest.update(ascii((partitions, form.member, form.sheet)).encode())
    return digest.hexdigest()[:32]


def related_notes(folder: Path, note: ImportNote) -> list[ImportNote]:
    """Return the notes with the same first rows, or with one of the same files, the oldest first. Raises OSError."""
    found, parts = [], set(note.parts)
    with suppress(FileNotFoundError), (folder / FILE_NAME).open(encoding="ascii", errors="replace") as file:
        for line in file:
            with suppress(ValueError, TypeError):  # a power cut has torn the line, so its import never began
                other = ImportNote(**json.loads(line))
                if other.table == note.table or not parts.isdisjoint(other.parts):
                    found.append(other)
    return found


def add_note(folder: Path, note: ImportNote) -> None:
    """Write a note durably. Raises OSError."""
    with (folder / FILE_NAME).open("a", encoding="ascii") as file:
        file.write("\n" + json.dumps(asdict(note)))  # the line end comes first, because the last line may be torn
        file.flush()
        os.fsync(file.fileno())
    directory = os.open(folder, os.O_RDONLY)
    try:
        os.fsync(directory)
    finally:
        os.close(directory)
