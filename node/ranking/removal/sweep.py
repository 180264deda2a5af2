"""Frees the rows of removed items, by the rules 3.

Histories, lists of seen items and other items' neighbours may still name the slot of a removed item, and nothing says where. So
its row *waits* until a *sweep* has visited all of these, in every version. Only then can a new item have it. A sweep goes on in
small steps between commands, and changes no ranking, because rankings ignore removed items anyway.

Nothing creates a new reference to a removed item. And the neighbours of a row are swept in all versions at once, so a PUBLISH or
RESET during a sweep copies swept rows onto swept rows.

When the steps happen, and how far they go, decides which slots new items get. So the constants here are part of the meaning of
old logs, and must never change."""

from typing import Final

import numpy as np

from node.ranking.arithmetic.layout import FREE, Int64s
from node.ranking.compiling import compiled
from node.ranking.model import regulars
from node.ranking.model.columns import ITEMS, NEIGHBOURS
from node.ranking.model.state import State

WAITING_SHARE: Final = 16
"""A sweep begins when more than one row waits for every 16 items, because it visits all rows however few are waiting."""
_FREEING_WORK: Final = 128
"""The work of freeing one row. The unit of work is reading one entry of a history or of a list of neighbours."""
_WINDOW: Final = 8192
"""A step looks at no more than this many rows of items."""
_HASTE: Final = 4
"""While more rows wait than there are items, each step does this many times its usual work."""

# The keys of `State.extra`: how many sweeps have begun, the phase of the present one, its next row, and the rows that wait.
_SWEEPS, _PHASE, _ROW, _WAITING = "sweeps", "sweep_phase", "sweep_row", "waiting"
_IDLE, _USERS, _NEIGHBOURS, _FREEING = range(4)
_NEXT_PHASE: Final = {_USERS: _NEIGHBOURS, _NEIGHBOURS: _FREEING, _FREEING: _IDLE}
_NO_ROWS: Final = np.zeros(0, np.int64)


def begin(state: State, removed: Int64s) -> None:
    """Prepare the sweeps at the switch to the rules 3. `removed`: the slots of all items that were removed before it."""
    state.extra |= dict.fromkeys((_SWEEPS, _PHASE, _ROW, _WAITING), 0)
    enlist(state, removed)


def enlist(state: State, slots: Int64s) -> None:
    """Let the rows of removed items, which must be touched, wait for the next sweep that begins."""
    # A sweep that is under way may have passed references to them. So a row notes the next sweep's number, as a negative birth.
    state.item_births[slots] = -(state.extra[_SWEEPS] + 1)
    state.extra[_WAITING] += len(slots)


def waiting(state: State) -> int:
    """Return the number of rows that wait."""
    rows: int = state.extra[_WAITING]
    return rows


def is_due(state: State) -> bool:
    """Return whether `step` has something to do."""
    rows = state.extra[_WAITING]
    return bool(state.extra[_PHASE] != _IDLE or (rows and WAITING_SHARE * rows > state.alive(ITEMS)))


def step(state: State, work: int) -> Int64s:
    """Go on with the sweep, or begin one if that is due. Returns the slots that have become free."""
    extra, freed = state.extra, _NO_ROWS
    if not is_due(state):
        return freed
    if extra[_PHASE] == _IDLE:
        extra[_SWEEPS] += 1
        extra[_PHASE] = _USERS
        regulars.drop_items(extra, state.hidden)
    if waiting(state) > state.alive(ITEMS):
        work *= _HASTE
    if extra[_PHASE] == _USERS:
        row, rows = _sweep_users(state, extra[_ROW], work), state.user_count
    elif extra[_PHASE] == _NEIGHBOURS:
        row, rows = _sweep_neighbours(state, extra[_ROW], work), state.item_count
    else:
        freed, row = _free(state, extra[_ROW], work)
        rows = state.item_count
    if row < rows:
        extra[_ROW] = row
    else:
        extra[_PHASE], extra[_ROW] = _NEXT_PHASE[extra[_PHASE]], 0
    return freed


def _sweep_users(state: State, first: int, work: int) -> int:
    """Sweep the histories and seen items of the users from slot `first` on. Returns the slot with which the next step goes on."""
    following = compiled.sweep_users(
        first, state.user_count, work, state.hidden, state.ring, state.total, state.seen_last, state.seen_count, state.pages,
        state.pool, state.user_guard, state.page_guard,
    )  # fmt: skip
    return int(following)


def _sweep_neighbours(state: State, first: int, work: int) -> int:
    """Like `_sweep_users`, for the neighbours of items, in the live version and in all published ones."""
    width = state.settings_of(state.live()).neighbours
    most = work // (width * (1 + len(state.versions)))
    rows, following = _first_of(_births_from(state, first) > 0, first, most)
    columns = [state.some(name, rows) for name in ("neighbours", "strengths")]
    compiled.sweep_neighbours(rows, state.hidden, *columns, state.neighbour_guard)
    for version in state.versions.values():
        if NEIGHBOURS in version.tables:  # a version of model 1 has none
            own = rows[rows < version.item_count]
            columns = [version.some(name, own) for name in ("neighbours", "strengths")]
            if compiled.sweep_neighbours(own, state.hidden, *columns, version.tables[NEIGHBOURS].guard):
                version.root = []  # its hash must be computed again
    return following


def _free(state: State, first: int, work: int) -> tuple[Int64s, int]:
    """Free the rows that have waited since before this sweep. Returns them, and the next row."""
    births = _births_from(state, first)
    are_swept = (births < FREE) & (births >= -state.extra[_SWEEPS])  # see `enlist`
    slots, following = _first_of(are_swept, first, work // _FREEING_WORK)
    # Erasing sets the births to FREE. It also clears what earlier rules learned in these rows after their items were deleted.
    state.erase_items(slots)
    state.extra[_WAITING] -= len(slots)
    return slots, following


def _births_from(state: State, first: int) -> Int64s:
    return state.births(ITEMS)[first : min(first + _WINDOW, state.item_count)]


def _first_of(are_wanted: np.ndarray, first: int, most: int) -> tuple[Int64s, int]:
    """Return up to `most` of the wanted rows, and the row with which the next step goes on. `are_wanted`: a flag for each row
    from `first` on."""
    rows = first + np.flatnonzero(are_wanted)
    most = max(most, 1)  # or a sweep with little work for each step would never end
    if len(rows) > most:
        return rows[:most], int(rows[most])
    return rows, first + len(are_wanted)
