"""Reads recent popularity, and derives its first values from plain counts. `node.ranking.arithmetic.blend_loops` describes how it
is stored.

A reader needs the *epoch* up to which amounts are faded, and a *scale* in Q16 by which they are then multiplied."""

from typing import Final

import numpy as np

from node.ranking.arithmetic.layout import EPOCH_SHIFT, ONE, Int64s
from node.ranking.model.versions import Version
from node.ranking.settings import ModelSettings

CLOCK: Final = "clock"
"""The key of the clock in `State.extra`."""
_PHASE_SHIFT: Final = EPOCH_SHIFT - 16
_MAX_AMOUNT: Final = 0xFFFFFFFF


def clock(version: Version) -> int:
    """Return the clock of a version. It is 0 if the version has no recent popularity."""
    return version.extra[CLOCK] if version.extra else 0


def phase(version: Version) -> int:
    """Return how much of the present epoch has passed, in Q16."""
    return (clock(version) >> _PHASE_SHIFT) & 0xFFFF


def first_clock(phase: int) -> int:
    """Return a clock in the first epoch with this phase. It is never 0, which means that there is no recent popularity."""
    return (phase << _PHASE_SHIFT) | 1


def in_votes(version: Version, settings: ModelSettings) -> tuple[int, int]:
    """Return (epoch, scale) for recent popularity as a number of votes in Q16."""
    now, scale = clock(version), _half_life(settings, version.catalogue_size) << 2
    return now >> EPOCH_SHIFT, (scale << 16) // (ONE + phase(version))


def votes(version: Version, settings: ModelSettings, rows: Int64s) -> Int64s:
    """Return the recent popularity of some items as a number of votes in Q16."""
    epoch, scale = in_votes(version, settings)
    packed = version.recent[rows]
    found: Int64s = (((packed & 0xFFFFFFFF) >> np.minimum(epoch - (packed >> 32), 32)) * scale) >> 16
    return found


def from_votes(version: Version, settings: ModelSettings, wanted: list[int]) -> list[int]:
    """The reverse of `votes`: return the least elements of the column `recent` that have at least so many votes, as far as an
    element can. It is exact for votes that were read with the same phase, half-life and number of items."""
    epoch, scale = in_votes(version, settings)
    amounts = [-(-(count << 16) // scale) for count in wanted]  # rounded up, because `votes` rounds down
    return [(epoch << 32) | min(amount, _MAX_AMOUNT) for amount in amounts]


def from_counts(counts: Int64s, settings: ModelSettings) -> tuple[int, Int64s]:
    """Return (clock, column) for recent popularity in proportion to `counts`, worth at most one half-life of votes."""
    if not counts.any():
        return 0, counts
    counts = counts >> max(0, int(counts.max()).bit_length() - 30)  # so that nothing overflows
    return 1, (counts << EPOCH_SHIFT) // max(int(counts.sum()), _half_life(settings, len(counts)))


def _half_life(settings: ModelSettings, items: int) -> int:
    return settings.half_life + (items >> 2)
