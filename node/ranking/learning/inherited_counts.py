"""Gives a model the counts of another one, from whose export it is loaded. Needs the rules 3. What these functions do is part of
the meaning of old logs, and must never change."""

import numpy as np

from node.ranking.arithmetic.layout import GONE, RECORDED, Int64s
from node.ranking.ids import Id
from node.ranking.model import recent
from node.ranking.model.columns import ITEMS, USERS
from node.ranking.model.state import State
from node.ranking.queries import INHERITED_KEY
from node.ranking.removal.turnover import Turnover


def begin(state: State, interactions: int, phase: int) -> None:
    """Carry out INHERIT. The number stays apart from the model's own, which tells `load` and `import` what was recorded here."""
    state.extra[INHERITED_KEY] = interactions
    if not state.counters[RECORDED]:  # otherwise the clock is running, and the items' own votes depend on it
        state.extra[recent.CLOCK] = recent.first_clock(phase)


def set_users(turnover: Turnover, users: list[Id], totals: list[int]) -> int:
    """Set the numbers of interactions of those users who exist, and have none in this model. Returns how many these are."""
    state = turnover.state
    slots, counts = _known(state.user_slots.find(users), totals)
    if state.counters[RECORDED]:
        is_new = state.total[slots] == 0
        slots, counts = slots[is_new], counts[is_new]

    # The count is also the length of the user's history. So that history is filled with entries as removed items leave them.
    state.tables[USERS].touch_each(slots)
    state.ring[slots] = np.where(np.arange(state.settings.history) < counts[:, None], GONE, 0)
    state.total[slots] = counts
    state.some("taught", slots)[slots] = counts
    turnover.idleness[USERS].set_interactions(slots, counts, can_expire=slots)
    return len(slots)


def set_items(turnover: Turnover, items: list[Id], popularity: list[int], votes: list[int]) -> int:
    """Set the popularity and the recent popularity of those items that exist. Returns how many these are."""
    state, live = turnover.state, turnover.state.live()
    found = state.item_slots.find(items)
    slots, counts = _known(found, popularity)
    _, amounts = _known(found, recent.from_votes(live, state.settings_of(live), votes))

    state.tables[ITEMS].touch_each(slots)
    state.some("popularity", slots)[slots] = counts
    state.some("recent", slots)[slots] = amounts
    turnover.idleness[ITEMS].set_interactions(slots, np.abs(counts), can_expire=slots[state.hidden[slots] == 0])
    return len(slots)


def _known(slots: list[int], values: list[int]) -> tuple[Int64s, Int64s]:
    """Return the slots that are not -1, and their values."""
    rows = np.array(slots, np.int64)
    return rows[rows >= 0], np.array(values, np.int64)[rows >= 0]
