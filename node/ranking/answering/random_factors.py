"""Finds the items of which a version has nothing but their random first factors, so that these are not taken for a likeness.

The column `untrained` does not find them all: models 1 and 2 lack it, and a bias is enough to clear it. So the factors are also
compared with those that the item was created with. That misses an item which has since been drawn as a negative sample. Nothing
in the state tells its factors from those that a command has given, and these must count."""

from __future__ import annotations

import numpy as np

from node.ranking.arithmetic.layout import UNTRAINED_SCORE, Int64s
from node.ranking.compiling import compiled
from node.ranking.model.state import ITEM_STREAM, State
from node.ranking.model.versions import Version
from node.ranking.tables.store import zeros


def is_untrained(state: State, version: Version, slot: int) -> bool:
    """Return whether a version knows nothing about what one of its items is like."""
    if state.model >= 3 and version.untrained[slot]:
        return True
    return len(_with_random_factors(state, version, np.array([slot], np.int64))) > 0


def put_last(state: State, version: Version, similar_to: int, slots: Int64s, scores: Int64s) -> None:
    """Give UNTRAINED_SCORE to the items with random factors that the column `untrained` does not mark, unless they are
    neighbours of the item in the slot `similar_to`. `scores`: those of `slots`, or of all items if that is empty."""
    known = slots[(slots >= 0) & (slots < version.item_count)] if len(slots) else np.arange(version.item_count)
    if state.model >= 3:
        known = known[version.untrained[known] == 0]
    found = _with_random_factors(state, version, known)
    if state.model >= 2:
        neighbours, strengths = (version.some(column, [similar_to])[similar_to] for column in ("neighbours", "strengths"))
        found = found[~np.isin(found, neighbours[strengths != 0])]
    scores[np.isin(slots, found) if len(slots) else found] = UNTRAINED_SCORE


def _with_random_factors(state: State, version: Version, slots: Int64s) -> Int64s:
    """Return those of `slots` whose items have their first factors, and no neighbours."""
    settings, factors = state.settings, version.items
    if state.model >= 2:
        # The first item of a new user keeps its factors, because the user has none yet. But it gets neighbours.
        slots = slots[version.some("strength_sums", slots)[slots] == 0]
    slots = slots[np.abs(factors[slots, 0]) <= settings.spread]  # this is quick, and rules out most items
    first = zeros(factors.shape, np.int32)  # it takes memory only for the rows that are written
    compiled.initialise(first, slots, settings.spread, settings.seed + ITEM_STREAM)
    unchanged: Int64s = slots[(factors[slots] == first[slots]).all(axis=1)]
    return unchanged
