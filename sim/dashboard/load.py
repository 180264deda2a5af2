"""A modest load for a cluster that has none, so that there is something to see. It ends by itself."""

from __future__ import annotations

import random
from typing import Final

import trio

from node.io.client.client import Client
from node.io.client.types import ClientError
from node.protocol import Consistency
from node.ranking import commands, queries
from sim.dashboard.board import Board

SECONDS: Final = 60
PER_S: Final = 50
"""Observations a second, and also rank requests a second."""
USERS, ITEMS = 200, 500
"""The users and items in the requests have the ids 0, 1, ... below these numbers."""
DEADLINE_S: Final = 10.0


async def send_load(client: Client, board: Board) -> None:
    """Send observations and rank requests for `SECONDS`, each at its planned time, whether or not earlier ones were answered.
    Reports their latencies to the board."""
    rng = random.Random()

    async def observe() -> None:
        began = trio.current_time()
        try:
            await client.submit(commands.observe([(rng.randrange(USERS), rng.randrange(ITEMS))]), deadline_s=DEADLINE_S)
        except ClientError:
            return
        board.add_latency("writes", 1, round(1e6 * (trio.current_time() - began)))

    async def rank() -> None:
        began = trio.current_time()
        try:
            await client.query(queries.rank(rng.randrange(USERS)), Consistency.ANY)
        except ClientError:
            return
        board.add_latency("reads", 1, round(1e6 * (trio.current_time() - began)))

    began = trio.current_time()
    async with trio.open_nursery() as nursery:
        for number in range(SECONDS * PER_S):
            await trio.sleep_until(began + number / PER_S)
            nursery.start_soon(observe)
            nursery.start_soon(rank)
