"""Fixtures for tests of the relay, which forwards the connections between local nodes."""

import math
from collections.abc import AsyncIterator

import pytest
import trio
from relay_world import RelayWorld
from trio.testing import MockClock


@pytest.fixture
def virtual_clock(monkeypatch: pytest.MonkeyPatch) -> MockClock:
    """Time passes for the test and the relay only when no task can run and no socket has become ready for a moment."""
    clock = MockClock(autojump_threshold=0.02)
    # Rounded up, or the relay would sleep again and again for the last fraction of a microsecond.
    monkeypatch.setattr("sim.local.network.relay.now_us", lambda: math.ceil(clock.current_time() * 1e6))
    return clock


@pytest.fixture
async def world(nursery: trio.Nursery) -> AsyncIterator[RelayWorld]:
    """A running relay, with connections to it that are closed after the test."""
    made = RelayWorld()
    await nursery.start(made.relay.run)
    yield made
    for stream in made.streams:
        stream.socket.close()
    nursery.cancel_scope.cancel()
