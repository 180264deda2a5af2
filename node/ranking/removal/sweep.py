"""Frees the rows of removed items, by the rules 3.

Histories, lists of seen items and other items' neighbours may still name the slot of a removed item, and nothing says where. So
its row *waits* until a *sweep* has visited all of these, in every version. Only then can a new item have it. A sweep goes on in
small steps between commands, and changes no ranking: these ignore removed items anyway.

Nothing creates a new reference to a removed item. And the neighbours of a row are swept in all versions at once, so a PUBLISH or
RESET during a sweep copies swept rows onto swept rows.

When the steps happen, and how far they go, decides which slots new items get. So the constants here are part of the meaning of
old logs, and must never change."""

from __future__ import annotations

from typing import Final

import numpy as np

from node.ranking.arithmetic.layout import FREE, Int64s
from node.ranking.compiling import compiled
from node.ranking.model import regulars
from node.ranking.model.columns import ITEMS, NEIGHBOURS
from node.ranking.model.state import State

WAITING_SHARE: Final = 16
"""A sweep begins when one row waits for so many items."""
_FREEING_WORK: Final = 128
"""The unit of work is reading one entry. Freeing a row takes so many."""
_WINDOW: Final = 8192
"""A step looks at no more rows of items than these."""
_HASTE: Final = 4
"""Steps are so many times as long while more rows wait than have items."""

# The keys of `State.extra`: how many sweeps have begun, the phase of the present one, its next row, and the rows that wait.
_SWEEPS, _PHASE, _ROW, _WAITING = "sweeps", "sweep_phase", "sweep_row", "waiting"
_IDLE, _USERS, _NEIGHBOURS, _FREEING = range(4)
_NO_ROWS: Final = np.zeros(0, np.int64)


def begin(state: State, removed: Int64s) -> None:
    """To be called at the switch, with the slots of all items that were removed before."""
    state.extra |= dict.fromkeys((_SWEEPS, _PHASE, _ROW, _WAITING), 0)
    enlist(state, removed)


def enlist(state: State, slots: Int64s) -> None:
    """Let the rows of removed items, which must be touched, wait for the next sweep that begins."""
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
        (freed, row), rows = _free(state, extra[_ROW], work), state.item_count
    extra[_ROW] = row if row < rows else 0
    if row >= rows:
        extra[_PHASE] = _IDLE if extra[_PHASE] == _FREEING else extra[_PHASE] + 1
    return freed


def _sweep_users(state: State, first: int, work: int) -> int:
    following = compiled.sweep_users(
        first, state.user_count, work, state.hidden, state.ring, state.total, state.seen_last, state.seen_count, state.pages,
        state.pool, state.user_guard, state.page_guard,
    )  # fmt: skip
    return int(following)


def _sweep_neighbours(state: State, first: int, work: int) -> int:
    width = state.settings_of(state.live()).neighbours
    most = work // (width * (1 + len(state.versions)))
    rows, following = _first_of(_births_from(state, first) > 0, first, most)
    columns = [state.some(name, rows) for name in ("neighbours", "strengths")]
    compiled.sweep_neighbours(rows, state.hidden, *columns, state.neighbour_guard)
    for version in state.versions.values():
        if NEIGHBOURS in version.tables:
            own = rows[rows < version.item_count]
            columns = [version.some(name, own) for name in ("neighbours", "strengths")]
            if compiled.sweep_neighbours(own, state.hidden, *columns, version.tables[NEIGHBOURS].guard):
                version.root = []
    return following


def _free(state: State, first: int, work: int) -> tuple[Int64s, int]:
    """Free the rows that have waited since before this sweep. Returns them, and the next row."""
    births = _births_from(state, first)
    slots, following = _first_of((births < FREE) & (births >= -state.extra[_SWEEPS]), first, work // _FREEING_WORK)
    # Earlier rules went on training the rows of deleted items. This also sets their births to FREE.
    state.erase_items(slots)
    state.extra[_WAITING] -= len(slots)
    return slots, following


def _births_from(state: State, first: int) -> Int64s:
    return state.births(ITEMS)[first : min(first + _WINDOW, state.item_count)]


def _first_of(are_wanted: np.ndarray, first: int, most: int) -> tuple[Int64s, int]:
    """Return about `most` of the wanted rows from `first` on, and the row with which the next step goes on."""
    rows, most = first + np.flatnonzero(are_wanted), max(most, 1)
    return rows[:most], int(rows[most]) if len(rows) > most else first + len(are_wanted)
