"""Notes when the users or the items of a state are used, and finds those that are the next to expire. Needs the rules 3.
`node.ranking.arithmetic.expiry_loops` has the order."""

from __future__ import annotations

from typing import Any, Final

import numpy as np

from node.ranking.arithmetic.layout import GROUPS, MAX_USES, ROOT, USES_BITS, Bytes, Int64s
from node.ranking.compiling import compiled
from node.ranking.model.columns import ITEMS, NEIGHBOURS, USERS, USES
from node.ranking.model.state import State
from node.ranking.tables.store import grown, zeros

_NOW: Final = {USERS: "user_time", ITEMS: "item_time"}
"""The keys of `State.extra` with the time of the latest use."""
_AT_ONCE: Final = 1 << 14
"""Rows that are indexed in one call, which keeps the interpreter lock."""
_STAMP_SHIFT: Final = 6
"""Each interaction has advanced the stamps of model 3 by more than 2 to this power."""


def begin(state: State) -> None:
    """To be called at the switch. Estimates the order of the last uses from what earlier rules have kept."""
    users, items = state.user_count, state.item_count
    for kind, times, counts in (
        (USERS, state.stamps[:users] >> _STAMP_SHIFT, state.total[:users]),
        (ITEMS, state.recent[:items] >> 32, np.abs(state.popularity[:items])),
    ):
        uses = times << USES_BITS | np.minimum(counts, MAX_USES)
        getattr(state, USES[kind])[: len(uses)] = uses
        state.extra[_NOW[kind]] = int(times.max(initial=0))


class Idleness:
    """`kind`: USERS or ITEMS. `indexed`: whether to keep the index that `take_idlest` needs. Making it reads all rows."""

    def __init__(self, state: State, kind: str, *, indexed: bool) -> None:
        self._state = state
        self._kind = kind
        self._now, self._column = _NOW[kind], USES[kind]
        self._guard = state.tables[USERS if kind == USERS else NEIGHBOURS].guard
        self._indexed = indexed
        self._groups: Bytes = np.zeros(0, np.uint8)
        self._sizes: Int64s = np.zeros(GROUPS, np.int64)
        self._tree: Int64s = zeros((GROUPS, ROOT + 1 if indexed else 0), np.int64)
        if indexed:
            rows = state.tables[kind].rows
            slots = np.flatnonzero(state.births(USERS)[:rows] if kind == USERS else state.hidden[:rows] == 0)
            for start in range(0, len(slots), _AT_ONCE):
                self.let_expire(slots[start : start + _AT_ONCE], True)

    @property
    def expirable(self) -> int:
        """The number of ids in the index."""
        return int(self._sizes[1:].sum())

    def _arrays(self) -> tuple[Any, ...]:
        return getattr(self._state, self._column), self._groups, self._sizes, self._tree

    def let_expire(self, slots: Int64s, can_expire: bool) -> None:
        """Say whether these rows can expire from now on. A row must be excluded before it is erased."""
        if self._indexed:
            self._groups = grown(self._groups, self._state.tables[self._kind].rows)
            compiled.index_rows(slots, int(can_expire), *self._arrays())

    def note_uses(self, slots: Int64s, *, interactions: bool) -> None:
        """Note that these ids are used, in this order."""
        extra, key, uses = self._state.extra, self._now, getattr(self._state, self._column)
        extra[key] = int(
            compiled.note_uses(slots, int(interactions), extra[key], self._guard, uses, self._groups, self._sizes, self._tree)
        )

    def take_idlest(self, count: int, spared: list[int], growth: int = 0) -> Int64s:
        """Return the slots of up to `count` ids that the caller must remove. `spared`: slots that must stay, or -1. `growth`: how
        many more ids there will be when the new ones have come."""
        taken = np.zeros(count, np.int64)
        now = self._state.extra[self._now]
        return taken[: compiled.take_idlest(taken, np.array(spared, np.int64), self.expirable + growth, now, *self._arrays())]
