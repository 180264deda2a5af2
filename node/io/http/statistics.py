"""Statistics of inference requests, as Triton's statistics extension of the Open Inference Protocol defines them."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any


@dataclass(slots=True)
class InferenceStatistics:
    """Counts the inference requests of one model."""

    succeeded: int = 0
    failed: int = 0
    rows: int = 0
    """Users for whom items were ranked."""
    succeeded_s: float = 0.0
    """Time of all successful requests together, in seconds."""
    failed_s: float = 0.0

    def add(self, seconds: float, rows: int) -> None:
        """Count a request that took this time. `rows`: number of its users; 0 if it failed."""
        if rows:
            self.succeeded += 1
            self.succeeded_s += seconds
            self.rows += rows
        else:
            self.failed += 1
            self.failed_s += seconds

    def to_json(self, name: str) -> dict[str, Any]:
        """Returns the statistics of model `name` as an element of `model_stats`. They count all versions together, so `version`
        is empty."""
        return {
            "name": name,
            "version": "",
            "inference_count": self.rows,
            "execution_count": self.succeeded,
            "inference_stats": {
                "success": {"count": self.succeeded, "ns": int(self.succeeded_s * 1e9)},
                "fail": {"count": self.failed, "ns": int(self.failed_s * 1e9)},
            },
        }
