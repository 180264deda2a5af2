"""Runs all checks of a run (`check_everything`), and combines their results into its verdict (`assemble`). A drill does this at
its end. The checks can be repeated later from the run's folder."""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final

from sim.check.audit.audit import ArchivedLog, AuditReport, NodeLog, checked_from
from sim.check.audit.folders import Source
from sim.check.catalogue import Needs, kind_of
from sim.check.delay import Delay
from sim.check.history import Operation
from sim.check.reasons import because
from sim.check.records import FaultRecord
from sim.check.run.acknowledged_writes import Replay, ReplayState, replay_history, without_replay
from sim.check.run.availability import Availability, Outage, check_outages, check_ranking
from sim.check.run.claims import check_ages_true, check_bounded, check_sessions, check_tiers
from sim.check.run.decision import decide
from sim.check.run.linear import Finding, Positions, check_chains_agree, check_real_time, check_unique_places
from sim.check.run.stalls import Stalls
from sim.check.verdict import Check, Cut, Quality, Requirements, Result, RunFacts, RunVerdict, Void

TRAP_US: Final = 1_000_000
"""The time before a cut in which the drill tries to catch a node between a write and its fsync."""


@dataclass(slots=True)
class CheckResults:
    """Results of all checks; input for `assemble`."""

    audit: AuditReport
    log: ArchivedLog
    """The log that the nodes agreed on, for callers that want to replay it again."""
    replay: Replay
    findings: list[Finding]


def check_answers(
    operations: Sequence[Operation],
    positions: Positions,
    fresh_limit_us: int,
    age_slack_us: int = 0,
    by_true_clocks: Sequence[Operation] | None = None,
) -> list[Finding]:
    """Check the clients' history. These checks do not read the log.

    `positions`: where the replay of the log found each command. For `fresh_limit_us` and `age_slack_us` see
    `check_everything`. `by_true_clocks`: the same operations with the ages that correct clocks would have shown; None if all
    clocks were correct.
    """
    return [
        check_real_time(operations, positions),
        check_unique_places(operations),
        check_chains_agree(operations),
        check_bounded(operations),
        check_ages_true(operations if by_true_clocks is None else by_true_clocks, age_slack_us),
        check_tiers(operations, fresh_limit_us),
        check_sessions(operations),
    ]


def check_everything(
    operations: Sequence[Operation],
    folders: Mapping[str, Path],
    state: ReplayState,
    *,
    fresh_limit_us: int,
    age_slack_us: int = 0,
    digests_at: Sequence[int] = (),
    members: int | None = None,
    source: Source | None = None,
) -> CheckResults:
    """Audit the nodes' folders, replay the log that they agree on, and check the clients' history against it. If the log's
    beginning is gone, the replay begins at a snapshot, and says how many operations it has left out.

    `state`: the initial state, created as the nodes created theirs. `fresh_limit_us`: highest age of an answer that nodes call
    fresh. `age_slack_us`: tolerated error of the ages that nodes report. `digests_at`: log indexes at which nodes reported a hash
    of their state. `members`: size of the cluster; None: the number of folders. `source`: reads one folder; None: reads Raft's
    journal. Raises OSError.
    """
    archived = ArchivedLog(folders, source, members)
    if archived.prepare_replay(state.restore):
        replay = replay_history(archived, state, operations, digests_at, archived.after)
    else:
        replay = without_replay(operations, archived.report.agreed_index)
    findings = check_answers(operations, replay.positions, fresh_limit_us, age_slack_us)
    return CheckResults(archived.report, archived, replay, findings)


_EXPLAINED: Final = {
    "writes_in_log": "acknowledged writes are in the log, unchanged, at the positions that their replies named",
    "results_match": "results told to clients equal those of the replayed log",
    "exactly_once": "commands took effect exactly once",
    "refused_stay_out": "writes were refused, and none of them is in the log",
    "refusals_told": "writes changed nothing, and their callers were told so",
    "answers_match": "answers to queries equal, byte for byte, those of the log replayed to the same index",
    "chain_values_match": "hashes of the log that nodes told their clients match the log on the disks",
    "real_time_order": "operations are in the log in an order that agrees with real time",
    "places_unique": "acknowledged writes each have their own position in the log",
    "chains_agree": "hashes of the log in replies were compared with each other, and no two nodes had different logs",
    "bounded_within_age": "bounded answers are no older than the requests allowed",
    "ages_true": "answers were as up to date as their nodes said",
    "tiers_true": "answers are labelled fresh or stale according to their age",
    "sessions_true": "operations belong to a session that their own client had opened, so no client wrote in another's name",
}
"""Name of a passed check -> what it found. The number of checked things is put before the text."""


def check_of(finding: Finding) -> Check:
    """Convert a finding about the history into a check of the verdict."""
    explained = _EXPLAINED.get(finding.name, finding.name.replace("_", " "))
    detail = f"{finding.counted:,} {explained}" if finding.passed else "; ".join(finding.examples)
    if finding.problems > len(finding.examples):
        detail += f"; and {finding.problems - len(finding.examples):,} more"
    return Check(finding.name, finding.passed, detail, finding.counted, needs_count=not kind_of(finding.name).optional)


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
        f"compared; {torn} torn tails of unacknowledged data){checked_from(report.first_index)}"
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


def check_digests(
    final: Mapping[str, tuple[int, bytes]], replayed: Mapping[int, bytes], explain: Callable[[], str] = str
) -> Check:
    """Check that the digests (hashes of the state) reported by the nodes equal those of the replayed log.

    `final`: node -> (index, digest), as reported at the end of the run. `replayed`: index -> digest. `explain` returns
    what to add to the text of a failure.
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
    if problems:
        detail = "; ".join(problems) + explain()
    return Check("digests_equal", not problems, detail, counted)


def check_quality(name: str, quality: Quality, required: Requirements, failed_updates: Sequence[Delay] = ()) -> Check:
    """Check that the power cuts hardly changed the model's ranking quality, and that it is not far below the published value, if
    there is one. The quality depends on real time only through `failed_updates`, from which the model learned nothing."""
    change = abs(quality.with_cuts - quality.without_cuts)
    passed = change <= required.max_quality_change
    detail = f"{quality.with_cuts:.4f} with cuts, {quality.without_cuts:.4f} without, when the model ranks only 100 sampled items"
    if quality.reference is not None:
        passed = passed and quality.with_cuts >= quality.reference - required.max_quality_below_reference
        detail += f", reference {quality.reference:.4f}"
    if quality.reference is None and required.max_quality_change >= 1:
        return Check(
            name, passed, f"{detail}; no limit on the change applies ([require] max_quality_change)", 0, needs_count=False
        )
    # A model that never ranks the right item, even without cuts, has nothing to lose.
    return Check(name, passed, detail, int(quality.without_cuts > 0), delays=failed_updates)


def unmet_requirements(
    cuts: Sequence[Cut], outages: Sequence[Outage], required: Requirements, load_us: tuple[int, int]
) -> Iterator[Void]:
    """Yield the keys of [require] by which a run is void. `load_us`: when its load began and ended."""
    before_cuts = {f"before cut {number}": (cut.at_us - TRAP_US, cut.at_us) for number, cut in enumerate(cuts, 1)}
    if len(cuts) < required.min_cuts:
        why = because("min_cuts", happened=len(cuts), required=required.min_cuts)
        yield Void(why, {"to recover in time for all cuts": load_us})
    if required.leader_cut and not any(cut.leader_domain for cut in cuts):
        yield Void(because("leader_cut"), before_cuts)
    if required.cut_between_write_and_fsync and not any(cut.between_write_and_fsync for cut in cuts):
        yield Void(because("cut_between_write_and_fsync"), before_cuts)
    if required.unsynced_bytes and not any(cut.unsynced_bytes_dropped for cut in cuts):
        yield Void(because("unsynced_bytes"), before_cuts)
    for number, outage in enumerate(outages, 1):
        if outage.offered_per_s < required.min_writes_per_s:
            why = because(
                "min_writes_per_s", cut=number, sent=round(outage.offered_per_s), required=round(required.min_writes_per_s)
            )
            yield Void(why, {f"after cut {number}": (outage.at_us, outage.until_us)})


def assemble(
    *,
    facts: RunFacts,
    operations: Sequence[Operation],
    findings: Sequence[Finding],
    replay: Replay,
    audit: AuditReport,
    members: Collection[str] | None = None,
    final_digests: Mapping[str, tuple[int, bytes]] | None,
    availability: Availability,
    outages: Sequence[Outage],
    cuts: Sequence[Cut],
    hr_at_10: Quality | None = None,
    ndcg_at_10: Quality | None = None,
    required: Requirements | None = None,
    more: Sequence[Result] = (),
    reads: Check | None = None,
    faults: Sequence[FaultRecord] = (),
    stalls: Stalls | None = None,
    of_outages: Check | None = None,
    queries: bool = True,
    failed_updates: Sequence[Delay] = (),
    explain_digests: Callable[[], str] = str,
) -> RunVerdict:
    """Combine all results into the verdict.

    `findings`: checks of the history, besides those in `replay`. `members`: the nodes whose logs must have every acknowledged
    write; None: all in `audit`. `final_digests`: None if the nodes do not hash their states.
    `more`: further results of the caller. `reads`: replaces the check on rank requests if the load had none. `faults`: network
    and process faults with their counts. `stalls`: see `decide`. `of_outages`: replaces the plain check of the outages.
    `queries`: whether the load was meant to have any. `failed_updates`: see `check_quality`."""
    required = required or Requirements()
    qualities = {"hr_at_10": hr_at_10, "ndcg_at_10": ndcg_at_10}
    logs = {name: log for name, log in audit.nodes.items() if members is None or name in members}
    if of_outages is None and required.min_writes_per_s:
        of_outages = check_outages(outages, required)
    if final_digests is not None:
        final_digests = {name: pair for name, pair in final_digests.items() if pair[0] >= replay.first_index - 1}
    checks = [
        *map(check_of, [*replay.findings, *findings]),
        check_audit(audit),
        check_replicas_complete(operations, logs),
        *([] if final_digests is None else [check_digests(final_digests, replay.digests, explain_digests)]),
        *([] if of_outages is None else [of_outages]),
        reads if reads is not None else check_ranking(operations, availability, required),
        *(check_quality(name, quality, required, failed_updates) for name, quality in qualities.items() if quality),
    ]
    for check in checks:
        check.needs_count &= queries or Needs.QUERIES not in kind_of(check.name).needs
    verdict = bare_verdict(
        facts=facts,
        results=[*checks, *more],
        availability=availability,
        outages=outages,
        cuts=cuts,
        faults=faults,
        required=required,
        stalls=stalls,
    )
    is_replayed = replay.acked_updates > 0 and not replay.left_out
    verdict |= {
        "acked_updates": replay.acked_updates,
        "acked_updates_lost": _lost(operations, replay, logs),
        "digests_equal": any(c.name == "digests_equal" and c.passed and c.counted for c in checks),
        "linearizable": is_replayed and all(c.passed for c in checks if kind_of(c.name).of_linearizability),
        "hr_at_10": asdict(hr_at_10) if hr_at_10 else None,
        "ndcg_at_10": asdict(ndcg_at_10) if ndcg_at_10 else None,
        "log": {
            "agreed_index": audit.agreed_index,
            "chain": audit.chain,
            "replayed_from": replay.first_index,
            "replayed_to": replay.last_index,
        },
    }
    return verdict


def bare_verdict(
    facts: RunFacts,
    results: Sequence[Result],
    availability: Availability,
    outages: Sequence[Outage],
    cuts: Sequence[Cut],
    faults: Sequence[FaultRecord],
    required: Requirements,
    stalls: Stalls | None,
) -> RunVerdict:
    """Return a verdict that claims nothing yet about writes, logs and ranking quality. `assemble` explains the arguments."""
    unmet = unmet_requirements(cuts, outages, required, facts.load_us)
    decision = decide([*unmet, *results], stalls=stalls, origin_us=facts.begin_us).as_json()
    dropped = [cut.unsynced_bytes_dropped for cut in cuts]
    return {
        "passed": decision["passed"],
        "void": decision["void"],
        "void_reasons": decision["void_reasons"],
        "void_causes": decision["void_causes"],
        "checks": decision["checks"],
        "not_made": decision["not_made"],
        "acked_updates": 0,
        "acked_updates_lost": 0,
        "digests_equal": False,
        "linearizable": False,
        "rank_requests": availability.requests,
        "rank_requests_failed": availability.failed,
        "rank_requests_by_tier": availability.by_tier,
        "write_outage_ms": [round(outage.gap_ms, 1) for outage in outages],
        "write_outages": [outage.as_json() for outage in outages],
        "cuts": [asdict(cut) for cut in cuts],
        "faults": [fault.copy() for fault in faults],
        "unsynced_bytes_dropped": None if None in dropped else sum(filter(None, dropped)),
        "hr_at_10": None,
        "ndcg_at_10": None,
        "availability": availability.as_json(),
        "log": {},
        "seed": facts.seed,
        "command": facts.command,
        "scenario": facts.scenario,
        "duration_s": facts.duration_s,
        "versions": facts.versions,
        "machine": facts.machine,
        "begin_us": facts.begin_us,
    }


def _lost(operations: Sequence[Operation], replay: Replay, logs: Mapping[str, NodeLog]) -> int:
    """Count the acknowledged writes that are missing from the log that the nodes agreed on, and those that are missing from each
    log in `logs`. Returns the highest of these numbers."""
    acknowledged = [o.index or 0 for o in operations if o.op == "write" and o.outcome == "ok"]
    on_nodes = (sum(index > log.agreed_index for index in acknowledged) for log in logs.values())
    return max([replay.acked_updates_lost, *on_nodes])
