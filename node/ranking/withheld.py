"""Ids that have no row in the model, and must still be kept out of rankings: those of deleted items, and those that were hidden
before their first use. Only model 3 has any."""

from __future__ import annotations

from dataclasses import dataclass
from hashlib import sha256
from typing import Final

from node.ranking.ids import Id, stored
from node.ranking.layout import BLOCK
from node.ranking.slots import Texts

MAX_DELETED_IDS: Final = 100_000
"""The ids of so many of the latest deletions are remembered. Like the next limit, this is part of the meaning of the log."""
MAX_HIDDEN_IDS: Final = 100_000
"""So many ids can be hidden before their first use."""
_ID_COST: Final = 120
"""Approximate bytes that an id needs in addition to its text."""


@dataclass(slots=True, frozen=True)
class FrozenIds:
    """An `IdList` as it was."""

    texts: Texts
    rows: int
    digest: bytes


class IdList:
    """Ids that differ, each in a row of its own. A row may be empty. A change hashes one block of rows, so that a digest only has
    to combine the hashes of the blocks."""

    def __init__(self, texts: Texts | None = None, rows: int = 0) -> None:
        """`texts`: the ids of `rows` rows. Raises ValueError if one is invalid or occurs twice."""
        self.rows = rows
        self._texts = Texts() if texts is None else texts
        self._row_of: dict[Id, int] = {}
        for row, text in enumerate(self._texts.between(0, rows)):
            if text:
                identity = stored(text)
                if identity is None or identity in self._row_of:
                    raise ValueError("the ranking snapshot has a deleted or hidden id that is invalid or occurs twice")
                self._row_of[identity] = row
        self._hashes = [self._hash(first) for first in range(0, rows, BLOCK)]
        self._frozen: FrozenIds | None = None

    def __contains__(self, identity: Id) -> bool:
        return identity in self._row_of

    def __len__(self) -> int:
        return len(self._row_of)

    def size(self) -> int:
        """Return the approximate bytes of memory."""
        return self._texts.size + _ID_COST * len(self._row_of)

    def put(self, row: int, identity: Id) -> None:
        """Move an id to `row`, which exists or is the next one. The id that was there is dropped."""
        if identity in self._row_of:
            self._write(self._row_of[identity], None)
        self.rows = max(self.rows, row + 1)
        self._write(row, identity)

    def remove(self, identity: Id) -> None:
        """Drop an id of a list without empty rows. The last id takes its row."""
        last = self._at(self.rows - 1)
        assert last is not None
        row = self._row_of[identity]
        self._write(self.rows - 1, None)
        if last != identity:
            self._write(row, last)
        self.rows -= 1
        del self._hashes[-(-self.rows // BLOCK) :]

    def freeze(self) -> FrozenIds:
        if self._frozen is None:
            self._frozen = FrozenIds(self._texts.copy(), self.rows, sha256(b"".join(self._hashes)).digest())
        return self._frozen

    def _at(self, row: int) -> Id | None:
        text = self._texts[row]
        return stored(text) if text else None

    def _write(self, row: int, identity: Id | None) -> None:
        before = self._at(row)
        if before is not None:
            del self._row_of[before]
        if identity is not None:
            self._row_of[identity] = row
        self._texts[row] = "" if identity is None else str(identity)
        block = row // BLOCK
        self._hashes[block : block + 1] = [self._hash(block * BLOCK)]
        self._frozen = None

    def _hash(self, first: int) -> bytes:
        return sha256(self._texts.ended(first, first + BLOCK)).digest()


def bytes_of(ids: list[Id]) -> int:
    """Return by how much these ids increase `IdList.size`."""
    return sum(_ID_COST + len(str(identity).encode()) for identity in ids)
