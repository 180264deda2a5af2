"""Which ratings are likes. A rating is no weight: a low one says that the user has turned the item down."""

from collections.abc import Mapping
from typing import Final

LIKED_SHARE: Final = 0.7
"""A rating is a like from this share of the best one on: 3.5 of 5, 7 of 10, or 70 of 100."""
SCALES: Final = (5, 10, 100)


def best_rating(ratings: Mapping[float, int]) -> int:
    """Return the top of the scale. `ratings`: rating -> number of rows. A few that are too high are mistakes, and do not change
    it."""
    if ratings.keys() <= {-1, 0, 1} and ratings.keys() != {1}:
        return 1  # thumbs
    mistakes = max(1, min(20, sum(ratings.values()) // 10))
    fitting = (top for top in SCALES if sum(rows for rating, rows in ratings.items() if rating > top) <= mistakes)
    return next(fitting, SCALES[-1])


def least_like(top: int) -> float:
    return round(LIKED_SHARE * top, 1)
