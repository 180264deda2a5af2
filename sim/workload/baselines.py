"""Three simple recommenders that a model should beat, asked the same questions as the model (`quality.FullRanking`).

- *Popularity* ranks items by the number of users who have taken them.
- *Item-kNN* ranks them by their similarity to the user's last items: the cosine of two items' sets of users. It is always
  current, and no neighbour is cut off. Items with the same score are ranked by popularity.
- *Recently popular* ranks them by their likes within a window of the latest interactions. Of items with equally many, the one
  that was liked last comes first, so that a short window still fills all places.

For all three, only the first interaction of a user with an item counts.

Similarities are computed for each question from lists of who took what. So memory grows with the number of interactions, not with
the square of the number of items.
"""

from collections.abc import Callable
from itertools import count, takewhile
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

type Int64s = NDArray[np.int64]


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


def windows(interactions: int) -> list[int]:
    """Return the windows that are worth trying for so many interactions: 30, 100, 300, 1,000 and so on, and all of them."""
    series = (factor * 10**power for power in count(1) for factor in (3, 10))
    return [*takewhile(lambda window: window < interactions, series), interactions]


def recently_popular(
    users: Int64s, items: Int64s, liked: NDArray[np.bool_], asked: Int64s, watch: Callable[[float], None]
) -> dict[int, Tally]:
    """Return window -> result, for each of the `windows`. The arguments are those of `baselines`."""
    catalogue = int(items.max()) + 1
    pairs, met_at = np.unique(users * catalogue + items, return_index=True)
    likes = np.sort(met_at[liked[met_at]])
    tried = windows(len(users))
    tallies = {}
    for window in tried:
        places = _answer_recent(window, catalogue, likes, items[likes], pairs, met_at, asked, users[asked], items[asked])
        tallies[window] = Tally(places.tolist())
        watch(len(tallies) / len(tried))
    return tallies


@compiled("void(int64[::1], int64[::1], int64, int64)")
def _move(order: Any, index_of: Any, item: Any, index: Any) -> None:
    """Swap `item` with the one at an index of `order`."""
    other = order[index]
    order[index], order[index_of[item]] = item, other
    index_of[item], index_of[other] = index, index_of[item]


@compiled(f"int64[::1](int64, int64{', int64[::1]' * 7})")
def _answer_recent(
    window: Any, catalogue: Any, likes: Any, liked_items: Any, pairs: Any, met_at: Any, asked: Any, users: Any, items: Any
) -> Any:
    """Return the place of each asked item. `likes`: the positions of the likes that count. `pairs`: user * catalogue + item for
    all interactions, sorted. `met_at`: the position at which each pair first occurs. `users`, `items`: those of the questions."""
    counts = np.zeros(catalogue, np.int64)
    last_liked = np.full(catalogue, -1, np.int64)
    # The items stay sorted by their counts, so a question need not look at the whole catalogue. The first `at_least[n]` items
    # of `order` have n or more likes in the window. When a count changes by one, a single swap restores the order.
    order, index_of = np.arange(catalogue), np.arange(catalogue)
    at_least = np.zeros(window + 1, np.int64)
    at_least[0] = catalogue
    places = np.zeros(len(asked), np.int64)
    oldest = newest = 0
    for question, now in enumerate(asked):
        while oldest < newest and likes[oldest] < now - window:
            item = liked_items[oldest]
            at_least[counts[item]] -= 1
            _move(order, index_of, item, at_least[counts[item]])
            counts[item] -= 1
            oldest += 1
        while newest < len(likes) and likes[newest] < now:
            item = liked_items[newest]
            last_liked[item] = likes[newest]
            newest += 1
            if last_liked[item] < now - window:  # it has passed through the window between two questions
                oldest = newest
                continue
            counts[item] += 1
            _move(order, index_of, item, at_least[counts[item]])
            at_least[counts[item]] += 1
        item = items[question]
        if last_liked[item] < 0:  # nobody can recommend an item that nobody has taken
            places[question] = DEPTH
        for rival in order[: at_least[counts[item]]]:
            if places[question] == DEPTH:
                break
            if counts[rival] > counts[item] or last_liked[rival] > last_liked[item]:
                pair = users[question] * catalogue + rival
                found = np.searchsorted(pairs, pair)
                is_own = found < len(pairs) and pairs[found] == pair and met_at[found] < now
                places[question] += not is_own
    return places
