"""Means, percentiles and confidence intervals of repeated measurements."""

from collections.abc import Sequence
from dataclasses import dataclass
from math import ceil, exp, inf, isfinite, log, sqrt
from statistics import fmean, variance
from typing import Final

_T95: Final = (
    12.706, 4.303, 3.182, 2.776, 2.571, 2.447, 2.365, 2.306, 2.262, 2.228, 2.201, 2.179, 2.160, 2.145, 2.131, 2.120, 2.110,
    2.101, 2.093, 2.086, 2.080, 2.074, 2.069, 2.064, 2.060, 2.056, 2.052, 2.048, 2.045, 2.042,
)  # fmt: skip
"""The 97.5 % points of Student's t distribution with 1, 2, 3 ... degrees of freedom."""


@dataclass(frozen=True, slots=True)
class Interval:
    """A mean or a ratio with its 95 % confidence interval. After a single repetition the interval is infinite."""

    middle: float
    low: float
    high: float
    repetitions: int

    def as_json(self) -> dict[str, float | None]:
        """Returns the mean and the ends of the interval. The ends are None if the interval is infinite."""
        known = isfinite(self.high)
        return {
            "mean": round(self.middle, 4),
            "low": round(self.low, 4) if known else None,
            "high": round(self.high, 4) if known else None,
        }


def percentile(ordered: Sequence[float], share: float) -> float:
    """Returns a percentile of values in ascending order. `share`: 0.99 returns the 99th percentile, which at least 99 % of the
    values do not exceed."""
    return ordered[max(0, ceil(share * len(ordered)) - 1)]


def _t95(freedom: float) -> float:
    """Returns the 97.5 % point of Student's t distribution with `freedom` degrees of freedom, or a slightly larger value."""
    return inf if freedom < 1 else _T95[min(int(freedom), len(_T95)) - 1]


def mean_interval(values: Sequence[float]) -> Interval:
    """Returns the mean of independent repetitions with its confidence interval. Raises ValueError without values."""
    if not values:
        raise ValueError("no values")
    middle, count = fmean(values), len(values)
    half = _t95(count - 1) * sqrt(variance(values) / count) if count > 1 else inf
    return Interval(middle, middle - half, middle + half, count)


def paired_ratio(above: Sequence[float], below: Sequence[float]) -> Interval:
    """Returns how many times larger `above` is than `below`. Values with the same index were measured one after the other, so
    slow changes of the machine cancel out. All values must be positive."""
    logs = mean_interval([log(a / b) for a, b in zip(above, below, strict=True)])
    return _from_logs(logs.middle, logs.high - logs.middle, logs.repetitions)


def ratio(above: Sequence[float], below: Sequence[float]) -> Interval:
    """Returns how many times larger `above` is than `below`, for values from two separate runs (Welch's interval of the
    difference of the logarithms). All values must be positive."""
    one, other = [log(value) for value in above], [log(value) for value in below]
    middle, count = fmean(one) - fmean(other), min(len(one), len(other))
    if count < 2:
        return _from_logs(middle, inf, count)
    shares = [variance(logs) / len(logs) for logs in (one, other)]
    total = sum(shares)
    if total == 0:
        return _from_logs(middle, 0.0, count)
    freedom = total**2 / (shares[0] ** 2 / (len(one) - 1) + shares[1] ** 2 / (len(other) - 1))
    return _from_logs(middle, _t95(freedom) * sqrt(total), count)


def _from_logs(middle: float, half: float, count: int) -> Interval:
    """Returns the interval of a ratio. `middle`: the ratio's logarithm, with a confidence interval of plus or minus `half`.
    `count`: number of repetitions."""
    if half > 700:  # exp would overflow
        return Interval(exp(middle), 0.0, inf, count)
    return Interval(exp(middle), exp(middle - half), exp(middle + half), count)
