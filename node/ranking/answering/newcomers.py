"""Fills the places that a query reserves for new items (`node.ranking.queries.rank`).

Users can click only what is shown, and a ranking shows only what was clicked. So a new item needs a place that does not depend on
its score. The items for these places are drawn from the *pool*: the newest items of the live state that are *visible*, which
means that they exist and are not hidden. A query can also demand that they have a title, because any click creates an item, but
only the site gives titles. Nothing here is part of the replicated state, but the draws depend only on that state and on the
query."""

import struct
from collections.abc import Iterable, Iterator, Sequence
from hashlib import shake_128
from itertools import islice, tee
from typing import Final

import msgpack
import numpy as np

from node.ranking.answering.ranker import Ranker
from node.ranking.arithmetic.layout import RECORDED, UNKNOWN_SCORE, Int64s
from node.ranking.ids import Id
from node.ranking.model.columns import ITEMS
from node.ranking.model.state import NEWEST, State
from node.ranking.model.versions import Version
from node.ranking.queries import MAX_NEWEST, Rank, Ranking

INDEXED_ITEMS: Final = 2 * MAX_NEWEST
"""The index has more items than any pool, so that many of them can be hidden or deleted before it must be filled again."""


class Newcomers:
    """Ranks with reserved places. It must be replaced together with its `Ranker`. `latest_items`: see `NewestItems`."""

    def __init__(self, state: State, latest_items: Sequence[int], ranker: Ranker) -> None:
        self._state = state
        self._ranker = ranker
        self._all = NewestItems(state, latest_items, need_title=False)
        self._with_title = NewestItems(state, latest_items, need_title=True)

    def items_are_unhidden(self, slots: Sequence[int]) -> None:
        self._all.enter(slots)
        self._with_title.enter(slots)

    def items_have_new_titles(self, slots: Sequence[int]) -> None:
        self._with_title.enter(slots)

    def rank(self, wanted: Rank, users: Iterable[Id | None], name: str, version: Version) -> Iterator[Ranking]:
        """Like `Ranker.rank`, with new items in the last `wanted.new_items` places."""
        state = self._state
        pool = self._pool(wanted)
        users, same_users = tee(users)
        for ranking, user in zip(self._ranker.rank(wanted, users, name, version), same_users, strict=False):
            ordinary = set(state.item_slots.find(ranking.items[: wanted.k - wanted.new_items]))
            eligible = [slot for slot in self._ranker.unseen(user, pool).tolist() if slot not in ordinary]
            visitor = wanted.session if user is None else user
            seed = msgpack.packb((visitor, int(state.counters[RECORDED])))
            drawn = _draw(eligible, wanted.new_items, seed)
            yield _ending_with(state.ids_at(ITEMS, np.array(drawn, np.int64)), ranking, wanted.k)

    def _pool(self, wanted: Rank) -> Int64s:
        """Return the slots of the pool, oldest first, without the items that the query itself rules out."""
        find = self._state.item_slots.find
        index = self._with_title if wanted.new_with_title else self._all
        if wanted.candidates is None:
            pool = index.newest(wanted.newest)
        else:
            slots = np.array(find(wanted.candidates), np.int64)
            pool = index.newest_among(slots[slots >= 0], wanted.newest)
        unwanted = find([*(wanted.exclude or ()), *(wanted.session or ())])
        return pool[~np.isin(pool, unwanted)] if unwanted else pool


class NewestItems:
    """An index of the newest visible items, which catches up with the state when it is asked.

    It reads all rows only when it is first asked, after more items were created than `latest_items` holds, and when it
    has lost too many items to fill a pool. Before the rules 3, an item's birth is taken to be its slot + 1.

    `latest_items`: `Turnover.latest_items`, which changes with the state. It is empty before the rules 3. `need_title`: an item
    without a title does not count as visible."""

    def __init__(self, state: State, latest_items: Sequence[int], *, need_title: bool) -> None:
        self._state = state
        self._need_title = need_title
        self._latest_items = latest_items
        self._slots: Int64s = np.zeros(0, np.int64)
        """Those of all visible items with the births from `_first_birth` to `_last_birth`, oldest first. Some may have been
        hidden or deleted since they were entered."""
        self._first_birth = 1
        self._last_birth = 0

    def newest(self, count: int) -> Int64s:
        """Return the slots of the `count` newest visible items, oldest first."""
        self._catch_up()
        self._slots = self._visible(self._slots)
        if len(self._slots) < count and self._first_birth > 1:
            self._read_all_rows()
        return self._slots[-count:]

    def newest_among(self, slots: Int64s, count: int) -> Int64s:
        """Like `newest`, for the items with these slots, which must differ."""
        slots = self._visible(slots)
        if len(slots) > count:  # this is much quicker than to sort a whole catalogue
            slots = slots[self._births(slots).argpartition(-count)[-count:]]
        return slots[self._births(slots).argsort()]

    def enter(self, slots: Sequence[int] | Int64s) -> None:
        """Note items that may have become visible."""
        if self._last_birth:  # an index that was never asked will find them when it catches up
            self._merge(slots)

    def _merge(self, slots: Sequence[int] | Int64s) -> None:
        merged = np.union1d(self._slots, np.array(slots, np.int64))
        merged = merged[merged < self._state.item_count]
        self._keep_newest_of(merged[self._births(merged) >= self._first_birth])

    def _catch_up(self) -> None:
        """Enter the items that were created since the last call."""
        state = self._state
        last_birth = state.item_count if state.rules < 3 else state.extra[NEWEST[ITEMS]]
        created = last_birth - self._last_birth
        if not created:
            return
        if state.rules < 3 and created <= INDEXED_ITEMS:
            self._merge(range(self._last_birth, last_birth))
        elif created <= len(self._latest_items):
            self._merge(list(islice(reversed(self._latest_items), created)))
        else:
            self._read_all_rows()
        self._last_birth = last_birth

    def _read_all_rows(self) -> None:
        self._first_birth = 1
        self._keep_newest_of(np.arange(self._state.item_count))

    def _keep_newest_of(self, slots: Int64s) -> None:
        self._slots = self.newest_among(slots, INDEXED_ITEMS)
        if len(self._slots) == INDEXED_ITEMS:
            self._first_birth = int(self._births(self._slots)[0])

    def _visible(self, slots: Int64s) -> Int64s:
        state = self._state
        if self._need_title:
            slots = state.titles.having_one(slots)
        if state.model == 1:  # it can neither hide nor delete
            return slots
        slots = slots[slots < state.item_count]  # free rows at the end of the table are dropped
        visible: Int64s = slots[state.hidden[slots] == 0]  # a deleted item is marked in this column, too
        return visible

    def _births(self, slots: Int64s) -> Int64s:
        return slots + 1 if self._state.rules < 3 else self._state.births(ITEMS)[slots]


def _draw(slots: list[int], count: int, seed: bytes) -> list[int]:
    """Remove `count` random elements from `slots`, or all if there are fewer, and return them. The module `random` would not do,
    because its samples may differ between replicas with other versions of Python."""
    count = min(count, len(slots))
    numbers = struct.unpack(f"<{count}Q", shake_128(seed).digest(8 * count))
    return [slots.pop(number % len(slots)) for number in numbers]


def _ending_with(new: list[Id], ranking: Ranking, k: int) -> Ranking:
    """Return a ranking of up to `k` items, whose last ones are `new`."""
    drawn = set(new)
    places = [place for place, item in enumerate(ranking.items) if item not in drawn][: k - len(new)]
    items = [ranking.items[place] for place in places] + new
    # No item has a lower score, so the scores still fall from the first place to the last.
    scores = [ranking.scores[place] for place in places] + [UNKNOWN_SCORE] * len(new)
    return Ranking(ranking.source, ranking.version, items, scores, new)
