"""The samples of nodes' states in `metrics.jsonl`, a file in a run's folder. docs/reference/run-folder.md lists their fields."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

_FIELDS: Final = {
    "role": "role", "term": "term", "commit": "commit_index", "applied": "applied_index", "age_us": "age_us", "tier": "tier",
    "disk_free": "disk_free_bytes",
}  # fmt: skip
"""Name in a sample -> name in a node's status."""


def sample(node: str, domain: str, power: str, status: Mapping[str, Any] | None, now: int) -> dict[str, Any]:
    """Return a sample of a node at the time `now` (us). `power`: `lit`, or `dark` if its domain has no power. `status`: the
    node's answer to a status request; None if there was none."""
    row: dict[str, Any] = {"t": now, "node": node, "domain": domain, "power": power}
    if status is None:
        return {**row, "role": None}
    if status["quarantined"]:
        row["quarantined"] = True
    return {**row, **{name: status[key] for name, key in _FIELDS.items()}}
