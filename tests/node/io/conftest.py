"""Fixtures for tests of connections between nodes and clients."""

import pytest
import trio
import trio.testing
from client_peer import PeerWorld
from incoming_bench import IncomingBench
from signed_peers import SignedWorld
from trio.testing import MockClock


@pytest.fixture
async def bench(nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch) -> IncomingBench:
    return IncomingBench(nursery, monkeypatch)


@pytest.fixture
async def world(nursery: trio.Nursery, autojump_clock: MockClock) -> PeerWorld:
    world = PeerWorld("A", "B", "C")
    world.nursery = nursery
    return world


@pytest.fixture
async def signed_world(nursery: trio.Nursery, autojump_clock: MockClock) -> SignedWorld:
    world = SignedWorld("A", "B", "C", "D")
    world.nursery = nursery
    return world
