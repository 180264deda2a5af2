"""Says in plain sentences what a drill has not checked, and what a summary of many drills has not tested."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Final

from sim.check.verdict import BUSY_MACHINE, FAILED_OVER, UNFLUSHED, NotMade, RunVerdict, checks_not_made, is_empty

UNSYNCED: Final = "loss_of_unsynced_data"
_TOPICS: Final = {
    UNSYNCED: "whether the loss of unsynced data does harm",
    UNFLUSHED: "whether the loss of unflushed writes does harm",
    "writes_kept": "whether acknowledged writes are kept",
    "overwrites_kept": "whether acknowledged overwrites are kept",
    "general_linearizable": "whether reads can be stale",
    FAILED_OVER: "whether a failover works",
    "all_recovered": "whether all nodes recover",
    "write_outages": "whether a cut stops writes for too long",
    "progress_during_faults": "whether writes go on during a fault",
    "progress_after_heals": "whether writes resume soon after a fault",
    "mixed_versions": "whether two versions work together",
}
"""The checks that a reader of a summary would take for granted. Others apply only to some runs, or to Ridethrough alone."""
_QUESTIONS: Final = {
    **_TOPICS,
    **dict.fromkeys(("hr_at_10", "ndcg_at_10"), "whether the model ranks as well as without failures"),
    "all_cuts": "whether the cluster survives all planned cuts",
    "loss_at_every_cut": "whether recent writes survive every cut",
    "cut_between_write_and_fsync": "whether a cut between a write and its fsync does harm",
    "replicas_complete": "whether every node has every acknowledged write",
    "digests_equal": "whether all nodes end with the same state",
    "refused_stay_out": "whether refused writes had no effect",
    "reads_were_written": "whether reads return only values that were written",
    "compare_and_set": "whether compare-and-set works",
    "damage_repaired": "whether damaged journals were repaired",
    "rank_requests_answered": "whether all rank requests were answered",
    "reads_answered": "whether reads that accept any state were answered",
    "answered_in_time": "whether enough requests were answered in time",
    "fresh_again": "whether answers were soon fresh again",
    "writes_settled": "whether every write got an outcome",
    "went_to_its_end": "whether goodput stayed above the limit in [stop]",
    "latency_under_attack": "whether the attack raised the latency",
    "leader_under_attack": "whether the attack caused elections",
    "memory_under_attack": "whether the attack cost too much memory",
}
"""The name of a check -> the question that it answers."""
_WHY_EMPTY: Final = {
    **dict.fromkeys(("hr_at_10", "ndcg_at_10"), "this run has no limit on the change ([require] max_quality_change)"),
    "progress_during_faults": "the faults were too short, left no quorum, or did not require it",
    "damage_repaired": "the damaged nodes were no longer members at the end",
}
"""Checks that a run may leave empty, although its reader would expect them -> why they had nothing to look at."""


def _optional_and_empty(verdict: RunVerdict) -> set[str]:
    return {check["name"] for check in verdict["checks"] if is_empty(check) and not check["needs_count"]}


def _why(check: NotMade, verdict: RunVerdict) -> str:
    """Returns the reason why a check was not made, in a form that can follow "because"."""
    name, reason = check["name"], check["reason"]
    if name in _WHY_EMPTY and name in _optional_and_empty(verdict):
        return _WHY_EMPTY[name]
    if any(other["name"] == name and is_empty(other) for other in verdict["checks"]):
        lacks_load = name == "write_outages" and verdict["cuts"]
        return "too few writes were sent around the cuts" if lacks_load else "the run gave this check nothing to look at"
    if reason.startswith(BUSY_MACHINE):
        return BUSY_MACHINE  # the measurements are among the reasons why the run is void
    return reason.removeprefix("no violation was found, but ").replace("no failover was tested by", "none happened in")


def _does_not_apply(verdict: RunVerdict) -> set[str]:
    """Returns the checks whose subject did not occur and did not have to, such as that of refused writes if none was refused."""
    names = _optional_and_empty(verdict) - _WHY_EMPTY.keys()
    return names | {"folders_agree"} if "system" in verdict else names  # it reads Ridethrough's own journals


def not_checked(verdict: RunVerdict, said: Collection[str] = ()) -> Iterator[str]:
    """Yields sentences about the checks that apply to a run, but were not made. Checks with the same reason share a sentence.
    `said`: the checks that the reader is told of in another way."""
    left_out = _does_not_apply(verdict).union(said)
    questions: dict[str, list[str]] = {}
    for check in checks_not_made(verdict):
        if (name := check["name"]) not in left_out:
            questions.setdefault(_why(check, verdict), []).append(_QUESTIONS.get(name, f"whether {name} holds"))
    for reason, asked in questions.items():
        yield f"Not checked: {' and '.join(dict.fromkeys(asked))}, because {reason}."


def untested_in(verdict: RunVerdict) -> dict[str, str]:
    """Returns a sentence for each check of `_TOPICS` that a run did not make. Another run may have made it."""
    missing = [check for check in checks_not_made(verdict) if check["name"] in _TOPICS]
    return {check["name"]: f"Not tested: {_TOPICS[check['name']]}, because {_why(check, verdict)}." for check in missing}


def made_in(verdict: RunVerdict) -> list[str]:
    """Returns the names of such checks that a run has made, whatever their result. A void run proves none of them."""
    checks = [check for check in verdict["checks"] if check["name"] in _TOPICS and not is_empty(check)]
    return [check["name"] for check in checks if not (verdict["void"] and check["passed"])]


def never_tested(runs: Iterable[Mapping[str, str]], made: Collection[str]) -> list[str]:
    """Returns sentences about the checks that no run has made, one for each reason. `runs`: `untested_in` of each. `made`:
    `made_in` of all."""
    sentences: dict[str, str] = {}
    for run in runs:
        for name, sentence in run.items():
            sentences.setdefault(name, sentence)
    merged: dict[str, str] = {}
    for sentence in (sentences[name] for name in _TOPICS if name in sentences and name not in made):
        question, because, reason = sentence.partition(", because ")
        if because and reason in merged:
            merged[reason] = merged[reason].replace(because, f" and {question.removeprefix('Not tested: ')}{because}", 1)
        else:
            merged[reason or sentence] = sentence
    return list(merged.values())
