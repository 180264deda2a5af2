"""Checks of what a drill (a run with planned power cuts and faults) recorded itself: run.json (facts about the run) and the
history (the clients' operations). They do not read the nodes' logs."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Any, Final

from node.io.config.plugins import ProtocolDescription
from sim.check.formats import convert
from sim.check.general import Outcome, check_history, describe
from sim.check.history import Operation
from sim.check.run.healing import Window, check_progress_after, check_progress_during
from sim.check.run.under_attack import check_under_attack
from sim.check.verdict import Check, Requirements
from sim.drill.recorded_run import RecordedRun
from sim.scenario.scenario import MEMBERS, ON_NODES, Scenario, Served

GENERAL_S: Final = 20.0
"""Time limit in seconds for the general linearizability checker, which searches for a valid order of the operations. A few
thousand operations on a few keys take far less."""


def check_record(run: RecordedRun, scenario: Scenario) -> list[Check]:
    """Check that the run went as planned: it ended with every node serving, and writes continued during and after faults."""
    facts, required = run.facts, scenario.require
    unsettled, caught_up, surprises = facts["writes_unsettled"], facts["caught_up"], facts["surprises"]
    checks = [
        Check(
            "writes_settled",
            unsettled == 0,
            f"{unsettled} updates are still waiting for their outcome"
            if unsettled
            else "no update is still waiting for its outcome",
            facts["writes_begun"],
        ),
        Check(
            "all_recovered",
            caught_up,
            "every node serves and has caught up" if caught_up else f"not caught up: {facts['behind']}",
            len(facts["digests"]),
        ),
        Check(
            "no_surprise",
            not surprises,
            "; ".join(surprises) or "no node process ended unexpectedly, and no node was quarantined",
            len(facts["cuts"]) + len(facts["faults"]) + 1,
        ),
    ]
    if "oracles" in facts:  # checks that watch every step of a simulated cluster; real ones have none
        checks.append(_check_oracles(**facts["oracles"]))
    if scenario.stop.in_time:
        checks.append(_check_not_stopped(facts["stopped"], scenario.stop))
    if scenario.faults:
        checks += _check_progress(run, required)
        checks += check_under_attack(run.operations, facts["faults"], required.max_times_slower)
    return checks


def _check_oracles(names: Sequence[str], violation: str) -> Check:
    silent = f"{len(names)} oracles checked every step of every node and found no violation: {', '.join(names)}"
    return Check("oracles_silent", not violation, violation or silent, len(names))


def _check_not_stopped(stopped: str, wanted: Served) -> Check:
    detail = (
        f"stopped early, and all power restored: {stopped}"
        if stopped
        else f"in every {wanted.seconds:g} s, at least {wanted.in_time:.1%} of requests were answered in time"
    )
    return Check("went_to_its_end", not stopped, detail, 1)


def _check_progress(run: RecordedRun, required: Requirements) -> list[Check]:
    end_us = run.facts["load_end_us"]
    windows = [Window(_described(fault), fault["at_us"], fault["until_us"], fault["progress"]) for fault in run.facts["faults"]]
    dark = [(cut.at_us, cut.restored_at_us or end_us) for cut in run.cuts]
    bound = int(required.max_progress_ms * 1000)
    during = check_progress_during(run.operations, windows, bound, dark)
    for fault in run.facts["faults"]:
        if fault.get("stops"):
            during.detail += f"; {_described(fault)} may stop writes, because {fault['stops']}"
    return [during, check_progress_after(run.operations, windows, bound, end_us, dark)]


def stopping_cuts(run: RecordedRun, protocol: ProtocolDescription) -> dict[int, str]:
    """Returns the power cuts after which a plugin protocol could not make progress for a while: number of the cut, from 1 on ->
    why. The reason may also be a fault that was active between this cut and the next one."""
    nodes = list(run.facts["nodes"])
    spans = [(cut.at_us, cut.restored_at_us or math.inf, cut.nodes) for cut in run.cuts]
    faults = [fault for fault in run.facts["faults"] if fault.get("stops")]
    found = {}
    for number, (cut_us, restored_us, _) in enumerate(spans, 1):
        next_us = spans[number][0] if number < len(spans) else math.inf
        # Nodes may also lack power because of other cuts. Their number can grow only when a cut begins.
        moments = [begin for begin, _, _ in spans if cut_us <= begin < restored_us]
        dark = [{node for begin, end, names in spans if begin <= at < end for node in names} for at in moments]
        reasons = [protocol.stopped_without(nodes, names) for names in dark]
        reasons += [fault["stops"] for fault in faults if fault["at_us"] < next_us and cut_us < fault["until_us"]]
        if any(reasons):
            found[number] = next(filter(None, reasons))
    return found


def _described(fault: Mapping[str, Any]) -> str:
    return f"{fault['label']} ({fault['kind']} {fault['what']})"


def check_reads(operations: Sequence[Operation], scenario: Scenario) -> Check:
    """Check that reads with consistency `any`, which any node may answer alone, are answered. Other reads may have to wait for
    the end of a fault. The run is void without such reads, unless the scenario has none."""
    reads = [o for o in operations if o.op == "query"]
    weak_reads = [o for o in reads if o.consistency == "any"]
    unanswered = [o for o in weak_reads if o.outcome != "ok"]
    answered = sum(o.outcome == "ok" for o in reads)
    detail = (
        f"{len(weak_reads) - len(unanswered):,} of {len(weak_reads):,} reads with consistency `any` were answered; of all reads, "
        f"{answered:,} of {len(reads):,}"
    )
    passed = len(unanswered) <= scenario.require.rank_requests_may_fail
    planned = scenario.workload.read * scenario.workload.any > 0
    return Check("reads_answered", passed, detail if passed else f"{detail}; {unanswered[0].error}", len(weak_reads), planned)


def check_without_log(operations: Sequence[Operation]) -> Check:
    """Check a key-value history with the general checker, which ignores the log positions in the replies. Raises ValueError if
    the operations are not those of the key-value store."""
    ops = convert(operations)
    verdict = check_history(ops, GENERAL_S)
    decided = [cell for cell in verdict.cells if cell.outcome is not Outcome.UNDECIDED]
    counted = sum(cell.operations for cell in decided)
    detail = f"{counted:,} operations on {len(decided)} keys are linearizable, checked without the log"
    for cell in verdict.cells:
        if cell.outcome is Outcome.UNDECIDED:
            detail += f"; undecided on key {_key(cell.key)} ({cell.operations:,} operations): {cell.reason}"
    failed = verdict.failure
    if failed is not None and failed.failed is not None:
        operation = ops[failed.failed]
        detail = f"key {_key(failed.key)} is not linearizable: no order explains {describe(operation)} of {operation.process}"
    return Check("general_linearizable", failed is None, detail, counted)


def _key(key: object) -> str:
    return key.decode("utf-8", "replace") if isinstance(key, bytes) else str(key)


def reasons_for_void(run: RecordedRun, scenario: Scenario) -> list[str]:
    """Returns why the run proves nothing; an empty list if it proves something."""
    unsteady = run.facts["unsteady"]
    return [
        *([f"the load was not served well enough before the first fault: {unsteady}"] if unsteady else []),
        *faults_without_effect(run.facts["faults"], len(scenario.faults)),
        *inactive_byzantine_nodes(run.byzantine, run.lies),
    ]


def faults_without_effect(faults: Sequence[Mapping[str, Any]], planned: int) -> list[str]:
    """Returns a text for each fault that had no effect, and one if fewer faults happened than were planned."""
    effects = {"partition": "no byte or packet was dropped", MEMBERS: "the change was not finished in time"}
    effects |= dict.fromkeys(ON_NODES, "its node had no power")
    found = [
        f"{_described(fault)} had no effect: {effects.get(fault['kind'], 'no byte or packet was delayed')}"
        for fault in faults
        if not fault["bit"]
    ]
    if len(faults) < planned:
        found.append(f"{len(faults)} faults happened, the scenario has {planned}")
    return found


def inactive_byzantine_nodes(byzantine: Mapping[str, str], lies: Mapping[str, Mapping[str, int]]) -> list[str]:
    """Returns a text for each Byzantine node that never acted dishonestly. `byzantine`: node -> how it was to misbehave. `lies`:
    node -> kind of message -> how many it sent that an honest node would not have sent."""
    return [
        f"the Byzantine node {node} ({strategy}) never sent a message that an honest node would not have sent"
        for node, strategy in byzantine.items()
        if not sum(lies[node].values())
    ]
