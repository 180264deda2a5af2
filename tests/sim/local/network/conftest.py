"""Fixtures for tests of the relay, which forwards the connections between local nodes."""

from __future__ import annotations

from collections.abc import AsyncIterator

import pytest
import trio
from relay_world import World


@pytest.fixture
async def world(nursery: trio.Nursery) -> AsyncIterator[World]:
    """A running relay, with connections to it that are closed after the test."""
    made = World()
    await nursery.start(made.relay.run)
    yield made
    for stream in made.streams:
        stream.socket.close()
    nursery.cancel_scope.cancel()
