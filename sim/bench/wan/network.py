"""Decides how long each message between two regions takes.

The built-in round trips between ten regions of Amazon Web Services are the medians that cloudping.co published in July 2025,
rounded to 0.1 ms. They were taken from the copy in github.com/commonwarexyz/monorepo (examples/estimator/src/p50.json, commit
a9f5875d43).
"""

from __future__ import annotations

import random
from dataclasses import dataclass
from typing import Final

from sim.bench.reproduce.geography import RoundTrips, one_way_us

SOURCE: Final = "medians of cloudping.co (July 2025)"
_ROWS: Final = {
    "us-west-1":      (  2.8,  63.9, 174.8, 129.9, 153.3, 172.9, 232.0, 108.3, 133.5, 139.1),
    "us-east-1":      ( 64.2,   5.5, 115.3,  69.6,  93.2, 112.8, 192.5, 149.7, 179.8, 199.8),
    "sa-east-1":      (175.3, 115.4,   3.3, 178.6, 205.0, 223.3, 301.8, 258.9, 289.7, 312.4),
    "eu-west-1":      (130.1,  69.7, 178.2,   3.2,  27.5,  40.9, 125.9, 202.3, 232.6, 255.7),
    "eu-central-1":   (153.0,  92.7, 204.0,  27.0,   4.0,  22.9, 129.3, 227.0, 230.8, 251.3),
    "eu-north-1":     (172.5, 112.2, 223.0,  39.7,  23.0,   3.3, 148.9, 246.7, 250.1, 271.2),
    "ap-south-1":     (231.6, 189.7, 301.0, 125.4, 129.0, 148.4,   3.2, 133.3, 134.5, 154.7),
    "ap-northeast-1": (108.7, 149.5, 258.3, 202.5, 227.6, 247.2, 134.3,   2.8,  36.3, 106.9),
    "ap-northeast-2": (133.9, 179.5, 289.4, 233.2, 231.6, 250.4, 135.2,  36.4,   4.0, 145.2),
    "ap-southeast-2": (139.2, 199.7, 312.1, 255.6, 251.6, 271.6, 154.9, 105.8, 146.1,   4.1),
}  # fmt: skip
"""The columns have the same order as the rows."""
ROUND_TRIPS_MS: Final = {sender: dict(zip(_ROWS, row, strict=True)) for sender, row in _ROWS.items()}
"""Region that measured -> other region -> milliseconds there and back."""


@dataclass(frozen=True, slots=True)
class Conditions:
    """The properties of a network. Shares are from 0 to 1. A message usually takes half of the round trip that was measured from
    its sender's region."""

    round_trips: RoundTrips
    jitter: float = 0.0
    """Mean additional delay of a message, as a share of its usual delay. It is exponentially distributed, and never negative."""
    asymmetry: float = 0.0
    """Between two regions, one direction is slower by this share, and the other one is faster by it."""
    outliers: float = 0.0
    """Share of the messages that are late by `outlier_us`, like a packet that TCP has to send again."""
    outlier_us: int = 0


class Network:
    """Connections that keep their messages in order and lose none, like TCP. `regions`: name of a member or client -> its region.
    The seed decides the slower direction between two regions, and the random delays."""

    def __init__(self, conditions: Conditions, regions: dict[str, str], seed: int) -> None:
        self._conditions = conditions
        self._rng = random.Random(f"{seed}/network")
        self.usual_us = {
            (sender, receiver): _usual_us(conditions, regions[sender], regions[receiver], seed)
            for sender in regions
            for receiver in regions
        }
        """(sender, receiver) -> delay without jitter and outliers."""
        self._last_arrival = dict.fromkeys(self.usual_us, 0)

    def delay_us(self, sender: str, receiver: str, now: int) -> int:
        """Returns how long a message takes that is sent at the time `now`. It waits for earlier messages of its connection."""
        conditions, link = self._conditions, (sender, receiver)
        delay = round(self.usual_us[link] * (1 + conditions.jitter * self._rng.expovariate(1)))
        if self._rng.random() < conditions.outliers:
            delay += conditions.outlier_us
        self._last_arrival[link] = arrival = max(self._last_arrival[link], now + delay)
        return arrival - now


def _usual_us(conditions: Conditions, source: str, target: str, seed: int) -> int:
    delay = one_way_us(conditions.round_trips, source, target)
    if source == target:
        return delay
    slower_from = random.Random(f"{seed}/{min(source, target)}/{max(source, target)}").choice(sorted((source, target)))
    return round(delay * (1 + conditions.asymmetry if source == slower_from else 1 - conditions.asymmetry))
