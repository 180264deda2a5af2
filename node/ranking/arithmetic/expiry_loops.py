"""The compiled loops that note when ids are used, and find the idlest ones. The rules of `loops.py` apply.

Time is a counter that every use advances. `uses` is the column `user_uses` or `item_uses`, which has the time of each id's last
use, and its number of interactions (`layout.py`). Ids with the same number of interactions form a *group*. The other arrays are
an index, which follows from the state and is no part of it:

- `groups` has the group of each row, and `sizes` the number of rows in each group.
- `tree` has a tree for each group. A node holds the highest *idleness* below it, or 0 if the group has no row there. The
  idleness of a row is NEVER minus its element of `uses`.

The constants here are part of the meaning of old logs, and must never change."""

from typing import Any, Final

import numpy as np

from node.ranking.arithmetic.layout import FAN_SHIFT, GROUPS, LEAVES, MAX_USES, ROOT, USES_BITS
from node.ranking.arithmetic.store_loops import inlined, loop, part, touch
from node.ranking.arithmetic.sweep_loops import LOOPS as LOOPS

BUSY_TICK: Final = 1 << 12
"""An interaction of an id that has reached MAX_USES advances the time by this much, and every other use by one. So a burst of
visitors hardly lets time pass for the regulars."""
PATIENCE: Final = 128 * BUSY_TICK
"""A regular (see below) is protected from expiry until its idle time exceeds this, multiplied by the number of ids."""
PROTECTED_FIFTHS: Final = 4
"""An id is a *regular* if the ids with at least as many interactions are at most this many fifths of all ids."""
NEVER: Final = (1 << 63) - 1
"""Subtracting from this turns the oldest use into the highest idleness, so that a tree of zeros is empty."""
_MAX_TIME: Final = 1 << 56
"""Time stops here, so that an element of `uses` cannot overflow."""
_COUNT_MASK: Final = (1 << USES_BITS) - 1
"""The bits of an element of `uses` that count interactions."""
_FAN: Final = 1 << FAN_SHIFT
_LEVELS: Final = 4


@inlined
def _idleness(row: Any, group: Any, uses: Any, groups: Any) -> Any:
    return NEVER - uses[row] if groups[row] == group else 0


@part
def _enter(row: Any, uses: Any, groups: Any, sizes: Any, tree: Any) -> None:
    """Add a row to the index."""
    group, idleness = 1 + min(uses[row] & _COUNT_MASK, MAX_USES), NEVER - uses[row]
    groups[row] = group
    sizes[group] += 1
    start = 0  # where the level begins in the array of the tree
    for level in range(_LEVELS):
        node = start + (row >> (FAN_SHIFT * (level + 1)))
        if tree[group, node] >= idleness:
            return
        tree[group, node] = idleness
        start += LEAVES >> (FAN_SHIFT * level)


@part
def _leave(row: Any, uses: Any, groups: Any, sizes: Any, tree: Any) -> None:
    """Take a row out of the index."""
    group, idleness = groups[row], NEVER - uses[row]
    groups[row] = 0
    sizes[group] -= 1
    below = start = 0  # where the level below, and this one, begin in the array of the tree
    for level in range(_LEVELS):
        node = row >> (FAN_SHIFT * (level + 1))
        if tree[group, start + node] != idleness:
            return  # another row is idler, so this node and those above it stay right
        highest, first = 0, node << FAN_SHIFT
        if level:
            for child in range(below + first, below + first + _FAN):
                highest = max(highest, tree[group, child])
        else:
            for other in range(first, min(first + _FAN, uses.shape[0], groups.shape[0])):
                highest = max(highest, _idleness(other, group, uses, groups))
        tree[group, start + node] = highest
        below, start = start, start + (LEAVES >> (FAN_SHIFT * level))


@loop("void(int64[::1], int64, int64[::1], uint8[::1], int64[::1], int64[:, ::1])")
def index_rows(rows: Any, can_expire: Any, uses: Any, groups: Any, sizes: Any, tree: Any) -> None:
    """Add rows to the index, or take them out."""
    for row in rows:
        if can_expire and not groups[row]:
            _enter(row, uses, groups, sizes, tree)
        elif groups[row] and not can_expire:
            _leave(row, uses, groups, sizes, tree)


@loop("int64(int64[::1], int64, int64, int64[::1], int64[::1], uint8[::1], int64[::1], int64[:, ::1])")
def note_uses(rows: Any, interactions: Any, now: Any, guard: Any, uses: Any, groups: Any, sizes: Any, tree: Any) -> Any:
    """Note that the ids of `rows` are used, one after the other. `interactions`: 1 if these uses are interactions, else 0.
    Returns the time after that. `groups` is empty if there is no index."""
    for row in rows:
        count = min((uses[row] & _COUNT_MASK) + interactions, MAX_USES)
        tick = BUSY_TICK if interactions and count == MAX_USES else 1
        now = min(now + tick, _MAX_TIME)
        is_indexed = groups.shape[0] > 0 and groups[row] > 0
        if is_indexed:
            _leave(row, uses, groups, sizes, tree)
        touch(guard, row)
        uses[row] = (now << USES_BITS) | count
        if is_indexed:
            _enter(row, uses, groups, sizes, tree)
    return now


@inlined
def _next_group(now: Any, ids: Any, sizes: Any, tree: Any) -> Any:
    """Return the group whose idlest row is the next to go, or 0 if all are empty. That is the idlest row that is not
    protected as a regular. If all are protected, the group with the fewest interactions loses one."""
    chosen = least_active = at_least_as_active = 0
    for group in range(GROUPS - 1, 0, -1):
        if sizes[group]:
            at_least_as_active += sizes[group]
            least_active = group
            is_regular = 5 * at_least_as_active <= PROTECTED_FIFTHS * ids
            oldest_use = (NEVER - tree[group, ROOT]) >> USES_BITS
            has_left = now - oldest_use > PATIENCE * ids
            if (has_left or not is_regular) and tree[group, ROOT] >= tree[chosen, ROOT]:
                chosen = group
    return chosen if chosen else least_active


@inlined
def _idlest_row(group: Any, uses: Any, groups: Any, tree: Any) -> Any:
    """Return the row of a group that has been idle longest. Of several, that is the first."""
    idleness, node, start = tree[group, ROOT], 0, ROOT
    # Descend from the root, always to the first child that has the root's value.
    for level in range(_LEVELS - 2, -1, -1):
        start -= LEAVES >> (FAN_SHIFT * level)
        node <<= FAN_SHIFT
        while tree[group, start + node] != idleness:
            node += 1
    row = node << FAN_SHIFT
    while _idleness(row, group, uses, groups) != idleness:
        row += 1
    return row


@loop("int64(int64[::1], int64[::1], int64, int64, int64[::1], uint8[::1], int64[::1], int64[:, ::1])")
def take_idlest(taken: Any, needed: Any, ids: Any, now: Any, uses: Any, groups: Any, sizes: Any, tree: Any) -> Any:
    """Fill `taken` with the rows that are the next to expire, and take them out of the index. Returns how many there were.
    `needed`: rows that must stay, or -1. This array is overwritten. `ids`: how many ids the full model has."""
    count = 0
    # The needed rows leave the index during the search. Those that never were in it become -1, and are not entered afterwards.
    for place in range(needed.shape[0]):
        if needed[place] >= 0 and groups[needed[place]]:
            _leave(needed[place], uses, groups, sizes, tree)
        else:
            needed[place] = -1
    while count < taken.shape[0]:
        group = _next_group(now, ids, sizes, tree)
        if not group:
            break
        taken[count] = _idlest_row(group, uses, groups, tree)
        _leave(np.int64(taken[count]), uses, groups, sizes, tree)
        count += 1
    for row in needed:
        if row >= 0:
            _enter(row, uses, groups, sizes, tree)
    return count
