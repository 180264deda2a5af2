"""The verdict of a run: the results of its checks, the faults that happened, and how to reproduce the run.

Exit codes:
- `PASSED` (0): every check passed.
- `FAILED` (1): at least one check failed.
- `BAD_INPUT` (2): the input could not be checked.
- `VOID` (4): no check failed, but something that the run needs did not happen, or the machine stalled. So it proves nothing.
"""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, fields
from pathlib import Path
from typing import Annotated, Any, Final, NotRequired, TypedDict

from node.io import private_files
from node.io.schema import Number, Share, Whole
from node.wording import counted
from sim.check.assertable import Assertable
from sim.check.catalogue import FAILED_OVER, UNFLUSHED
from sim.check.delay import Delay
from sim.check.reasons import Reason
from sim.check.records import AdapterErrorRecord, FaultRecord
from sim.check.records import SystemJson as SystemJson

PASSED: Final = 0
FAILED: Final = 1
BAD_INPUT: Final = 2
VOID: Final = 4


@dataclass(slots=True, repr=False)
class Check(Assertable):
    """One check of a verdict."""

    name: str
    passed: bool
    detail: str
    counted: int
    """Number of things that were checked."""
    needs_count: bool = True
    """If true, the run is void if `counted` is 0. False for a check of things that need not occur in every run, such as refused
    writes."""
    delays: Sequence[Delay] = field(default=(), repr=False, compare=False)
    """When the run was late for a check of real time. A failure without delays has another cause than time, so no stall of the
    machine excuses it. The delays are not stored in `verdict.json`, and neither is `tolerated`."""
    tolerated: int = field(default=0, repr=False, compare=False)
    """With this many delays, the check would still pass."""

    @classmethod
    def of_time(
        cls, name: str, delays: Sequence[Delay], detail: str, counted: int, needs_count: bool = True, tolerated: int = 0
    ) -> Check:
        """Return a check that its delays alone decide."""
        return cls(name, len(delays) <= tolerated, detail, counted, needs_count, delays, tolerated)

    def as_json(self) -> CheckJson:
        """Return the check as plain data for verdict.json."""
        return CheckJson(
            name=self.name, passed=self.passed, detail=self.detail, counted=self.counted, needs_count=self.needs_count
        )

    def _explain(self) -> str:
        return f"{'PASSED' if self.passed else 'FAILED'}: {self.name}: {self.detail}"


@dataclass(slots=True, frozen=True)
class NotMade:
    """A check that was not made, or that a stall of the machine has spoiled. It has neither passed nor failed."""

    name: str
    why: Reason


@dataclass(slots=True, frozen=True)
class Void:
    """Something that the run has missed, and without which it proves nothing."""

    why: Reason
    times: Mapping[str, tuple[int, int]] = field(default_factory=dict)
    """When a busy machine could have caused it: words such as `during fault 3` -> the beginning and the end of that time."""


Result = Check | NotMade | Void
"""What the examination of a run yields. `sim.check.run.decision` makes the verdict from these."""


@dataclass(slots=True, kw_only=True)
class Cut:
    """A power cut that happened."""

    domain: str
    """The power domain that was cut; `all`: every domain at once."""
    at_us: int
    leader_domain: bool
    """True if the leader's process was in the domain that lost power."""
    between_write_and_fsync: bool
    """True if the cut is known to have hit a node between a write to its journal and the fsync. On real nodes, this is known only
    if the drill made the node wait there (`sim.scenario.scenario.PowerCut.trap`)."""
    unsynced_bytes_dropped: int | None
    """None if a real file system has dropped them, which does not count them."""
    torn: int = 0
    """Number of nodes that kept only part of their unsynced bytes."""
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


@dataclass(slots=True, kw_only=True)
class Requirements:
    """What a scenario requires of a run. The run is void if one of the first requirements,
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
    max_write_ms: Annotated[float, Number(0.1, 3_600_000)] = 500.0
    """A write is in time if it is acknowledged within this time."""
    min_writes_in_time: Share = 0.0
    """Minimum share of the load's time in which writes are in time. 0: not checked."""
    max_times_slower: Annotated[float, Number(1, 1000)] = 3.0
    """Largest allowed latency (99th percentile) during an attack by a hostile client, as a multiple of the latency while a
    harmless program uses as much CPU time."""
    min_in_time: Share = 0.0
    """Minimum share of rank requests answered before their deadline, by the model or by a fallback. With another load: the
    minimum share of the time in which reads are. 0: not checked."""
    max_recovery_s: Annotated[float, Number(0, 3600)] = 0.0
    """Longest allowed time from the last return of power until nearly all answers come from fresh models. 0: not checked."""
    rank_requests_may_fail: Annotated[int, Whole(0, 100_000_000)] = 0
    """How many rank requests may get no answer by the model in time. With a key-value load: how many reads with consistency `any`
    may fail."""
    max_quality_change: Share = 0.005
    """Largest allowed difference between the ranking quality with and without power cuts (see `Quality`)."""
    max_quality_below_reference: Share = 0.01
    """How far the ranking quality may be below the published value."""
    min_quality_restored: Share = 0.8
    """After a fault of kind `poison` and the rollback, NDCG@10 must be this share of that of a model which was not
    attacked, but learned nothing during the attack."""


REQUIRE_KEYS: Final = tuple(key.name for key in fields(Requirements))


@dataclass(slots=True, kw_only=True)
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
    load_us: tuple[int, int] = (0, 0)
    """When the load began and ended."""


class CheckJson(TypedDict):
    """A `Check`."""

    name: str
    passed: bool
    detail: str
    counted: int
    needs_count: bool


class NotMadeJson(TypedDict):
    """A `NotMade`, with its reason as a sentence and, from 0.6.0 on, as data."""

    name: str
    reason: str
    cause: NotRequired[Reason]


class GoodputJson(TypedDict):
    """A `sim.check.run.goodput.Goodput`."""

    asked: int
    in_time: int
    share: float
    by_tier: dict[str, int]
    oldest_ms: int
    before: float
    worst: float
    well_again_s: float | None
    fresh_again_s: float | None
    seconds: list[list[int]]
    """For each second: requests asked, answered in time, answered fresh, and sent."""


class PeriodJson(TypedDict):
    """What users got in a part of a run (`sim.check.run.service`). A figure without anything to measure is None."""

    events: list[str]
    """The labels of the cuts and faults that it is about."""
    begin_us: int
    end_us: int
    write_availability: float | None
    read_availability: float | None
    """The shares of the time in which writes, and reads, succeeded in time."""
    fresh_share: float | None
    slow_share: float | None
    """The share of the time in which writes did not succeed within `SLOW_MS`, or that of reads if it is higher."""
    write_p50_ms: float | None
    read_p50_ms: float | None


class ServiceJson(TypedDict):
    """A `sim.check.run.service.Service`."""

    write_limit_ms: float
    read_limit_ms: float
    run: PeriodJson
    events: list[PeriodJson]
    worst: PeriodJson | None
    """None unless service clearly fell."""


class AlarmsJson(TypedDict):
    """A `sim.check.run.alarms.Warnings`."""

    raised: int
    first: str | None
    first_us: int | None
    affected_us: int | None
    lead_ms: int | None
    users_affected: bool
    missed: list[str]
    false: list[str]


class DecisionJson(TypedDict):
    """A `sim.check.run.decision.Decision`."""

    passed: bool
    """True only if every check passed and the run is not void."""
    void: bool
    void_reasons: list[str]
    void_causes: NotRequired[list[Reason]]
    """The same reasons as data, from 0.6.0 on."""
    checks: list[CheckJson]
    not_made: NotRequired[list[NotMadeJson]]


class RunVerdict(DecisionJson):
    """The content of `verdict.json`; docs/reference/run-folder.md describes it. A drill adds the keys that are not required."""

    acked_updates: int
    acked_updates_lost: int
    digests_equal: bool
    linearizable: bool
    rank_requests: int
    rank_requests_failed: int
    rank_requests_by_tier: dict[str, int]
    write_outage_ms: list[float]
    write_outages: list[dict[str, Any]]
    """The fields of each `sim.check.run.availability.Outage`."""
    cuts: list[dict[str, Any]]
    """The fields of each `Cut`."""
    faults: list[FaultRecord]
    unsynced_bytes_dropped: int | None
    hr_at_10: dict[str, Any] | None
    """The fields of a `Quality`, as in `ndcg_at_10`."""
    ndcg_at_10: dict[str, Any] | None
    availability: dict[str, Any]
    """The fields of a `sim.check.run.availability.Availability`."""
    log: dict[str, int | str]
    seed: int
    command: str
    scenario: str
    duration_s: float
    versions: dict[str, str]
    machine: dict[str, Any]
    begin_us: int
    full_hr_at_10: NotRequired[dict[str, Any] | None]
    """Like `hr_at_10`, which ranks 100 sampled items, but among all items."""
    full_ndcg_at_10: NotRequired[dict[str, Any] | None]
    alarms: NotRequired[AlarmsJson]
    hypothesis: NotRequired[str]
    quality_command: NotRequired[str]
    workload: NotRequired[str]
    service: NotRequired[ServiceJson]
    goodput: NotRequired[GoodputJson]
    writes: NotRequired[dict[str, Any]]
    links: NotRequired[str]
    protocol: NotRequired[str]
    liars: NotRequired[list[dict[str, Any]]]
    system: NotRequired[SystemJson]
    adapter_errors: NotRequired[list[AdapterErrorRecord]]
    beyond_promise: NotRequired[str]
    """A sentence, if the cuts and faults were more than the cluster promises to survive: which, and what was still demanded."""
    lack_of_quorum: NotRequired[str]
    """What the cluster lacked then, in a few words. It is there even if the scenario's own limits covered those times."""
    served_without: NotRequired[list[str]]
    """Of a program that does not say who leads: the nodes that were kept away until the others acknowledged writes."""
    recovery_ms: NotRequired[list[float | None]]
    """For each cut, the time from the return of the power to the next acknowledged write."""


def exit_code(verdict: RunVerdict) -> int:
    """Return `FAILED` if a check failed, even in a void run: a counterexample stays valid. Otherwise `VOID` or `PASSED`."""
    if not all(check["passed"] for check in verdict["checks"]):
        return FAILED
    return VOID if verdict["void"] else PASSED


def is_empty(check: CheckJson) -> bool:
    """Return whether a check had nothing to check. It keeps its place in `checks`, but must not be said to hold."""
    return check["passed"] and not check["counted"]


def write_verdict(verdict: RunVerdict, folder: Path) -> Path:
    """Write `verdict.json` into a run's folder. Raises OSError."""
    path = folder / "verdict.json"
    private_files.write_text(path, json.dumps(verdict, indent=2) + "\n")
    return path


def sentence(verdict: RunVerdict, with_reasons: bool = True) -> str:
    """Describe the verdict in one sentence. A second sentence says whether the scenario's hypothesis was confirmed, if it has
    one. `with_reasons`: whether to say why the run is void."""
    describe = _sentence_of_system if "system" in verdict else _sentence_of_result
    message = describe(verdict, with_reasons)
    if beyond := verdict.get("beyond_promise"):
        message += f" {beyond}"
    if not verdict.get("hypothesis"):
        return message
    outcome = {PASSED: "held", FAILED: "is refuted", VOID: "was not tested"}[exit_code(verdict)]
    return f"{message} The hypothesis {outcome}: {verdict['hypothesis']}"


def title_of(system: SystemJson) -> str:
    """Return the name of a system with its version and settings."""
    about = "; ".join(filter(None, (system["version"], system["settings"])))
    return f"{system['name']} ({about})" if about else system["name"]


def _sentence_of_system(verdict: RunVerdict, with_reasons: bool) -> str:
    system, lost, writes = verdict["system"], verdict["acked_updates_lost"], verdict["acked_updates"]
    if exit_code(verdict) == PASSED:
        counts = ((len(verdict["cuts"]), "kill" if system["no_loss"] else "power cut"), (len(verdict["faults"]), "fault"))
        events = " and ".join(counted(count, name) for count, name in counts if count)
        message = f"{title_of(system)} kept all {writes:,} acknowledged writes{f' through {events}' if events else ''}"
        if "writes_kept" in {check["name"] for check in verdict.get("not_made", ())}:
            message = f"{title_of(system)} returned no value that was not written"
        message += ", and its history is linearizable." if verdict["linearizable"] else "."
        if system.get("stale_reads_allowed"):
            message += " Stale reads were allowed."
    else:
        failed = {check["name"] for check in verdict["checks"] if not check["passed"]}
        found = "is not linearizable" if "general_linearizable" in failed else "has not passed"
        found = "lost acknowledged overwrites" if "overwrites_kept" in failed else found
        found = f"lost {lost:,} of {writes:,} acknowledged writes" if lost else found
        message = f"{title_of(system)} {found}. {_sentence_of_result(verdict, with_reasons)}"
        has_lost = bool(lost) or "overwrites_kept" in failed
        if (has_lost and not system["durable"]) or (failed == {"general_linearizable"} and not system["linearizable"]):
            message += " This is a documented trade-off."
    if verdict["cuts"] and system["no_loss"]:
        message += f" No unsynced data was dropped: {system['no_loss']}."
    not_made = {check["name"] for check in verdict.get("not_made", ())}
    if UNFLUSHED in not_made and exit_code(verdict) == PASSED:
        message += " Writes that reached the disk without a flush, as with O_DIRECT, were kept; the crash test loses those too."
    if FAILED_OVER in not_made and exit_code(verdict) != VOID:
        message += " No failover was tested."
    return message


def _sentence_of_result(verdict: RunVerdict, with_reasons: bool) -> str:
    cuts, writes, asked = len(verdict["cuts"]), verdict["acked_updates"], verdict["rank_requests"]
    failed = [check["name"] for check in verdict["checks"] if not check["passed"]]
    if failed:
        return f"Failed: {len(failed)} of {len(verdict['checks'])} checks ({', '.join(failed)})."
    if verdict["void"]:
        reasons = f", because {'; '.join(verdict['void_reasons'])}" if with_reasons else ""
        return f"Void: no check failed, but the run proves nothing{reasons}."
    if verdict.get("faults"):
        return _sentence_of_faults(verdict)
    if not cuts and not verdict.get("liars"):
        return f"No failure was planned, so none was tested; all {writes:,} acknowledged updates are still there."
    unanswered = verdict["rank_requests_failed"]
    ranked = "every one" if not unanswered else f"all but {unanswered:,}"
    power = f"the power went out {counted(cuts, 'time')}"
    lies = [
        f"Byzantine node {member['node']} lied {sum(member['lies'].values()):,} times ({member['strategy']})"
        for member in verdict.get("liars", ())
    ]
    troubles = [*lies, power] if cuts else lies
    happened = f"Although {' and '.join(troubles)}," if lies else f"{power.capitalize()};"
    ranking = verdict.get("workload", "ranking") == "ranking"
    what, how = ("rank requests", "by a live model") if ranking else ("reads", "within half a second")
    return (
        f"{happened} all {writes:,} acknowledged updates are still there, and {ranked} of {asked:,} {what} "
        f"{'was' if not unanswered else 'were'} answered {how}."
    )


def _sentence_of_faults(verdict: RunVerdict) -> str:
    faults, cuts = verdict["faults"], len(verdict["cuts"])
    lost = ""
    # The virtual network counts messages, the real one packets or bytes.
    for unit in ("messages", "packets", "bytes"):
        dropped = sum(fault["counts"].get(f"dropped_{unit}", 0) for fault in faults)
        lost = f" ({dropped:,} {unit} never arrived)" if dropped else lost
    times = "time" if cuts == 1 else "times"
    power = f", the power went out {cuts} {times}" if cuts else ""
    answered = sum(verdict["availability"]["by_node"].values())
    return (
        f"{counted(len(faults), 'fault')} took effect{lost}{power}; all "
        f"{verdict['acked_updates']:,} acknowledged writes are still there, and all {answered:,} answered reads match the log; "
        f"{verdict['rank_requests'] - answered:,} reads got no answer."
    )
