"""Counts the lies of a Byzantine node in a file next to its configuration."""

import contextlib
import json
import os
from collections import Counter
from pathlib import Path
from typing import Final

LIES_FILE: Final = "lies.json"


class Lies:
    """Counts, for each kind of message, how often a node sent something else than an honest node would. `strategy`, `seed`: how
    the node lies and the seed of its random choices; they are only written to the file."""

    def __init__(self, path: Path, strategy: str, seed: int) -> None:
        """Continue with the counts in the file `path`, if it exists."""
        self._path = path
        self._about = {"strategy": strategy, "seed": seed}
        self._counts: Counter[str] = Counter(read_lies(path))
        self._written = -1

    def add(self, kind: str, count: int) -> None:
        self._counts[kind] += count

    def write(self) -> None:
        """Write the file if the counts have changed."""
        total = self._counts.total()
        if total != self._written:
            self._written = total
            fresh = self._path.with_name(self._path.name + ".new")
            fresh.write_text(json.dumps({**self._about, "lies": dict(sorted(self._counts.items()))}) + "\n", encoding="utf-8")
            os.replace(fresh, self._path)


def read_lies(path: Path) -> dict[str, int]:
    """Returns the counts in `path`, or an empty dict if it is missing or invalid."""
    with contextlib.suppress(OSError, ValueError, KeyError, TypeError, AttributeError):
        found = json.loads(path.read_text(encoding="utf-8"))["lies"]
        return {str(kind): int(count) for kind, count in found.items()}
    return {}
