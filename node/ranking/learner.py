"""Passes interactions to the compiled loop of the state's model."""

from __future__ import annotations

from typing import Final

import numpy as np

from node.ranking import compiled, layout
from node.ranking.layout import REACH, SLOT, Int64s
from node.ranking.recent import CLOCK
from node.ranking.settings import ModelSettings
from node.ranking.state import NEIGHBOUR_COLUMNS, State

_RULE: Final = {
    layout.RATE: "rate",
    layout.HISTORY_RATE: "history_rate",
    layout.BIAS_RATE: "bias_rate",
    layout.DECAY: "decay",
    layout.NEGATIVES: "negatives",
    layout.SEED: "seed",
    layout.WINDOW: "window",
}
"""Index in the array `rule` -> name of the setting."""
_TRAFFIC: Final = "traffic"
"""The key of `State.extra` with the clock by which the loads of model 3 fall."""
_KNOWN_USERS: Final = "known_users"
"""The key of `State.extra` that keeps `rule[KNOWN_USERS]`."""
_ABSENT: Final = (np.zeros(0, np.int64), np.zeros(0, np.uint8))
"""Stand-ins for the columns `taught` and `untrained`, which model 2 lacks."""


class Learner:
    """Collects the interactions of applied commands, so that one call of the compiled loop handles many commands. It must be
    replaced when the state's settings change."""

    def __init__(self, state: State) -> None:
        self._state = state
        self.users: list[int] = []
        """The slots of the users of interactions that are not in the state yet. `items` and `values` belong to them."""
        self.items: list[int] = []
        self.values: list[int] = []
        settings = state.settings
        self._rule: Int64s = np.zeros(layout.RULE_SIZE, np.int64)
        self._rule[list(_RULE)] = [getattr(settings, name) for name in _RULE.values()]
        if isinstance(settings, ModelSettings):
            self._rule[layout.MODEL_NUMBER] = state.model
            self._rule[layout.MAX_WEIGHT] = settings.max_weight
            self._rule[layout.ALLOWANCE] = settings.allowance
            self._rule[layout.HALF_LIFE] = settings.half_life
            self._rule[layout.SEEN_LIMIT] = settings.max_seen - settings.history
        # Buffers for the compiled loops, which cannot allocate memory themselves.
        self._context: Int64s = np.zeros(settings.factors, np.int64)
        self._gradient: Int64s = np.zeros(settings.factors, np.int64)
        self._earlier: Int64s = np.zeros(REACH, np.int64)

    def flush(self) -> None:
        """Record the collected interactions in the state, and learn from them."""
        if not self.users:
            return
        state, rule = self._state, self._rule
        users, items = np.array(self.users, np.int64), np.array(self.items, np.int64)
        common = (
            users, items, np.array(self.values, np.int64), int(not state.frozen), state.some("users", users), state.items,
            state.history, state.biases, state.ring, state.total, state.popularity,
        )  # fmt: skip
        if state.model == 1:
            compiled.observe(*common, state.user_guard, state.item_guard, rule, state.counters, self._context, self._gradient)
        else:
            state.reserve_pages(len(users))
            if state.is_copying(NEIGHBOUR_COLUMNS):
                last = (state.total[users, None] - 1 - np.arange(REACH)) % state.settings.history
                rows = np.union1d(items, state.ring[users[:, None], last] & SLOT)
                neighbours = [state.some(column, rows) for column in NEIGHBOUR_COLUMNS]
            else:
                neighbours = [state.neighbours, state.strengths, state.strength_sums]
            rule[layout.CLOCK] = state.extra[CLOCK]
            # The clock starts where no stamp of model 2 is ahead of it.
            rule[layout.TRAFFIC] = state.extra.get(_TRAFFIC, state.counters[layout.RECORDED])
            rule[layout.KNOWN_USERS] = state.extra.get(_KNOWN_USERS, 0)
            of_model_3 = (state.some("taught", users), state.untrained) if state.model >= 3 else _ABSENT
            compiled.learn(
                *common, state.recent, state.hidden, *neighbours, state.loads, state.stamps, state.seen_last, state.seen_count,
                state.pages, state.pool, state.user_guard, state.item_guard, state.neighbour_guard, state.page_guard, rule,
                state.counters, self._context, self._gradient, self._earlier, state.dislikes, *of_model_3,
            )  # fmt: skip
            state.extra[CLOCK] = int(rule[layout.CLOCK])
            if state.model >= 3:
                state.extra[_TRAFFIC] = int(rule[layout.TRAFFIC])
                state.extra[_KNOWN_USERS] = int(rule[layout.KNOWN_USERS])
        self.users.clear()
        self.items.clear()
        self.values.clear()
