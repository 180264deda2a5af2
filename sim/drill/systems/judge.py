"""Checks a finished run of a system by what its clients saw, and writes the verdict. A check that cannot be made is listed."""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

import msgpack

from sim.check.formats import convert
from sim.check.general import READ, Op, Outcome, check_history, describe
from sim.check.history import Operation
from sim.check.run.all_checks import bare_verdict
from sim.check.run.availability import (
    acknowledgements,
    check_outages,
    ends_of_effects,
    rank_availability,
    time_to_first,
    write_outages,
)
from sim.check.verdict import Check, NotMade, RunVerdict, write_verdict
from sim.drill import judge as own
from sim.drill.delays import weigh_stalls
from sim.drill.judge import GENERAL_S, RecordedRun
from sim.drill.systems.load import WRITER, ReadBack
from sim.scenario.scenario import Scenario

RECENT_US: Final = 2_000_000
"""A cut tests durability only if a write was acknowledged at most this long before it."""

_Result = Check | NotMade


def judge(folder: Path, scenario: Scenario, say: Callable[[str], None] = lambda message: None) -> RunVerdict:
    """Check the run in `folder`, write its verdict there and return it. Raises like `sim.drill.judge.judge`."""
    say("reading the history")
    run = own.read_run(folder)
    facts, operations, cuts = run.facts, run.operations, run.cuts
    unique = [o for o in operations if o.client.startswith(WRITER)]
    acked = {msgpack.unpackb(o.command or b"")[1].decode(): o for o in unique if o.outcome == "ok"}
    read = {node: ReadBack(**found) for node, found in facts.get("read_back", {}).items() if found["complete"]}
    lost = set(acked).intersection(*(found.missing for found in read.values())) if read else set()
    acks = acknowledgements(operations)
    outages = write_outages(operations, [cut.at_us for cut in cuts], effects_end_us=ends_of_effects(cuts, facts["faults"]))
    void = own.reasons_for_void(run, scenario)
    results: list[_Result] = []
    if acked:
        say("checking linearizability, key by key")
        results += _check_keys(run, acked, read, lost, sum(o.outcome == "refused" and o.attempts > 0 for o in unique))
        results.append(_check_registers(run, void))
        results += _check_course(run, scenario)
        results += _check_times(run, scenario, check_outages(outages, scenario.require))
        if not read:
            void.append("the acknowledged writes could not be read back")
        if cuts and not any(bisect_right(acks, cut.at_us) > bisect_right(acks, cut.at_us - RECENT_US) for cut in cuts):
            void.append("no write was acknowledged shortly before any cut")
    else:
        errors = Counter(o.error for o in unique if o.error).most_common(1)
        why = "; ".join([*(error for error, _ in errors), *facts["surprises"]]) or "none was sent"
        void.insert(0, f"the system acknowledged no write ({why})")
        results += [_not_made(name, "no write was acknowledged") for name in ("writes_kept", "general_linearizable")]
    results += _out_of_reach(run, scenario)
    checks = [result for result in results if isinstance(result, Check)]
    availability = rank_availability(operations, {node: place["domain"] for node, place in facts["nodes"].items()})
    verdict = bare_verdict(
        facts=own.facts_of(run, scenario),
        checks=checks,
        availability=availability,
        outages=outages,
        cuts=cuts,
        faults=facts["faults"],
        required=scenario.require,
        void_reasons=void,
    )
    served = own.goodput_of(run, scenario)
    own.add_description(verdict, run, scenario, served)
    waits = [None if cut.restored_at_us is None else time_to_first(acks, cut.restored_at_us) for cut in cuts]
    verdict |= {
        "acked_updates": len(acked),
        "acked_updates_lost": len(lost),
        "linearizable": not lost and any(check.name == "general_linearizable" and check.passed for check in checks),
        "protocol": facts["system"]["name"],
        "system": facts["system"],
        "not_made": [result for result in results if not isinstance(result, Check)],
        "recovery_ms": [None if wait is None else round(wait / 1000, 1) for wait in waits],
    }
    weigh_stalls(verdict, folder, facts, operations, scenario, served)
    write_verdict(verdict, folder)
    return verdict


def _not_made(name: str, reason: str) -> NotMade:
    return {"name": name, "reason": reason}


def _check_keys(
    run: RecordedRun, acked: Mapping[str, Operation], read: Mapping[str, ReadBack], lost: set[str], refused: int
) -> Iterator[_Result]:
    """`read`: the nodes that were read completely. `lost`: the keys that none of them has. `refused`: number of such writes."""
    if not read:
        yield _not_made("writes_kept", "no node could be read at the end")
        return
    detail = f"all {len(acked):,} acknowledged writes of unique keys were read back"
    yield Check("writes_kept", not lost, _describe_loss(run, acked, read, lost) if lost else detail, len(acked))
    unread = [node for node in run.facts["nodes"] if node not in read]
    behind = [node for node, found in read.items() if len(found.missing) > len(lost)]
    lacking = [
        f"{node} has later writes, but lacks {len(read[node].missing) - len(lost):,} that another node has"
        for node in behind
        if read[node].current
    ]
    if lacking:
        yield Check("replicas_complete", False, "; ".join(lacking), len(acked) * len(read))
    elif unread or behind:
        yield _not_made("replicas_complete", f"{', '.join(unread + behind)} could not be read, or had not caught up")
    elif len(read) > 1:
        yield Check("replicas_complete", True, f"all {len(read)} nodes answer with the same keys", len(acked) * len(read))
    if refused:
        present = sorted({key for found in read.values() for key in found.refused_found})
        detail = f"{len(present):,} refused writes took effect, such as {present[0]}" if present else ""
        yield Check("refused_stay_out", not present, detail or f"{refused:,} refused writes had no effect", refused)


def _describe_loss(run: RecordedRun, acked: Mapping[str, Operation], read: Mapping[str, ReadBack], lost: set[str]) -> str:
    key = min(lost, key=lambda key: acked[key].invoke)
    at = acked[key].returned or 0
    message = (
        f"{len(lost):,} of {len(acked):,} acknowledged writes are lost. The first is {key}, acknowledged by {acked[key].node}"
    )
    events = [(cut.at_us, f"cut {number}") for number, cut in enumerate(run.cuts, 1)]
    events += [(fault["at_us"], fault["label"]) for fault in run.facts["faults"]]
    if later := [event for event in events if event[0] >= acked[key].invoke]:
        message += f" {max(0, min(later)[0] - at) / 1000:,.0f} ms before {min(later)[1]}"
    if wrong := {key: value for found in read.values() for key, value in found.wrong.items() if key in lost}:
        message += f". {len(wrong):,} have a value that was not written: {min(wrong)} is {wrong[min(wrong)]!r}"
    return message + ("" if run.facts["system"]["durable"] else ". This is a documented trade-off of these settings")


def _check_registers(run: RecordedRun, void: list[str]) -> _Result:
    """Adds to `void` if the check should be made and cannot be."""
    name, promised = "general_linearizable", run.facts["system"]["linearizable"]
    if not promised and not any(fault["kind"] == "partition" for fault in run.facts["faults"]):
        return _not_made(name, "the system does not promise it; a scenario with a partition checks it all the same")
    ops = without_unseen(convert(o for o in run.operations if not o.client.startswith(WRITER)))
    for op in ops:  # the system's keys and values are texts
        op.key, op.value, op.expected = (
            one.decode() if isinstance(one, bytes) else one for one in (op.key, op.value, op.expected)
        )
    verdict = check_history(ops, GENERAL_S)
    if verdict.failure is not None and verdict.failure.failed is not None:
        op = ops[verdict.failure.failed]
        node = next(o.node for o in run.operations if o.client == op.process)
        at_s = (op.invoke - run.facts["begin_us"]) / 1e6
        detail = f"{op.key} is not linearizable: no order explains {describe(op)} on {node} at {at_s:.3f} s"
        return Check(name, False, detail + ("" if promised else ". This is a documented trade-off of these settings"), len(ops))
    if verdict.outcome is Outcome.UNDECIDED:
        reason = f"the search for an order did not end: {next(cell.reason for cell in verdict.cells if cell.reason)}"
    elif not any(op.kind == READ for op in ops):
        reason = "no read of a register was answered"
    else:
        return Check(name, True, f"{len(ops):,} operations on {len(verdict.cells)} registers are linearizable", len(ops))
    void.append(reason)
    return _not_made(name, reason)


def without_unseen(ops: Sequence[Op]) -> list[Op]:
    """Leave out the changes with an unknown outcome whose values nobody saw. Values are unique, so these explain nothing, but
    each could double the work of the search."""
    seen = {op.value if op.kind == READ else op.expected for op in ops}
    return [op for op in ops if op.returned is not None or op.value in seen]


def _check_course(run: RecordedRun, scenario: Scenario) -> Iterator[Check]:
    behind, surprises = run.facts["behind"], run.facts["surprises"]
    yield Check("all_recovered", not behind, "; ".join(behind) or "every node serves again", len(run.facts["nodes"]))
    events = len(run.cuts) + len(run.facts["faults"]) + 1
    yield Check("no_surprise", not surprises, "; ".join(surprises) or "no node process ended unexpectedly", events)
    if scenario.stop.in_time:
        yield own.check_not_stopped(run.facts["stopped"], scenario.stop)


def _check_times(run: RecordedRun, scenario: Scenario, outages: Check) -> Iterator[_Result]:
    limits = run.facts["system"]["time_limits"]
    reason = "Ridethrough's limit is not this system's; state [require] {} in a scenario of your own"
    if run.cuts:
        yield outages if "max_outage_ms" in limits else _not_made("write_outages", reason.format("max_outage_ms"))
    if scenario.faults:
        for check in own.check_progress(run, scenario.require):
            yield check if "max_progress_ms" in limits else _not_made(check.name, reason.format("max_progress_ms"))


def _out_of_reach(run: RecordedRun, scenario: Scenario) -> Iterator[NotMade]:
    system = run.facts["system"]
    if scenario.cuts and system["no_loss"]:
        yield _not_made("loss_of_unsynced_data", f"no unsynced data was dropped: {system['no_loss']}")
    if any(cut.trap for cut in scenario.cuts):
        yield _not_made("cut_between_write_and_fsync", "a cut cannot wait for this moment in another program")
    for name, required in (("answered_in_time", scenario.require.min_in_time), ("fresh_again", scenario.require.max_recovery_s)):
        if required:
            yield _not_made(name, "it is about rank requests")
    yield _not_made("folders_agree", "the logs and the state of another program cannot be read")
