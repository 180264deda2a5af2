"""Waits for the reason why a client cannot connect."""

import pytest
import trio

from node.io.client.client import Client, NodeUnavailable


async def wait_for_refusal(client: Client, reason: str, count: int | None = None) -> None:
    """Wait until `client.wait_connected(count)` fails with this reason. It knows none before the first handshake has ended."""
    said = ""
    with trio.move_on_after(30):
        while reason not in said:
            with pytest.raises(NodeUnavailable) as error:
                await client.wait_connected(count, timeout_s=0.1)
            said = str(error.value)
    assert reason in said
