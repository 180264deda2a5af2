"""The ids of a table's rows, and texts such as titles, without a Python object for each row. A dictionary of a million ids takes
100 MB, and stops the node for 50 ms when it grows."""

from array import array
from collections.abc import Iterator, Sequence
from typing import Any, Final, Self

import numpy as np

from node.ranking.arithmetic.layout import BLOCK, BLOCK_SHIFT, SLOT, Bytes, Int64s
from node.ranking.compiling import compiled
from node.ranking.ids import FIRST_TEXT, Id, stored
from node.ranking.tables.store import Array, grown

IN_DICTIONARY: Final = 1 << 15
"""The ids of the first rows are in a dictionary after all, because that is faster for a single id."""
_AT_ONCE: Final = 4096
"""Slots that are entered in one call, which keeps the interpreter lock."""
_MANY: Final = 16
"""This many ids of a large table are hardly ever all in the dictionary, so `find` goes to the index at once."""
_NO_TEXTS: Final = bytes(BLOCK)


class Texts:
    """A text without NUL for each row, empty at first. The texts of BLOCK rows are one immutable string, in which each ends with
    a NUL. So a copy costs one reference for each block."""

    def __init__(self) -> None:
        self._blocks: list[bytes] = []
        self.size = 0
        """Bytes of all texts in UTF-8."""

    def __bool__(self) -> bool:
        return self.size > 0

    def __getitem__(self, row: int) -> str:
        place = row & (BLOCK - 1)
        return self._block(row >> BLOCK_SHIFT).split(b"\0", place + 1)[place].decode()

    def __setitem__(self, row: int, text: str) -> None:
        block, place, encoded = row >> BLOCK_SHIFT, row & (BLOCK - 1), text.encode()
        self._blocks += [_NO_TEXTS] * (block + 1 - len(self._blocks))
        texts = self._blocks[block].split(b"\0", place + 1)
        self.size += len(encoded) - len(texts[place])
        texts[place] = encoded
        self._blocks[block] = b"\0".join(texts)

    def _block(self, block: int) -> bytes:
        return self._blocks[block] if block < len(self._blocks) else _NO_TEXTS

    def copy(self) -> Texts:
        copy = Texts()
        copy._blocks, copy.size = self._blocks.copy(), self.size
        return copy

    def ended(self, start: int, stop: int) -> bytes:
        """Return the texts of some rows of one block in UTF-8, each followed by a NUL."""
        block = self._block(start >> BLOCK_SHIFT)
        if block is _NO_TEXTS or stop - start == BLOCK:
            return block[: stop - start] if block is _NO_TEXTS else block
        first = start & (BLOCK - 1)
        return b"\0".join(block.split(b"\0")[first : first + stop - start]) + b"\0"

    def between(self, start: int, stop: int) -> list[str]:
        """Return the texts of the rows from `start` up to `stop` - 1."""
        blocks = b"".join(map(self._block, range(start >> BLOCK_SHIFT, -(-stop // BLOCK))))
        return blocks.decode().split("\0")[start & (BLOCK - 1) :][: stop - start]

    def to_arrays(self, rows: int) -> tuple[Int64s, Bytes]:
        """Return the size of the text of each of `rows` rows, and all texts joined."""
        sizes, joined = np.zeros(-(-rows // BLOCK) * BLOCK, np.int64), np.empty(self.size, np.uint8)
        blocks, filled = self._blocks[: len(sizes) // BLOCK], 0  # a list that has shrunk has more, which are empty
        for first in range(0, len(blocks), BLOCK):
            raw = np.frombuffer(b"".join(blocks[first : first + BLOCK]), np.uint8)
            ends = np.flatnonzero(raw == 0)
            sizes[first * BLOCK :][: len(ends)] = np.diff(ends, prepend=-1) - 1
            joined[filled:][: len(raw) - len(ends)] = raw[raw != 0]
            filled += len(raw) - len(ends)
        return sizes[:rows], joined

    @classmethod
    def from_arrays(cls, sizes: Int64s, joined: Bytes) -> Self:
        """The reverse of `to_arrays`. Raises ValueError if a text is not UTF-8."""
        texts, start = cls(), 0
        for first in range(0, len(sizes) if len(joined) else 0, BLOCK):
            ends = np.cumsum(sizes[first : first + BLOCK])
            block = np.insert(joined[start : start + ends[-1]], ends, 0).tobytes() + bytes(BLOCK - len(ends))
            block.decode()
            texts._blocks.append(block if ends[-1] else _NO_TEXTS)
            start += ends[-1]
        texts.size = len(joined)
        return texts


class Titles(Texts):
    """Texts that can quickly tell which of many rows have one."""

    def __init__(self) -> None:
        super().__init__()
        self._is_set: Array = np.zeros(0, np.bool_)

    def __setitem__(self, row: int, text: str) -> None:
        super().__setitem__(row, text)
        if row >= len(self._is_set):
            self._is_set = np.pad(self._is_set, (0, 2 * (row + 1) - len(self._is_set)))
        self._is_set[row] = bool(text)

    @classmethod
    def from_arrays(cls, sizes: Int64s, joined: Bytes) -> Self:
        titles = super().from_arrays(sizes, joined)
        titles._is_set = sizes > 0
        return titles

    def having_one(self, rows: Int64s) -> Int64s:
        """Return those of `rows` whose text is not empty."""
        rows = rows[rows < len(self._is_set)]
        found: Int64s = rows[self._is_set[rows]]
        return found


def _key(identity: Id) -> int:
    # The hash of a text differs between processes. That is harmless, because the index is no part of the state.
    return identity if type(identity) is int else FIRST_TEXT + (hash(identity) & ((1 << 60) - 1))


def _integers(ids: Sequence[Any]) -> Int64s | None:
    """Return the ids as an array, or None if one of them is a text. numpy alone would convert a text such as `007`."""
    try:
        return np.frombuffer(array("q", ids), np.int64)
    except TypeError:
        return None


class Slots:
    """Maps ids to slots. It grows by a constant amount of work for each id, and takes 16 bytes for it."""

    def __init__(self) -> None:
        self.texts = Texts()
        """The ids that are texts, by slot."""
        self._first: dict[Id, int] = {}
        """The ids of the first slots, and texts whose key is that of another text."""
        self._rows = 0
        salts = [(hash(word) & 0x3FFFFFFF) | 1 << 29 for word in ("low half", "high half")]
        self._index: list[Array] = [np.zeros(0, kind) for kind in (np.int64, np.int32, np.int32)]
        self._index.append(np.array([1, 0, *salts], np.int64))
        """The arguments `keys`, `heads`, `links` and `shape` of `node.ranking.arithmetic.store_loops.find_slots`."""

    def find(self, ids: Sequence[Id]) -> list[int]:
        """Return the slot of each id, or -1 if it is unknown."""
        get = self._first.get
        if self._rows > IN_DICTIONARY and len(ids) >= _MANY and (found := _integers(ids)) is not None:
            compiled.find_slots(found, *self._index)
            return list(map(get, ids, found.tolist(), strict=True))  # the slot in the dictionary, or else that from the index
        slots = [get(identity, -1) for identity in ids]
        return self._search(ids, slots) if self._rows > IN_DICTIONARY and -1 in slots else slots

    def _search(self, ids: Sequence[Id], slots: list[int]) -> list[int]:
        """Enter in `slots` those of `ids` that the index has, and return `slots`."""
        found = np.array([identity if type(identity) is int else _key(identity) for identity in ids], np.int64)
        compiled.find_slots(found, *self._index)
        for place, slot in enumerate(found.tolist()):
            if slot >= 0 and (type(ids[place]) is int or self.texts[slot] == ids[place]):
                slots[place] = slot
        return slots

    def get(self, identity: Id) -> int | None:
        slot = self._first.get(identity)
        if slot is not None or self._rows <= IN_DICTIONARY:
            return slot
        (slot,) = self.find((identity,))
        return slot if slot >= 0 else None

    def __contains__(self, identity: Id) -> bool:
        return self.get(identity) is not None

    def __getitem__(self, identity: Id) -> int:
        slot = self.get(identity)
        if slot is None:
            raise KeyError(identity)
        return slot

    def extend(self, ids: Sequence[Id]) -> list[int]:
        """Give the next slots to ids that are unknown and differ. Returns their codes."""
        start, stop = self._rows, self._rows + len(ids)
        self._rows = stop
        slot = min(stop, max(start, IN_DICTIONARY))
        self._first.update(zip(ids, range(start, slot), strict=False))
        if slot < stop:
            self._reserve()
            self._index[0][slot:stop] = [_key(identity) for identity in ids[slot - start :]]
            while (slot := compiled.link_slots(slot, stop, *self._index)) < stop:
                self._first[ids[slot - start]] = slot
                slot += 1
        return self._codes(ids, range(start, stop))

    def reuse(self, ids: Sequence[Id], slots: Sequence[int]) -> list[int]:
        """Like `extend`, with slots whose ids were removed."""
        for identity, slot in zip(ids, slots, strict=True):
            if slot < IN_DICTIONARY:
                self._first[identity] = slot
                continue
            self._index[0][slot] = _key(identity)
            if compiled.link_slots(slot, slot + 1, *self._index) == slot:  # another text has the same key
                self._first[identity] = slot
        return self._codes(ids, slots)

    def shrink(self, rows: int) -> None:
        """Drop the slots from `rows` on, whose ids were removed."""
        self._rows = rows

    def _codes(self, ids: Sequence[Id], slots: Sequence[int]) -> list[int]:
        codes = []
        for slot, identity in zip(slots, ids, strict=True):
            if type(identity) is int:
                codes.append(identity)
            else:
                self.texts[slot] = str(identity)
                codes.append(FIRST_TEXT + slot)
        return codes

    def _reserve(self) -> None:
        if self._rows > len(self._index[0]) or self._rows > len(self._index[1]):
            self._index[:3] = [grown(column, self._rows) for column in self._index[:3]]

    def remove(self, identity: Id) -> int:
        """Forget a known id. Returns the slot that it had."""
        slot = self[identity]
        if self._first.pop(identity, None) is None:
            compiled.unlink_slot(slot, *self._index)
        if type(identity) is str:
            self.texts[slot] = ""
        return slot

    def ids(self, codes: Int64s, start: int) -> list[Id]:
        """Return the ids of consecutive slots, given their codes. `start`: the first slot. A removed id is -1."""
        ids: list[Id] = codes.tolist()
        if not self.texts:
            return ids
        return [text or code for text, code in zip(self.texts.between(start, start + len(ids)), ids, strict=True)]

    @classmethod
    def of(cls, codes: Int64s, texts: Texts) -> Slots:
        """Return the map for the slots with these codes. Raises ValueError if an id is invalid or occurs twice."""
        slots = cls()
        slots.texts, slots._rows = texts, len(codes)
        slots._reserve()
        keys = slots._index[0]
        keys[: len(codes)] = codes
        for slot, text in slots._text_ids():
            if stored(text) != text or codes[slot] & SLOT != slot:
                raise ValueError("holds an invalid id, or the id's integer code is wrong")
            keys[slot] = _key(text)
        first = min(len(codes), IN_DICTIONARY)
        slots._first = {identity: slot for slot, identity in enumerate(slots.ids(codes[:first], 0)) if identity != -1}
        twice = len(slots._first) < int(np.count_nonzero(codes[:first] >= 0))
        slot = first
        while slot < len(codes):
            stop = min(len(codes), slot + _AT_ONCE)
            slot = compiled.link_slots(slot, stop, *slots._index)
            if slot < stop:
                (identity,) = slots.ids(codes[slot : slot + 1], slot)
                twice = twice or identity in slots
                slots._first[identity] = slot
                slot += 1
        if first < len(codes):
            # An id of the dictionary must not be in the index, too.
            twice = twice or slots._search(list(slots._first), list(slots._first.values())) != list(slots._first.values())
        if twice:
            raise ValueError("names a user or an item twice")
        return slots

    def _text_ids(self) -> Iterator[tuple[int, str]]:
        for start in range(0, self._rows if self.texts else 0, 1024):
            yield from ((slot, text) for slot, text in enumerate(self.texts.between(start, start + 1024), start) if text)
