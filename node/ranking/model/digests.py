"""The digest of the ranking state, computed in portions from a frozen image of it.

The rows of each table are hashed in blocks, and only blocks that changed are hashed again. The functions here are generators:
they yield after each portion how many *parts* it was worth (`node.machine.HasGradualDigest`).

The digest of models 2 and 3 is a tree of SHA-256 hashes:

- A block has 8 users, 64 items, the neighbours of 8 items, or 32 pages of seen items. Its hash covers the rows of each column in
  turn, and then each title and each text id, followed by a NUL.
- The hash of a group covers the hashes of 256 blocks, and the hash of a table covers those of its groups.
- The hash of a version covers a msgpack array of its numbers of rows, its small values, and the hashes of its tables.
- The hash of a list of model 3 covers the hashes of its blocks of 64 texts.
- The digest of the state covers a msgpack array of the settings, the numbers of rows, the small values, and the hashes of the
  versions, lists and tables.

Model 1 hashes blocks of 64 rows without groups, and puts no NUL between a block's last title and its first text id. Two different
states can therefore have the same digest. This flaw has to stay, because nodes of different releases would otherwise quarantine
each other."""

from collections.abc import Generator, Iterable
from dataclasses import dataclass
from hashlib import sha256
from typing import Any, Final

import msgpack
import numpy as np

from consensus.marks import sometimes
from node.ranking.arithmetic.layout import Bytes, Int64s
from node.ranking.tables.slots import Texts
from node.ranking.tables.store import PORTION_BYTES, FrozenColumn, Table, as_bytes, grown

type Steps = Generator[int, None, bytes]

PART_BYTES: Final = 2048
"""Bytes that count as one part."""
_WITH_LOCK_BYTES: Final = 2047
"""hashlib releases the interpreter lock for more bytes than this."""
GROUP: Final = 256
"""In model 2, the hashes of this many blocks are hashed together."""


@dataclass(slots=True)
class FrozenTable:
    """A table as it was. `block`: the number of rows that are hashed together."""

    rows: int
    block: int
    columns: dict[str, FrozenColumn]
    texts: list[Texts]
    known: tuple[BlockHashes, Int64s] | None = None
    """Earlier hashes of its blocks, and the blocks that have changed since."""

    def continue_from(self, hashes: BlockHashes, table: Table) -> int:
        """Let a digest update `hashes` for the blocks that have changed in `table`. Returns their bytes."""
        self.known = hashes, table.take_changes(self.block)
        return len(self.known[1]) * self.block_bytes

    @property
    def blocks(self) -> int:
        return -(-self.rows // self.block)

    @property
    def block_bytes(self) -> int:
        """Bytes of a block, without its texts."""
        return self.block * sum([column.row_bytes for column in self.columns.values()])


class BlockHashes:
    """The hashes of a table's blocks."""

    def __init__(self, model: int) -> None:
        self._model = model
        self._blocks: Bytes = np.zeros((0, 32), np.uint8)
        self._groups: Bytes = np.zeros((0, 32), np.uint8)

    def update(self, table: FrozenTable, changed: Int64s) -> Steps:
        """Hash the `changed` blocks, and return the hash of the table."""
        self._blocks = grown(self._blocks, table.blocks)
        whole = changed[: changed.searchsorted(table.rows // table.block)]
        at_once = max(1, PORTION_BYTES // max(1, table.block_bytes))
        for start in range(0, len(whole), at_once):
            yield self._hash_blocks(table, whole[start : start + at_once], table.block)
        if len(whole) < len(changed):
            yield self._hash_blocks(table, changed[-1:], table.rows % table.block)
        hashes = self._blocks[: table.blocks]
        if self._model == 1:
            return sha256(hashes.reshape(-1).data).digest()
        groups = -(-table.blocks // GROUP)
        self._groups = grown(self._groups, groups)
        for group in np.bincount(changed // GROUP).nonzero()[0].tolist():
            self._groups[group] = np.frombuffer(sha256(hashes[group * GROUP : (group + 1) * GROUP].data).digest(), np.uint8)
            yield 32 * GROUP // PART_BYTES
        return sha256(self._groups[:groups].reshape(-1).data).digest()

    def _hash_blocks(self, table: FrozenTable, blocks: Int64s, length: int) -> int:
        """Hash blocks of `length` rows. Returns how many parts that was worth."""
        if table.known is not None and next(iter(table.columns.values())).is_overtaken:
            sometimes("a digest of the model is overtaken by writes")
        starts = blocks * table.block
        rows = (starts[:, None] + np.arange(length)).reshape(-1)
        joined = np.concatenate([as_bytes(column.take(rows)).reshape(len(blocks), -1) for column in table.columns.values()], 1)
        # A snapshot's digest has no known hashes. Its thread should hold the interpreter lock as little as possible.
        seals = [sha256(block) for block in joined] if table.known is None else _begin_hashes(joined)
        size = joined.size
        for texts in table.texts:
            for seal, start in zip(seals, starts.tolist(), strict=True):
                ended = texts.ended(start, start + length)
                # Model 1 does not end the last text, so it cannot tell where a block's titles end and its ids begin.
                seal.update(ended[:-1] if self._model == 1 else ended)
                size += len(ended)
        self._blocks[blocks] = np.frombuffer(b"".join([seal.digest() for seal in seals]), np.uint8).reshape(-1, 32)
        return size // PART_BYTES + 1


def _begin_hashes(blocks: Bytes) -> list[Any]:
    """Return a hash object for each row of `blocks`. Keeps the interpreter lock, for which a node's main loop would otherwise
    wait after every block."""
    data, size = blocks.reshape(-1).data, blocks.shape[1]
    seals = []
    for start in range(0, len(data), size):
        seal, block = sha256(), data[start : start + size]
        for piece in range(0, size, _WITH_LOCK_BYTES):
            seal.update(block[piece : piece + _WITH_LOCK_BYTES])
        seals.append(seal)
    return seals


def hash_tables(model: int, tables: Iterable[FrozenTable]) -> Generator[int, None, list[bytes]]:
    """Return the hash of each table."""
    found = []
    for table in tables:
        hashes, changed = table.known or (BlockHashes(model), np.arange(table.blocks))
        found.append((yield from hashes.update(table, changed)))
        if table.known is not None:  # no snapshot will read it, so its undo log can end before the digest does
            table.columns = {}
    return found


def hash_columns(head: bytes, columns: Iterable[FrozenColumn]) -> Steps:
    """Return the hash of `head` and whole columns."""
    seal = sha256(head)
    for column in columns:
        size = column.rows * column.row_bytes
        for start in range(0, size, PORTION_BYTES):
            data = column.read(start, min(size, start + PORTION_BYTES))
            seal.update(data.data)
            yield len(data) // PART_BYTES + 1
    return seal.digest()


def combine(model: int, small: list[object], tables: list[bytes]) -> bytes:
    """Return the digest of a state, from what is not in tables and the hashes of the tables."""
    if model == 1:
        return sha256(msgpack.packb(small) + b"".join(tables)).digest()
    return sha256(msgpack.packb(["ranking", model, small, tables])).digest()


class Gradual:
    """Runs the steps of a digest, a few at a time."""

    def __init__(self, steps: Steps) -> None:
        self._steps = steps
        self._digest: bytes | None = None

    def advance(self, parts: int) -> bytes | None:
        """Hash about this many parts. Returns the digest if it is known."""
        try:
            while self._digest is None and parts > 0:
                parts -= next(self._steps)
        except StopIteration as end:
            self._digest = end.value
        return self._digest

    def finish(self) -> bytes:
        digest = self.advance(1 << 62)
        assert digest is not None
        return digest
