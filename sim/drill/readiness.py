"""Waits until a cluster is ready for the load of a drill.

The first leader does not wait for the slowest node to start, and a write is acknowledged before the followers have applied it.
After a burst such as the catalogue of items, they can be a second behind. If the load began then, its first alarms would be
about the drill's own preparation."""

import contextlib
from collections.abc import Sequence
from typing import Final

import trio

from node.io.client.client import Client
from node.io.client.types import NodeUnavailable
from node.replica.status import StatusFields

READY_S: Final = 10.0
"""Longest wait. After it the load begins, and the alarms tell which node is missing or behind."""
POLL_S: Final = 0.05


async def wait_until_ready(client: Client, nodes: Sequence[str]) -> None:
    """Wait until each of these nodes answers, has applied what is committed now, and has confirmed its state since then. Gives
    up after `READY_S`."""
    with trio.move_on_after(READY_S):
        committed = max([(await _status(client, node))["commit_index"] for node in nodes], default=0)
        began = trio.current_time()
        for node in nodes:
            while True:
                waited_us = (trio.current_time() - began) * 1e6
                status = await _status(client, node)
                # Applying is not enough: a busy node's read barriers time out, and its state stays old until the next one.
                # A node that serves no reads has no age.
                confirmed = status["age_us"] is None or status["age_us"] <= waited_us
                if confirmed and status["applied_index"] >= committed:
                    break
                await trio.sleep(POLL_S)


async def _status(client: Client, node: str) -> StatusFields:
    """Ask a node for its status until it answers."""
    while True:
        with contextlib.suppress(NodeUnavailable):
            return await client.status(node)
        await trio.sleep(POLL_S)
