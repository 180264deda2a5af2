"""A disk for reading the folder of a stopped node, or a backup."""

from collections.abc import Sequence
from pathlib import Path

from node.disk import DiskError, Op
from node.io.file_lookup import is_dir, is_file


class ReadOnlyDisk:
    """A read-only `node.disk.Disk` for the folder of a stopped node."""

    def __init__(self, folder: Path) -> None:
        """Raises NotADirectoryError if the folder does not exist."""
        if not is_dir(folder):
            raise NotADirectoryError(f"{folder} is not a folder; give a node's data folder")
        self._folder = folder

    def names(self) -> list[str]:
        """Return the names of the regular files in the folder, sorted."""
        return sorted(path.name for path in self._folder.iterdir() if is_file(path))

    def read(self, name: str, offset: int = 0, size: int = -1) -> bytes:
        """Read part of a file. Raises FileNotFoundError or another OSError."""
        with (self._folder / name).open("rb") as file:
            file.seek(offset)
            return file.read(size)

    def perform(self, ops: Sequence[Op]) -> None:
        """Always raises DiskError."""
        raise DiskError(f"{self._folder} is open for reading only")

    def size(self, name: str) -> int:
        """Return the size of a file in bytes; 0 if it does not exist."""
        path = self._folder / name
        return path.stat().st_size if is_file(path) else 0

    def free(self) -> int:
        """Return 0: nothing can be written."""
        return 0

    def close(self) -> None:
        """Do nothing: no file stays open between calls."""
