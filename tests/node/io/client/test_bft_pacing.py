"""Tests of the pause in which a client of a BFT cluster collects commands."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from statistics import median
from typing import Any

import pytest
import trio
from client_peer import CHAIN
from signed_peers import SignedWorld, client_of
from trio.testing import MockClock

from node.io.client.client import Client
from node.protocol import Outcome, SignedOpen, SignedSubmit

LATENCY_S = 0.005


@asynccontextmanager
async def slow_cluster(
    world: SignedWorld, latency_s: float = LATENCY_S, **settings: Any
) -> AsyncIterator[tuple[Client, list[int]]]:
    """Provides a client whose bundles take `latency_s`, and the sizes of its bundles."""
    sizes: list[int] = []
    open_session = world.order

    async def answer(bundle: SignedSubmit) -> None:
        await trio.sleep(latency_s)
        world.tell(bundle.key, Outcome(bundle.session, 1, CHAIN, bundle.seqs, [0] * len(bundle.seqs), bundle.commands))

    def order(message: SignedOpen | SignedSubmit) -> None:
        if isinstance(message, SignedOpen):
            open_session(message)
        else:
            sizes.append(len(message.seqs))
            nursery.start_soon(answer, message)

    async with client_of(world, **settings) as client, trio.open_nursery() as nursery:
        world.order = order  # type: ignore[method-assign]
        yield client, sizes


async def timed(client: Client, command: bytes, latencies: list[float]) -> None:
    began = trio.current_time()
    assert (await client.submit(command)).result == command
    latencies.append(trio.current_time() - began)


async def stream(client: Client, size: int = 1) -> list[float]:
    """Begin 230 commands a second, whether or not earlier ones are settled. Returns their latencies."""
    latencies: list[float] = []
    async with trio.open_nursery() as nursery:
        for _ in range(60):
            nursery.start_soon(timed, client, bytes(size), latencies)
            await trio.sleep(1 / 230)
    return latencies


async def test_a_steady_stream_of_commands_shares_bundles(autojump_clock: MockClock, signed_world: SignedWorld) -> None:
    async with slow_cluster(signed_world) as (client, sizes):
        latencies = await stream(client)
    assert min(sizes[-10:-1]) >= 3
    assert median(latencies[20:]) <= 3 * LATENCY_S
    assert max(latencies) <= 4.01 * LATENCY_S, "the last commands must not wait for further ones"


@pytest.mark.medium
@pytest.mark.parametrize(
    ("latency_s", "size", "bundle"), [(0.05, 1, 4096), (0.003, 1, 4096), (LATENCY_S, 32 << 10, 4096), (LATENCY_S, 1, 1)]
)
async def test_commands_do_not_wait_if_the_cluster_is_far_away_they_do_not_overlap_or_they_fill_a_bundle(
    autojump_clock: MockClock, signed_world: SignedWorld, latency_s: float, size: int, bundle: int
) -> None:
    async with slow_cluster(signed_world, latency_s, bundle=bundle) as (client, _):
        await client.submit(b"opens the session")
        assert max(await stream(client, size)) == pytest.approx(latency_s)


@pytest.mark.medium
@pytest.mark.parametrize("think_s", [0, 0.002])
@pytest.mark.parametrize(("tasks", "most_delayed"), [(1, 0), (2, 0.05), (4, 0.05), (16, 0.05)])
async def test_tasks_that_wait_for_their_results_are_hardly_ever_delayed(
    autojump_clock: MockClock, signed_world: SignedWorld, tasks: int, most_delayed: float, think_s: float
) -> None:
    latencies: list[float] = []

    async def work(number: int) -> None:
        await trio.sleep(0.0013 * number)
        for _ in range(80):
            await timed(client, b"x", latencies)
            await trio.sleep(think_s)

    async with slow_cluster(signed_world) as (client, _):
        await client.submit(b"opens the session")
        async with trio.open_nursery() as nursery:
            for number in range(tasks):
                nursery.start_soon(work, number)
    assert sum(latency > 1.01 * LATENCY_S for latency in latencies) <= most_delayed * len(latencies)
