"""Carries out the faults of a running node on virtual time, for drills and scripts. `sim.faults.node_faults` has their rules.

Each kind is a function in `BEGIN`, which begins the fault and returns what ends it.
"""

from __future__ import annotations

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

End = Callable[[], None]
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

    def _end(self, kind: str) -> None:
        record = self.active.pop(kind)
        self._ends.pop(kind)()
        self._log.end(record, 1)


def _pause(node: NodeFaults, keys: FaultKeys) -> End:
    timeline, trace = node.simulation.timeline, node.simulation.trace

    def end() -> None:
        node.host.resume()
        if trace is not None:  # otherwise, the picture of the run would show a pause without an end
            trace.tell(timeline.now, "pause", node.host.name, until=timeline.now)

    node.host.pause(NEVER)
    return end


def _throttle(node: NodeFaults, keys: FaultKeys) -> End:
    timeline = node.simulation.timeline
    throttle = node.throttle = Throttle(keys.share)

    def begin_period(_: object) -> None:
        if not throttle.ended:
            if "pause" not in node.active:
                node.host.pause(timeline.now + throttle.stop_us)
            timeline.after(throttle.stop_us, count)
            timeline.after(PERIOD_US, begin_period)

    def count(_: object) -> None:
        if not throttle.ended:
            throttle.taken_us += throttle.stop_us

    def end() -> None:
        throttle.ended = True
        if "pause" not in node.active:
            node.host.resume()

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
