"""Carries out the faults of a running node on virtual time, for drills and scripts. `sim.faults.node_faults` has their rules.

Each kind is a function in `BEGIN`, which begins the fault and returns what ends it.
"""

from collections.abc import Callable, Mapping
from typing import Final

from consensus.core import NEVER
from sim.faults.fault import Fault
from sim.faults.fault_keys import FaultKeys
from sim.faults.node_faults import in_order, require_active, require_inactive
from sim.faults.throttle import PERIOD_US, Throttle
from sim.virtual.context import ActiveFault
from sim.virtual.drills.fault_log import FaultLog
from sim.virtual.hosts.host import Host
from sim.virtual.world import World

type End = Callable[[], None]
"""Ends a fault. It is also called when the node's process has ended."""


class NodeFaults:
    """The active faults of one node."""

    def __init__(self, simulation: World, host: Host, log: FaultLog) -> None:
        self.simulation = simulation
        self.host = host
        self.active: dict[str, Fault] = {}
        """Kind -> its record in the log."""
        self.throttle: Throttle | None = None
        """The latest one, which may have ended."""
        self._log = log
        self._ends: dict[str, End] = {}
        self._stopped_until: dict[str, int] = {}
        """Kind -> when its latest stop of the process ends."""

    def begin(self, kind: str, keys: FaultKeys) -> None:
        """Begin a fault of a node that runs. Raises ClusterError if it has that fault already."""
        require_inactive(self.host.name, kind, self.active)
        self.active[kind] = self._log.begin(kind, {"node": self.host.name})
        self._ends[kind] = BEGIN[kind](self, keys)

    def end(self, kind: str) -> None:
        """Raises ClusterError unless the node has this fault."""
        require_active(self.host.name, kind, self.active, running=self.host.running)
        self._end(kind)

    def end_all(self) -> None:
        for kind in in_order(self.active):
            self._end(kind)

    def stop_for(self, kind: str, until: int) -> None:
        """Stop the process on behalf of a fault, until this time or until `release`."""
        if until > self._last_stop_ends():
            self.host.pause(until)
        self._stopped_until[kind] = until

    def release(self, kind: str) -> None:
        """End a fault's stop. The process goes on when the stops of all other faults have ended, too."""
        self._stopped_until.pop(kind, None)
        until = self._last_stop_ends()
        if until == NEVER:
            return
        self.host.resume()  # a host's pause cannot be shortened, only ended and begun again
        if until > self.simulation.timeline.now and self.host.running:
            self.host.pause(until)

    def _last_stop_ends(self) -> int:
        return max(self._stopped_until.values(), default=0)

    def _end(self, kind: str) -> None:
        record = self.active.pop(kind)
        self._ends.pop(kind)()
        self._log.end(record, 1)


def _pause(node: NodeFaults, keys: FaultKeys) -> End:
    timeline, trace = node.simulation.timeline, node.simulation.trace

    def end() -> None:
        if trace is not None:  # otherwise, the picture of the run would show a pause without an end
            trace.tell(timeline.now, "pause", node.host.name, until=timeline.now)
        node.release("pause")

    node.stop_for("pause", NEVER)
    return end


def _throttle(node: NodeFaults, keys: FaultKeys) -> End:
    timeline = node.simulation.timeline
    throttle = node.throttle = Throttle(keys.share)

    def begin_period(_: object) -> None:
        if not throttle.ended:
            node.stop_for("throttle", timeline.now + throttle.stop_us)
            timeline.after(throttle.stop_us, count)
            timeline.after(PERIOD_US, begin_period)

    def count(_: object) -> None:
        if not throttle.ended:
            throttle.taken_us += throttle.stop_us

    def end() -> None:
        throttle.ended = True
        node.release("throttle")

    begin_period(None)
    return end


def _hang(node: NodeFaults, keys: FaultKeys) -> End:
    node.host.stall = ActiveFault(node.simulation, node.active["hang"])
    return node.host.unstall


def _slow_disk(node: NodeFaults, keys: FaultKeys) -> End:
    node.host.sync_delay_us = keys.sync_delay_us
    return node.host.lanes.end_delay


BEGIN: Final[Mapping[str, Callable[[NodeFaults, FaultKeys], End]]] = {
    "pause": _pause,
    "throttle": _throttle,
    "hang": _hang,
    "slow_disk": _slow_disk,
}
