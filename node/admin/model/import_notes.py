"""Notes which tables were imported into a cluster, and how.

The cluster knows an import by the rows that it records. Other options make other rows of the same table, so only these notes
show that they are the same interactions. A note says that an import may have begun; whether it has, only the cluster knows.

The notes are in the folder that the command was given. A deployed cluster has many such folders, and a client's may be read-only.
So its notes are also in the user's cache folder, which all imports of this user on this machine share.
"""

import hashlib
import json
import os
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final

from node import cache, system
from node.admin.tables.table import Format
from node.io import private_files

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
    unlearned: int = 0
    """How many recorded interactions the model lacked when the import began, because it had been frozen or reset."""


def hash_of(file: Path, form: Format) -> str:
    """Return what identifies a file of a table. Raises OSError."""
    with file.open("rb") as stream:
        digest = hashlib.file_digest(stream, "sha256")
    # The same bytes are other rows in another folder such as `day=2026-01-31`, or if another sheet is read.
    partitions = [name for name in file.absolute().parent.parts if "=" in name]
    digest.update(ascii((partitions, form.member, form.sheet)).encode())
    return digest.hexdigest()[:32]


class Notebook:
    """The notes about one cluster. `shared_as`: the id of a deployed cluster; None for a local one."""

    def __init__(self, folder: Path, shared_as: str | None = None) -> None:
        self._own = folder / FILE_NAME
        self._shared_name = None if shared_as is None else f"imports-{shared_as}.jsonl"

    def related(self, note: ImportNote) -> list[ImportNote]:
        """Return the notes with the same first rows, or with one of the same files. Raises OSError for a local cluster."""
        if self._shared_name is None:
            return _related(self._own, note)
        found: list[ImportNote] = []
        for path in (self._own, *(folder / self._shared_name for folder in cache.folders())):
            with suppress(OSError):  # the notes in a folder that was handed out may belong to somebody else
                found += [other for other in _related(path, note) if other not in found]
        return found

    def add(self, note: ImportNote) -> None:
        """Write a note durably wherever it is missing. Raises OSError if it can be kept nowhere."""
        paths = [self._own]
        if self._shared_name is not None and (folder := cache.writable_folder()) is not None:
            paths.append(folder / self._shared_name)
        errors = []
        for path in paths:
            try:
                if note not in _related(path, note):
                    _append(path, note)
            except OSError as error:
                errors.append(error)
        if len(errors) == len(paths):
            raise errors[0]


def _related(path: Path, note: ImportNote) -> list[ImportNote]:
    """Return the related notes in one file, the oldest first. Raises OSError."""
    found, parts = [], set(note.parts)
    with suppress(FileNotFoundError), path.open(encoding="ascii", errors="replace") as file:
        for line in file:
            with suppress(ValueError, TypeError):  # a power cut has torn the line, so its import never began
                other = ImportNote(**json.loads(line))
                if other.table == note.table or not parts.isdisjoint(other.parts):
                    found.append(other)
    return found


def _append(path: Path, note: ImportNote) -> None:
    with open(path, "a", encoding="ascii", opener=private_files.opener) as file:
        file.write("\n" + json.dumps(asdict(note)))  # the line end comes first, because the last line may be torn
        file.flush()
        os.fsync(file.fileno())
    system.sync_folder(path.parent)
