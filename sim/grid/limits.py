"""Decides which limits apply to the runs of a grid.

A grid measures how long things take, so a mean without the slow runs would be too good. Only safety, or a limit that the user has
stated, excludes a run. The defaults of [require] and the limits of a shipped scenario are not the user's."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, replace
from typing import Final

from sim.check.run.all_checks import unmet_requirements
from sim.check.run.availability import Outage
from sim.check.verdict import BUSY_MACHINE, Check, Cut, Requirements, RunVerdict
from sim.drill.delays import OF_TIME
from sim.scenario.scenario import Scenario

_QUALITY: Final = ("max_quality_change", "max_quality_below_reference")
KEYS_OF_CHECKS: Final = {
    "write_outages": ("max_outage_ms",),
    "progress_during_faults": ("max_progress_ms",),
    "progress_after_heals": ("max_progress_ms",),
    "rank_requests_answered": ("rank_requests_may_fail",),
    "reads_answered": ("rank_requests_may_fail",),
    "answered_in_time": ("min_in_time",),
    "fresh_again": ("max_recovery_s",),
    "latency_under_attack": ("max_times_slower",),
    "leader_under_attack": ("max_times_slower",),
    "quality_restored": ("min_quality_restored",),
    "hr_at_10": _QUALITY,
    "ndcg_at_10": _QUALITY,
}
"""A check of time -> the keys of [require] that make it the user's."""


@dataclass(slots=True, frozen=True)
class Judgement:
    """What a grid makes of the verdict of a drill."""

    verdict: RunVerdict
    """The verdict without the limits that do not apply."""
    missed: tuple[str, ...]
    """Which of those limits the run has missed, and by how much."""


def apply_limits(verdict: RunVerdict, scenario: Scenario, required: Requirements, stated: Collection[str]) -> Judgement:
    """`required`: what the drill has demanded. `stated`: the keys of [require] that the user has stated."""
    unapplied = {name for name in OF_TIME if not _applies(name, verdict, stated)}
    checks = [check for check in verdict["checks"] if check["name"] not in unapplied]
    failed = [check for check in verdict["checks"] if check["name"] in unapplied and not check["passed"]]
    missed = [_describe(check["name"], check["detail"]) for check in failed]

    cuts = [Cut(**cut) for cut in verdict["cuts"]]
    outages = [Outage(**outage) for outage in verdict["write_outages"]]
    every_check = [Check(**check) for check in verdict["checks"]]
    by_drill = unmet_requirements(cuts, outages, every_check, required)
    applied = [check for check in every_check if check.name not in unapplied]
    by_user = unmet_requirements(cuts, outages, applied, _demands(scenario, required, stated))
    waived = [reason for reason in unmet_requirements(cuts, outages, (), required) if reason not in by_user]
    void = [*by_user, *(reason for reason in verdict["void_reasons"] if reason not in by_drill)]

    # A busy machine is only the explanation of something else. If that does not count, the explanation does not either.
    excused = {check["name"] for check in verdict.get("not_made", ()) if check["reason"].startswith(BUSY_MACHINE)}
    if excused <= unapplied and all(reason.startswith(BUSY_MACHINE) for reason in void):
        waived, void = [*waived, *void], []

    judged = verdict.copy()
    judged["checks"] = checks
    judged["not_made"] = [check for check in verdict.get("not_made", ()) if check["name"] not in unapplied]
    judged["void"], judged["void_reasons"] = bool(void), void
    judged["passed"] = not void and all(check["passed"] for check in checks)
    return Judgement(judged, (*missed, *waived))


def _applies(name: str, verdict: RunVerdict, stated: Collection[str]) -> bool:
    if name == "went_to_its_end":
        return True  # it is made only if the scenario has [stop]
    if name == "all_recovered" and "system" in verdict:
        return True  # another system fails it only if its nodes disagree or cannot serve, or by its own `recovery_s`
    return any(key in stated for key in KEYS_OF_CHECKS.get(name, ()))


def _demands(scenario: Scenario, required: Requirements, stated: Collection[str]) -> Requirements:
    """Returns what a run needs to be a measurement: that a planned cut happened and hit its target, and what the user states."""
    least = replace(
        required,
        min_cuts=min(required.min_cuts, 1),
        leader_cut=required.leader_cut and any(cut.domain == "leader" for cut in scenario.cuts),
        cut_between_write_and_fsync=False,
        unsynced_bytes=False,
        min_writes_per_s=0,
    )
    return replace(least, **{key: getattr(required, key) for key in stated})


def _describe(name: str, detail: str) -> str:
    keys = " or ".join(KEYS_OF_CHECKS.get(name, ()))
    return f"{name} ([require] {keys}): {detail}" if keys else f"{name}: {detail}"
