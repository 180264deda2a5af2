"""Confidence intervals for rates of rare events, and for the time until one happens."""

from math import sqrt
from typing import Final

Z95: Final = 1.959963984540054
"""The 97.5 % point of the normal distribution."""


def wilson(hits: int, trials: int, z: float = Z95) -> tuple[float, float]:
    """Returns the Wilson score interval of a proportion (Wilson, JASA 22, 1927). It is also valid for few hits, no hits or only
    hits.

    Returns (0, 1) without trials. Raises ValueError unless 0 <= hits <= trials.
    """
    if not 0 <= hits <= trials:
        raise ValueError(f"{hits} hits in {trials} trials")
    if not trials:
        return 0.0, 1.0
    share = hits / trials
    scale = 1 + z * z / trials
    middle = (share + z * z / (2 * trials)) / scale
    half = z / scale * sqrt(share * (1 - share) / trials + z * z / (4 * trials * trials))
    low = 0.0 if hits == 0 else max(0.0, middle - half)
    high = 1.0 if hits == trials else min(1.0, middle + half)
    return low, high


def until_first(hits: int, trials: int) -> tuple[float | None, float, float | None]:
    """Returns (mean, low, high): how many trials it takes on average until the first hit, with its 95 % confidence interval. The
    mean is 1 over the share of hits. `low` and `high` are 1 over the ends of the Wilson interval of this share. Without a hit,
    the mean and `high` are None."""
    low, high = wilson(hits, trials)
    mean = trials / hits if hits else None
    most_trials = 1 / low if low else None
    return mean, 1 / high, most_trials
