"""The compiled loops of `node.ranking.removal.sweep` and `node.ranking.model.deletions`. The rules of `loops.py` apply."""

from typing import Any, Final

import numpy as np

from node.ranking.arithmetic.layout import DELETED, FREE_PAGE, GONE, PAGE_ITEMS, SEGMENT, SLOT
from node.ranking.arithmetic.sketch_loops import LOOPS as LOOPS
from node.ranking.arithmetic.store_loops import inlined, loop, touch

USER_WORK: Final = 4
"""Visiting a user counts like reading this many entries."""


@inlined
def _write(pages: Any, page: Any, column: Any, value: Any, guard: Any) -> None:
    """Change an element of a page. A page that stays as it is need not be hashed again."""
    if pages[page, column] != value:
        touch(guard, page)
        pages[page, column] = value


@inlined
def _sweep_list(last: Any, count: Any, hidden: Any, pages: Any, guard: Any) -> Any:
    """Rewrite a list of seen items in place, and return its new length. `last`: its newest page.

    Removed items before the first living one are dropped. Each later run of them becomes one entry, because a reset has to know
    how many interactions ago an item was taken."""
    source = target = last  # the pages form a circle, so the first step from the newest one leads to the oldest
    kept = run = 0
    for place in range(count + 1):  # one more than there are entries, to write a run at the end of the list
        entry: Any = 0
        if place < count:
            if place % PAGE_ITEMS == 0:
                source = pages[source, 0]
            entry = np.int64(pages[source, 1 + place % PAGE_ITEMS])
            if entry < 0 or hidden[entry & SLOT] == DELETED:
                removed = max(-entry, 1)  # a negative entry is a run from an earlier sweep
                run = min(run + removed, SLOT)  # the entry of a longer run would lose its flags
                continue
        # Write the run that has just ended, if there is one, and then the entry.
        for value, is_written in ((run * GONE, run > 0 and kept > 0), (entry, place < count)):
            if is_written:
                if kept % PAGE_ITEMS == 0:
                    target = pages[target, 0]
                _write(pages, target, 1 + kept % PAGE_ITEMS, value, guard)
                kept += 1
        run = 0
    return kept


@inlined
def _shorten_list(last: Any, count: Any, kept: Any, pages: Any, guard: Any, pool: Any) -> Any:
    """Erase what follows the first `kept` entries of a list, and give back its empty pages. Returns its new newest page."""
    first = page = pages[last, 0]
    newest = 0
    for start in range(0, count, PAGE_ITEMS):
        following = pages[page, 0]
        for place in range(max(kept, start), start + PAGE_ITEMS):
            _write(pages, page, 1 + place - start, 0, guard)
        if start < kept:
            newest = page
        else:
            _write(pages, page, 0, pool[FREE_PAGE], guard)
            pool[FREE_PAGE] = page
        page = following
    if newest:
        _write(pages, newest, 0, first, guard)
    return newest


@loop(
    "int64(int64, int64, int64, uint8[::1], int32[:, ::1], int64[::1], int32[::1], int32[::1], int32[:, ::1], int64[::1],"
    "int64[::1], int64[::1])"
)
def sweep_users(
    first: Any, stop: Any, work: Any, hidden: Any, ring: Any, total: Any, seen_last: Any, seen_count: Any, pages: Any, pool: Any,
    user_guard: Any, page_guard: Any,
) -> Any:  # fmt: skip
    """Take removed items out of the histories of users, from slot `first` on, until about `work` entries have been read. Returns
    the next slot, which is at most `stop`."""
    user = first
    while user < stop and work > 0:
        length, count = min(total[user], ring.shape[1]), np.int64(seen_count[user])
        for place in range(length):
            if ring[user, place] >= 0 and hidden[ring[user, place] & SLOT] == DELETED:
                touch(user_guard, user)
                ring[user, place] = GONE
        if count:
            kept = _sweep_list(seen_last[user], count, hidden, pages, page_guard)
            newest = _shorten_list(seen_last[user], count, kept, pages, page_guard, pool)
            if kept < count:
                touch(user_guard, user)
                seen_last[user], seen_count[user] = newest, kept
        work -= USER_WORK + length + 2 * count
        user += 1
    return user


@loop("int64(int64[::1], uint8[::1], int32[:, ::1], int32[:, ::1], int64[::1])")
def sweep_neighbours(rows: Any, hidden: Any, neighbours: Any, strengths: Any, guard: Any) -> Any:
    """Take removed items out of the neighbours of some items. Returns how many places that has emptied."""
    emptied = 0
    for row in rows:
        for place in range(neighbours.shape[1]):
            other = neighbours[row, place]
            if hidden[other] == DELETED and (other or strengths[row, place]):  # an empty place names item 0
                touch(guard, row)
                neighbours[row, place] = strengths[row, place] = 0
                emptied += 1
    return emptied


@loop("void(int64[::1], int64[::1], int64, uint8[::1])")
def find_keys(wanted: Any, keys: Any, unsorted: Any, found: Any) -> None:
    """Set `found` to 1 for those of `wanted` that are among `keys`. `keys` consists of full, sorted segments, except for the one
    that begins at `unsorted`, which is still being filled."""
    for place in range(wanted.shape[0]):
        key, matches = wanted[place], 0
        for start in range(0, keys.shape[0], SEGMENT):
            low, length = start, min(SEGMENT, keys.shape[0] - start)
            # A binary search without branches narrows a sorted segment down to one row. The unsorted one is read as a whole.
            while length > 1 and start != unsorted:
                length >>= 1
                low += length * (keys[low + length] <= key)
            for row in range(low, low + length):
                matches += keys[np.uint64(row)] == key  # an unsigned index spares numba's test for a negative one
        found[place] = matches > 0
