"""Passes interactions to the compiled loop of the state's model."""

from dataclasses import dataclass
from typing import Final

import numpy as np

from node.ranking.arithmetic import layout
from node.ranking.arithmetic.layout import REACH, SLOT, Int64s
from node.ranking.compiling import compiled
from node.ranking.model import forgetting, regulars
from node.ranking.model.columns import ITEMS, LIVING, NEIGHBOUR_COLUMNS, USERS
from node.ranking.model.recent import CLOCK
from node.ranking.model.state import NEWEST, State
from node.ranking.removal import sweep
from node.ranking.removal.turnover import Turnover
from node.ranking.settings import STEADY_FORGETTING, ModelSettings
from node.ranking.tables.store import Array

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
VOTES, FADED_VOTES = "votes", "faded_votes"
"""With the rules 2, the keys of `State.extra` with the fields of a `VoteCount` since the switch."""
_MAX_VOTES: Final = 1 << 62
_ABSENT: Final = (np.zeros(0, np.int64), np.zeros(0, np.uint8))
"""Stand-ins for the columns `taught` and `untrained`, which model 2 lacks."""
_WITHOUT_FORGETTING: Final = (np.zeros(0, np.int32), np.zeros(0, np.int64))
"""Stand-ins for the columns `strength_epochs` and `lifetime_votes`."""
_NO_BIRTHS: Final = np.zeros(0, np.int64)
_WITHOUT_REMOVALS: Final = (np.zeros(0, np.int64), np.zeros(0, np.int32), _NO_BIRTHS)
"""Stand-ins for `living`, `living_rows` and `item_births`."""


@dataclass(slots=True)
class VoteCount:
    """The votes of interactions in Q16, and how many of them the rule against floods has taken away."""

    votes: int = 0
    faded: int = 0


class Learner:
    """Collects the interactions of applied commands, so that one call of the compiled loop handles many commands. It must be
    replaced when the state's settings change. It adds the votes to `count`. `turnover`: None before the rules 3."""

    def __init__(self, state: State, count: VoteCount, turnover: Turnover | None) -> None:
        self._turnover = turnover
        self._state = state
        self._count = count
        self.users: list[int] = []
        """The slots of the users of interactions that are not in the state yet. `items` and `values` belong to them."""
        self.items: list[int] = []
        self.values: list[int] = []
        settings = state.settings
        self._rule: Int64s = np.zeros(layout.RULE_SIZE, np.int64)
        self._rule[list(_RULE)] = [getattr(settings, name) for name in _RULE.values()]
        self._forgetting: int | None = None
        if isinstance(settings, ModelSettings):
            self._forgetting = settings.forgetting
            self._rule[layout.MODEL_NUMBER] = state.model
            self._rule[layout.MAX_WEIGHT] = settings.max_weight
            self._rule[layout.ALLOWANCE] = settings.allowance
            self._rule[layout.HALF_LIFE] = settings.half_life
            self._rule[layout.SEEN_LIMIT] = settings.max_seen - settings.history
            self._rule[layout.FORGETTING] = bool(settings.forgetting)
        # Buffers for the compiled loops, which cannot allocate memory themselves.
        self._context: Int64s = np.zeros(settings.factors, np.int64)
        self._gradient: Int64s = np.zeros(settings.factors, np.int64)
        self._earlier: Int64s = np.zeros(REACH, np.int64)

    def complete_steps(self) -> int:
        """Do the steps of the sweep that are due among the collected interactions, so that new ids get the same rows however the
        interactions are grouped. Returns the number of further interactions after which the next step is due."""
        in_step = int(self._state.counters[layout.RECORDED]) % regulars.STEP + len(self.users)
        if in_step >= regulars.STEP:
            self.flush()
        return regulars.STEP - in_step % regulars.STEP

    def flush(self) -> None:
        """Record the collected interactions in the state, and learn from them."""
        if not self.users:
            return
        state = self._state
        users, items, values = np.array(self.users, np.int64), np.array(self.items, np.int64), np.array(self.values, np.int64)
        if state.rules < 2:
            self._learn(users, items, values)
        else:
            self._learn_in_steps(users, items, values)
        self.users.clear()
        self.items.clear()
        self.values.clear()

    def _learn_in_steps(self, users: Int64s, items: Int64s, values: Int64s) -> None:
        """Learn by the rules 2 or 3. After every `regulars.STEP` interactions, the pace is set anew. With the rules 3,
        a period of forgetting may then end, and the sweep takes a step."""
        extra, rule, turnover = self._state.extra, self._rule, self._turnover
        recorded, start = int(self._state.counters[layout.RECORDED]), 0
        while start < len(users):
            stop = min(start + regulars.STEP - (recorded + start) % regulars.STEP, len(users))
            rule[layout.PACE] = extra.get(regulars.PACE, 0)
            some_users, some_items = users[start:stop], items[start:stop]
            votes, faded_votes = self._learn(some_users, some_items, values[start:stop])
            regulars.note(extra, some_users, some_items, recorded + stop)
            extra[VOTES] = min(extra.get(VOTES, 0) + votes, _MAX_VOTES)
            extra[FADED_VOTES] = min(extra.get(FADED_VOTES, 0) + faded_votes, _MAX_VOTES)
            ends_step = (recorded + stop) % regulars.STEP == 0
            if ends_step and self._forgetting == STEADY_FORGETTING:
                forgetting.after_step(extra, is_frozen=self._state.frozen)
            if turnover is not None:
                turnover.idleness[USERS].note_uses(some_users, interactions=True)
                turnover.idleness[ITEMS].note_uses(some_items, interactions=True)
                if ends_step:
                    turnover.step()
            start = stop

    def _learn(self, users: Int64s, items: Int64s, values: Int64s) -> tuple[int, int]:
        """Returns the votes of these interactions, and how many of them have faded."""
        state, rule = self._state, self._rule
        common = (
            users, items, values, int(not state.frozen), state.some("users", users), state.items,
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
            rule[layout.VOTES] = rule[layout.FADED_VOTES] = 0
            forgetting.load(rule, state.extra, self._forgetting)
            of_model_3 = (state.some("taught", users), state.untrained) if state.model >= 3 else _ABSENT
            compiled.learn(
                *common, state.recent, state.hidden, *neighbours, state.loads, state.stamps, state.seen_last, state.seen_count,
                state.pages, state.pool, state.user_guard, state.item_guard, state.neighbour_guard, state.page_guard, rule,
                state.counters, self._context, self._gradient, self._earlier, state.dislikes, *of_model_3,
                *self._of_rules_3(), *self._of_forgetting(),
            )  # fmt: skip
        after = rule.tolist()
        if state.model >= 2:
            state.extra[CLOCK] = after[layout.CLOCK]
        if state.model >= 3:
            state.extra[_TRAFFIC], state.extra[_KNOWN_USERS] = after[layout.TRAFFIC], after[layout.KNOWN_USERS]
        if state.can_forget:
            forgetting.store(after, state.extra, self._forgetting)
        self._count.votes += after[layout.VOTES]
        self._count.faded += after[layout.FADED_VOTES]
        return after[layout.VOTES], after[layout.FADED_VOTES]

    def _of_forgetting(self) -> tuple[Array, ...]:
        """Return the arguments `epochs` and `lifetime_votes` of the compiled loop."""
        state = self._state
        return (state.strength_epochs, state.lifetime_votes) if state.can_forget else _WITHOUT_FORGETTING

    def _of_rules_3(self) -> tuple[Array, ...]:
        """Return the arguments `living`, `living_rows` and `births` of the compiled loop."""
        state = self._state
        # Until an item is removed, the list of items has the slots 0, 1, 2, ..., and looking them up would only cost time.
        if self._turnover is None or state.extra[NEWEST[ITEMS]] == state.tables[LIVING].rows:
            return _WITHOUT_REMOVALS
        # Histories name removed items only while rows wait. Otherwise the loop need not look.
        births = state.item_births if sweep.waiting(state) else _NO_BIRTHS
        return state.living, state.living_rows, births
