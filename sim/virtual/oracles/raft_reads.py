"""Oracle (a check that watches a simulated run) for the time that linearizable reads take."""

from __future__ import annotations

from typing import Final

from consensus.core import CoreView
from sim.check.history import Operation
from sim.virtual.base_world import BaseWorld
from sim.virtual.host import Host
from sim.virtual.oracles.oracle import Oracle

LONGEST: Final = 30_000
"""Maximum duration of a read in microseconds. A read needs about eight messages one after the other. If it waited for the next
heartbeat, it could take 50,000 microseconds more."""
FAST: Final = 500
"""A run is only checked if most messages take at most this many microseconds, and none is lost."""
SETTLED: Final = 300_000
"""A read is only checked if it begins at least this many microseconds after all faults have ended, and after the last change of a
leader or a term. Before that, a node may still wait for an answer that was lost."""


class PromptReads(Oracle):
    """A linearizable read starts a round of messages at once, instead of waiting for the leader's next heartbeat. This is only
    checked at the end of a run, when everything is repaired, the leader does not change, and the clients send nothing else."""

    name = "prompt reads"

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        weather = world.plan.weather
        self._fast = weather.low + weather.spread <= FAST and not weather.loss
        self._changed_at = 0
        self._asked: set[int] = set()
        """`id` of each read that is checked."""

    def changed(self, host: Host, view: CoreView) -> None:
        self._changed_at = self.world.timeline.now
        self._asked.clear()

    def invoked(self, operation: Operation) -> None:
        world = self.world
        if self._fast and world.phase == "healed" and operation.consistency == "linearizable":
            idle = not any(client.active for client in world.clients)
            if idle and operation.invoke - max(self._changed_at, world.phase_began) >= SETTLED:
                self._asked.add(id(operation))

    def returned(self, operation: Operation) -> None:
        if id(operation) not in self._asked or operation.returned is None:
            return
        self._asked.remove(id(operation))
        took = operation.returned - operation.invoke
        if took > LONGEST:
            self.violated(f"a read took {took} us, although the cluster is healthy and idle", operation.node or "")
