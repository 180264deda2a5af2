"""Says what a drill of our own cluster did not check, although a reader of its scenario might think so."""

from __future__ import annotations

from collections.abc import Iterator

from node.io.config.abilities import abilities_of
from sim.check.records import RunRecord
from sim.check.run.under_attack import BUSY, HOSTILE
from sim.check.verdict import NotMade, RunVerdict, empty_checks
from sim.scenario.scenario import Scenario


def omissions(verdict: RunVerdict, facts: RunRecord, scenario: Scenario) -> list[NotMade]:
    """Return the checks that had nothing to check, and those that the run left out."""
    left_out = [*_of_cuts(facts, scenario), *_of_faults(verdict, facts), *_of_load(facts, scenario), *_of_protocol(facts)]
    return [*empty_checks(verdict), *(NotMade(name=name, reason=reason) for name, reason in left_out)]


def _of_protocol(facts: RunRecord) -> Iterator[tuple[str, str]]:
    if not abilities_of(facts["protocol"]).compares_states:
        yield "digests_equal", "the nodes of this protocol do not hash their states, so only their logs were compared"


def _of_cuts(facts: RunRecord, scenario: Scenario) -> Iterator[tuple[str, str]]:
    happened, planned = len(facts["cuts"]), len(scenario.cuts)
    if happened < planned:
        yield "all_cuts", f"the load ended after {happened} of the scenario's {planned} cuts"
    if happened and not scenario.require.min_writes_per_s:
        yield "write_outages", "[require] min_writes_per_s is 0"


def _of_faults(verdict: RunVerdict, facts: RunRecord) -> Iterator[tuple[str, str]]:
    kinds = {fault["kind"] for fault in facts["faults"]}
    if "upgrade" in kinds and not facts.get("other_version"):
        yield "mixed_versions", "the nodes were only restarted; for an upgrade, give --before with a checkout of another version"
    if HOSTILE in kinds and BUSY not in kinds:
        for name in ("latency_under_attack", "leader_under_attack"):
            yield name, "there was no fault of kind busy to compare the attack with"
    if HOSTILE in kinds and not any(check["name"] == "memory_under_attack" for check in verdict["checks"]):
        yield "memory_under_attack", "the memory of the nodes could not be measured"


def _of_load(facts: RunRecord, scenario: Scenario) -> Iterator[tuple[str, str]]:
    machine, required = facts["machine"], scenario.require
    if facts.get("attached"):
        for name in {"ranking": ("hr_at_10", "ndcg_at_10"), "kv": ("general_linearizable",)}.get(machine, ()):
            yield name, "the cluster ran before the drill, so its log has commands of other clients"
    if machine != "ranking":
        for name, limit in (("answered_in_time", required.min_in_time), ("fresh_again", required.max_recovery_s)):
            if limit:
                yield name, "it is about rank requests"
