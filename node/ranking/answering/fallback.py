"""What an overloaded node may answer instead of a ranking: popular items, without those that are hidden or deleted, and without
those that the user dislikes. Nothing here is part of the replicated state."""

from collections.abc import Callable

import numpy as np

from node.ranking.compiling import compiled
from node.ranking.ids import Id
from node.ranking.model.state import State
from node.ranking.queries import MAX_K, SPARE_ITEMS, Rank, rank


class Fallback:
    """Fits lists of popular items to a state and its users. It must be replaced together with the state.

    Another thread may read `revision` and `has_dislikes` at any time. Both change before a command's result is reported."""

    def __init__(self, state: State, popular: Callable[[int, str], list[Id]]) -> None:
        """`popular(k, version)` returns the most popular items. It takes a pass over all items."""
        self._state = state
        self._popular = popular
        self._lists: dict[tuple[int, str], list[Id]] = {}
        """Results of `popular` since the state last changed."""
        self._places = np.zeros(0, np.int32)
        self.revision = object()
        """Is replaced when an item may have been hidden or deleted. A number could recur after a snapshot is installed."""
        self.has_dislikes = state.model > 1 and bool(state.dislikes[: state.user_count].any())
        """False if no user dislikes anything."""

    def state_changes(self) -> None:
        """Call this whenever commands are applied."""
        self._lists.clear()

    def items_are_withdrawn(self) -> None:
        """Call this for each command that hides or deletes items."""
        self.revision = object()

    def query_instead_of(self, wanted: Rank) -> bytes | None:
        """Return a query for popular items that may replace `wanted`, or None if there is none. Raises QueryError."""
        if (wanted.user is None and not wanted.session) or wanted.candidates is not None:
            return None
        if wanted.strict or wanted.exclude_seen or wanted.exclude or not wanted.fallback:
            return None
        k, version = wanted.k, wanted.version
        for_everybody = rank(None, k, version=version)
        if self._slot_if_dislikes(wanted.user) is None:
            return for_everybody
        size = min(k + SPARE_ITEMS, MAX_K)
        if (size, version) not in self._lists:
            self._lists[size, version] = self._popular(size, version)
        popular = self._lists[size, version]
        disliked = self.disliked(wanted.user, popular)
        if disliked.isdisjoint(popular[:k]):
            return for_everybody
        others = [item for item in popular if item not in disliked][:k]
        if not others or (len(others) < k and len(popular) == size):
            return None  # the items that this user should get are not in the list
        # With `exclude`, each such user would cost a pass over all items.
        return rank(None, k, others, version=version)

    def withdrawn(self, items: list[Id]) -> set[Id]:
        """Return those of `items` that are hidden, or do not exist any more."""
        state = self._state
        if state.model == 1:
            return set()
        return {item for item, slot in zip(items, state.item_slots.find(items), strict=True) if slot < 0 or state.hidden[slot]}

    def disliked(self, user: Id | None, items: list[Id]) -> set[Id]:
        """Return those of `items` that a ranking for this user would put last."""
        state, slot = self._state, self._slot_if_dislikes(user)
        if slot is None or not items:
            return set()
        if len(self._places) < state.item_count:
            self._places = np.zeros(2 * state.item_count, np.int32)
        slots, scores = np.array(state.item_slots.find(items), np.int64), np.zeros(len(items), np.int64)
        compiled.apply_history(
            slot, 0, state.ring, state.total, state.seen_last, state.seen_count, state.pages, slots, scores, self._places
        )
        return {items[place] for place in np.flatnonzero(scores).tolist()}

    def _slot_if_dislikes(self, user: Id | None) -> int | None:
        """Return the slot of a user who has ever disliked an item, else None."""
        if user is None or not self.has_dislikes:
            return None
        slot = self._state.user_slots.get(user)
        return slot if slot is not None and self._state.dislikes[slot] else None
