"""The verdict of a run: the results of its checks, the faults that happened, and how to reproduce the run.

Exit codes:
- `PASSED` (0): every check passed.
- `FAILED` (1): at least one check failed.
- `BAD_INPUT` (2): the input could not be checked.
- `VOID` (4): no check failed, but something that the run needs did not happen, so it proves nothing.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Annotated, Any, Final

from node.io.schema import Number, Share, Whole
from sim.check.audit.audit import AuditReport, NodeLog
from sim.check.history import Operation
from sim.check.run.acknowledged_writes import Replay
from sim.check.run.availability import Availability, Outage
from sim.check.run.linear import Finding

PASSED: Final = 0
FAILED: Final = 1
BAD_INPUT: Final = 2
VOID: Final = 4


@dataclass(slots=True)
class Check:
    """One check of a verdict."""

    name: str
    passed: bool
    detail: str
    counted: int
    """Number of things that were checked."""
    needs_count: bool = True
    """If true, the run is void if `counted` is 0. False for a check of things that need not occur in every run, such as refused
    writes."""


@dataclass(slots=True)
class Cut:
    """A power cut that happened."""

    domain: str
    """The domain (nodes with a common power supply) that was cut; `all`: every domain at once."""
    at_us: int
    leader_domain: bool
    """True if the leader's process was in the domain that lost power."""
    between_write_and_fsync: bool
    """True if the cut is known to have hit a node between a write to its journal and the fsync. On real nodes, this is known only
    if the drill made the node wait there (`sim.scenario.scenario.PowerCut.trap`)."""
    unsynced_bytes_dropped: int
    torn: int = 0
    """Number of files that kept only part of their unsynced bytes."""
    restored_at_us: int | None = None
    """When the power came back; None if it did not."""
    nodes: list[str] = field(default_factory=list)
    """The nodes of the domain. If only its network lost power, they kept running."""
    battery_us: int = 0
    """How long these nodes had run on battery before the cut."""


@dataclass(slots=True)
class Quality:
    """One measure of how well the model ranks (HR@10 or NDCG@10, from 0 to 1), after the same training with and without power
    cuts."""

    with_cuts: float
    without_cuts: float
    reference: float | None = None
    """The published value; None if it does not apply to this training data."""


@dataclass(slots=True)
class Requirements:
    """What a scenario (the description of an experiment) requires of a run. The run is void if one of the first requirements,
    `min_cuts` to `min_writes_per_s`, is not met. It fails if one of the others is not met."""

    min_cuts: Annotated[int, Whole(0, 10_000)] = 3
    leader_cut: bool = True
    """At least one cut must hit the leader's domain."""
    cut_between_write_and_fsync: bool = True
    unsynced_bytes: bool = True
    """At least one cut must drop unsynced bytes."""
    min_writes_per_s: Annotated[float, Number(0, 10_000)] = 200.0
    """Minimum number of writes that clients send per second around each cut. 0: write outages are not checked."""
    max_outage_ms: Annotated[float, Number(0, 86_400_000)] = 1000.0
    max_progress_ms: Annotated[float, Number(0, 86_400_000)] = 3000.0
    """Longest allowed time without an acknowledged write, after a fault ended and during a fault that leaves a quorum."""
    max_times_slower: Annotated[float, Number(1, 1000)] = 3.0
    """Largest allowed latency (99th percentile) during an attack by a hostile client, as a multiple of the latency while a
    harmless program uses as much processor time."""
    min_in_time: Share = 0.0
    """Minimum share of rank requests answered before their deadline, by the model or by a fallback. 0: not checked."""
    max_recovery_s: Annotated[float, Number(0, 3600)] = 0.0
    """Longest allowed time from the last return of power until nearly all answers come from fresh models. 0: not checked."""
    rank_requests_may_fail: Annotated[int, Whole(0, 100_000_000)] = 0
    """How many rank requests may get no answer by the model in time. With a key-value load: how many reads with consistency `any`
    may fail."""
    max_quality_change: Share = 0.005
    """Largest allowed difference between the ranking quality with and without power cuts (see `Quality`)."""
    max_quality_below_reference: Share = 0.01
    """How far the ranking quality may be below the published value."""


@dataclass(slots=True)
class RunFacts:
    """How the run was made. These facts do not come from checks."""

    seed: int
    command: str
    """The command line that reproduces this run."""
    scenario: str
    duration_s: float
    versions: dict[str, str]
    machine: dict[str, Any]
    begin_us: int = 0
    """Start of the report's time axis, on the clock of the history."""


_EXPLAINED: Final = {
    "writes_in_log": "acknowledged writes are in the log, unchanged, at the positions that their replies named",
    "results_match": "results told to clients equal those of the replayed log",
    "exactly_once": "commands took effect exactly once",
    "refused_stay_out": "refused writes had no effect",
    "answers_match": "answers to queries equal, byte for byte, those of the log replayed to the same index",
    "chain_values_match": "hash chain values told to clients match the log",
    "real_time_order": "operations are in the log in an order that agrees with real time",
    "places_unique": "acknowledged writes each have their own position in the log",
    "chains_agree": "hash chain values are the same in all replies for the same entry: no fork",
    "bounded_within_age": "bounded answers are no older than the requests allowed",
    "ages_true": "answers include every write that is older than the age that they claim",
    "tiers_true": "answers are labelled fresh or stale according to their age",
    "sessions_true": "operations are in sessions of their own clients, opened earlier in the log",
}
"""Name of a passed check -> what it found. The number of checked things is put before the text."""

_MAY_BE_EMPTY: Final = ("refused_stay_out", "bounded_within_age")
"""Checks whose subject need not occur in every run."""


def check_of(finding: Finding) -> Check:
    """Convert a finding about the history into a check of the verdict."""
    explained = _EXPLAINED.get(finding.name, finding.name.replace("_", " "))
    detail = f"{finding.counted:,} {explained}" if finding.passed else "; ".join(finding.examples)
    if finding.problems > len(finding.examples):
        detail += f"; and {finding.problems - len(finding.examples):,} more"
    return Check(finding.name, finding.passed, detail, finding.counted, finding.name not in _MAY_BE_EMPTY)


def check_audit(report: AuditReport) -> Check:
    """Convert the audit of the nodes' data folders into a check of the verdict."""
    problems = [
        f"fork at entry {fork.index}: {fork.nodes[0]} has {fork.chains[0][:16]}... ({fork.entries[0]}), {fork.nodes[1]} "
        f"has {fork.chains[1][:16]}... ({fork.entries[1]})"
        for fork in report.forks
    ]
    for name, log in report.nodes.items():
        problems += [f"{name}: {error}" for error in log.errors]
        problems += [f"{name}: {d.segment} is corrupt: {d.detail}" for d in log.damage if d.kind == "corrupt"]
    problems += [f"entries {first}..{last} are missing from every node's log" for first, last in report.missing]
    torn = sum(damage.kind == "torn" for log in report.nodes.values() for damage in log.damage)
    detail = (
        f"the logs of {len(report.nodes)} nodes agree up to entry {report.agreed_index:,} ({report.compared:,} hash chain values "
        f"compared; {torn} torn tails of unacknowledged data)"
    )
    return Check("folders_agree", report.passed or not problems, "; ".join(problems) or detail, report.compared)


def check_replicas_complete(operations: Sequence[Operation], logs: Mapping[str, NodeLog]) -> Check:
    """Check that every acknowledged write is in every replica's own log. `logs`: node -> its log."""
    indexes = [o.index for o in operations if o.op == "write" and o.outcome == "ok" and o.index is not None]
    lacking = []
    for name, log in logs.items():
        lost = sum(index > log.agreed_index for index in indexes)
        if lost:
            lacking.append(
                f"{name} lacks {lost:,} acknowledged writes: its log agrees with the others only up to entry {log.agreed_index:,}"
            )
    detail = f"{len(indexes):,} acknowledged writes are on each of {len(logs)} replicas"
    return Check("replicas_complete", not lacking, "; ".join(lacking) or detail, len(indexes) * len(logs))


def check_digests(final: Mapping[str, tuple[int, bytes]], replayed: Mapping[int, bytes]) -> Check:
    """Check that the digests (hashes of the state) reported by the nodes equal those of the replayed log.

    `final`: node -> (index, digest), as reported at the end of the run. `replayed`: index -> digest.
    """
    problems = []
    counted = 0
    for name, (index, digest) in sorted(final.items()):
        expected = replayed.get(index)
        if expected is None:
            problems.append(f"{name} reports a state at entry {index:,}, but the log ends before it")
            continue
        counted += 1
        if digest != expected:
            problems.append(
                f"{name} has digest {digest.hex()[:16]}... at entry {index:,}, the replayed log has {expected.hex()[:16]}..."
            )
    detail = f"{counted} replicas have the same state digest as the replayed log"
    return Check("digests_equal", not problems, "; ".join(problems) or detail, counted)


def check_outages(outages: Sequence[Outage], required: Requirements, stopping: Mapping[int, str] | None = None) -> Check:
    """Check that no power cut stopped writes for longer than allowed. `stopping`: number of a cut, from 1 on -> why the protocol
    cannot acknowledge writes during this cut. Such a cut may stop writes for longer, but not until the load ends."""
    stopping = stopping or {}
    problems = [
        f"cut {number}: no write was acknowledged for {outage.gap_ms:.0f} ms{'' if outage.ended else ' or more'}"
        for number, outage in enumerate(outages, 1)
        if (outage.gap_ms >= required.max_outage_ms and number not in stopping) or not outage.ended
    ]
    worst = max((outage.gap_ms for number, outage in enumerate(outages, 1) if number not in stopping), default=0.0)
    detail = f"{len(outages)} cuts; longest write outage {worst:.0f} ms, allowed below {required.max_outage_ms:.0f} ms"
    for number, reason in stopping.items():
        detail += f"; cut {number} may stop writes, because {reason}: {outages[number - 1].gap_ms:.0f} ms"
    loaded = sum(outage.offered_per_s >= required.min_writes_per_s for outage in outages)
    return Check("write_outages", not problems, "; ".join(problems) or detail, loaded)


def check_ranking(availability: Availability, required: Requirements) -> Check:
    """Check that no more rank requests failed than allowed."""
    passed = availability.failed <= required.rank_requests_may_fail
    tiers = ", ".join(f"{count:,} {tier}" for tier, count in availability.by_tier.items())
    detail = f"{availability.failed:,} of {availability.requests:,} rank requests failed (answers: {tiers})"
    if not passed:
        detail += "; " + "; ".join(availability.examples)
    return Check("rank_requests_answered", passed, detail, availability.requests)


def check_quality(name: str, quality: Quality, required: Requirements) -> Check:
    """Check that the power cuts hardly changed the model's ranking quality, and that it is not far below the published value, if
    there is one."""
    change = abs(quality.with_cuts - quality.without_cuts)
    passed = change <= required.max_quality_change
    detail = f"{quality.with_cuts:.4f} with cuts, {quality.without_cuts:.4f} without"
    if quality.reference is not None:
        passed = passed and quality.with_cuts >= quality.reference - required.max_quality_below_reference
        detail += f", reference {quality.reference:.4f}"
    return Check(name, passed, detail, 1)


def _unmet_requirements(
    cuts: Sequence[Cut], outages: Sequence[Outage], checks: Sequence[Check], required: Requirements
) -> list[str]:
    reasons = [f"the check {c.name} had nothing to check" for c in checks if c.needs_count and c.counted == 0]
    if len(cuts) < required.min_cuts:
        reasons.append(f"{len(cuts)} power cuts happened, {required.min_cuts} are required")
    if required.leader_cut and not any(cut.leader_domain for cut in cuts):
        reasons.append("no cut hit the leader's domain")
    if required.cut_between_write_and_fsync and not any(cut.between_write_and_fsync for cut in cuts):
        reasons.append("no cut fell between a write and its fsync")
    if required.unsynced_bytes and not any(cut.unsynced_bytes_dropped for cut in cuts):
        reasons.append("no cut dropped an unsynced byte")
    for number, outage in enumerate(outages, 1):
        if outage.offered_per_s < required.min_writes_per_s:
            reasons.append(
                f"only {outage.offered_per_s:.0f} writes a second were sent around cut {number}, "
                f"{required.min_writes_per_s:.0f} are required"
            )
    return reasons


def assemble(
    *,
    facts: RunFacts,
    operations: Sequence[Operation],
    findings: Sequence[Finding],
    replay: Replay,
    audit: AuditReport,
    members: Collection[str] | None = None,
    final_digests: Mapping[str, tuple[int, bytes]],
    availability: Availability,
    outages: Sequence[Outage],
    cuts: Sequence[Cut],
    hr_at_10: Quality | None = None,
    ndcg_at_10: Quality | None = None,
    required: Requirements | None = None,
    more: Sequence[Check] = (),
    reads: Check | None = None,
    faults: Sequence[Mapping[str, Any]] = (),
    void_reasons: Sequence[str] = (),
    stopping: Mapping[int, str] | None = None,
) -> dict[str, Any]:
    """Combine all results into the verdict, as plain data. Its `passed` is true only if every check passed and the run is not
    void.

    `findings`: checks of the history, besides those in `replay`. `members`: the nodes whose logs must have every acknowledged
    write; None: all in `audit`. `more`: further checks of the caller. `reads`: replaces the check on rank requests if the load
    had none. `faults`: network and process faults with their counts. `void_reasons`: further reasons of the caller why the run
    is void. `stopping`: see `check_outages`."""
    required = required or Requirements()
    qualities = {"hr_at_10": hr_at_10, "ndcg_at_10": ndcg_at_10}
    logs = {name: log for name, log in audit.nodes.items() if members is None or name in members}
    checks = [
        *map(check_of, [*replay.findings, *findings]),
        check_audit(audit),
        check_replicas_complete(operations, logs),
        check_digests(final_digests, replay.digests),
        *([check_outages(outages, required, stopping)] if required.min_writes_per_s else []),
        reads or check_ranking(availability, required),
        *(check_quality(name, quality, required) for name, quality in qualities.items() if quality),
        *more,
    ]
    void = [*_unmet_requirements(cuts, outages, checks, required), *void_reasons]
    return {
        "passed": all(check.passed for check in checks) and not void,
        "void": bool(void),
        "void_reasons": void,
        "acked_updates": replay.acked_updates,
        "acked_updates_lost": _lost(operations, replay, logs),
        "digests_equal": any(c.name == "digests_equal" and c.passed and c.counted for c in checks),
        "linearizable": all(c.passed for c in checks if c.name in _LINEARIZABLE) and replay.acked_updates > 0,
        **_service(availability, outages),
        "cuts": [asdict(cut) for cut in cuts],
        "faults": [dict(fault) for fault in faults],
        "unsynced_bytes_dropped": sum(cut.unsynced_bytes_dropped for cut in cuts),
        **{name: asdict(quality) if quality else None for name, quality in qualities.items()},
        "checks": [asdict(check) for check in checks],
        "availability": availability.as_json(),
        "log": {"agreed_index": audit.agreed_index, "chain": audit.chain, "replayed_to": replay.last_index},
        **asdict(facts),
    }


def _service(availability: Availability, outages: Sequence[Outage]) -> dict[str, Any]:
    """Return how well rank requests and writes were served."""
    return {
        "rank_requests": availability.requests,
        "rank_requests_failed": availability.failed,
        "rank_requests_by_tier": availability.by_tier,
        "write_outage_ms": [round(outage.gap_ms, 1) for outage in outages],
        "write_outages": [asdict(outage) for outage in outages],
    }


_LINEARIZABLE: Final = (
    "writes_in_log",
    "results_match",
    "exactly_once",
    "refused_stay_out",
    "answers_match",
    "chain_values_match",
    "real_time_order",
    "places_unique",
    "chains_agree",
)
"""The history is linearizable if all of these checks passed."""


def _lost(operations: Sequence[Operation], replay: Replay, logs: Mapping[str, NodeLog]) -> int:
    """Count the acknowledged writes that are missing from the log that the nodes agreed on, and those that are missing from each
    log in `logs`. Returns the highest of these numbers."""
    acknowledged = [o.index or 0 for o in operations if o.op == "write" and o.outcome == "ok"]
    on_nodes = (sum(index > log.agreed_index for index in acknowledged) for log in logs.values())
    return max([replay.acked_updates_lost, *on_nodes])


def exit_code(verdict: Mapping[str, Any]) -> int:
    """Return `FAILED` if a check failed, even in a void run: a counterexample stays valid. Otherwise `VOID` or `PASSED`."""
    if not all(check["passed"] for check in verdict["checks"]):
        return FAILED
    return VOID if verdict["void"] else PASSED


def write_verdict(verdict: Mapping[str, Any], folder: Path) -> Path:
    """Write `verdict.json` into a run's folder. Raises OSError."""
    path = folder / "verdict.json"
    path.write_text(json.dumps(verdict, indent=2) + "\n", encoding="utf-8")
    return path


def sentence(verdict: Mapping[str, Any]) -> str:
    """Describe the verdict in one sentence. A second sentence says whether the scenario's hypothesis was confirmed, if it has
    one."""
    words = _sentence_of_result(verdict)
    if not verdict.get("hypothesis"):
        return words
    outcome = {PASSED: "held", FAILED: "is refuted", VOID: "was not tested"}[exit_code(verdict)]
    return f"{words} The hypothesis {outcome}: {verdict['hypothesis']}"


def _sentence_of_result(verdict: Mapping[str, Any]) -> str:
    cuts, writes, asked = len(verdict["cuts"]), verdict["acked_updates"], verdict["rank_requests"]
    failed = [check["name"] for check in verdict["checks"] if not check["passed"]]
    if failed:
        return f"Failed: {len(failed)} of {len(verdict['checks'])} checks ({', '.join(failed)})."
    if verdict["void"]:
        return f"Void: nothing failed, but the run proves nothing, because {'; '.join(verdict['void_reasons'])}."
    if verdict.get("faults"):
        return _sentence_of_faults(verdict)
    unanswered = verdict["rank_requests_failed"]
    ranked = "every one" if not unanswered else f"all but {unanswered:,}"
    power = f"the power went out {cuts} time{'s' if cuts != 1 else ''}"
    lies = [
        f"Byzantine node {liar['node']} lied {sum(liar['lies'].values()):,} times ({liar['strategy']})"
        for liar in verdict.get("liars", ())
    ]
    happened = f"Although {' and '.join([*lies, *([power] if cuts else [])])}," if lies else f"{power.capitalize()};"
    ranking = verdict.get("workload", "ranking") == "ranking"
    what, how = ("rank requests", "by a live model") if ranking else ("reads", "within half a second")
    return (
        f"{happened} all {writes:,} acknowledged updates are still there, and {ranked} of {asked:,} {what} "
        f"{'was' if not unanswered else 'were'} answered {how}."
    )


def _sentence_of_faults(verdict: Mapping[str, Any]) -> str:
    faults, cuts = verdict["faults"], len(verdict["cuts"])
    lost = ""
    # The virtual network counts messages, the real one packets or bytes.
    for unit in ("messages", "packets", "bytes"):
        dropped = sum(fault["counts"].get(f"dropped_{unit}", 0) for fault in faults)
        lost = f" ({dropped:,} {unit} never arrived)" if dropped else lost
    power = f", the power went out {cuts} time{'s' if cuts != 1 else ''}" if cuts else ""
    answered = sum(verdict["availability"]["by_node"].values())
    return (
        f"{len(faults)} fault{'s' if len(faults) != 1 else ''} took effect{lost}{power}; all "
        f"{verdict['acked_updates']:,} acknowledged writes are still there, and all {answered:,} answered reads match the log; "
        f"{verdict['rank_requests'] - answered:,} reads got no answer."
    )
