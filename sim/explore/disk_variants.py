"""What operators do to disks, added to a share of the drawn plans. Each function has its own random stream, so it leaves the rest
of a plan, and all other plans, as they are."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from sim.virtual.plan import Plan
from sim.virtual.streams import Streams

NO_REBOOT_SHARE: Final = 0.6
"""Share of the failing writes and fsyncs after which only the process is restarted."""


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
