"""Measures the memory of a real node that learns about the same users and items for a while."""

from dataclasses import dataclass
from pathlib import Path

import numpy as np

from ridethrough import LocalCluster

USERS, ITEMS = 20_000, 50_000
MODEL_BYTES = 405 * USERS + 726 * ITEMS
"""As docs/explanation/ranking.md says."""
ALLOWED_BYTES = 3 * MODEL_BYTES + (30 << 20)
"""The manual's rule for a model that learns, and room for the log and the lists of seen items."""
SNAPSHOTS = 5
"""If each of them left its copy of the model behind, the node would need much more than is allowed."""
MOST_ROWS = 10_000_000


@dataclass
class Memory:
    growth_bytes: int
    """The most that the node has ever had, less what it had when it was empty."""
    mapped_files: str


def while_learning() -> Memory:
    rng, snapshots = np.random.default_rng(1), set()
    with LocalCluster(nodes=1, domains=1, record=False) as cluster, cluster.feed() as feed:
        process = Path(f"/proc/{cluster.status().nodes['n1'].pid}")
        empty = _bytes_of(process, "VmRSS")
        for _ in range(MOST_ROWS // 20_000):
            # Even shares change every row soon, which is the worst case for the memory of snapshots and digests.
            feed.observe_many(np.stack([rng.integers(USERS, size=20_000), rng.integers(ITEMS, size=20_000)], axis=1))
            snapshots.add(cluster.status().nodes["n1"].status.fields["snapshot_index"])
            if len(snapshots - {0}) >= SNAPSHOTS:
                return Memory(_bytes_of(process, "VmHWM") - empty, (process / "maps").read_text(encoding="utf-8"))
    raise AssertionError(f"the node has taken only these snapshots: {snapshots}")


def _bytes_of(process: Path, field: str) -> int:
    return 1024 * int((process / "status").read_text(encoding="utf-8").split(f"{field}:")[1].split()[0])
