"""What operators do to disks, added to a share of the drawn plans. Each function has its own random stream, so it leaves the rest
of a plan, and all other plans, as they are."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from sim.faults.fault import Fault, Topology
from sim.virtual.faults.catalogue import KINDS
from sim.virtual.faults.older_disk import OLDER_DISK
from sim.virtual.plan import Plan
from sim.virtual.streams import Streams

NO_REBOOT_SHARE: Final = 0.6
"""Share of the failing writes and fsyncs after which only the process is restarted."""
OLDER_DISK_SHARE: Final = 0.08
"""Share of the runs in which a follower restarts on an older copy of its disk, besides the other faults."""


def with_process_restarts(plan: Plan) -> Plan:
    """Let some of the plan's disk errors be followed by a restart of the process alone."""
    rng = Streams(plan.seed).fresh("reboots")
    schedule = [
        replace(fault, params={**fault.params, "reboot": False})
        if fault.kind in ("sync error", "write error") and rng.random() < NO_REBOOT_SHARE
        else fault
        for fault in plan.schedule
    ]
    return replace(plan, schedule=tuple(schedule))


def with_older_disk(plan: Plan, topology: Topology, earliest: int) -> Plan:
    """In a share of the runs, give one of the nodes that may be damaged an older disk. The fault waits for a suitable moment,
    so it lasts from `earliest` or later until the end of the schedule."""
    rng = Streams(plan.seed).fresh("older disk")
    if rng.random() >= OLDER_DISK_SHARE or not topology.damageable:
        return plan
    if any(KINDS[fault.kind].damages and fault.params.get("node") not in topology.damageable for fault in plan.schedule):
        return plan  # a theme damages another node, and one more may be too many
    number = max((fault.number for fault in plan.schedule), default=-1) + 1
    at = rng.randrange(earliest, plan.duration // 2)
    fault = Fault(number, OLDER_DISK, at, plan.duration, KINDS[OLDER_DISK].draw(rng, topology))
    return replace(plan, schedule=tuple(sorted((*plan.schedule, fault), key=lambda fault: fault.at)))
