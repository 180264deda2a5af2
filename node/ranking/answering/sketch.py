"""A coarse copy of the items' factors, with which a ranking of a large catalogue finds the few blocks of items that can matter.

It is no part of the state: a node makes it when it is first asked, and from then on writes each changed row into it. It decides
only which items get an exact score, so the answers are the same without it. `node.ranking.arithmetic.sketch_loops` has the
arithmetic."""

from typing import Final

import numpy as np

from node.ranking.arithmetic.layout import BLOCK, NOTES_SIZE, TILE, TILE_BLOCKS, Bytes, Int32s, Int64s
from node.ranking.compiling import compiled
from node.ranking.model import recent
from node.ranking.model.versions import Version
from node.ranking.settings import ModelSettings
from node.ranking.tables.store import Array, Table, grown, zeros

MOST_STALE: Final = 1 / 2
"""To renew more than this share of the blocks takes longer than to score every item."""
PORTION: Final = 1 / 16
"""Then a ranking renews only this share, so that the sketch is complete after some of them."""
ROWS_FOR_A_BLOCK: Final = 16
"""To write a whole block takes about as long as to write this many single rows."""
MOST_UNUSED_CHANGES: Final = 64
"""After this many changes for each item without any ranking, learning no longer spends time on the sketch."""


class Sketch:
    """The sketch of one version's table of items. A table can have only one."""

    def __init__(self, table: Table, factors: int) -> None:
        self._changes = table.log_changes()
        self._unused_changes = 0
        """The number of changed rows since the last ranking."""
        self._rows = 0
        self._tiles: Array = np.zeros((0, factors + 1, TILE), np.int8)
        """By tile, factor and item: one instruction reads the same factor of many items."""
        self._notes: Int64s = np.zeros((0, NOTES_SIZE), np.int64)
        self._current: Bytes = np.zeros(0, np.uint8)
        """1 for each block that is as in the table."""
        self._context: Int64s = np.zeros(factors, np.int64)
        self._products: Array = np.zeros(TILE, np.int16)

    def renew(self, version: Version, membership: tuple[Int64s, int]) -> bool:
        """Catch up with the changes of the table before a ranking. Returns False if they were too many for now. `membership`: the
        result of `State.membership` for the table's version."""
        self._unused_changes = 0
        stale = self._take_changes(version, membership)
        blocks = -(-version.item_count // BLOCK)
        are_few = len(stale) <= MOST_STALE * blocks
        self._write(stale if are_few else stale[: 1 + int(PORTION * blocks)], version, membership)
        return are_few

    def follow(self, version: Version, membership: tuple[Int64s, int]) -> None:
        """Like `renew`, right after some changes, so that no ranking has to wait for them. This takes less time than the changes
        did. It leaves the rest to `renew`, and does nothing if rankings have ceased."""
        if self._unused_changes <= MOST_UNUSED_CHANGES * version.item_count:
            before = self._unused_changes
            stale = self._take_changes(version, membership)
            self._write(stale[: 1 + (self._unused_changes - before) // ROWS_FOR_A_BLOCK], version, membership)

    def _take_changes(self, version: Version, membership: tuple[Int64s, int]) -> Int64s:
        """Write the rows that have changed. Returns the blocks that must be written as a whole."""
        blocks = -(-version.item_count // BLOCK)
        if version.item_count != self._rows:
            self._resize(version.item_count)
        changed = self._changes.take()
        if changed is None:
            self._current[:blocks] = 0
        elif len(changed):
            columns = version.items, version.biases, version.recent
            compiled.sketch_rows(changed, *columns, *membership, self._tiles, self._notes, self._current)
            self._unused_changes += len(changed)
        return np.flatnonzero(self._current[:blocks] == 0)

    def _resize(self, rows: int) -> None:
        blocks = -(-rows // BLOCK)
        self._current, self._notes = grown(self._current, blocks), grown(self._notes, blocks)
        if len(self._tiles) * TILE_BLOCKS < blocks:
            self._tiles = _with_more_tiles(self._tiles, -(-blocks // TILE_BLOCKS))
        self._current[min(rows, self._rows) // BLOCK : blocks] = 0
        self._rows = rows

    def _write(self, blocks: Int64s, version: Version, membership: tuple[Int64s, int]) -> None:
        if len(blocks):
            compiled.sketch_blocks(blocks, version.items, version.biases, version.recent, *membership, self._tiles, self._notes)
            self._current[blocks] = 1

    def bounds(
        self,
        rows: list[int],
        ring: Int32s,
        total: Int64s,
        users: Int32s,
        version: Version,
        settings: ModelSettings,
        membership: tuple[Int64s, int],
    ) -> Int64s:
        """Return for some users, and each block, a score that none of its items exceeds, except for the user's neighbours. Needs
        `renew`. `rows`: of the users in the histories `ring` and `total`, and in their factors `users`."""
        bounds: Int64s = np.empty((len(rows), -(-version.item_count // BLOCK)), np.int64)
        rounded, scales = np.empty((len(rows), settings.factors + 1), np.int16), np.empty((len(rows), 2), np.int64)
        compiled.bound_blocks(
            np.array(rows, np.int64), ring, total, settings.window, users, version.history, *membership, recent.clock(version),
            settings.recent_weight, self._tiles, self._notes, self._context, rounded, scales, self._products, bounds,
        )  # fmt: skip
        return bounds


def _with_more_tiles(tiles: Array, count: int) -> Array:
    """Unlike `grown`, which reserves addresses for millions of rows, and a row here is a thousand items."""
    larger = zeros((2 * count, *tiles.shape[1:]), np.int8)
    larger[: len(tiles)] = tiles
    return larger
