"""Creates and removes users and items by the rules 3, so that the model's cost depends on those that are alive.

A new id gets the first free row. The row of a user is free as soon as the user is removed, and that of an item after a sweep
(`sweep.py`). Free rows at the end of a table are dropped. Rows never move, because an export reads them page by page.

Published versions share the slots of the live one, and must not take a new id for the former owner of its row. So each id gets a
serial number, its *birth*, and each version knows the latest birth that it has."""

from collections import deque
from collections.abc import Sequence
from typing import Final

import numpy as np

from node.ranking.arithmetic import layout
from node.ranking.arithmetic.layout import FREE, SLOT, Int64s
from node.ranking.ids import FIRST_TEXT, Id
from node.ranking.model.columns import ITEMS, LIVING, NEIGHBOURS, TABLES_OF, USERS
from node.ranking.model.state import NEWEST, State
from node.ranking.removal import idleness, sweep
from node.ranking.removal.idleness import Idleness
from node.ranking.tables.free_rows import FreeRows

STEP_WORK: Final = 1 << 17
"""The sweep's work after each `regulars.STEP` interactions, in entries read. All four constants here are part of the meaning of
old logs, and must never change."""
ID_WORK: Final = 1 << 10
"""The work that other commands add for each id that they name, so that a model without interactions frees its rows, too."""
_MOST_DROPPED: Final = 1024
"""A step drops up to this many rows from the end of a table."""
_BIRTHS_IN_CODES: Final = 1 << 35
"""The code of an item with a text id contains its birth modulo this (`node.ranking.ids`). That keeps all such codes below
`state.FIRST_UNKNOWN`."""
_LATEST_ITEMS: Final = 4096
"""The length of `Turnover.latest_items`, which is no part of the state."""


def begin(state: State) -> None:
    """Fill the columns of the rules 3, to which the state has just switched."""
    for kind, codes in ((USERS, state.user_ids), (ITEMS, state.item_ids)):
        rows = state.extra[NEWEST[kind]] = state.tables[kind].rows
        slots = np.flatnonzero(codes[:rows] >= 0)
        state.births(kind)[slots] = slots + 1
    exists = state.item_ids[: state.item_count] >= 0
    _add_living(state, np.flatnonzero(exists))
    sweep.begin(state, np.flatnonzero(~exists))
    idleness.begin(state)
    state.counters[layout.KNOWN] = state.drawable_items
    state.keep_counts()
    state.convert_deleted()


def of(state: State, present: Turnover | None = None) -> Turnover | None:
    """Return the `Turnover` of a state, or None before the rules 3. `present`: the one that the state had before its
    settings changed. It is kept if possible, because making a new one reads all rows."""
    if state.rules < 3:
        return None
    expires = bool(state.settings_of(state.live()).expire)
    if present is not None and present.expires == expires:
        return present
    return Turnover(state, expires=expires)


class Turnover:
    """Adds and removes the users and items of a state with the rules 3. `expires`: the setting `expire`."""

    def __init__(self, state: State, *, expires: bool) -> None:
        self.state = state
        self.expires = expires
        self.free = {kind: FreeRows(self._births(kind)) for kind in TABLES_OF}
        self.idleness = {kind: Idleness(state, kind, indexed=expires) for kind in TABLES_OF}
        self.latest_items: deque[int] = deque(maxlen=_LATEST_ITEMS)
        """The slots that the latest items were given, in the order of their births. With these, a query finds new items without
        reading all rows."""

    def _births(self, kind: str) -> Int64s:
        return self.state.births(kind)[: self.state.tables[kind].rows]

    def add_users(self, users: Sequence[Id]) -> list[int]:
        """Like `State.add_users`."""
        slots = self.state.add_users(users, self._take_free(USERS, len(users)))
        rows = np.array(slots, np.int64)
        self._give_births(USERS, rows)
        self.idleness[USERS].let_expire(rows, can_expire=True)
        return slots

    def add_items(self, items: Sequence[Id]) -> list[int]:
        """Like `State.add_items`."""
        state = self.state
        slots = state.add_items(items, self._take_free(ITEMS, len(items)))
        rows = np.array(slots, np.int64)
        self._give_births(ITEMS, rows)
        self.latest_items.extend(slots)
        if state.item_texts:
            # Of two items with equal scores, the one with the lower code comes first. That must be the older one, whichever row
            # it has. So the birth goes into the bits above the slot.
            with_text = rows[state.item_ids[rows] >= FIRST_TEXT]
            state.item_ids[with_text] += state.item_births[with_text] % _BIRTHS_IN_CODES * (SLOT + 1)
        _add_living(state, rows)
        if self.expires:
            self.idleness[ITEMS].let_expire(rows[state.hidden[rows] == 0], can_expire=True)
        return slots

    def _take_free(self, kind: str, most: int) -> list[int]:
        return self.free[kind].take(self._births(kind), most) if self.free[kind].count else []

    def _give_births(self, kind: str, slots: Int64s) -> None:
        extra, newest = self.state.extra, self.state.extra[NEWEST[kind]]
        extra[NEWEST[kind]] = newest + len(slots)
        self.state.births(kind)[slots] = np.arange(newest + 1, newest + 1 + len(slots))

    def remove_users(self, users: Sequence[Id]) -> Int64s:
        """Like `State.remove_users`."""
        slots = np.array(self.state.user_slots.find(users), np.int64)
        self._withdraw(USERS, slots)
        self.state.remove_users(users)
        self.free[USERS].add(slots)
        return slots

    def remove_items(self, items: Sequence[Id]) -> Int64s:
        """Like `State.remove_items`. All collected interactions must have been learned."""
        state = self.state
        slots = np.array(state.item_slots.find(items), np.int64)
        self._withdraw(ITEMS, slots)
        _remove_living(state, slots)
        state.remove_items(items)
        sweep.enlist(state, slots)
        state.counters[layout.KNOWN] = state.drawable_items
        return slots

    def _withdraw(self, kind: str, slots: Int64s) -> None:
        """Take ids out of the index of idle ids, and out of the counts of the published versions that have them. This needs their
        rows, so it comes before these are erased."""
        self.idleness[kind].let_expire(slots, can_expire=False)
        births = self.state.births(kind)[slots]
        for version in self.state.versions.values():
            version.vacant[kind] += int(np.count_nonzero(births <= version.newest[kind]))

    def has_work(self) -> bool:
        """Return whether `step` would change something. If not, that stays so until an id is removed."""
        return sweep.is_due(self.state) or self._ends_free(USERS) or self._ends_free(ITEMS)

    def _ends_free(self, kind: str) -> bool:
        """Return whether the last row of the users, or of the items, is free."""
        return bool(self.free[kind].count and self._births(kind)[-1] == FREE)

    def step(self, work: int = STEP_WORK) -> None:
        """Do a portion of the work that frees and drops rows."""
        self.free[ITEMS].add(sweep.step(self.state, work))
        for kind in TABLES_OF:
            if self._ends_free(kind):
                self._drop_free_end(kind)

    def _drop_free_end(self, kind: str) -> None:
        births = self._births(kind)
        first = max(len(births) - _MOST_DROPPED, 0)
        rows = first + len(np.trim_zeros(births[first:], trim="b"))  # FREE is zero, and "b" trims the back
        self.free[kind].remove(np.arange(rows, len(births)))
        self.state.shrink(kind, rows)


def _add_living(state: State, slots: Int64s) -> None:
    """Append new items, whose rows must be touched, to the list of those that exist."""
    rows = state.append(LIVING, len(slots))
    state.living[rows.start : rows.stop] = slots
    state.living_rows[slots] = np.arange(rows.start, rows.stop)


def _remove_living(state: State, slots: Int64s) -> None:
    """Take items out of that list. Those at its end fill the gaps."""
    table = state.tables[LIVING]
    length = table.rows - len(slots)
    rows = state.living_rows[slots].astype(np.int64)
    # The list loses its last len(slots) rows. The items in them that stay are exactly as many as the gaps before them.
    stays = np.ones(len(slots), np.bool_)
    stays[rows[rows >= length] - length] = False
    gaps, moved = rows[rows < length], state.living[length : table.rows][stays]
    table.touch_each(gaps)
    state.tables[NEIGHBOURS].touch_each(moved)
    state.living[gaps], state.living_rows[moved] = moved, gaps
    table.shrink(length)
