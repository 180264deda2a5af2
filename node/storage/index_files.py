"""Empty files that store a log index in their names, such as `erased-0000000000000042`.

Creating such a file is atomic, and needs no space on a full disk. Releases that do not know it leave it alone."""

import re
from collections.abc import Iterable


class IndexFiles:
    """The files whose names are `prefix` and an index."""

    def __init__(self, prefix: str) -> None:
        self._prefix = prefix
        self._pattern = re.compile(re.escape(prefix) + r"(\d{16})")

    def name(self, index: int) -> str:
        return f"{self._prefix}{index:016d}"

    def indexes(self, names: Iterable[str]) -> list[int]:
        """Return the indexes of these files among `names`, ascending."""
        matches = map(self._pattern.fullmatch, names)
        return sorted(int(match[1]) for match in matches if match)

    def highest(self, names: Iterable[str]) -> int:
        """Return the highest of `indexes`, or 0 if there is none."""
        return max(self.indexes(names), default=0)
