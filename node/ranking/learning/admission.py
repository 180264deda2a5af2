"""Lets users and items into the ranking model and out of it, within its limits. A full model refuses a command, or with the
setting `expire` makes room for it."""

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
            portion = self._expiry.portion(_need(new_users, new_items), state.most_bytes) if self._expiry else None
            if portion or len(users) > until_step:
                self._collect_in_portions(users, items, values, portion or MAX_ROWS)
                return None
            item_slots = _with_new(items, item_slots, new_items, self._rows.add_items)
            user_slots = _with_new(users, user_slots, new_users, self._rows.add_users)
        self._add_to_learner(user_slots, item_slots, values)
        return None

    def can_join(self) -> bool:
        """Return whether `collect`, if it accepts the interactions of several commands, does the same as for each in turn."""
        # Which ids expire depends on how interactions are grouped into commands. So does the refusal when the items have taken
        # nearly all of the RESERVED_ROWS. One run may add MAX_ROWS of them, and that refusal keeps as many more in reserve.
        return self._expiry is None and self._state.item_count + 2 * MAX_ROWS < RESERVED_ROWS

    def _collect_in_portions(self, users: list[Id], items: list[Id], values: list[int] | None, portion: int) -> None:
        """Like `collect`, with at most `portion` interactions at a time. Between two portions, ids can expire, and the sweep can
        take a step that is due."""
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
        """Do the steps of the sweep that are due, because they decide which rows new ids get. Returns how many interactions can
        be collected before this must be called again."""
        if self._turnover is None or not self._turnover.has_work():
            return MAX_ROWS
        until_step = self._learner.complete_steps()
        # These steps may have finished the work. A replica that applied the earlier commands in another turn has done them
        # before this call, and has returned MAX_ROWS above. All replicas must make the same portions.
        return until_step if self._turnover.has_work() else MAX_ROWS

    def _add_to_learner(self, user_slots: list[int], item_slots: list[int], values: list[int] | None) -> None:
        self._learner.users += user_slots
        self._learner.items += item_slots
        self._surge.add(user_slots, item_slots)
        if values and min(values) < 0:
            self._fallback.has_dislikes = True
        self._learner.values += values if values is not None else [1] * len(user_slots)

    def _make_room(self, need: Need, user_slots: list[int], item_slots: list[int]) -> None:
        """Let ids expire if that is necessary, but not those with these slots."""
        if self._expiry and self._expiry.lacks_room(need, self._state.most_bytes):
            self._learner.flush()
            going = self._expiry.choose(need, self._state.most_bytes, {USERS: user_slots, ITEMS: item_slots})
            if going[USERS]:
                self.remove_users(going[USERS])
            if going[ITEMS]:
                self.remove_items(going[ITEMS])

    def make_room_for_bytes(self, more: int) -> bytes | None:
        """Let ids expire if the state needs that to store `more` bytes. Returns the result FULL if it cannot store them."""
        full = self.too_large(more, can_expire=True)
        if full is None:
            self._make_room(_need([], [], more), user_slots=[], item_slots=[])
        return full

    def slots_to_write(self, kind: str, ids: list[Id], more: int = 0) -> tuple[list[int], int] | bytes:
        """Return the slots of some users or items, and how many of them are new. Return the result FULL if there is no room for
        these, and for `more` bytes."""
        state = self._state
        slots = state.slots_of(kind).find(ids)
        new = unknown(ids, slots)
        users, items = (new, []) if kind == USERS else ([], new)
        full = self._no_room_for_new(users, items, more, together=slots)
        if full:
            return full
        need = _need(users, items, more)
        if kind == USERS:
            self._make_room(need, user_slots=slots, item_slots=[])
            slots = _with_new(ids, slots, new, self._rows.add_users)
        else:
            self._make_room(need, user_slots=[], item_slots=slots)
            slots = _with_new(ids, slots, new, self._rows.add_items)
        # From now on, the new items can be drawn as negative samples, even before anybody has interacted with them.
        state.counters[layout.KNOWN] = state.drawable_items
        if self._turnover:
            self._turnover.idleness[kind].note_uses(np.array(slots, np.int64), interactions=False)
        self.sweep_for(ids)
        return slots, len(new)

    def sweep_for(self, ids: list[Id]) -> None:
        """Do a step of the sweep, whose length grows with the number of ids that a command names."""
        if self._turnover:
            self._turnover.step(ID_WORK * len(ids))

    def remove_items(self, items: list[Id]) -> None:
        """Remove known items, which must differ."""
        self._fallback.items_are_withdrawn()
        self._surge.forget_items(self._rows.remove_items(items).tolist())

    def remove_users(self, users: list[Id]) -> None:
        """Remove known users, who must differ."""
        self._surge.forget_users(self._rows.remove_users(users))

    def _no_room_for_new(self, users: list[Id], items: list[Id], more: int = 0, together: Sequence[int] = ()) -> bytes | None:
        """Return the result FULL if there is too little room to create these users and items, which must differ, and to store
        `more` bytes. Else return None.

        SET and UPSERT need rows for all their ids at the same time, and pass the slots of these, or -1, as `together`.
        Interactions leave it empty: if ids expire, their new ids can take turns in one row."""
        state, settings = self._state, self._state.settings
        for kind, words, new, bound in (
            (USERS, USERS_DO_NOT_FIT, users, settings.max_users),
            (ITEMS, ITEMS_DO_NOT_FIT, items, settings.max_items),
        ):
            if not new:
                continue
            alive, rows = state.alive(kind), state.tables[kind].rows
            if alive + len(new) > bound and self._least_needed(kind, new, together) > bound:
                return encode_result(Status.FULL, f"{len(new)} {words}: {alive} of at most {bound} exist; nothing was changed")
            if self._turnover is None and rows + len(new) > RESERVED_ROWS:
                return encode_result(Status.FULL, f"{rows} {kind} were created, counting removed ones; no more are possible")
            # An item that expires leaves a row that must wait for a sweep, so a command may need MAX_ROWS further rows. The
            # last slot must stay unused, because an entry `layout.GONE` has all bits of a slot set.
            if self._turnover and kind == ITEMS and rows - self._turnover.free[kind].count + MAX_ROWS >= RESERVED_ROWS:
                return encode_result(Status.FULL, f"{len(new)} {words}: all {rows} rows are taken; nothing was changed")
        if self._expiry and not together:  # room for one of each is enough
            users, items = users[:1], items[:1]
        more += len(users) * state.user_bytes + len(items) * state.item_bytes + _text_bytes(users + items)
        return self.too_large(more, can_expire=True)

    def _least_needed(self, kind: str, new: list[Id], together: Sequence[int]) -> int:
        """Return how many users or items a command with these new ones needs room for, if all others expire that can."""
        state = self._state
        if self._expiry is None:
            return state.alive(kind) + len(new)
        staying = self._expiry.staying(kind)
        if not together:
            # New items that were hidden in advance cannot expire either. All other new ids can take turns in one row.
            hidden = sum(item in state.hidden_ids for item in new) if kind == ITEMS else 0
            return staying + hidden + 1
        known = {slot for slot in together if slot >= 0}
        if kind == ITEMS:  # `staying` has counted the hidden ones
            known = {slot for slot in known if not state.hidden[slot]}
        return staying + len(known) + len(new)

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
    """Create the `new_ids` with `add`, and return the slots of all `ids`. `slots`: the same before that, with -1 for new ids."""
    if not new_ids:
        return slots
    new = dict(zip(new_ids, add(new_ids), strict=True))
    return list(map(new.get, ids, slots, strict=True))  # the new slot, or else the old one
