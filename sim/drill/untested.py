"""Says what a summary of many drills has not tested. A check that one run could not make may have been made by another."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Final

from sim.check.verdict import FAILED_OVER, UNFLUSHED, RunVerdict, checks_not_made, is_empty

UNSYNCED: Final = "loss_of_unsynced_data"
_TOPICS: Final = {
    UNSYNCED: "what a power cut does to unsynced data",
    UNFLUSHED: "what a power cut does to writes that were not flushed",
    "writes_kept": "whether acknowledged writes are kept",
    "overwrites_kept": "whether acknowledged overwrites are kept",
    "general_linearizable": "whether reads can be stale",
    FAILED_OVER: "a failover",
    "all_recovered": "whether all nodes recover",
    "write_outages": "how long a cut stops writes",
    "progress_during_faults": "whether writes go on during a fault",
    "progress_after_heals": "how soon writes resume after a fault",
    "mixed_versions": "a cluster with two versions",
}
"""The checks that a reader of a summary would take for granted. Others apply only to some runs, or to Ridethrough alone."""


def untested_in(verdict: RunVerdict) -> dict[str, str]:
    """Returns for each such check that a run did not make a sentence that says so, and why."""
    missing = [check for check in checks_not_made(verdict) if check["name"] in _TOPICS]
    return {check["name"]: f"Not tested: {_TOPICS[check['name']]} ({check['reason']})." for check in missing}


def made_in(verdict: RunVerdict) -> list[str]:
    """Returns the names of such checks that a run has made, whatever their result. A void run proves none of them."""
    checks = [check for check in verdict["checks"] if check["name"] in _TOPICS and not is_empty(check)]
    return [check["name"] for check in checks if not (verdict["void"] and check["passed"])]


def never_tested(runs: Iterable[Mapping[str, str]], made: Collection[str]) -> list[str]:
    """Returns a sentence for each check that no run has made. `runs`: `untested_in` of each. `made`: `made_in` of all."""
    sentences: dict[str, str] = {}
    for run in runs:
        for name, sentence in run.items():
            sentences.setdefault(name, sentence)
    return [sentences[name] for name in _TOPICS if name in sentences and name not in made]
