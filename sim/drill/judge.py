"""Checks a finished run and writes its verdict: the result of every check. Needs no running node, only files, so it can be
repeated later."""

from __future__ import annotations

import json
import os
import platform
import sys
from collections.abc import Callable, Mapping, Sequence
from importlib import metadata
from pathlib import Path
from typing import Any, Final

from node.io.config.config import EPOCH
from node.io.security import keys
from node.io.server.recovery import make_machine
from sim.check.audit.bft_promises import check_evidence, check_signed_messages
from sim.check.audit.signatures import Signatures
from sim.check.audit.sources import source_of
from sim.check.run import alarms
from sim.check.run.all_checks import Checked, check_everything
from sim.check.run.availability import rank_availability, write_outages, write_service
from sim.check.run.goodput import Goodput, as_json, check_goodput, goodput
from sim.check.run.healing import acknowledgements, longest_gap
from sim.check.run.replicated import NodeState
from sim.check.verdict import Check, Quality, RunFacts, assemble, write_verdict
from sim.drill.ranking_quality import measure_quality
from sim.drill.recorded_run import RecordedRun, read_run
from sim.drill.run_checks import check_reads, check_record, check_without_log, reasons_for_void, stopping_cuts
from sim.local.folder.layout import load as load_cluster
from sim.scenario.scenario import MEMBERS, ON_DISKS, Scenario, plugin_of
from sim.workload.stream import Stream

ROUNDING_S: Final = 0.01
"""A cut that is planned to last until the end may end this much earlier, because planned times are rounded."""


def judge(
    folder: Path,
    scenario: Scenario,
    stream: Stream | None,
    say: Callable[[str], None] = lambda words: None,
    signatures: Signatures | None = None,
) -> dict[str, Any]:
    """Check a finished run. Writes the verdict to `folder`, the folder of the run, and returns it.

    `stream`: the data that the ranking model was trained with; None if the nodes ran another state machine. `say` is called
    with a short text before each step. `signatures`: verifies what the nodes of a BFT cluster have signed. If it is None, the
    public keys in the cluster's folder are used. Raises OSError, HistoryError or ClusterError if the files of the run are missing
    or invalid.
    """
    say("reading the history")
    run = read_run(folder)
    facts, operations = run.facts, run.operations
    bft = facts["protocol"] == "bft"
    members = members_at_end(facts)
    say(f"checking {len(operations):,} operations against the archived logs of {len(run.data_folders)} nodes")
    checked = check_everything(
        operations,
        run.data_folders,
        NodeState(make_machine(facts["machine"])),
        fresh_limit_us=scenario.cluster.timing.get("fresh_ms", 1000) * 1000,
        digests_at=sorted({index for index, _ in run.final_digests.values()}),
        members=len(members),
        source=source_of(facts["protocol"]),
    )
    acks = acknowledgements(operations)
    for fault in facts["faults"]:
        if fault["kind"] in (MEMBERS, *ON_DISKS):
            fault["counts"]["longest_pause_us"] = longest_gap(acks, fault["at_us"], fault["until_us"])
    served = _goodput(run, scenario)
    more = check_record(run, scenario)
    if stream is not None:
        more += check_goodput(served, scenario.require)
    if bft:
        say("checking the votes and timeouts that the nodes signed")
        signatures = signatures or _signatures_of(Path(facts["cluster"]))
        more += check_signed_messages(run.data_folders, signatures, run.byzantine)
        more.append(check_evidence(facts["evidence"], signatures, run.byzantine))
    qualities: tuple[Quality | None, Quality | None] = (None, None)
    if facts.get("attached"):
        # The cluster was running before the drill. Its log also contains commands of other clients, which would distort the
        # ranking quality and the values of keys. So neither is checked.
        say("writing the verdict")
    elif stream is not None:
        say("measuring the ranking quality, with and without power cuts")
        qualities = measure_quality(checked.log, stream, scenario, facts["interactions_sent"])
    elif facts["machine"] == "kv":
        say("checking linearizability without the log, key by key")
        more.append(check_without_log(operations))
    verdict = _verdict(run, scenario, checked, more, qualities)
    verdict["alarms"] = alarms.as_json(_alarms(folder, scenario, run))
    verdict |= _description(run, scenario, served)
    write_verdict(verdict, folder)
    return verdict


def members_at_end(facts: Mapping[str, Any]) -> Sequence[str]:
    """Returns the nodes that were members when the run ended. The logs of the others may end earlier."""
    return [name for name, node in facts["nodes"].items() if node.get("member", True)]


def _verdict(
    run: RecordedRun,
    scenario: Scenario,
    checked: Checked,
    more: Sequence[Check],
    qualities: tuple[Quality | None, Quality | None],
) -> dict[str, Any]:
    facts, operations, cuts = run.facts, run.operations, run.cuts
    # Leave out what was written before the load began: the catalogue of items, and the first part of the training data.
    writes = [o for o in operations if o.op == "write" and o.invoke >= facts["load_begin_us"]]
    load_end_us = facts["load_end_us"]
    if facts["machine"] != "ranking":
        # With other state machines than the model, the load can end some time after its last write. This time is no outage.
        load_end_us = max((o.returned or o.invoke for o in writes), default=load_end_us)
    plugin = plugin_of(scenario.cluster)
    return assemble(
        facts=RunFacts(
            seed=facts["seed"],
            command=facts["command"],
            scenario=scenario.name,
            duration_s=facts["duration_s"],
            versions=_versions(),
            machine=_machine(),
            begin_us=facts["begin_us"],
        ),
        operations=operations,
        findings=checked.findings,
        replay=checked.replay,
        audit=checked.audit,
        members=members_at_end(facts),
        final_digests=run.final_digests,
        availability=rank_availability(operations, {n: place["domain"] for n, place in facts["nodes"].items()}),
        outages=write_outages(writes, [cut.at_us for cut in cuts], load_end_us),
        cuts=cuts,
        hr_at_10=qualities[0],
        ndcg_at_10=qualities[1],
        required=scenario.require,
        more=more,
        reads=check_reads(operations, scenario) if scenario.workload.machine != "ranking" else None,
        faults=facts["faults"],
        void_reasons=reasons_for_void(run, scenario),
        stopping=stopping_cuts(run, plugin) if plugin is not None else None,
    )


def _description(run: RecordedRun, scenario: Scenario, served: Goodput) -> dict[str, Any]:
    """Returns the parts of the verdict that only describe the run."""
    facts = run.facts
    return {
        "hypothesis": scenario.hypothesis,
        "quality_command": facts["command"],
        "workload": facts["machine"],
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


def _goodput(run: RecordedRun, scenario: Scenario) -> Goodput:
    begin_us, load_end_us = run.facts["load_begin_us"], run.facts["load_end_us"]
    # The time to recover counts from the moment when the last power domain (nodes with a common power supply) was restored.
    # Ignore domains that were to be dark until the end of the load: the load then ends too soon to show a recovery. They are
    # the last ones restored. The time alone does not identify them: on real nodes, other cuts may also end later than planned.
    end_us = begin_us + int(scenario.seconds * 1e6) if scenario.seconds else load_end_us
    until_end = sum(cut.at_s + cut.dark_s > scenario.seconds - ROUNDING_S for cut in scenario.cuts)
    cuts = sorted((cut.restored_at_us, cut.at_us) for cut in run.cuts if cut.restored_at_us)
    dark = [(at, until) for place, (until, at) in enumerate(cuts) if until < end_us or place < len(cuts) - until_end]
    return goodput(run.operations, scenario.patience_us, begin_us, load_end_us, dark)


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
        return alarms.warnings(read, run.operations, disturbed, scenario.patience_us, begin_us, end_us)


def _signatures_of(folder: Path) -> Signatures:
    """Returns a verifier for the signatures of a local BFT cluster. It uses the nodes' public keys from `folder`, the cluster's
    folder. Raises ClusterError."""
    cluster = load_cluster(folder)
    publics = cluster.public_keys()

    def verify(node: str, data: bytes, signature: bytes) -> bool:
        return node in publics and keys.verify(publics[node], data, signature)

    return Signatures(cluster.cluster, EPOCH, verify)


def _versions() -> dict[str, str]:
    """Returns the installed versions of Python and of the packages that affect the results."""
    packages = ("trio", "msgpack", "cryptography", "numpy", "numba")
    return {"python": sys.version.split()[0], **{name: metadata.version(name) for name in packages}}


def _machine() -> dict[str, Any]:
    """Describes the machine that runs this check. Usually the run took place on it, too."""
    return {"system": platform.platform(), "processor": platform.processor() or platform.machine(), "cores": os.cpu_count()}
