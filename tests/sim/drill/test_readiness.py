"""Tests that the load of a drill begins only when every node has caught up with the preparation."""

from typing import Any

import pytest
import trio.testing

from node.io.client.types import NodeUnavailable
from sim.drill.readiness import POLL_S, READY_S, wait_until_ready


class Nodes:
    """Replaces a client. n1 is up to date. n2 starts, applies entry 40 and confirms its state at the given times."""

    def __init__(self, starts_s: float = 0, applies_s: float = 0, confirms_s: float = 0, serves_reads: bool = True) -> None:
        self.starts_s, self.applies_s, self.confirms_s = starts_s, applies_s, confirms_s
        self.serves_reads = serves_reads

    async def status(self, node: str) -> dict[str, Any]:
        now = trio.current_time()
        if node == "n1":
            return {"commit_index": 40, "applied_index": 40, "age_us": 0}
        if now < self.starts_s:
            raise NodeUnavailable(node)
        applied = 40 if now >= self.applies_s else 9
        age_us = 0 if now >= self.confirms_s else int((now + 0.1) * 1e6)
        return {"commit_index": applied, "applied_index": applied, "age_us": age_us if self.serves_reads else None}


@pytest.mark.parametrize(
    ("nodes", "waits_s"),
    [
        (Nodes(), 0),
        (Nodes(starts_s=2), 2),
        (Nodes(applies_s=1, serves_reads=False), 1),
        (Nodes(applies_s=1, confirms_s=3), 3),
        (Nodes(starts_s=3600), READY_S),
    ],
    ids=["ready", "late start", "behind", "old state", "never"],
)
async def test_the_load_waits_for_the_slowest_node_but_not_for_ever(
    nodes: Any, waits_s: float, autojump_clock: trio.testing.MockClock
) -> None:
    await wait_until_ready(nodes, ["n1", "n2"])
    assert waits_s <= trio.current_time() <= waits_s + 2 * POLL_S
