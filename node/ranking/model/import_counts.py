"""How many rows of each import model 3 has recorded. No source is ever dropped, so only the state's size limits their number.

The counts are part of a published version. A reset undoes what the model has learned from later rows, so it also sets the counts
back, and these rows can be imported again."""

from collections.abc import Callable, Iterable
from typing import Final

from node.ranking.queries import source_key
from node.ranking.tables.lists import FrozenList, IdList, TextList

SOURCE_BYTES: Final = 200
"""Approximate bytes of memory for a source. Versions share most of their counts with the live ones."""
_NO_COUNTS: Final = TextList().freeze()


class ImportCounts:
    """The counts of the live version and of published ones."""

    def __init__(self) -> None:
        self._sources = IdList()
        self._counts = TextList()
        """In decimal digits, in the row of their source. Empty if the live version has no command of it."""
        self._published: dict[str, FrozenList] = {}
        """By the name of the version. Those of earlier models are missing."""

    def __contains__(self, source: str) -> bool:
        """Return whether a source has taken its room in the state."""
        return source_key(source) in self._sources

    def __len__(self) -> int:
        return self._sources.rows

    def between(self, start: int, stop: int) -> list[tuple[str, int | None]]:
        """Return the key and the live count of the sources from `start` up to `stop` - 1, as far as they exist. The count is None
        if a reset has gone back to before the source's first command."""
        start, stop = min(start, len(self)), min(stop, len(self))
        keys, counts = self._sources.between(start, stop), self._counts.texts.between(start, stop)
        return [(key, int(count) if count else None) for key, count in zip(keys, counts, strict=True)]

    def size(self) -> int:
        """Return the approximate bytes of memory."""
        return SOURCE_BYTES * self._sources.rows

    def get(self, source: str) -> int:
        row = self._sources.row_of(source_key(source))
        return 0 if row is None else int(self._counts.texts[row] or 0)

    def put(self, source: str, count: int) -> None:
        key = source_key(source)
        row = self._sources.row_of(key)
        if row is None:
            row = self._sources.rows
            self._sources.put(row, key)
        self._counts.write(row, str(count))

    def publish(self, version: str, dropped: Iterable[str]) -> None:
        """Keep the counts for a new version, and give up those of the versions that it replaces."""
        for old in dropped:
            self._published.pop(old, None)
        self._published[version] = self._counts.freeze()

    def reset(self, version: str) -> None:
        self._counts.go_back_to(self._published.get(version, _NO_COUNTS))

    def freeze(self, versions: Iterable[str]) -> dict[str, FrozenList]:
        """Return all lists by their names in a snapshot. `versions`: the names of the published ones, in order."""
        lists = {"import_source": self._sources.freeze(), "0.import_count": self._counts.freeze()}
        for place, version in enumerate(versions, 1):
            lists[f"{place}.import_count"] = self._published.get(version, _NO_COUNTS)
        return lists

    @classmethod
    def restored(cls, read: Callable[[str], TextList], versions: Iterable[str]) -> ImportCounts:
        """The reverse of `freeze`. `read` returns the list with a name. Raises ValueError."""
        counts = cls()
        counts._sources = IdList(read("import_source"))
        counts._counts = _checked(read("0.import_count"))
        for place, version in enumerate(versions, 1):
            counts._published[version] = _checked(read(f"{place}.import_count")).freeze()
        return counts


def _checked(counts: TextList) -> TextList:
    if not all(text.isdecimal() for text in counts.texts.between(0, counts.rows) if text):
        raise ValueError("the ranking snapshot has a count of imported rows that is no number")
    return counts
