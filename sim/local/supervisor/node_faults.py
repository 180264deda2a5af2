"""Carries out the faults of a running node on a real process. `sim.faults.node_faults` has their rules.

Each kind is a function in `BEGIN`, which begins the fault and returns what ends it. It may raise ClusterError.
"""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

import trio

from sim.faults.fault_keys import FaultKeys
from sim.faults.throttle import Throttle
from sim.local.power_loss import Disks
from sim.local.process import is_stopped, now_us
from sim.local.results import Phase
from sim.local.supervisor.node_processes import Node, NodeFault

_POLL_SECONDS: Final = 0.001


@dataclass(slots=True, frozen=True, kw_only=True)
class Victim:
    """A node that runs, and the means by which a fault can act on it."""

    node: Node
    disks: Disks
    marks_folder: Path
    """Names the node's disk in the calls of `disks`."""
    nursery: trio.Nursery
    """For a fault that goes on acting by itself."""


async def _pause(victim: Victim, keys: FaultKeys) -> NodeFault:
    node, process = victim.node, victim.node.running()

    def end() -> None:
        node.release("pause")
        if node.process is process and node.phase is Phase.PAUSED:
            node.enter(Phase.STARTING if node.ready_at is None else Phase.SERVING)

    fault = node.faults["pause"] = NodeFault(end)  # before the wait, so that it ends if the process dies meanwhile
    node.stop_for("pause")
    while process.alive and not is_stopped(process.pid):
        await trio.sleep(_POLL_SECONDS)
    node.running()  # it may have ended meanwhile
    node.enter(Phase.PAUSED)
    return fault


async def _throttle(victim: Victim, keys: FaultKeys) -> NodeFault:
    node = victim.node
    throttle = node.throttle = Throttle(keys.share)

    async def stop() -> int:
        node.stop_for("throttle")
        return now_us()

    async def go_on() -> int:
        node.release("throttle")
        return now_us()

    def end() -> None:
        throttle.ended = True
        node.release("throttle")

    victim.nursery.start_soon(throttle.run, stop, go_on)
    return NodeFault(end)


async def _hang(victim: Victim, keys: FaultKeys) -> NodeFault:
    set_hanging = partial(victim.disks.hang, victim.marks_folder)
    set_hanging(True)
    return NodeFault(end=partial(set_hanging, False), renew=partial(set_hanging, True))


async def _slow_disk(victim: Victim, keys: FaultKeys) -> NodeFault:
    set_delay = partial(victim.disks.slow, victim.marks_folder)
    set_delay(keys.sync_delay_us)
    return NodeFault(end=partial(set_delay, 0), renew=partial(set_delay, keys.sync_delay_us))


BEGIN: Final[Mapping[str, Callable[[Victim, FaultKeys], Awaitable[NodeFault]]]] = {
    "pause": _pause,
    "throttle": _throttle,
    "hang": _hang,
    "slow_disk": _slow_disk,
}
