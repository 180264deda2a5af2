"""Users who retry after a timeout, and a budget that limits their retries."""

from dataclasses import dataclass
from typing import Final

RETRY_RATIO: Final = 0.1
"""Highest ratio of retries to new requests if there is a retry budget. All users share one budget."""
BURST: Final = 10.0
"""Maximum number of retries that a budget can save up."""
UNLIMITED: Final = 1e9
"""A ratio that never limits retries."""


@dataclass(slots=True, frozen=True)
class Users:
    """Users who send requests at a fixed rate, whether or not earlier ones were answered."""

    per_s: float
    """New requests per second, without retries."""
    timeout_us: int = 300_000
    """Timeout in microseconds after which a user retries."""
    retries: int = 3
    """Maximum number of retries per request."""
    retry_ratio: float = RETRY_RATIO
    """Highest ratio of retries to new requests."""


class Budget:
    """Limits the number of retries. Without a budget, an outage multiplies the load just when capacity is lowest."""

    def __init__(self, ratio: float) -> None:
        self._ratio = ratio
        self._saved = BURST

    def earn(self) -> None:
        """Count a new request. The budget then grows by `ratio` retries, up to `BURST`."""
        self._saved = min(BURST, self._saved + self._ratio)

    def take(self) -> bool:
        """Return whether a retry may be sent. If so, it is deducted from the budget."""
        if self._ratio >= UNLIMITED:
            return True
        if self._saved < 1.0:
            return False
        self._saved -= 1.0
        return True
