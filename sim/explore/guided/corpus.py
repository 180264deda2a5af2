"""Stores plans in a folder, so that later campaigns and other machines can use them.

Each plan is a JSON file, as `ridethrough partition replay SEED --save FILE` writes it, so it can also be replayed. Its name is a
hash of its content. So two folders are merged by copying the files of one into the other.
"""

import os
from collections.abc import Sequence
from dataclasses import replace
from hashlib import sha256
from pathlib import Path

from node.io.config.plugins import PluginError
from sim.explore import machines
from sim.explore.guided.changes import CLIENTS, sizes
from sim.explore.request import Request, check_plan
from sim.faults.fault import FaultError, ScheduleError
from sim.virtual import plan as plans
from sim.virtual.faults.catalogue import KINDS
from sim.virtual.faults.members import MEMBERS
from sim.virtual.plan import Plan


def load(folder: Path, request: Request) -> list[Plan]:
    """Read the plans of a folder, ordered by file name. Left out are plans that differ from `request` in the protocol, state
    machine, number of nodes or clients, or in `over_budget`, and plans with a kind of fault that it excludes. Returns an empty
    list if the folder does not exist.

    Raises ScheduleError if a file cannot be read or its plan is invalid."""
    found = []
    for path in sorted(folder.glob("*.json")):
        plan = plans.read(path)
        if not _suits(plan, request):
            continue
        # Oracles can contain any code. So a plan from elsewhere must not decide which of them are loaded.
        plan = replace(plan, oracles=request.options.oracles)
        try:
            check_plan(request, plan)
        except (PluginError, FaultError) as error:
            raise ScheduleError(f"{path}: {error}") from None
        found.append(request.suited(plan))
    return found


def _suits(plan: Plan, request: Request) -> bool:
    asked = request.drawn_from
    kinds = {fault.kind for fault in plan.schedule}
    return (
        plan.protocol == asked.protocol
        and machines.allows(asked.machine, plan.machine)
        and plan.clients in (asked.clients, min(asked.clients, CLIENTS))
        and (not asked.nodes or plan.nodes in sizes(asked))
        and (request.project_client or not plan.project_client)
        and plan.over_budget == asked.over_budget
        and kinds <= KINDS.keys()  # a plugin that is not loaded now may have added others
        and kinds.isdisjoint(asked.without)
        and (not asked.kinds or kinds <= {*asked.kinds, *[MEMBERS] * asked.members})
    )


def save(folder: Path, found: Sequence[Plan]) -> int:
    """Add plans to a folder, which is created if necessary. Returns how many were not there yet. Raises OSError."""
    folder.mkdir(parents=True, exist_ok=True)
    added = 0
    for plan in found:
        text = plans.dumps(plan) + "\n"
        path = folder / f"{sha256(text.encode()).hexdigest()[:16]}.json"
        if not path.exists():
            # Another campaign may read or write the folder at the same time, so a file must never be seen half written.
            unfinished = path.with_suffix(f".{os.getpid()}.part")
            unfinished.write_text(text, encoding="utf-8")
            unfinished.replace(path)
            added += 1
    return added
