"""Reads files to which another process appends lines of JSON."""

import contextlib
import json
from pathlib import Path
from typing import Any, Final

CHUNK_BYTES: Final = 4 << 20
"""Maximum bytes of the file that one call of `NewLines.read` reads."""


class NewLines:
    """Reads the JSON objects that were appended to a file since the last call."""

    def __init__(self, path: Path, position: int = 0) -> None:
        """`position`: where to begin, in bytes. If this is within a line, the rest of that line is ignored."""
        self._path = path
        self.position = position
        """Where the next call of `read` begins, in bytes."""

    def read(self) -> list[dict[str, Any]]:
        """Return the objects of the next complete lines, from at most `CHUNK_BYTES` bytes. Lines that are not JSON objects are
        ignored. The list is empty if the file does not exist. Raises other kinds of OSError."""
        try:
            with self._path.open("rb") as file:
                file.seek(self.position)
                data = file.read(CHUNK_BYTES)
        except FileNotFoundError:
            return []
        whole = data.rfind(b"\n") + 1
        if not whole and len(data) == CHUNK_BYTES:
            whole = CHUNK_BYTES  # a line that is this long is ignored
        self.position += whole
        found = []
        for line in data[:whole].splitlines():
            with contextlib.suppress(ValueError, RecursionError):
                value = json.loads(line)
                if isinstance(value, dict):
                    found.append(value)
        return found
