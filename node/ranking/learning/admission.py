"""Lets users and items into the ranking model and out of it, within its limits. A full model refuses a command, or with the
setting `expire` makes room for it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final

import numpy as np

from node.machine import Usage
from node.ranking.answering.fallback import Fallback
from node.ranking.arithmetic import layout
from node.ranking.commands import ITEMS_DO_NOT_FIT, MAX_ROWS, STATE_IS_LIMITED, USERS_DO_NOT_FIT, Status, encode_result
from node.ranking.ids import Id
from node.ranking.learning.learner import Learner
from node.ranking.learning.surge import Surge
from node.ranking.model.columns import ITEMS, USERS
from node.ranking.model.state import State
from node.ranking.removal.expiry import EXPIRED, Expiry, Need
from node.ranking.removal.turnover import ID_WORK, Turnover
from node.ranking.tables.store import RESERVED_ROWS

_MOSTLY_HIDDEN: Final = 0.8
"""If this share of `max_items` is hidden, the operator is warned although other items expire."""


class Admission:
    """Finds or creates the rows that commands need. It must be replaced when the state's settings change. `turnover`: None
    before the rules 3."""

    def __init__(self, state: State, turnover: Turnover | None, learner: Learner, fallback: Fallback, surge: Surge) -> None:
        self._state = state
        self._turnover = turnover
        self._learner = learner
        self._fallback = fallback
        self._surge = surge
        self._rows = turnover or state
        """What creates and removes users and items."""
        self._expiry = Expiry(turnover) if turnover and turnover.expires else None

    def collect(self, users: list[Id], items: list[Id], values: list[int] | None) -> bytes | None:
        """Add interactions to those that the learner will record. Create unknown users and items. If there is no room for them,
        return the result FULL and change nothing; else return None."""
        state = self._state
        user_slots, item_slots = state.user_slots.find(users), state.item_slots.find(items)
        if -1 in user_slots or -1 in item_slots:
            new_users, new_items = unknown(users, user_slots), unknown(items, item_slots)
            until_step = self._complete_steps()
            full = self._no_room_for_new(new_users, new_items)
            if full:
                return full
            portion = self._expiry.portion(_need(new_users, new_items), self._state.most_bytes) if self._expiry else None
            if portion or len(users) > until_step:
                self._collect_in_portions(users, items, values, portion or MAX_ROWS)
                return None
            item_slots = _with_new(items, item_slots, new_items, self._rows.add_items)
            user_slots = _with_new(users, user_slots, new_users, self._rows.add_users)
        self._add_to_learner(user_slots, item_slots, values)
        return None

    def can_join(self) -> bool:
        """Return whether `collect`, if it accepts the interactions of several commands, does the same as for each in turn."""
        # Which ids expire depends on the commands, and so does the refusal when nearly all addresses for rows are taken.
        return self._expiry is None and self._state.item_count + 2 * MAX_ROWS < RESERVED_ROWS

    def _collect_in_portions(self, users: list[Id], items: list[Id], values: list[int] | None, portion: int) -> None:
        """Like `collect`, if ids must expire or a step of the sweep is due among these interactions."""
        state, stop = self._state, 0
        while stop < len(users):
            start, stop = stop, stop + min(portion, self._complete_steps())
            some_users, some_items = users[start:stop], items[start:stop]
            user_slots, item_slots = state.user_slots.find(some_users), state.item_slots.find(some_items)
            new_users, new_items = unknown(some_users, user_slots), unknown(some_items, item_slots)
            if new_users or new_items:
                self._make_room(_need(new_users, new_items), user_slots, item_slots)
            item_slots = _with_new(some_items, item_slots, new_items, self._rows.add_items)
            user_slots = _with_new(some_users, user_slots, new_users, self._rows.add_users)
            self._add_to_learner(user_slots, item_slots, values and values[start:stop])

    def _complete_steps(self) -> int:
        """To be called before new ids get rows. Returns how many interactions can be collected before it is called again."""
        if self._turnover is None or not self._turnover.has_work():
            return MAX_ROWS
        until_step = self._learner.complete_steps()
        # Ask again. A replica that has applied the earlier commands in another turn has done these steps already.
        return until_step if self._turnover.has_work() else MAX_ROWS

    def _add_to_learner(self, user_slots: list[int], item_slots: list[int], values: list[int] | None) -> None:
        self._learner.users += user_slots
        self._learner.items += item_slots
        self._surge.add(item_slots)
        if values and min(values) < 0:
            self._fallback.has_dislikes = True
        self._learner.values += values if values is not None else [1] * len(user_slots)

    def _make_room(self, need: Need, user_slots: list[int], item_slots: list[int]) -> None:
        """Let ids expire if that is necessary, but not those with these slots."""
        if self._expiry and self._expiry.is_short(need, self._state.most_bytes):
            self._learner.flush()
            going = self._expiry.choose(need, self._state.most_bytes, {USERS: user_slots, ITEMS: item_slots})
            if going[USERS]:
                self.remove_users(going[USERS])
            if going[ITEMS]:
                self.remove_items(going[ITEMS])

    def slots_to_write(self, kind: str, ids: list[Id], more: int = 0) -> tuple[list[int], int] | bytes:
        """Return the slots of some users or items, and how many of them are new. Return the result FULL if there is no room for
        these, and for `more` bytes."""
        state = self._state
        slots = (state.user_slots if kind == USERS else state.item_slots).find(ids)
        new = unknown(ids, slots)
        users, items = (new, []) if kind == USERS else ([], new)
        full = self._no_room_for_new(users, items, more, together=slots)
        if full:
            return full
        self._make_room(_need(users, items, more), *((slots, []) if kind == USERS else ([], slots)))
        slots = _with_new(ids, slots, new, self._rows.add_users if kind == USERS else self._rows.add_items)
        # From now on, the new items can be drawn as negative samples, even before anybody has interacted with them.
        state.counters[layout.KNOWN] = state.drawable_items
        if self._turnover:
            self._turnover.idleness[kind].note_uses(np.array(slots, np.int64), interactions=False)
        self.sweep_for(ids)
        return slots, len(new)

    def sweep_for(self, ids: list[Id]) -> None:
        """Do the part of the sweep that a command with these ids pays for."""
        if self._turnover:
            self._turnover.step(ID_WORK * len(ids))

    def remove_items(self, items: list[Id]) -> None:
        """Remove known items, which must differ."""
        self._fallback.items_are_withdrawn()
        self._surge.forget(self._rows.remove_items(items).tolist())

    def remove_users(self, users: list[Id]) -> None:
        """Remove known users, who must differ."""
        self._rows.remove_users(users)

    def _no_room_for_new(self, users: list[Id], items: list[Id], more: int = 0, together: Sequence[int] = ()) -> bytes | None:
        """Return the result FULL if there is too little room to create these users and items, which must differ, and to store
        `more` bytes. Else return None. `together`: the slots, or -1, of all ids of a command that needs them at the same time.
        Interactions do not: if ids expire, these can take turns in one row."""
        state, settings = self._state, self._state.settings
        for kind, words, new, bound in (
            (USERS, USERS_DO_NOT_FIT, users, settings.max_users),
            (ITEMS, ITEMS_DO_NOT_FIT, items, settings.max_items),
        ):
            if not new:
                continue
            held, rows = state.alive(kind), state.tables[kind].rows
            if held + len(new) > bound and self._least_needed(kind, new, together) > bound:
                return encode_result(Status.FULL, f"{len(new)} {words}: {held} of at most {bound} exist; nothing was changed")
            if self._turnover is None and rows + len(new) > RESERVED_ROWS:
                return encode_result(Status.FULL, f"{rows} {kind} were created, counting removed ones; no more are possible")
            # Items that expire leave rows that must wait. The last slot stays unused, because it is part of `layout.GONE`.
            if self._turnover and kind == ITEMS and rows - self._turnover.free[kind].count + MAX_ROWS >= RESERVED_ROWS:
                return encode_result(Status.FULL, f"{len(new)} {words}: all {rows} rows are taken; nothing was changed")
        if self._expiry and not together:
            users, items = users[:1], items[:1]
        more += len(users) * state.user_bytes + len(items) * state.item_bytes + _text_bytes(users + items)
        return self.too_large(more, can_expire=True)

    def _least_needed(self, kind: str, new: list[Id], together: Sequence[int]) -> int:
        """Return how many users or items a command with these new ones needs room for, if all others expire that can."""
        state = self._state
        if self._expiry is None:
            return state.alive(kind) + len(new)
        hidden = sum(item in state.hidden_ids for item in new) if kind == ITEMS else 0
        if not together:
            return self._expiry.staying(kind) + hidden + 1
        return self._expiry.staying(kind) + len(new) + sum(kind == USERS or not state.hidden[slot] for slot in {*together} - {-1})

    def too_large(self, more: int, *, can_expire: bool = False) -> bytes | None:
        """Return the result FULL if the state would exceed its limit with `more` bytes. Else return None. `can_expire`: whether
        ids make room for these bytes if the setting `expire` is on."""
        if more <= 0:
            return None
        size = self._state.size()
        if size + more <= self._state.most_bytes:
            return None
        if can_expire and self._expiry and self._expiry.can_free_bytes(more):
            return None
        return encode_result(
            Status.FULL, f"{STATE_IS_LIMITED} {self._state.most_bytes} bytes and takes {size}; nothing was changed"
        )

    def usage(self) -> dict[str, Usage]:
        """Return the users, items and bytes with their limits."""
        state, makes_room = self._state, self._expiry is not None
        usage = {
            kind: Usage(used=state.alive(kind), limit=limit, makes_room=makes_room, expired=state.extra.get(EXPIRED[kind], 0))
            for kind, limit in ((USERS, state.settings.max_users), (ITEMS, state.settings.max_items))
        }
        if self._expiry and self._expiry.staying(ITEMS) >= _MOSTLY_HIDDEN * state.settings.max_items:
            # Hidden items do not expire, so they can fill the model after all.
            usage[ITEMS] = replace(usage[ITEMS], makes_room=False)
        return usage | {"bytes": Usage(used=state.size(), limit=self._state.most_bytes, makes_room=makes_room)}


def unknown(ids: list[Id], slots: list[int]) -> list[Id]:
    """Return those of `ids` whose slot is -1, each once."""
    if -1 not in slots:
        return []
    return list(dict.fromkeys([identity for identity, slot in zip(ids, slots, strict=True) if slot < 0]))


def _need(users: list[Id], items: list[Id], more: int = 0) -> Need:
    """Return the room that these new ids and `more` bytes of titles take."""
    return Need({USERS: len(users), ITEMS: len(items)}, _text_bytes(users + items) + more)


def _text_bytes(ids: list[Id]) -> int:
    return sum([len(identity.encode()) for identity in ids if type(identity) is str])


def _with_new(ids: list[Id], slots: list[int], new_ids: list[Id], add: Callable[[list[Id]], list[int]]) -> list[int]:
    """Return `slots` after adding those of `ids` that are `new_ids`."""
    if not new_ids:
        return slots
    new = dict(zip(new_ids, add(new_ids), strict=True))
    return list(map(new.get, ids, slots))
