"""Records the clients' operations during a drill (a run with planned power cuts and faults) in the history."""

from __future__ import annotations

from collections.abc import Callable

from sim.check.history import HistoryWriter, Operation
from sim.drill.world import Oracles, World


class Recorder:
    """Writes each operation to the history when it has its outcome. Also reports its start and end to the world's oracles."""

    def __init__(self, world: World, history: HistoryWriter) -> None:
        self._oracles = world if isinstance(world, Oracles) else None
        self._history = history
        self.now = world.now
        self.on_outcome: Callable[[Operation], None] = lambda operation: None
        """Called with every operation that has its outcome."""

    def asked(self, operation: Operation) -> Operation:
        """Report the start of an operation. Returns the operation."""
        if self._oracles is not None:
            self._oracles.asked(operation)
        return operation

    def answered(self, operation: Operation) -> None:
        """Record an operation that has its outcome. It must not be changed afterwards."""
        if self._oracles is not None:
            self._oracles.answered(operation)
        self._history.add(operation)
        self.on_outcome(operation)
