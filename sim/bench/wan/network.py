"""Decides how long each message between two regions takes."""

import random
from dataclasses import dataclass

from sim.bench.reproduce.geography import RoundTrips, one_way_us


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
