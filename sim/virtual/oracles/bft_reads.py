"""Oracle (a check that watches a simulated run) for reads of the BFT log. It checks the answers of each honest node.

A client only accepts an answer that several nodes agree on. So the clients' history would rarely show that the read barriers of
one node are broken. (With a read barrier, a node asks a quorum how far the log is committed.)
"""

from __future__ import annotations

from bisect import bisect_left
from typing import Any, Final

from node.protocol import Answer
from sim.check.history import Operation
from sim.virtual.base_world import BaseWorld
from sim.virtual.host import Host
from sim.virtual.oracles.oracle import Oracle

MILLION: Final = 1_000_000


class TrueAges(Oracle):
    """An answer may name its age: the time since the node began its last successful read barrier. If the node is honest, the
    answer includes every write that any client had learned of before the barrier began. Clients learn of writes from
    acknowledgements and linearizable reads."""

    name = "true ages"

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._times: list[int] = []
        """Times (virtual microseconds) at which a client learned of a higher index than all clients before."""
        self._highest: list[int] = []
        """For each of these times, the index that the client learned of."""

    def returned(self, operation: Operation) -> None:
        index = operation.index
        strong = operation.op != "query" or operation.consistency == "linearizable"
        if operation.outcome == "ok" and strong and index and index > (self._highest or [0])[-1]:
            self._times.append(self.world.timeline.now)
            self._highest.append(index)

    def replied(self, host: Host, message: Any) -> None:
        if type(message) is not Answer or message.age is None or host.lied or host.name in self.world.diverged:
            return
        # The node measures the age with its own clock, which may run slowly.
        age = message.age * MILLION // (MILLION + host.clock.slowest) + 2
        before = bisect_left(self._times, self.world.timeline.now - age)
        floor = self._highest[before - 1] if before else 0
        if message.index < floor:
            self.violated(
                f"{host.name} answers from index {message.index} and claims an age of {message.age} us, but a client had learned "
                f"of index {floor} before that time",
                host.name,
            )
