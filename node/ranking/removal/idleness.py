"""Notes when the users or the items of a state are used, and finds those that are the next to expire. Needs the rules 3.
`node.ranking.arithmetic.expiry_loops` defines the order in which they expire."""

from typing import Any, Final

import numpy as np

from node.ranking.arithmetic.layout import GROUPS, MAX_USES, ROOT, USES_BITS, Bytes, Int64s
from node.ranking.compiling import compiled
from node.ranking.model.columns import BY_NAME, ITEMS, USERS, USES
from node.ranking.model.state import State
from node.ranking.tables.store import grown, zeros

_NOW: Final = {USERS: "user_time", ITEMS: "item_time"}
"""The keys of `State.extra` with the time of the latest use."""
_AT_ONCE: Final = 1 << 14
"""The number of rows that one call indexes. It is limited because other threads cannot run during such a call."""
_STAMP_SHIFT: Final = 6
"""Each interaction has advanced the clock behind the users' stamps by more than 2**6, so this shift loses none of its steps."""


def begin(state: State) -> None:
    """Fill the columns of uses at the switch to the rules 3. Earlier rules have kept no time of the last use, so it is estimated:
    for a user from the stamp of the rule against floods, and for an item from the epoch of its last vote."""
    users, items = state.user_count, state.item_count
    for kind, times, counts in (
        (USERS, state.stamps[:users] >> _STAMP_SHIFT, state.total[:users]),
        (ITEMS, state.recent[:items] >> 32, np.abs(state.popularity[:items])),
    ):
        uses = times << USES_BITS | np.minimum(counts, MAX_USES)
        getattr(state, USES[kind])[: len(uses)] = uses
        state.extra[_NOW[kind]] = int(times.max(initial=0))


class Idleness:
    """Tracks how long the users, or the items, have been idle. `kind`: USERS or ITEMS. `indexed`: whether to keep the index that
    `take_idlest` needs. Making that index reads all rows."""

    def __init__(self, state: State, kind: str, *, indexed: bool) -> None:
        self._state = state
        self._kind = kind
        self._now, self._column = _NOW[kind], USES[kind]
        self._guard = state.tables[BY_NAME[self._column].table].guard
        self._indexed = indexed
        self._groups: Bytes = np.zeros(0, np.uint8)
        self._sizes: Int64s = np.zeros(GROUPS, np.int64)
        self._tree: Int64s = zeros((GROUPS, ROOT + 1 if indexed else 0), np.int64)
        if indexed:
            rows = state.tables[kind].rows
            # All users can expire, but only those items that are neither hidden nor removed.
            slots = np.flatnonzero(state.births(USERS)[:rows] if kind == USERS else state.hidden[:rows] == 0)
            for start in range(0, len(slots), _AT_ONCE):
                self.let_expire(slots[start : start + _AT_ONCE], can_expire=True)

    @property
    def expirable(self) -> int:
        """The number of ids that can expire. Without an index, it is 0."""
        return int(self._sizes[1:].sum())

    def _arrays(self) -> tuple[Any, ...]:
        return getattr(self._state, self._column), self._groups, self._sizes, self._tree

    def let_expire(self, slots: Int64s, *, can_expire: bool) -> None:
        """Say whether these rows can expire from now on. A row must be taken out of the index in this way before it is
        erased, because the index finds it by its last use."""
        if self._indexed:
            self._groups = grown(self._groups, self._state.tables[self._kind].rows)
            compiled.index_rows(slots, int(can_expire), *self._arrays())

    def note_uses(self, slots: Int64s, *, interactions: bool) -> None:
        """Note that these ids are used, in this order."""
        extra, key, uses = self._state.extra, self._now, getattr(self._state, self._column)
        extra[key] = int(
            compiled.note_uses(slots, int(interactions), extra[key], self._guard, uses, self._groups, self._sizes, self._tree)
        )

    def set_interactions(self, slots: Int64s, counts: Int64s, *, can_expire: Int64s) -> None:
        """Replace the numbers of interactions of some ids, which decide whether they are regulars. `can_expire`: those of the
        slots that are in the index."""
        self.let_expire(can_expire, can_expire=False)
        self._state.tables[BY_NAME[self._column].table].touch_each(slots)
        uses = getattr(self._state, self._column)
        uses[slots] = uses[slots] >> USES_BITS << USES_BITS | np.minimum(counts, MAX_USES)
        self.let_expire(can_expire, can_expire=True)

    def take_idlest(self, count: int, needed: list[int], growth: int = 0) -> Int64s:
        """Return the slots of up to `count` ids that the caller must remove. `needed`: slots that must stay, or -1. `growth`: how
        many more ids there will be when the new ones have come."""
        taken = np.zeros(count, np.int64)
        now = self._state.extra[self._now]
        found = compiled.take_idlest(taken, np.array(needed, np.int64), self.expirable + growth, now, *self._arrays())
        return taken[:found]
