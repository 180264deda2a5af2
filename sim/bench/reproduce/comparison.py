"""A result of this project beside the published one."""

from dataclasses import dataclass
from math import inf
from typing import Any


@dataclass(frozen=True, slots=True)
class Tolerance:
    """The range in which a result counts as reproduced."""

    low: float
    high: float = inf

    def __contains__(self, value: float) -> bool:
        return self.low <= value <= self.high

    def __str__(self) -> str:
        return f"{self.low:,.0f} or more" if self.high == inf else f"{self.low:,.0f} to {self.high:,.0f}"


def near(value: float, share: float, least: float = 0) -> Tolerance:
    """Returns the range around `value`. On each side it extends by `share` times `value`, or by `least` if that is more."""
    margin = max(value * share, least)
    return Tolerance(value - margin, value + margin)


@dataclass(frozen=True, slots=True, kw_only=True)
class Reproduction:
    """A published result beside this project's. All numbers have the same unit. `reason` explains a result outside the tolerance.
    It is empty if no explanation was found."""

    experiment: str
    setting: str
    variant: str
    published: str
    ours: float
    tolerance: Tolerance
    reason: str = ""

    @property
    def within(self) -> bool:
        """Whether the result is reproduced."""
        return self.ours in self.tolerance

    @property
    def accounted_for(self) -> bool:
        """Whether the result is reproduced, or the difference is explained."""
        return self.within or bool(self.reason)

    @property
    def verdict(self) -> str:
        """`yes` if the result is reproduced; otherwise `explained`, or `NO` without an explanation."""
        if self.within:
            return "yes"
        if self.reason:
            return "explained"
        return "NO"

    def as_json(self) -> dict[str, Any]:
        high = self.tolerance.high
        return {
            "experiment": self.experiment,
            "setting": self.setting,
            "variant": self.variant,
            "published": self.published,
            "ours": round(self.ours, 3),
            "tolerance": [round(self.tolerance.low, 3), None if high == inf else round(high, 3)],
            "within": self.within,
            "reason": "" if self.within else self.reason,
        }
