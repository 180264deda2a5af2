"""A coarse copy of the items' factors, with which a ranking of a large catalogue finds the few blocks of items that can matter.

It is no part of the state: a node makes it when it is first asked, and renews the blocks that have changed since. It decides only
which items get an exact score, so the answers are the same without it. `node.ranking.arithmetic.sketch_loops` has the
arithmetic."""

from __future__ import annotations

from typing import Final

import numpy as np

from node.ranking.arithmetic.layout import BLOCK, FOR_SKETCH, NOTES_SIZE, TILE, TILE_BLOCKS, Bytes, Int32s, Int64s
from node.ranking.compiling import compiled
from node.ranking.model import recent
from node.ranking.model.versions import Version
from node.ranking.settings import ModelSettings
from node.ranking.tables.store import Array, Table, grown, zeros

MOST_STALE: Final = 1 / 2
"""To renew more than this share of the blocks takes longer than to score every item."""
PORTION: Final = 1 / 16
"""Then a ranking renews only this share, so that the sketch is complete after some of them."""


class Sketch:
    """The sketch of one version. Nobody else may take the changes `FOR_SKETCH` of that version's table of items."""

    def __init__(self, factors: int) -> None:
        self._tiles: Array = np.zeros((0, factors + 1, TILE), np.int8)
        """By tile, factor and item: one instruction reads the same factor of many items."""
        self._notes: Int64s = np.zeros((0, NOTES_SIZE), np.int64)
        self._current: Bytes = np.zeros(0, np.uint8)
        """1 for each block that is as in the table."""
        self._context: Int64s = np.zeros(factors, np.int64)
        self._products: Array = np.zeros(TILE, np.int16)

    def renew(self, table: Table, version: Version, membership: tuple[Int64s, int]) -> bool:
        """Catch up with the changes of the version's table of items. Returns False if they were too many for now. `membership`:
        the result of `State.membership` for this version."""
        blocks = -(-version.item_count // BLOCK)
        if len(self._current) < blocks:
            self._current, self._notes = grown(self._current, blocks), grown(self._notes, blocks)
        if len(self._tiles) * TILE_BLOCKS < blocks:
            self._tiles = _with_more_tiles(self._tiles, -(-blocks // TILE_BLOCKS))
        self._current[table.take_changes(BLOCK, FOR_SKETCH)] = 0
        stale = np.flatnonzero(self._current[:blocks] == 0)
        are_few = len(stale) <= MOST_STALE * blocks
        renewed = stale if are_few else stale[: 1 + int(PORTION * blocks)]
        if len(renewed):
            compiled.sketch_blocks(renewed, version.items, version.biases, version.recent, *membership, self._tiles, self._notes)
            self._current[renewed] = 1
        return are_few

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
