"""Lists of texts and of ids that are part of the state, but of no table. A change hashes one block of rows, so that a digest only
has to combine the hashes of the blocks."""

from dataclasses import dataclass
from hashlib import sha256
from typing import Final

from node.ranking.arithmetic.layout import BLOCK
from node.ranking.ids import Id, stored
from node.ranking.tables.slots import Texts

_ID_COST: Final = 120
"""Approximate bytes that an id needs in addition to its text."""


@dataclass(slots=True, frozen=True)
class FrozenList:
    """A `TextList` as it was."""

    texts: Texts
    rows: int
    hashes: tuple[bytes, ...]
    digest: bytes


class TextList:
    """A text for each of `rows` rows. Later rows read as empty."""

    def __init__(self, texts: Texts | None = None, rows: int = 0) -> None:
        self.rows = rows
        self.texts = Texts() if texts is None else texts
        """Only for reading."""
        self._hashes = [self._hash(block) for block in range(_blocks(rows))]
        self._frozen: FrozenList | None = None

    def write(self, row: int, text: str) -> None:
        self.rows = max(self.rows, row + 1)
        self.texts[row] = text
        block = row // BLOCK
        self._hashes += map(self._hash, range(len(self._hashes), block))
        self._hashes[block : block + 1] = [self._hash(block)]
        self._frozen = None

    def drop_last(self) -> None:
        self.write(self.rows - 1, "")
        self.rows -= 1
        del self._hashes[_blocks(self.rows) :]

    def freeze(self) -> FrozenList:
        if self._frozen is None:
            digest = sha256(b"".join(self._hashes)).digest()
            self._frozen = FrozenList(self.texts.copy(), self.rows, tuple(self._hashes), digest)
        return self._frozen

    def go_back_to(self, frozen: FrozenList) -> None:
        self.rows, self.texts, self._hashes, self._frozen = frozen.rows, frozen.texts.copy(), list(frozen.hashes), frozen

    def _hash(self, block: int) -> bytes:
        return sha256(self.texts.ended(block * BLOCK, (block + 1) * BLOCK)).digest()


class IdList:
    """Ids that differ, each in a row of its own. A row may be empty."""

    def __init__(self, texts: TextList | None = None) -> None:
        """Raises ValueError if one of `texts` is no id, or occurs twice."""
        self._list = TextList() if texts is None else texts
        self._row_of: dict[Id, int] = {}
        for row, text in enumerate(self.texts()):
            if text:
                identity = stored(text)
                if identity is None or identity in self._row_of:
                    raise ValueError("a list of the ranking snapshot has an id that is invalid or occurs twice")
                self._row_of[identity] = row

    def __contains__(self, identity: Id) -> bool:
        return identity in self._row_of

    def __len__(self) -> int:
        return len(self._row_of)

    @property
    def rows(self) -> int:
        return self._list.rows

    def texts(self) -> list[str]:
        """Return the id in each row as a text, which is empty if the row is."""
        return self.between(0, self.rows)

    def between(self, start: int, stop: int) -> list[str]:
        """Like `texts`, for the rows from `start` up to `stop` - 1."""
        return self._list.texts.between(start, stop)

    def row_of(self, identity: Id) -> int | None:
        return self._row_of.get(identity)

    def size(self) -> int:
        """Return the approximate bytes of memory."""
        return self._list.texts.size + _ID_COST * len(self._row_of)

    def put(self, row: int, identity: Id) -> None:
        """Move an id to `row`. The id that was there is dropped."""
        if identity in self._row_of:
            self._list.write(self._row_of.pop(identity), "")
        before = self._at(row)
        if before is not None:
            del self._row_of[before]
        self._row_of[identity] = row
        self._list.write(row, str(identity))

    def remove(self, identity: Id) -> None:
        """Drop an id of a list without empty rows. The last id takes its row."""
        last = self._at(self.rows - 1)
        assert last is not None
        if last == identity:
            del self._row_of[identity]
        else:
            self.put(self._row_of[identity], last)
        self._list.drop_last()

    def freeze(self) -> FrozenList:
        return self._list.freeze()

    def _at(self, row: int) -> Id | None:
        text = self._list.texts[row]
        return stored(text) if text else None


def bytes_of(ids: list[Id]) -> int:
    """Return by how much these ids increase `IdList.size`."""
    return sum(_ID_COST + len(str(identity).encode()) for identity in ids)


def _blocks(rows: int) -> int:
    return -(-rows // BLOCK)
