"""Begins and ends a fault in any world. Drills and scripts both do it this way; they choose the time and the targets.

The keys of a fault must be valid (`sim.scenario.rules.check_fault`). Its times and its own targets are not read here.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass

from sim.drill.world import DrillWorld, HangingDisks, LossyLinks, SlowDisks, SlowLinks, SlowProcesses, require
from sim.faults.shapes import Pair
from sim.scenario.tables import ScenarioError, ScenarioFault

NodeOperation = Callable[[str], Awaitable[int]]
"""Acts on a node, and returns the time at which that took effect. Raises ClusterError."""


@dataclass(slots=True, frozen=True)
class NodeOperations:
    """How a fault of a process or a disk begins and ends."""

    begin: NodeOperation
    end: NodeOperation


async def lay_on_links(world: DrillWorld, fault: ScenarioFault, label: str, pairs: Sequence[Pair], seed: int) -> int:
    """Begin a partition, delay, rate limit or loss in the directions (sender, receiver), and return the time.
    `world.heal(label)` ends it. Raises ClusterError, or ScenarioError if the world cannot have this fault."""
    match fault.kind:
        case "partition":
            return await world.partition(label, pairs)
        case "delay":
            delay_us, jitter_us = int(fault.delay_ms * 1000), int(fault.jitter_ms * 1000)
            return await require(world, SlowLinks).delay(label, pairs, delay_us, jitter_us, seed, int(fault.rise_s * 1e6))
        case "rate":
            return await require(world, SlowLinks).rate(label, pairs, max(1, int(fault.kbytes_per_s * 1000)))
        case "loss":
            return await require(world, LossyLinks).loss(label, pairs, fault.share, seed)
    raise ScenarioError(f"{fault.kind} is not a fault of links")


def node_operations(world: DrillWorld, fault: ScenarioFault) -> NodeOperations:
    """Return the operations of a kill, pause, throttle, hang or slow disk. Raises ScenarioError if the world cannot have it."""
    if fault.slows_disk:
        slow_disks, delay_us = require(world, SlowDisks), max(1, int(fault.delay_ms * 1000))
        return NodeOperations(lambda node: slow_disks.slow(node, delay_us), slow_disks.unslow)
    match fault.kind:
        case "kill":
            return NodeOperations(world.kill, world.start)
        case "pause":
            return NodeOperations(world.pause, world.resume)
        case "throttle":
            processes = require(world, SlowProcesses)
            return NodeOperations(lambda node: processes.throttle(node, fault.share), processes.unthrottle)
        case "hang":
            disks = require(world, HangingDisks)
            return NodeOperations(disks.hang, disks.unhang)
    raise ScenarioError(f"{fault.kind} is not a fault of a node that can be begun and ended")
