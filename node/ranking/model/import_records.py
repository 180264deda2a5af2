"""The records by which an importer recognises rows that were imported before (`node.admin.model.import_records`).

A record is a few bytes about one source, which the machine does not read. None is ever dropped, because its rows could then be
recorded twice, so only the state's size limits their number. A reset keeps them, too: the count of a record's source tells
whether its rows are still recorded."""

from base64 import b64decode, b64encode
from typing import Final

from node.ranking.tables.lists import FrozenList, TextList

NAME: Final = "import_record"
"""The name of the list in a snapshot."""


class ImportRecords:
    """The records in the order of their commands."""

    def __init__(self, texts: TextList | None = None) -> None:
        self._list = TextList() if texts is None else texts
        """Each has the key of its source (`queries.source_key`), a colon, and the bytes in Base64."""

    def __len__(self) -> int:
        return self._list.rows

    def size(self) -> int:
        """Return the approximate bytes of memory."""
        return self._list.texts.size

    def append(self, key: str, record: bytes) -> None:
        self._list.write(len(self), _text(key, record))

    def between(self, start: int, stop: int) -> list[tuple[str, bytes]]:
        """Return the key and the bytes of the records from `start` up to `stop` - 1, as far as they exist."""
        texts = self._list.texts.between(min(start, len(self)), min(stop, len(self)))
        return [(key, b64decode(encoded)) for key, _, encoded in (text.partition(":") for text in texts)]

    def freeze(self) -> FrozenList:
        return self._list.freeze()


def bytes_of(key: str, record: bytes) -> int:
    """Return by how much a record increases `ImportRecords.size`."""
    return len(_text(key, record))


def _text(key: str, record: bytes) -> str:
    return f"{key}:{b64encode(record).decode()}"
