"""Weighs the delays that the checks of a run have found against the stalls of the machine (`sim.check.run.stalls`).

Only the checks in `OF_TIME` can be excused by a stall. All others, above all the safety checks, fail a run in any case.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import Final

from sim.check.records import RunRecord
from sim.check.run.stalls import excuse, name_busy_machine, read_stalls
from sim.check.verdict import Check, Requirements, RunVerdict

TRAP_US: Final = 1_000_000
"""The time before a cut in which the drill tries to catch a node between a write and its fsync."""
OF_TIME: Final = (
    "write_outages", "progress_during_faults", "progress_after_heals", "rank_requests_answered", "reads_answered",
    "answered_in_time", "fresh_again", "went_to_its_end", "writes_settled", "all_recovered", "latency_under_attack",
    "leader_under_attack", "poison_alarm", "poison_gone", "quality_restored", "hr_at_10", "ndcg_at_10",
)  # fmt: skip
"""The checks that something happens in time. Each of them tells its delays (`Check.delays`)."""


def weigh_stalls(verdict: RunVerdict, checks: Iterable[Check], folder: Path, facts: RunRecord, required: Requirements) -> None:
    """Change a verdict where the machine is to blame. `checks`: those of the verdict. `facts`: the content of run.json. Raises
    OSError or HistoryError."""
    if verdict["passed"]:
        return
    stalls = read_stalls(folder)
    if stalls is None:
        return
    excuse(verdict, {check.name: check for check in checks if check.name in OF_TIME}, stalls)
    name_busy_machine(verdict, _missed_requirements(verdict, facts, required), stalls)


def _missed_requirements(verdict: RunVerdict, facts: RunRecord, required: Requirements) -> dict[str, tuple[int, int]]:
    """Return the times at which the run missed something that it needs, and that a busy machine can prevent."""
    missed = {}
    if facts.get("unsteady", ""):
        missed["before the first fault"] = (facts["load_begin_us"], facts["load_end_us"])
    for fault in facts["faults"]:
        if not fault["bit"]:
            missed[f"during {fault['label']}"] = (fault["at_us"], fault["until_us"])
    cuts = verdict["cuts"]
    if len(cuts) < required.min_cuts:  # a cut waits until the nodes have recovered from the one before
        missed["to recover in time for all cuts"] = (facts["load_begin_us"], facts["load_end_us"])
    untrapped = required.cut_between_write_and_fsync and not any(cut["between_write_and_fsync"] for cut in cuts)
    nothing_dropped = required.unsynced_bytes and not any(cut["unsynced_bytes_dropped"] for cut in cuts)
    leader_spared = required.leader_cut and not any(cut["leader_domain"] for cut in cuts)
    for number, outage in enumerate(verdict["write_outages"], 1):
        if outage["offered_per_s"] < required.min_writes_per_s:
            missed[f"after cut {number}"] = (outage["at_us"], outage["until_us"])
        if untrapped or nothing_dropped or leader_spared:
            missed[f"before cut {number}"] = (outage["at_us"] - TRAP_US, outage["at_us"])
    return missed
