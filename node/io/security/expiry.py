"""Reports how long a node's certificates are still valid, in its status and, before they expire, in its log."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from typing import Final

import structlog

WARN_DAYS: Final = 30
"""When this many days or fewer are left, one line per day and certificate is logged."""
URGENT_DAYS: Final = 7
"""When this many days or fewer are left, that line has the level `error`."""
_DAY: Final = 86_400

log = structlog.get_logger()


def system_clock() -> float:
    """Returns the time in Unix seconds."""
    return time.time_ns() / 1e9


def date(seconds: float) -> str:
    """Returns a time in Unix seconds as text, for people."""
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%d %H:%M:%S} UTC"


class ExpiryWatch:
    """Counts the days until certificates expire, and logs a warning before they do."""

    def __init__(self, clock: Callable[[], float] = system_clock) -> None:
        """`clock`: returns Unix seconds."""
        self._clock = clock
        self._logged: dict[str, int] = {}
        """Certificate -> number of days left in its latest log line."""

    def look(self, lives: Mapping[str, tuple[float, float]]) -> dict[str, int]:
        """Returns how many whole days each certificate is still valid. The number is negative if it has expired. Also writes the
        log lines that are due.

        `lives`: start and end of each certificate, in Unix seconds."""
        now = self._clock()
        left = {name: math.floor((ends - now) / _DAY) for name, (_, ends) in lives.items()}
        for name, days in left.items():
            begins, ends = lives[name]
            not_yet_valid = now < begins
            # The number of days changes once a day, so one line per number is one line per day.
            if (days > WARN_DAYS and not not_yet_valid) or self._logged.get(name) == days:
                continue
            self._logged[name] = days
            write = log.warning if days > URGENT_DAYS and not not_yet_valid else log.error
            write("certificate", certificate=name, days_left=days, ends=date(ends), advice=_advice(now, begins, ends))
        return left


def _advice(now: float, begins: float, ends: float) -> str:
    if now < begins:
        return f"not valid yet: this machine's clock says {date(now)}; set the clock, or renew the certificate"
    if now > ends:
        return f"expired, if this machine's clock is right ({date(now)}); run `ridethrough cluster certificates renew`"
    return "run `ridethrough cluster certificates renew`"
