"""Tests that no replica changes a message, or a list in it, after sending or receiving it.

A simulator that passes objects instead of bytes relies on this. The simulated cluster here checks each message when it is
delivered and again at the end. It must behave exactly like the cluster that encodes and decodes every message.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Any

import pytest
from replica_world import World

from consensus import wire
from consensus.raft.messages import AppendEntries, InstallSnapshot
from node.protocol import Chunk, Outcome, Submit


class ByReference(World):
    """Has the same message losses and delays as `World`, but delivers the sender's own objects."""

    def carry(self, way: str, message: Any, arrive: Callable[[Any], None], open_: Callable[[], bool] = lambda: True) -> None:
        rng = self.rng_of("link/" + way)
        data = wire.encode(message)
        self.handed_out().append((message, data))
        copies = 0 if rng.random() < self.loss else 2 if rng.random() < self.repeat else 1
        for _ in range(copies):
            delay = rng.randint(150, 1500) if rng.random() < 0.9 else rng.randint(1500, 25_000)

            def deliver() -> None:
                if open_():
                    assert wire.encode(message) == data, f"{message} has changed on the way {way}"
                    self._hash.update(b"%d %s " % (self.now, way.encode()) + data)
                    arrive(message)

            self.at(delay, deliver)

    def handed_out(self) -> list[tuple[Any, bytes]]:
        """Returns (message, its encoding when it was sent) for all messages so far."""
        found: list[tuple[Any, bytes]] = self.__dict__.setdefault("_handed_out", [])
        return found


@pytest.mark.medium
@pytest.mark.simulation
def test_a_run_is_the_same_with_objects_as_with_bytes() -> None:
    kinds: Counter[type] = Counter()
    for seed in (3, 4, 9, 12):
        size = 3 if seed % 4 else 5
        objects, plain = ByReference(seed, size), World(seed, size)
        objects.run_story()
        plain.run_story()
        assert objects.trace == plain.trace
        for message, data in objects.handed_out():
            assert wire.encode(message) == data, f"{message} was changed after it had been sent"
            kinds[type(message)] += 1
    assert min(kinds[kind] for kind in (AppendEntries, InstallSnapshot, Chunk, Submit, Outcome)) > 5, kinds
