"""The arithmetic of `node.ranking.answering.sketch`: an upper bound on the best score in each block of items, from 8 bits of each
factor. The rules of `loops.py` apply.

Without neighbours and recent popularity, a score is `v . c + middle * 2**16`. Here `c` is the user's context followed by 2**16,
and `v` is the item's factors followed by its bias less `middle`, the middle of its block's biases. Both are rounded:

    v = s * q + e    with |q| <= 127 and |e| <= s / 2 in each element; the step s is a power of two, the same in a block
    c = t * d + g    with |g| <= t / 2 in each element, and a step t for which sum(|d|) <= 258

So `q . d` fits into 16 bits, of which a vector instruction multiplies many at once, and

    v . c = s * t * (q . d) + s * (q . g) + e . c
         <= s * (t * (q . d) + (t * sum(|q|) + sum(|c|)) / 2)

Nothing overflows: s <= 2**18, and sum(|c|) < 2**35.1 for the widest model. The bracket is below 2**42.6, because t * 258 and
t * 129 are at most 4/3 and 2/3 of that sum, plus 258."""

from typing import Any, Final

import numpy as np

from node.ranking.arithmetic.blend_loops import LOOPS as LOOPS
from node.ranking.arithmetic.blend_loops import faded, recent_scale
from node.ranking.arithmetic.layout import (
    BLOCK,
    BLOCK_SHIFT,
    DISLIKED,
    EPOCH_SHIFT,
    MIDDLE,
    ONE,
    PATCHES,
    PEAK,
    SLOT,
    STEP_SHIFT,
    TILE,
    TILE_BLOCKS,
    WIDEST,
)
from node.ranking.arithmetic.loops import context_of, has_item
from node.ranking.arithmetic.store_loops import inlined, loop, prefetch, prefetch_start

LARGEST: Final = 127
LARGEST_SUM: Final = 32767 // LARGEST
UNBOUNDED: Final = 1 << 62
WITHOUT_ITEMS: Final = -(1 << 45)
"""The `middle` of a block that has no items. Its bound is then below the score of every untrained item."""
MOST_PATCHES: Final = 8 * BLOCK
"""Writing single rows never tightens a block's bound. So after this many of them, the whole block is written again."""
_AHEAD: Final = 8
"""A changed row is fetched from memory while this many others are written."""
_LINE_BYTES: Final = 64
"""Of the processor's cache."""


@inlined
def _write_rounded(row: Any, slot: Any, V: Any, b: Any, middle: Any, shift: Any, tiles: Any) -> Any:
    """Write q of a row to the place of `slot` in `tiles`. Returns sum(|q|), or -1 if the step is too small for this row."""
    factors, half = V.shape[1], (1 << shift) >> 1
    tile, lane = np.uint64(slot // TILE), np.uint64(slot % TILE)
    rounded = (np.int64(b[row]) - middle + half) >> shift
    tiles[tile, factors, lane] = rounded
    width = largest = abs(rounded)
    for f in range(factors):
        rounded = (np.int64(V[row, f]) + half) >> shift
        tiles[tile, f, lane] = rounded
        width += abs(rounded)
        largest = max(largest, abs(rounded))
    return width if largest <= LARGEST else -1


@loop("void(int64[::1], int32[:, ::1], int32[::1], int64[::1], int64[::1], int64, int8[:, :, ::1], int64[:, ::1])")
def sketch_blocks(blocks: Any, V: Any, b: Any, recent: Any, births: Any, newest: Any, tiles: Any, notes: Any) -> None:
    """Write the rounded factors of some blocks of items to `tiles`, and the rest of what their bounds need to `notes`."""
    factors = V.shape[1]
    for block in blocks:
        first, stop = block * BLOCK, min(block * BLOCK + BLOCK, V.shape[0])
        # The block's last item stands in for the rows that have no item, whose zeros would raise the bound.
        last = stop - 1
        while last > first and not has_item(last, births, newest):
            last -= 1
        largest, lowest, highest, epoch = np.int32(0), b[last], b[last], 0
        for slot in range(first, stop):
            row = np.uint64(slot if has_item(slot, births, newest) else last)
            lowest, highest, epoch = min(lowest, b[row]), max(highest, b[row]), max(epoch, recent[row] >> 32)
            for f in range(factors):
                largest = max(largest, np.int32(abs(V[row, f])))
        middle = (np.int64(lowest) + np.int64(highest)) >> 1
        shift = 0
        while max(np.int64(largest), np.int64(highest) - middle) > LARGEST << shift:
            shift += 1
        widest, peak = np.int64(0), 0
        for slot in range(first, first + BLOCK):
            row = np.uint64(slot if slot < last and has_item(slot, births, newest) else last)
            width = _write_rounded(row, slot, V, b, middle, shift, tiles)
            widest, peak = max(widest, width), max(peak, faded(recent[row], epoch))
        if not has_item(last, births, newest):
            middle = np.int64(WITHOUT_ITEMS)
        notes[block, STEP_SHIFT], notes[block, MIDDLE], notes[block, WIDEST] = shift, middle, widest
        notes[block, PEAK], notes[block, PATCHES] = (epoch << 32) | peak, 0


@loop("void(int32[::1], int32[:, ::1], int32[::1], int64[::1], int64[::1], int64, int8[:, :, ::1], int64[:, ::1], uint8[::1])")
def sketch_rows(rows: Any, V: Any, b: Any, recent: Any, births: Any, newest: Any, tiles: Any, notes: Any, current: Any) -> None:
    """Like `sketch_blocks`, for single rows of the blocks that have a 1 in `current`. A block keeps its step and its middle, and
    its other notes only grow. If a row needs more than that, its block gets a 0 in `current`."""
    for place in range(rows.shape[0]):
        if place + _AHEAD < rows.shape[0]:
            soon = np.int64(rows[place + _AHEAD])
            prefetch_start(V, soon)
            prefetch_start(b, soon)
            prefetch_start(recent, soon)
            prefetch_start(notes, soon >> BLOCK_SHIFT)
        slot = np.int64(rows[place])
        row, block = np.uint64(slot), np.uint64(slot >> BLOCK_SHIFT)
        if slot >= V.shape[0] or not current[block]:
            continue
        width = _write_rounded(row, slot, V, b, notes[block, MIDDLE], notes[block, STEP_SHIFT], tiles)
        if width < 0 or not has_item(slot, births, newest) or notes[block, PATCHES] == MOST_PATCHES:
            current[block] = 0
            continue
        epoch = max(notes[block, PEAK] >> 32, recent[row] >> 32)
        notes[block, PEAK] = (epoch << 32) | max(faded(notes[block, PEAK], epoch), faded(recent[row], epoch))
        notes[block, WIDEST] = max(notes[block, WIDEST], width)
        notes[block, PATCHES] += 1


@inlined
def _multiply(tile: Any, weights: Any, products: Any) -> None:
    """Write `q . d` to `products` for each item of a tile. Four factors at a time spare most loads and stores of the sums.
    With `weights` of more than 16 bits, the compiler would use wider products, which take four times as long."""
    rows, lanes = tile.shape
    # The processor does not foresee four streams that are so short, and would wait for memory a third of the time.
    next_tile = np.int64(tile.ctypes.data) + rows * lanes
    for lane in range(lanes):
        products[lane] = 0
    for four in range(rows >> 2):
        f = 4 * four
        p, q, r, s = tile[f], tile[f + 1], tile[f + 2], tile[f + 3]
        a, b, c, d = weights[f], weights[f + 1], weights[f + 2], weights[f + 3]
        for line in range(lanes // _LINE_BYTES):
            start = line * _LINE_BYTES
            for row in range(f, f + 4):
                prefetch(next_tile + row * lanes + start, 0, 0)
            for offset in range(_LINE_BYTES):
                at = np.uint64(start + offset)
                products[at] += np.int16(p[at] * a + q[at] * b + r[at] * c + s[at] * d)
    for f in range(rows & ~3, rows):
        a = weights[f]
        for lane in range(lanes):
            products[lane] += np.int16(tile[f, lane] * a)


@loop(
    "void(int64[::1], int32[:, ::1], int64[::1], int64, int32[:, ::1], int32[:, ::1], int64[::1], int64, int64, int64,"
    "int8[:, :, ::1], int64[:, ::1], int64[::1], int16[:, ::1], int64[:, ::1], int16[::1], int64[:, ::1])"
)
def bound_blocks(
    users: Any, ring: Any, total: Any, window: Any, U: Any, P: Any, births: Any, newest: Any, clock: Any, recent_weight: Any,
    tiles: Any, notes: Any, context: Any, rounded: Any, scales: Any, products: Any, bounds: Any,
) -> None:  # fmt: skip
    """Write to `bounds`, for each user and block, a score that `blend_loops.blend` exceeds only for the user's neighbours. The
    four arguments before `bounds` are buffers: for each user, `rounded` gets d, and `scales` t and sum(|c|).

    Fetching a tile from memory takes longer than its products, so all users get their turn while it is in the cache."""
    factors, blocks = context.shape[0], bounds.shape[1]
    for place in range(users.shape[0]):
        context_of(users[place], -1, DISLIKED, P.shape[0], window, U, P, ring, total, births, newest, context)
        length = ONE
        for f in range(factors):
            length += abs(context[f])
        step = length // (LARGEST_SUM - factors // 2 - 1) + 1  # each element may gain a half by rounding
        for f in range(factors + 1):
            rounded[place, f] = ((context[f] if f < factors else ONE) + (step >> 1)) // step
        scales[place, 0], scales[place, 1] = step, length
    epoch, scale = clock >> EPOCH_SHIFT, recent_scale(clock, recent_weight)
    for tile in range(-(-blocks // TILE_BLOCKS)):
        for place in range(users.shape[0]):
            _multiply(tiles[tile], rounded[place], products)
            step, length = scales[place, 0], scales[place, 1]
            for part in range(min(TILE_BLOCKS, blocks - tile * TILE_BLOCKS)):
                block, top = np.uint64(tile * TILE_BLOCKS + part), np.int16(-32768)
                for lane in range(products.shape[0] // TILE_BLOCKS):  # a constant would be unrolled, and not vectorised
                    product = products[np.uint64(part * BLOCK + lane)]
                    top = product if product > top else top  # `max` would compare 64 bits
                bracket = step * np.int64(top) + ((step * notes[block, WIDEST] + length + 1) >> 1)
                votes = (faded(notes[block, PEAK], epoch) * scale) >> 16
                bound = bracket * (1 << notes[block, STEP_SHIFT]) + notes[block, MIDDLE] * ONE + votes
                bounds[place, block] = bound if notes[block, PEAK] >> 32 <= epoch else UNBOUNDED


@inlined
def _list(slot: Any, known: Any, listed: Any, slots: Any, count: Any) -> Any:
    """Append an item to the `count` that `slots` has, unless it is there or does not exist. Returns the new count."""
    if slot >= known or listed[slot]:
        return count
    listed[slot], slots[count] = 1, slot
    return count + 1


@loop(
    "int64(int64, int32[:, ::1], int64[::1], int64, int32[:, ::1], int32[:, ::1], int32[::1], int64[::1], int32[::1], int64[::1])"
)
def shortlist(
    user: Any,
    ring: Any,
    total: Any,
    window: Any,
    neighbours: Any,
    strengths: Any,
    sums: Any,
    blocks: Any,
    listed: Any,
    slots: Any,
) -> Any:
    """Write to `slots` the items of some blocks, and all to which `blend_loops.blend` may add something as the user's neighbours.
    Returns their number. `listed` is a buffer of zeros with an element for each item."""
    known, width, count = sums.shape[0], ring.shape[1], 0
    for block in blocks:
        for slot in range(block * BLOCK, block * BLOCK + BLOCK):
            count = _list(slot, known, listed, slots, count)
    for back in range(min(total[user], width, window)):
        row = np.int64(ring[user, (total[user] - 1 - back) % width]) & SLOT
        for column in range(neighbours.shape[1] if row < known else 0):
            other, strength = np.int64(neighbours[row, column]), np.int64(strengths[row, column])
            if strength:
                count = _list(other, known, listed, slots, count)
            if back < 2 and 16 * strength > sums[row] and other < known:  # it lends its own neighbours
                for further in range(neighbours.shape[1]):
                    if strengths[other, further]:
                        count = _list(np.int64(neighbours[other, further]), known, listed, slots, count)
    for place in range(count):
        listed[slots[place]] = 0
    return count
