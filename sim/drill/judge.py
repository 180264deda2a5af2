"""Checks a finished run and writes its verdict. Needs no running node, only files, so it can be repeated later."""

import copy
import json
import math
import os
import platform
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from importlib import metadata
from itertools import chain
from pathlib import Path
from typing import Any, Final

from node.admin.known_committees import known_lineage
from node.io.config.abilities import abilities_of
from node.io.config.config import EPOCH
from node.io.config.plugins import ProtocolDescription
from node.io.security import keys
from node.io.server.machines import make_machine
from node.limits import DEFAULT, Limits
from sim.check.audit import bft_promises
from sim.check.audit.bft_leaders import check_leaders
from sim.check.audit.bft_promises import Signatures, check_evidence, check_rejoined, collect_folders
from sim.check.audit.folders import Snapshot, Source, read_folder
from sim.check.audit.live import read_live
from sim.check.audit.sources import source_of
from sim.check.catalogue import WHILE_SLOW
from sim.check.delay import Delay, allowed_misses, delay_of, late_requests
from sim.check.formats import convert
from sim.check.general import Outcome, check_history, describe
from sim.check.history import Operation, read_history
from sim.check.reasons import because
from sim.check.records import REJOIN, TOOK_EFFECT, FaultRecord, RunRecord
from sim.check.run import alarms, nondeterminism
from sim.check.run.all_checks import CheckResults, assemble, check_everything
from sim.check.run.availability import (
    acknowledgements,
    check_outages,
    check_pauses,
    describe_fault,
    ends_of_effects,
    longest_gap,
    rank_availability,
    write_outages,
    write_service,
)
from sim.check.run.damaged_disks import check_damage_repaired
from sim.check.run.goodput import Goodput, as_json, check_goodput, goodput
from sim.check.run.progress import check_progress_after, check_progress_during, watched_heals
from sim.check.run.replicated import NodeState
from sim.check.run.service import Service
from sim.check.run.stalls import Stalls, read_stalls
from sim.check.run.under_attack import check_under_attack
from sim.check.verdict import Check, Cut, NotMade, Quality, Result, RunFacts, RunVerdict, Void, write_verdict
from sim.drill.exposure import Exposure, void_fault
from sim.drill.omissions import omissions
from sim.drill.poison import check_recovery
from sim.drill.quorum import Quorum
from sim.drill.service import check_service, events_of, is_overloaded, service_of
from sim.drill.slow_quorum import check_progress_while_slow
from sim.faults.byzantine.lie_counts import LIES_FILE, read_lies
from sim.faults.catalogue import IN_SCENARIOS
from sim.local.folder.layout import load as load_cluster
from sim.report.run_folder import iterate_metrics, read_facts
from sim.scenario.scenario import Scenario, plugin_of
from sim.workload.stream import Stream
lazy from sim.drill.quality import Replays, measure_quality

ROUNDING_S: Final = 0.01
"""A cut that is planned to last until the end may end this much earlier, because planned times are rounded."""
GENERAL_S: Final = 20.0
"""Time limit in seconds for the general linearizability checker, which searches for a valid order of the operations. A few
thousand operations on a few keys take far less."""


@dataclass(slots=True, frozen=True)
class RecordedRun:
    """The record of a finished run."""

    facts: RunRecord
    """The contents of run.json. docs/reference/run-folder.md describes them."""
    operations: list[Operation]
    """All requests of the clients, with their outcomes."""
    data_folders: dict[str, Path]
    """Node -> its data folder. Leaves out Byzantine nodes, and nodes whose disk the run has damaged or erased, unless
    they rejoin (BFT)."""
    byzantine: dict[str, str]
    """Byzantine node -> how it was to misbehave (a strategy of `sim.faults.byzantine`)."""
    lies: dict[str, dict[str, int]]
    """Byzantine node -> kind of message -> how many it sent that an honest node would not have sent."""

    @property
    def cuts(self) -> list[Cut]:
        """The power cuts that happened."""
        return [Cut(**cut) for cut in self.facts["cuts"]]

    @property
    def final_digests(self) -> dict[str, tuple[int, bytes]]:
        """Honest node -> the index of the last log entry at which it computed a digest (a hash of its state), and that digest."""
        honest = {node: pair for node, pair in self.facts["digests"].items() if node not in self.byzantine}
        return {node: (int(index), bytes.fromhex(str(digest))) for node, (index, digest) in honest.items()}

    @property
    def first_limits(self) -> Limits:
        """The limits of the replicated state at the beginning of the log. Those that a node reports with revision 0 were not set
        by an entry: a BFT cluster takes them from its configuration."""
        for node, limits in self.facts.get("limits", {}).items():
            if node not in self.byzantine and limits["revision"] == 0:
                return Limits.read([limits[name] for name in DEFAULT.named()])
        return DEFAULT


def read_run(folder: Path) -> RecordedRun:
    """Read the folder of a finished run. Raises RunFolderError, OSError, or HistoryError if the history is invalid."""
    facts = read_facts(folder)
    data = {node: folder / place["data"] for node, place in facts["nodes"].items()}
    byzantine = {node: str(place["lies"]) for node, place in facts["nodes"].items() if place.get("lies")}
    whole = [node for node, place in facts["nodes"].items() if place.get("disk") in (None, REJOIN)]
    return RecordedRun(
        facts,
        read_history(folder / "history.jsonl"),
        {node: path for node, path in data.items() if node not in byzantine and node in whole},
        byzantine,
        {node: read_lies(data[node].parent / LIES_FILE) for node in byzantine},
    )


def judge(
    folder: Path,
    scenario: Scenario,
    stream: Stream | None,
    say: Callable[[str], None] = lambda message: None,
    signatures: Signatures | None = None,
    first_snapshot: Snapshot | None = None,
) -> RunVerdict:
    """Check a finished run. Writes the verdict to `folder`, the folder of the run, and returns it.

    `stream`: the data that the ranking model was trained with; None if the nodes ran another state machine. `say` is called
    with a short text before each step. `signatures`: verifies what the nodes of a BFT cluster have signed. If it is None, the
    public keys in the cluster's folder are used. `first_snapshot`: one that a running cluster had before the drill, and may have
    deleted since. Raises OSError, HistoryError or ClusterError if the files of the run are missing or invalid.
    """
    say("reading the history")
    run = read_run(folder)
    if not run.facts.get("attached"):
        return _judge(folder, run, scenario, stream, say, signatures, read_folder)

    def judge_running_cluster(read_journal: Source) -> RunVerdict:
        saved = [] if first_snapshot is None else [first_snapshot]
        # `_judge` changes the facts, and is called again if a node deletes a file meanwhile.
        fresh = replace(run, facts=copy.deepcopy(run.facts))
        return _judge(folder, fresh, scenario, stream, say, signatures, lambda data: chain(saved, read_journal(data)))

    return read_live([*run.data_folders.values(), *_damaged_folders(folder, run.facts).values()], judge_running_cluster)


def _judge(
    folder: Path,
    run: RecordedRun,
    scenario: Scenario,
    stream: Stream | None,
    say: Callable[[str], None],
    signatures: Signatures | None,
    read_journal: Source,
) -> RunVerdict:
    facts, operations = run.facts, run.operations
    members = members_at_end(facts)
    say(f"checking {len(operations):,} operations against the archived logs of {len(run.data_folders)} nodes")
    checked = check_everything(
        operations,
        run.data_folders,
        NodeState(make_machine(facts["machine"]), run.first_limits),
        fresh_limit_us=scenario.cluster.timing.get("fresh_ms", 1000) * 1000,
        digests_at=sorted({index for index, _ in run.final_digests.values()}),
        members=len(members),
        source=source_of(facts["protocol"], read_journal),
    )
    acks = acknowledgements(operations)
    service = service_of(facts, operations, scenario)
    quorum = Quorum(facts, scenario, overloaded=is_overloaded(service, facts, scenario))
    quorum.record_progress()
    scenario = quorum.relaxed(operations, acks)
    for fault in facts["faults"]:
        if IN_SCENARIOS[fault["kind"]].target in ("members", "disk"):
            fault["counts"]["longest_pause_us"] = longest_gap(acks, fault["at_us"], fault["until_us"])
    served = goodput_of(run, scenario)
    more: list[Result] = [*check_record(run, scenario, quorum, iterate_metrics(folder)), *check_service(service, scenario)]
    more += check_progress_while_slow(operations, quorum.slow_times(facts["load_end_us"]), scenario)
    if stream is not None:
        more += check_goodput(served, scenario.require)
    elif run.cuts:
        more += check_goodput(served, replace(scenario.require, min_in_time=0))  # `check_service` has measured that by time
    if abilities_of(facts["protocol"]).has_signed_journal:
        say("checking the votes and timeouts that the nodes signed")
        signatures = signatures or _signatures_of(Path(facts["cluster"]))
        signed = collect_folders(run.data_folders, read_journal)
        harmed = [name for name, node in facts["nodes"].items() if node.get("disk")]
        more += bft_promises.judge(signed, signatures, run.byzantine, damaged=harmed)
        more.append(check_evidence(facts["evidence"], signatures, run.byzantine, later_epochs=signed.members))
        journals = {node: read_journal(data) for node, data in run.data_folders.items() if node not in run.byzantine}
        more.append(check_leaders(journals, signatures.members, signatures.stop))
        if rejoined := [name for name in run.data_folders if facts["nodes"][name].get("disk") == REJOIN]:
            more.append(check_rejoined(signed, rejoined))
    if damaged := _damaged_folders(folder, facts):
        say("checking the journals that were damaged")
        more.append(check_damage_repaired(operations, run.data_folders, damaged, members, read_journal))
    qualities: dict[str, Quality] = {}
    more += reasons_for_void(run, scenario)
    more += _deleted_evidence(facts, checked)
    more += Exposure(facts, operations, scenario).correct_records()
    if facts.get("attached"):
        # The cluster was running before the drill. Its log also contains commands of other clients, which would distort the
        # ranking quality and the values of keys. So neither is checked.
        say("writing the verdict")
    elif stream is not None and checked.audit.first_index > 1:
        why = because("log_begins_later", first=checked.audit.first_index)
        more += [NotMade(name, why) for name in ("hr_at_10", "ndcg_at_10")]
    elif stream is not None:
        say("measuring the ranking quality, with and without power cuts")
        replays = Replays(checked.log, stream.head(facts["interactions_sent"]), scenario.writes.batch, run.first_limits)
        qualities = measure_quality(replays, scenario)
        more += check_recovery(facts["faults"], operations, replays, scenario.require)
    elif facts["machine"] == "kv":
        say("checking linearizability without the log, key by key")
        more.append(check_without_log(operations))
    more += omissions(facts, scenario)
    verdict = _verdict(run, scenario, quorum, checked, more, qualities, read_stalls(folder))
    verdict["full_hr_at_10"], verdict["full_ndcg_at_10"] = (
        asdict(qualities[name]) if name in qualities else None for name in ("full_hr_at_10", "full_ndcg_at_10")
    )
    verdict["alarms"] = alarms.as_json(_alarms(folder, scenario, run))
    add_description(verdict, run, scenario, served, service)
    has_limits = "max_outage_ms" in scenario.stated or not scenario.require.min_writes_per_s
    if statement := quorum.statement(of_cuts_alone=not (has_limits and "rank_requests_may_fail" in scenario.stated)):
        if any(isinstance(result, Check) and result.name == WHILE_SLOW for result in more):
            statement += " While a quorum was only slow, some writes had to be acknowledged, however late."
        verdict["beyond_promise"] = statement
    if quorum.lack:
        verdict["lack_of_quorum"] = quorum.lack
    write_verdict(verdict, folder)
    return verdict


def _damaged_folders(folder: Path, facts: RunRecord) -> dict[str, Path]:
    return {name: folder / node["data"] for name, node in facts["nodes"].items() if node.get("disk") == "damage"}


def _deleted_evidence(facts: RunRecord, checked: CheckResults) -> Iterator[Void]:
    """Yield a reason if the nodes have deleted a part of the log in which a harm could have shown."""
    replay = checked.replay
    trimmed = [name for name, log in checked.audit.nodes.items() if log.deleted_up_to]
    # A cluster that ran before the drill may have deleted only what is older.
    if trimmed and not facts.get("attached"):
        yield Void(because("archive_full", nodes=trimmed))
    elif replay.left_out:
        yield Void(because("log_not_kept", count=replay.left_out, first=replay.first_index))


def members_at_end(facts: RunRecord) -> Sequence[str]:
    """Returns the nodes that were members when the run ended. The logs of the others may end earlier."""
    return [name for name, node in facts["nodes"].items() if node.get("member", True)]


def _verdict(
    run: RecordedRun,
    scenario: Scenario,
    quorum: Quorum,
    checked: CheckResults,
    more: Sequence[Result],
    qualities: Mapping[str, Quality],
    stalls: Stalls | None,
) -> RunVerdict:
    facts, operations, cuts = run.facts, run.operations, run.cuts
    # Leave out what was written before the load began: the catalogue of items, and the first part of the training data.
    writes = [o for o in operations if o.op == "write" and o.invoke >= facts["load_begin_us"]]
    load_end_us = facts["load_end_us"]
    if facts["machine"] != "ranking":
        # With other state machines than the model, the load can end some time after its last write. This time is no outage.
        load_end_us = max((o.returned or o.invoke for o in writes), default=load_end_us)
    deadline_us = int(scenario.writes.deadline_s * 1e6)
    outages = write_outages(writes, [cut.at_us for cut in cuts], load_end_us, ends_of_effects(cuts, facts["faults"]))
    of_cuts = (
        check_outages(outages, scenario.require, _stopping(run, scenario, quorum)) if scenario.require.min_writes_per_s else None
    )
    is_switched_off = of_cuts is None and "min_writes_per_s" in scenario.stated
    return assemble(
        facts=facts_of(run, scenario),
        operations=operations,
        findings=checked.findings,
        replay=checked.replay,
        audit=checked.audit,
        members=members_at_end(facts),
        final_digests=run.final_digests if abilities_of(facts["protocol"]).compares_states else None,
        availability=rank_availability(operations, {n: place["domain"] for n, place in facts["nodes"].items()}),
        outages=outages,
        cuts=cuts,
        hr_at_10=qualities.get("hr_at_10"),
        ndcg_at_10=qualities.get("ndcg_at_10"),
        required=scenario.require,
        more=more,
        reads=check_reads(operations, scenario) if scenario.workload.machine != "ranking" else None,
        faults=facts["faults"],
        stalls=stalls,
        of_outages=None if is_switched_off else with_earlier_pauses(of_cuts, run, scenario),
        queries=_has_queries(scenario),
        failed_updates=[delay_of(o, deadline_us, answered=False) for o in operations if o.op == "write" and o.outcome != "ok"],
        explain_digests=lambda: _explain_digests(run, checked),
    )


def _explain_digests(run: RecordedRun, checked: CheckResults) -> str:
    if checked.audit.forks:
        return ""  # the nodes have applied different commands
    state = NodeState(make_machine(run.facts["machine"]), run.first_limits)
    if not checked.log.prepare_replay(state.restore):
        return ""
    return nondeterminism.explain(checked.log, state, run.facts.get("attributes", {}).values())


def _has_queries(scenario: Scenario) -> bool:
    return bool(scenario.rank.per_s if scenario.workload.machine == "ranking" else scenario.workload.read)


def with_earlier_pauses(of_cuts: Check | None, run: RecordedRun, scenario: Scenario) -> Check | None:
    """Extend the check of outages to the faults before the first cut, if the scenario states its limit."""
    last_write_us = max((o.returned or o.invoke for o in run.operations if o.op == "write"), default=0)
    end_us = run.cuts[0].at_us if run.cuts else last_write_us
    begin_us = min((fault["at_us"] for fault in run.facts["faults"]), default=end_us) if run.cuts else run.facts["load_begin_us"]
    if "max_outage_ms" not in scenario.stated or begin_us >= end_us:
        return of_cuts
    earlier = check_pauses(acknowledgements(run.operations), begin_us, end_us, scenario.require)
    if of_cuts is None or not run.cuts:
        return earlier
    if earlier.passed:
        return of_cuts
    return replace(earlier, detail=f"{earlier.detail}; {of_cuts.detail}", delays=[*earlier.delays, *of_cuts.delays])


def _stopping(run: RecordedRun, scenario: Scenario, quorum: Quorum) -> dict[int, str]:
    plugin = plugin_of(scenario.cluster)
    found = quorum.stopping_cuts(acknowledgements(run.operations), run.facts["load_end_us"])
    return found if plugin is None else found | stopping_cuts(run, plugin)


def facts_of(run: RecordedRun, scenario: Scenario) -> RunFacts:
    """Returns how the run was made."""
    facts = run.facts
    # The releases that did not record their version all called themselves 0.1.0.
    versions = {"ridethrough": facts.get("version", "0.1.0"), **_versions()}
    return RunFacts(
        seed=facts["seed"],
        command=facts["command"],
        scenario=scenario.name,
        duration_s=facts["duration_s"],
        versions=versions,
        machine=_machine(),
        begin_us=facts["begin_us"],
        load_us=(facts["load_begin_us"], facts["load_end_us"]),
    )


def add_description(verdict: RunVerdict, run: RecordedRun, scenario: Scenario, served: Goodput, service: Service) -> None:
    """Add the parts of the verdict that only describe the run."""
    facts = run.facts
    verdict |= {
        "hypothesis": scenario.hypothesis,
        "quality_command": facts["command"],
        "workload": facts["machine"],
        "service": service.as_json(events_of(facts)),
        "goodput": as_json(served),
        "writes": write_service(run.operations, facts["load_begin_us"], facts["load_end_us"]),
        "links": facts["links"],
        "protocol": facts["protocol"],
        "liars": [
            {
                "node": node,
                "strategy": strategy,
                "lies": run.lies[node],
                "evidence": {
                    holder: [piece for piece in held if piece["node"] == node]
                    for holder, held in facts["evidence"].items()
                    if holder not in run.byzantine
                },
            }
            for node, strategy in run.byzantine.items()
        ],
    }


def goodput_of(run: RecordedRun, scenario: Scenario) -> Goodput:
    """Returns how many queries were answered in time."""
    begin_us, load_end_us = run.facts["load_begin_us"], run.facts["load_end_us"]
    # The time to recover counts from the moment when the last power domain was restored.
    # Ignore domains that were to be dark until the end of the load: the load then ends too soon to show a recovery. They are
    # the last ones restored. The time alone does not identify them: on real nodes, other cuts may also end later than planned.
    end_us = begin_us + int(scenario.seconds * 1e6) if scenario.seconds else load_end_us
    until_end = sum(cut.at_s + cut.dark_s > scenario.seconds - ROUNDING_S for cut in scenario.cuts)
    cuts = sorted((cut.restored_at_us, cut.at_us) for cut in run.cuts if cut.restored_at_us)
    dark = [(at, until) for place, (until, at) in enumerate(cuts) if until < end_us or place < len(cuts) - until_end]
    return goodput(run.operations, scenario.answer_timeout_us, begin_us, load_end_us, dark)


def _alarms(folder: Path, scenario: Scenario, run: RecordedRun) -> alarms.Warnings:
    """Compare the nodes' alarms with the cuts and faults of the run. Finds cuts and faults without an alarm, and false alarms."""
    begin_us, end_us = run.facts["load_begin_us"], run.facts["load_end_us"]
    disturbed = [
        (f"cut of {cut['domain']}", cut["at_us"] - cut.get("battery_us", 0), cut.get("restored_at_us", end_us))
        for cut in run.facts["cuts"]
    ]  # fmt: skip
    disturbed += [(fault["label"], fault["at_us"], fault["until_us"]) for fault in run.facts["faults"]]
    disturbed.sort(key=lambda one: one[1])
    with (folder / "metrics.jsonl").open(encoding="utf-8") as rows:
        read = map(json.loads, rows)
        return alarms.warnings(read, run.operations, disturbed, scenario.answer_timeout_us, begin_us, end_us)


def _signatures_of(folder: Path) -> Signatures:
    """Returns a verifier for the signatures of a local BFT cluster. It uses the nodes' public keys from `folder`, the cluster's
    folder. Raises ClusterError."""
    cluster = load_cluster(folder)
    rosters = known_lineage(cluster, cluster.committee(), cluster.public_keys()).rosters
    publics = {member.name: member.key for roster in rosters for member in roster.members}

    def verify(node: str, data: bytes, signature: bytes) -> bool:
        return node in publics and keys.verify(publics[node], data, signature)

    return Signatures(cluster.cluster, EPOCH, verify, rosters[0].names, rosters[0].stop)


def _versions() -> dict[str, str]:
    """Returns the installed versions of Python and of the packages that affect the results."""
    packages = ("trio", "msgpack", "cryptography", "numpy", "numba")
    return {"python": sys.version.split()[0], **{name: metadata.version(name) for name in packages}}


def _machine() -> dict[str, Any]:
    """Describes the machine that runs this check. Usually the run took place on it, too."""
    return {"system": platform.platform(), "processor": platform.processor() or platform.machine(), "cores": os.cpu_count()}


# Checks of what the drill recorded itself: run.json and the history. They do not read the nodes' logs.


def check_record(run: RecordedRun, scenario: Scenario, quorum: Quorum, metrics: Iterable[Mapping[str, Any]] = ()) -> list[Check]:
    """Check that the run went as planned: it ended with every node serving, and writes continued during and after faults.
    `metrics`: the rows of metrics.jsonl."""
    facts, required = run.facts, scenario.require
    unsettled, caught_up, surprises = facts["writes_unsettled"], facts["caught_up"], facts["surprises"]
    end_us, deadline_us = facts["load_end_us"], int(scenario.writes.deadline_s * 1e6)
    checks = [
        Check.of_time(
            "writes_settled",
            [Delay(end_us, end_us + deadline_us, deadline_us, ended=False)] if unsettled else [],
            f"{unsettled} updates are still waiting for their outcome"
            if unsettled
            else "no update is still waiting for its outcome",
            facts["writes_begun"],
        ),
        Check(
            "all_recovered",
            caught_up,
            "every node serves and has caught up" if caught_up else f"not caught up: {facts['behind']}",
            len(facts["digests"] or facts.get("limits", ())),  # nodes that hash no state still report their limits
            delays=[] if caught_up else wait_for_recovery(facts),
        ),
        Check(
            "no_surprise",
            not surprises,
            "; ".join(surprises) or "no node process ended unexpectedly, and no node was quarantined",
            len(facts["cuts"]) + len(facts["faults"]) + 1,
        ),
    ]
    if "oracles" in facts:  # real clusters have none
        checks.append(_check_oracles(**facts["oracles"]))
    if scenario.stop.in_time:
        checks.append(check_not_stopped(run, scenario))
    if scenario.faults:
        checks += check_progress(run, scenario, quorum)
        checks += check_under_attack(run.operations, facts["faults"], required.max_times_slower, metrics)
    return checks


def wait_for_recovery(facts: RunRecord) -> list[Delay]:
    """Return the delays of a run whose nodes had not recovered when it ended."""
    if facts["surprises"]:  # more time would not have helped a node that has ended
        return []
    begin_us, end_us = facts["load_end_us"], facts["begin_us"] + int(facts["duration_s"] * 1e6)
    # A node catches up within a small part of the time that the drill waits. So stalls must have taken nearly all of it.
    return [Delay(begin_us, end_us, (end_us - begin_us) // 10, ended=False)]


def _check_oracles(names: Sequence[str], violation: str) -> Check:
    silent = f"{len(names)} oracles checked every step of every node and found no violation: {', '.join(names)}"
    return Check("oracles_silent", not violation, violation or silent, len(names))


def check_not_stopped(run: RecordedRun, scenario: Scenario) -> Check:
    """Check that [stop] did not end the run."""
    stopped, at_us, wanted = run.facts.get("stopped", ""), run.facts.get("ended_early_us"), scenario.stop
    detail = (
        f"stopped early, and all power restored: {stopped}"
        if stopped
        else f"in every {wanted.seconds:g} s, at least {wanted.in_time:.1%} of requests were answered in time"
    )
    if not stopped or at_us is None:
        return Check("went_to_its_end", not stopped, detail, 1)
    window_us = int(wanted.seconds * 1e6)
    seen = [o for o in run.operations if o.op == "query" and at_us - window_us <= (o.returned or 0) <= at_us]
    delays, tolerated = late_requests(seen, scenario.answer_timeout_us), allowed_misses(len(seen), wanted.in_time)
    if len(delays) <= tolerated:  # the drill was stopped because hardly any request ended
        delays, tolerated = [Delay(at_us - window_us, at_us, window_us, ended=False)], 0
    return Check.of_time("went_to_its_end", delays, detail, 1, tolerated=tolerated)


def check_progress(run: RecordedRun, scenario: Scenario, quorum: Quorum) -> list[Check]:
    """Check that writes went on during and after the faults."""
    end_us = run.facts["load_end_us"]
    windows = quorum.windows()
    dark = [(cut.at_us, cut.restored_at_us or end_us) for cut in run.cuts]
    bound = int(scenario.require.max_progress_ms * 1000)
    during = check_progress_during(run.operations, windows, bound, end_us)
    for fault in run.facts["faults"]:
        if fault.get("stops"):
            during.detail += f"; {describe_fault(fault)} may stop writes, because {fault['stops']}"
    after = check_progress_after(run.operations, windows, bound, end_us, dark)
    watched = [window for window, _ in watched_heals(acknowledgements(run.operations), windows, bound, end_us, dark)]
    if skipped := [window.name for window in windows if window not in watched]:
        after.detail += f"; not checked, because a fault, a cut or the end of the load was in the way: {', '.join(skipped)}"
    return [during, after]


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
        dark = [{*names for begin, end, names in spans if begin <= at < end} for at in moments]
        reasons = [protocol.stopped_without(nodes, names) for names in dark]
        reasons += [fault["stops"] for fault in faults if fault["at_us"] < next_us and cut_us < fault["until_us"]]
        if any(reasons):
            found[number] = next(filter(None, reasons))
    return found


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
    delays = late_requests(unanswered, scenario.answer_timeout_us)
    planned = scenario.workload.read * scenario.workload.any > 0
    check = Check.of_time("reads_answered", delays, detail, len(weak_reads), planned, scenario.require.rank_requests_may_fail)
    if not check.passed:
        check.detail += f"; {unanswered[0].error}"
    return check


def check_without_log(operations: Sequence[Operation], budget_s: float | None = None) -> Check:
    """Check a key-value history with the general checker, which ignores the log positions in the replies. Raises ValueError if
    the operations are not those of the key-value store."""
    ops = convert(operations)
    verdict = check_history(ops, GENERAL_S if budget_s is None else budget_s)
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


def reasons_for_void(run: RecordedRun, scenario: Scenario) -> Iterator[Void]:
    """Yields what was planned and did not happen."""
    facts = run.facts
    if unsteady := facts.get("unsteady"):
        times = {"before the first fault": (facts["load_begin_us"], facts["load_end_us"])}
        yield Void(because("unsteady", measured=unsteady), times)
    yield from faults_without_effect(facts["faults"], len(scenario.faults))
    yield from inactive_byzantine_nodes(run.byzantine, run.lies)


def faults_without_effect(faults: Sequence[FaultRecord], planned: int) -> Iterator[Void]:
    """Yields a reason for each fault that had no effect, and one if fewer faults happened than were planned."""
    for fault in faults:
        if not fault[TOOK_EFFECT]:
            kind = IN_SCENARIOS[fault["kind"]]
            usual = because(kind.why_no_effect or ("node_dark" if kind.hits_nodes else "nothing_delayed"))
            yield void_fault("no_effect", fault, because("quoted", text=fault["no_target"]) if "no_target" in fault else usual)
    if len(faults) < planned:
        yield Void(because("faults_missing", happened=len(faults), planned=planned))


def inactive_byzantine_nodes(byzantine: Mapping[str, str], lies: Mapping[str, Mapping[str, int]]) -> Iterator[Void]:
    """Yields a reason for each Byzantine node that never acted dishonestly. `RecordedRun` explains the arguments."""
    for node, strategy in byzantine.items():
        if not sum(lies[node].values()):
            yield Void(because("never_lied", node=node, strategy=strategy))
