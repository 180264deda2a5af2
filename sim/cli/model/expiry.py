"""Tells the user of `import` or `load` that ids expire, because the model drops what it has learned about them."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Final

import trio

from node.admin.model.importing import expires, model_stats
from node.io.client.client import Client
from node.io.client.types import ClientError
from node.io.terminal import echo
from node.wording import counted
from sim.cli.cluster.options import wants_json

_PATIENCE_S: Final = 5


@asynccontextmanager
async def reported(client: Client) -> AsyncIterator[None]:
    """Print how many ids have expired during the block, if any. Only the model can tell that, because the limit on bytes and the
    order of the rows matter, too."""
    before = await model_stats(client)
    yield
    if not expires(before):
        return
    # The rows are recorded, so a cluster that fails now must not fail the command.
    with suppress(ClientError), trio.move_on_after(_PATIENCE_S):
        after = await model_stats(client)
        gone = {noun: after.get(f"expired_{noun}s", 0) - before[f"expired_{noun}s"] for noun in ("user", "item")}
        if parts := [counted(count, noun) for noun, count in gone.items() if count > 0]:
            echo(f"the model is full, so {' and '.join(parts)} expired to make room (expire=1)", err=wants_json())
