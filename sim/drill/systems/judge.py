"""Checks a finished run of a system by what its clients saw, and writes the verdict. A check that cannot be made is listed."""

from bisect import bisect_right
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from itertools import pairwise
from pathlib import Path
from typing import Final

from sim.check.catalogue import LINEARIZABLE, UNFLUSHED, UNSYNCED, Needs, kind_of, needing
from sim.check.history import WRITER
from sim.check.reasons import because, in_words
from sim.check.records import TOOK_EFFECT, nodes_of
from sim.check.run.all_checks import bare_verdict
from sim.check.run.availability import (
    acknowledgements,
    check_outages,
    ends_of_effects,
    rank_availability,
    time_to_first,
    write_outages,
)
from sim.check.run.stalls import read_stalls
from sim.check.verdict import Check, NotMade, Result, RunVerdict, Void, write_verdict
from sim.drill import judge as own
from sim.drill.judge import RecordedRun
from sim.drill.quorum import Quorum
from sim.drill.service import check_service, service_of
from sim.drill.systems.blinded import weigh_adapter_errors
from sim.drill.systems.failover_check import check_failovers, served_without
from sim.drill.systems.kept import KeptWrites
from sim.drill.systems.observer import RECOVERY_S
from sim.drill.systems.read_back import Agreement
from sim.drill.systems.reads import check_reads, check_values_alone
from sim.scenario.scenario import Scenario

RECENT_US: Final = 2_000_000
"""A cut tests durability only if a write was acknowledged at most this long before it."""


def judge(folder: Path, scenario: Scenario, say: Callable[[str], None] = lambda message: None) -> RunVerdict:
    """Check the run in `folder`, write its verdict there and return it. Raises like `sim.drill.judge.judge`."""
    say("reading the history")
    run = own.read_run(folder)
    facts, operations, cuts = run.facts, run.operations, run.cuts
    kept = KeptWrites(run)
    acked, lost = kept.acknowledged, kept.lost
    acks = acknowledgements(operations)
    outages = write_outages(operations, [cut.at_us for cut in cuts], effects_end_us=ends_of_effects(cuts, facts["faults"]))
    results: list[Result] = [*own.reasons_for_void(run, scenario)]
    quorum = Quorum(facts, scenario, repairs=False)
    service = service_of(facts, operations, scenario)
    beyond = quorum.statement(of_cuts_alone=False)
    damaged = sorted({*nodes_of(fault) for fault in facts["faults"] if fault["kind"] == "damage" and fault[TOOK_EFFECT]})
    if acked and 2 * len(damaged) >= len(facts["nodes"]):
        why = because("majority_damaged", nodes=damaged)
        beyond = f"Only safety was demanded, because {in_words(why)}: data may be lost, but no wrong value may be returned."
        results += [check_values_alone(run), _check_surprises(run)]
        results += [NotMade(name, why) for name in needing(Needs.INTACT_MAJORITY)]
    elif acked:
        say("checking linearizability, key by key")
        results += kept.checks()
        results += check_reads(run, [*episode.labels for episode in quorum.beyond])
        results += _check_course(run, scenario, kept.agreement)
        results += check_failovers(facts.get("failovers", []))
        results += _check_times(run, scenario, quorum, check_outages(outages, scenario.require) if cuts else None)
        results += check_service(service, scenario)
        results += _check_exposure(run, scenario, acks)
    else:
        errors = Counter(o.error for o in operations if o.error and o.client.startswith(WRITER)).most_common(1)
        seen = "; ".join([*(error for error, _ in errors), *facts["surprises"]]) or "none was sent"
        results.insert(0, Void(because("system_never_wrote", errors=seen)))
        results += [NotMade(name, because("no_write")) for name in ("writes_kept", LINEARIZABLE)]
    results = [*weigh_adapter_errors(results, facts.get("adapter_errors", [])), *_out_of_reach(run, scenario)]
    availability = rank_availability(operations, {node: place["domain"] for node, place in facts["nodes"].items()})
    verdict = bare_verdict(
        facts=own.facts_of(run, scenario),
        results=results,
        availability=availability,
        outages=outages,
        cuts=cuts,
        faults=facts["faults"],
        required=scenario.require,
        stalls=read_stalls(folder),
    )
    served = own.goodput_of(run, scenario)
    own.add_description(verdict, run, scenario, served, service)
    passed = {check["name"]: check["passed"] for check in verdict["checks"]}
    verdict |= {
        "acked_updates": len(acked),
        "acked_updates_lost": len(lost) if "writes_kept" in passed else 0,
        "linearizable": not lost and passed.get("overwrites_kept", True) and passed.get("general_linearizable", False),
        "protocol": facts["system"]["name"],
        "system": facts["system"],
        "recovery_ms": [None if wait is None else round(wait / 1000, 1) for wait in _recoveries_us(run, acks)],
        "adapter_errors": facts.get("adapter_errors", []),
    }
    if away := served_without(facts.get("failovers", [])):
        verdict["served_without"] = away
    if beyond:
        verdict["beyond_promise"] = beyond
    if quorum.lack:
        verdict["lack_of_quorum"] = quorum.lack
    write_verdict(verdict, folder)
    return verdict


def _recoveries_us(run: RecordedRun, acks: Sequence[int]) -> list[int | None]:
    """Return for each cut the time from the return of its power to the next acknowledged write."""
    return [None if cut.restored_at_us is None else time_to_first(acks, cut.restored_at_us) for cut in run.cuts]


def _check_exposure(run: RecordedRun, scenario: Scenario, acks: Sequence[int]) -> Iterator[Result]:
    """List the cuts that had no recent write to lose. The run is void if the cuts or the faults could do no harm."""
    cuts, faults = run.cuts, run.facts["faults"]

    def written(begin_us: int, end_us: int) -> bool:
        return bisect_right(acks, end_us) > bisect_right(acks, begin_us)

    idle = [number for number, cut in enumerate(cuts, 1) if not written(cut.at_us - RECENT_US, cut.at_us)]
    if cuts and len(idle) == len(cuts):
        yield Void(because("idle_before_all_cuts"))
    elif idle:
        yield NotMade("loss_at_every_cut", because("idle_before_cuts", cuts=idle))
    if all(cut.after_recovery for cut in scenario.cuts):
        for number, (earlier, cut) in enumerate(pairwise(cuts), 2):
            restored_us = earlier.restored_at_us or cut.at_us
            if restored_us < cut.at_us and not written(restored_us, cut.at_us):
                yield Void(because("cut_too_early", cut=number, limit_s=run.facts["system"].get("recovery_s") or RECOVERY_S))
                break
    if faults and not any(written(fault["at_us"] - RECENT_US, fault["until_us"]) for fault in faults):
        yield Void(because("idle_during_faults"))


def _check_recovery(run: RecordedRun, agreement: Agreement) -> list[Result]:
    """To need more than the default time is no failure: the system has promised nothing about it."""
    name, count, limit_s = "all_recovered", len(run.facts["nodes"]), run.facts["system"].get("recovery_s")
    late = list(agreement.late)
    if limit_s is not None:
        for number, wait_us in enumerate(_recoveries_us(run, acknowledgements(run.operations)), 1):
            if wait_us is not None and wait_us > limit_s * 1e6:
                late.append(f"writes resumed {wait_us / 1e6:.1f} s after the end of cut {number}")
    if agreement.failures:
        return [Check(name, False, "; ".join([*agreement.failures, *late]), count, delays=own.wait_for_recovery(run.facts))]
    if agreement.adapter_bug:
        return [NotMade(name, because("quoted", text=agreement.adapter_bug))]
    if not late:
        damaged = [node for node, about in run.facts["nodes"].items() if about.get("disk")]
        silent = [node for node in damaged if not run.facts["read_back"][node]["complete"]]
        but = f", but for {', '.join(silent)}, whose files were damaged" if silent else ""
        return [Check(name, True, f"every node serves again{but}", count)]
    if limit_s is not None:
        detail = f"not within `recovery_s`, {limit_s:g} s: {'; '.join(late)}"
        return [Check(name, False, detail, count, delays=own.wait_for_recovery(run.facts))]
    why = because("recovery_unfinished", late="; ".join(late), limit_s=RECOVERY_S)
    return [Void(why), NotMade(name, why)]


def _check_surprises(run: RecordedRun) -> Check:
    surprises, events = run.facts["surprises"], len(run.cuts) + len(run.facts["faults"]) + 1
    return Check("no_surprise", not surprises, "; ".join(surprises) or "no node process ended unexpectedly", events)


def _check_course(run: RecordedRun, scenario: Scenario, agreement: Agreement) -> Iterator[Result]:
    yield from _check_recovery(run, agreement)
    yield _check_surprises(run)
    if scenario.stop.in_time:
        yield own.check_not_stopped(run, scenario)


def _check_times(run: RecordedRun, scenario: Scenario, quorum: Quorum, of_cuts: Check | None) -> Iterator[Result]:
    outages = own.with_earlier_pauses(of_cuts, run, scenario)
    checks = [] if outages is None else [outages]
    if scenario.faults:
        checks += own.check_progress(run, scenario, quorum)
    for check in checks:
        (key,) = kind_of(check.name).keys
        yield check if key in run.facts["system"]["time_limits"] else NotMade(check.name, because("no_limit", key=key))


def _out_of_reach(run: RecordedRun, scenario: Scenario) -> Iterator[NotMade]:
    system = run.facts["system"]
    if scenario.cuts and system["no_loss"]:
        yield NotMade(UNSYNCED, because("only_killed", why=system["no_loss"]))
    elif any(not cut.network for cut in scenario.cuts):
        yield NotMade(UNFLUSHED, because("unflushed_kept"))
    if any(cut.trap for cut in scenario.cuts):
        yield NotMade("cut_between_write_and_fsync", because("no_trap"))
    if scenario.require.max_recovery_s:
        yield NotMade("fresh_again", because("freshness_unknown"))
    yield NotMade("folders_agree", because("foreign_files"))
