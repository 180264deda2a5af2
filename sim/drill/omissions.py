"""Finds what a drill of our own cluster did not check, although a reader of its scenario might think so."""

from collections.abc import Iterator

from node.io.config.abilities import abilities_of
from sim.check.catalogue import LINEARIZABLE, Needs, needing
from sim.check.reasons import because
from sim.check.records import RunRecord
from sim.check.run.under_attack import BUSY, HOSTILE
from sim.check.verdict import NotMade
from sim.scenario.scenario import Scenario


def omissions(facts: RunRecord, scenario: Scenario) -> Iterator[NotMade]:
    """Yield the checks that the run left out."""
    happened, planned, required = len(facts["cuts"]), len(scenario.cuts), scenario.require
    if happened < planned:
        yield NotMade("all_cuts", because("cuts_missing", happened=happened, planned=planned))
    if happened and not required.min_writes_per_s:
        yield NotMade("write_outages", because("switched_off", key="min_writes_per_s"))

    kinds = {fault["kind"] for fault in facts["faults"]}
    if "upgrade" in kinds and not facts.get("other_version"):
        yield NotMade("mixed_versions", because("one_version"))
    if HOSTILE in kinds and BUSY not in kinds:
        yield from (NotMade(name, because("no_control")) for name in needing(Needs.CONTROL))
    if HOSTILE in kinds and not any(fault.get("memory") for fault in facts["faults"]):
        yield NotMade("memory_under_attack", because("memory_unknown"))

    if facts.get("attached"):
        for name in {"ranking": ("hr_at_10", "ndcg_at_10"), "kv": (LINEARIZABLE,)}.get(facts["machine"], ()):
            yield NotMade(name, because("attached"))
        if facts["machine"] == "ranking" and facts["writes_begun"] and not facts["interactions_sent"]:
            yield NotMade("learning", because("model_kept"))
    if facts["machine"] != "ranking" and required.max_recovery_s and not happened:
        yield NotMade("fresh_again", because("no_return_of_power"))
    if not abilities_of(facts["protocol"]).compares_states:
        yield NotMade("digests_equal", because("no_digests"))
