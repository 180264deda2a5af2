"""Two simple recommenders that a model should beat, asked the same questions as the model (`quality.FullRanking`).

- *Popularity* ranks items by the number of users who have taken them.
- *Item-kNN* ranks them by their similarity to the user's last items: the cosine of two items' sets of users. It is always
  current, and no neighbour is cut off. Items with the same score are ranked by popularity.

Similarities are computed for each question from lists of who took what. So memory grows with the number of interactions, not with
the square of the number of items.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from sim.workload.quality import Tally, compiled
from sim.workload.stream import DEPTH

LAST: Final = 3
"""Item-kNN uses this many of the user's last items."""
SHRINK: Final = 5
"""Added to each item's number of users, so that two rare items are not similar by chance. Both constants were chosen on the first
half of MovieLens."""
_PORTION: Final = 100
"""Questions between two reports of progress."""

Int64s = NDArray[np.int64]


def baselines(
    users: Int64s, items: Int64s, liked: NDArray[np.bool_], asked: Int64s, watch: Callable[[float], None]
) -> tuple[Tally, Tally]:
    """Return the results of popularity and of item-kNN. `users`, `items`: the interactions, with ids that count from 0. Those
    that are not `liked` only keep their item from being recommended to their user. `asked`: positions from
    `quality.predictable`. `watch` receives the share that is done."""
    kept = np.sort(np.unique(users * (items.max() + 1) + items, return_index=True)[1])  # without repetitions
    users, items, liked, asked = users[kept], items[kept], liked[kept], np.searchsorted(kept, asked)
    lists = (*_lists(users, items, liked), *_lists(users, items, ~liked), *_lists(items, users, liked))
    places = np.empty((len(asked), 2), np.int64)
    for start in range(0, len(asked), _PORTION):
        learned = asked[start - 1] if start else 0
        _answer(users, items, liked, learned, asked[start : start + _PORTION], *lists, places[start : start + _PORTION])
        watch(start / len(asked))
    return Tally(places[:, 0].tolist()), Tally(places[:, 1].tolist())


def _lists(keys: Int64s, values: Int64s, chosen: NDArray[np.bool_]) -> tuple[Int64s, Int64s, Int64s]:
    """Return the chosen values of all keys in one array, where those of each key begin, and how many are known: none yet."""
    sizes = np.bincount(keys[chosen], minlength=keys.max() + 1)
    return values[chosen][np.argsort(keys[chosen], kind="stable")], np.cumsum(sizes) - sizes, np.zeros_like(sizes)


@compiled(f"void(int64[::1], int64[::1], boolean[::1], int64, {'int64[::1], ' * 10}int64[:, ::1])")
def _answer(
    users: Any, items: Any, liked: Any, learned: Any, asked: Any, taken: Any, taken_at: Any, takes: Any,
    refused: Any, refused_at: Any, refusals: Any, takers: Any, takers_at: Any, counts: Any, places: Any,
) -> None:  # fmt: skip
    """Learn from position `learned` on, and write the places of each asked item to `places`."""
    scores = np.empty(len(counts))
    for question, at in enumerate(asked):
        for event in range(learned, at):
            takes[users[event]] += liked[event]
            refusals[users[event]] += not liked[event]
            counts[items[event]] += liked[event]
        learned, user, item = at, users[at], items[at]
        own = taken[taken_at[user] : taken_at[user] + takes[user]]
        scores[:] = 0.0
        for recent in own[-LAST:]:
            weight = 1 / np.sqrt(counts[recent] + SHRINK)
            for other in takers[takers_at[recent] : takers_at[recent] + counts[recent]]:
                for neighbour in taken[taken_at[other] : taken_at[other] + takes[other]]:
                    scores[neighbour] += weight
        scores[own] = -1.0
        scores[refused[refused_at[user] : refused_at[user] + refusals[user]]] = -1.0
        score = scores[item] / np.sqrt(counts[item] + SHRINK)
        by_count = by_score = 0 if counts[item] else DEPTH  # nobody can recommend an item that nobody has taken
        for rival in range(len(counts)):
            if min(by_count, by_score) >= DEPTH:
                break
            if counts[rival] and scores[rival] >= 0:
                ahead = counts[rival] > counts[item] or (counts[rival] == counts[item] and rival < item)
                rivals = scores[rival] / np.sqrt(counts[rival] + SHRINK) if scores[rival] else 0.0
                by_count += ahead
                by_score += rivals > score or (rivals == score and ahead)
        places[question, 0], places[question, 1] = min(by_count, DEPTH), min(by_score, DEPTH)
