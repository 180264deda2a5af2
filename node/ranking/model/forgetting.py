"""The small values of the state by which neighbours fade. `node.ranking.arithmetic.blend_loops` has the rule.

A state or a version that has never had the setting `forgetting=1` lacks them, and they count as zero."""

from __future__ import annotations

from typing import Any, Final

from node.ranking.arithmetic import layout
from node.ranking.model.versions import Version

_DRIFT: Final = "drift"
KEYS: Final = {layout.DRIFT: _DRIFT, layout.ALL_LIFETIME_VOTES: "all_lifetime_votes"}
"""Index in the array `rule` -> the key of `State.extra` that keeps it."""


def epoch(version: Version) -> int:
    """Return how often the neighbours of a version have been halved."""
    drift: int = (version.extra or {}).get(_DRIFT, 0)
    return drift >> layout.EPOCH_SHIFT


def reset(extra: dict[str, Any], version: Version) -> None:
    """Set the values in `extra` back to those of a published version."""
    for key in KEYS.values():
        extra[key] = (version.extra or {}).get(key, 0)
