"""`verify` of a scripted cluster: the checks of a drill that are about safety, applied to the script's own operations.

Unlike a drill, a script may ask at any moment, also while nodes are behind or without power. So nothing here demands that every
node has every write.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field, fields, replace
from typing import Any, Final

import msgpack

from node.admin.errors import ClusterError
from node.disk import DiskError
from node.io.config import config, plugins
from node.io.config.abilities import abilities_of
from node.io.disk.read_only_disk import ReadOnlyDisk
from node.io.server.machines import code_of, make_machine
from node.settings import Settings
from node.storage import first_state, replay_checks
from node.storage.journal import read_segments
from sim.check.audit.audit import ArchivedLog, AuditReport, checked_from
from sim.check.catalogue import LINEARIZABLE, kind_of
from sim.check.formats.own import convert
from sim.check.general import WRITE
from sim.check.history import Operation
from sim.check.reasons import because, in_words
from sim.check.run import claims, linear, nondeterminism
from sim.check.run.acknowledged_writes import replay_history
from sim.check.run.all_checks import check_audit, check_digests, check_of
from sim.check.run.replicated import NodeState
from sim.check.verdict import Check, NotMade, Result, Void
from sim.drill.judge import check_without_log
from sim.local.folder.layout import LocalClusterFolder
from sim.local.results import ClusterStatus

WRITES: Final = "writes_in_log"
ON_QUORUM: Final = "writes_on_quorum"
ANSWERS: Final = "answers_match"
DIGESTS: Final = "digests_equal"
SEARCH_SECONDS: Final = 3.0
"""How long the search for an order of a key-value history may take. Many concurrent writes of one value make it hard."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Evidence:
    """What a cluster and its clients have to show."""

    log: ArchivedLog
    operations: Sequence[Operation]
    unrecorded: int
    """How many operations are missing from `operations`."""
    status: ClusterStatus | None
    """For the digests of the nodes' states. None if the nodes were not asked."""
    protocol: str
    machine: str
    limits: config.Limits
    first_state: list[bytes] | None = None
    """The state before entry 1, if this is a BFT cluster that was recovered from a backup."""
    digests: Mapping[str, tuple[int, bytes]] = field(default_factory=dict)
    """Node -> (applied index, digest of its state now), if that can be read. It replaces the older digest in `status`."""
    codes: Callable[[], set[bytes]] = set
    """Returns the versions of a user's machine with which nodes have applied entries (`Settings.code`)."""
    oracles: Check | None = None
    """What the simulator's oracles have found."""
    quorums: Sequence[Result] | None = None
    """What `sim.script.quorums` has found. None for real nodes."""


@dataclass(slots=True, kw_only=True, repr=False)
class Verification(AuditReport):
    """The result of `verify`. It is true if it has passed. Its text also says what was not checked. If the replay had to begin
    at a later snapshot than the comparison of the logs, `first_index` is that of the replay."""

    checks: dict[str, Check]
    """The checks that had something to look at, by their names in a drill's verdict."""
    not_checked: dict[str, str]
    """Name of a check that was left out, for some or all operations -> why."""
    void_reasons: list[str]
    """Why it has not passed, even if no check has failed."""

    @property
    def failed(self) -> list[Check]:
        """The checks that have failed."""
        return [check for check in self.checks.values() if not check.passed]

    @property
    def passed(self) -> bool:
        """Whether something was checked, and all of it holds."""
        return not self.failed and not self.void_reasons

    def as_json(self) -> dict[str, Any]:
        """Return the result as plain data."""
        return asdict(self) | {"checks": [check.as_json() for check in self.checks.values()], "passed": self.passed}

    def _verdict(self) -> str:
        if self.failed:
            return f"FAILED: {self.failed[0].name}: {self.failed[0].detail}"
        if self.void_reasons:
            return f"VOID: {'; '.join(self.void_reasons)}"
        counts = {name: check.counted for name, check in self.checks.items()}
        writes, answers = counts.get(WRITES, 0), counts.get(ANSWERS, 0)
        counted = f"writes checked: {writes:,}, answers: {answers:,}"
        return f"PASSED: the logs agree up to entry {self.agreed_index:,} ({counted}){checked_from(self.first_index)}"

    def _explain(self) -> str:
        if self.passed and self.not_checked:
            return f"{self._verdict()}; not checked: {', '.join(self.not_checked)}"
        return self._verdict()

    def __str__(self) -> str:
        lines = [self._verdict()]
        lines += [f"Also failed: {check.name}: {check.detail}" for check in self.failed[1:]]
        lines += [f"Not checked whether {kind_of(name).question}: {why}." for name, why in self.not_checked.items()]
        return "\n".join(lines)


def verify(evidence: Evidence) -> Verification:
    """Make all checks that the evidence allows."""
    audit = evidence.log.report
    results = [evidence.oracles, *_mistakes(evidence.status), check_audit(audit), *_check_operations(evidence)]
    checks = {one.name: one for one in results if isinstance(one, Check) and (one.counted or not one.passed)}
    if not audit.compared:
        why = because("nothing_compared")
        # If the writes were looked for in a log, or a snapshot has taken their place, the verdict still says something.
        if WRITES in checks or _has_earlier_write(evidence):
            results.append(NotMade("folders_agree", why))
        else:
            results.append(Void(why))
    not_checked: dict[str, str] = {}
    for result in results:
        if isinstance(result, NotMade):
            not_checked.setdefault(result.name, in_words(result.why))
    audit = replace(audit, first_index=evidence.log.after + 1)
    return Verification(
        **{item.name: getattr(audit, item.name) for item in fields(audit)},
        checks=checks,
        not_checked=not_checked,
        void_reasons=[in_words(one.why) for one in results if isinstance(one, Void)],
    )


def _has_earlier_write(evidence: Evidence) -> bool:
    writes = (operation for operation in evidence.operations if operation.op == "write" and operation.outcome == "ok")
    return any(0 < (write.index or 0) <= evidence.log.after for write in writes)


def first_state_of(cluster: LocalClusterFolder) -> list[bytes] | None:
    """Return the state with which a recovered BFT cluster began; None for any other cluster. Raises ClusterError."""
    described = cluster.settings.get("first_state")
    if described is None:
        return None
    problems = []
    for node in cluster.nodes:
        try:
            return first_state.read(cluster.node_folder(node.id), described["root"])
        except ValueError as error:
            problems.append(f"{node.id}: {error}")
    raise ClusterError(f"the log cannot be replayed without the cluster's first state: {'; '.join(problems)}")


def _mistakes(status: ClusterStatus | None) -> Iterator[Check]:
    """Yield a failed check for each node whose state machine has returned something of a wrong type. A real node goes on
    after that, and only reports it in its status."""
    if status is None:
        return
    for name, node in status.nodes.items():
        if node.status is not None and not node.lies and (mistake := node.status.fields.get("machine_mistake")):
            yield Check("no_surprise", passed=False, detail=f"{name}: {mistake}", counted=1)


def _check_operations(evidence: Evidence) -> Iterator[Result]:
    operations = evidence.operations
    if evidence.unrecorded:
        yield NotMade("all_operations", because("unrecorded", count=evidence.unrecorded))
    if not operations:
        yield from (NotMade(name, because("nothing_recorded")) for name in (WRITES, ANSWERS))
        return

    checkable = [operation for operation in operations if not _lacks_commit(operation, evidence)]
    if len(checkable) < len(operations):
        why = because("commit_unknown", count=len(operations) - len(checkable))
        if plugins.is_plugin(evidence.protocol):
            yield Void(why)  # these writes may be lost, or may be in a journal that only the plugin can read
        else:
            yield NotMade("all_operations", why)
    of_replay, positions = _replay(evidence, checkable)
    yield from of_replay

    yield check_of(linear.check_real_time(operations, positions))
    yield check_of(linear.check_unique_places(operations))
    yield check_of(linear.check_chains_agree(operations))
    yield check_of(claims.check_bounded(operations))
    yield check_of(claims.check_ages_true(operations))
    yield check_of(claims.check_sessions(operations))
    if evidence.machine in ("kv", "ranking"):
        yield check_of(_check_refusals_told(operations))
    yield from _untested(operations)
    if evidence.quorums is None:
        yield NotMade(ON_QUORUM, because("syncs_unseen"))
    else:
        yield from evidence.quorums
    if evidence.machine == "kv":
        yield from _check_against_model(evidence, positions)


def _check_refusals_told(operations: Sequence[Operation]) -> linear.Finding:
    """Check that the client gave its caller an error, or a false result, for each command that changed nothing. The result of
    such a command begins with a code other than 0, in the key-value store as in the ranking model."""
    found = linear.Collector("refusals_told")
    for operation in operations:
        if operation.op != "write" or operation.outcome != "ok":
            continue
        if msgpack.unpackb(operation.result)[0] != 0:
            found.counted += 1
            if operation.error is None:
                found.problem(f"{linear.describe(operation)} changed nothing, but the client reported a success")
    return found.finding()


def _replay(evidence: Evidence, operations: Sequence[Operation]) -> tuple[list[Result], linear.Positions]:
    """Apply the log to a new machine, or to a snapshot. Return the checks that need this, and where each command took effect."""
    try:
        state = _first_state(evidence)
    except (plugins.PluginError, ImportError, OSError) as error:
        # A script that has attached to a cluster may lack the user's modules, or a file that the machine reads.
        why = because("plugin_missing", error=str(error))
        return [NotMade(name, why) for name in (WRITES, ANSWERS, DIGESTS)], {}
    log = evidence.log
    if not log.prepare_replay(state.restore):
        return [NotMade(name, because("no_first_snapshot")) for name in (WRITES, ANSWERS, DIGESTS)], {}
    digests = {name: (index, digest) for name, (index, digest) in _digests(evidence).items() if index >= log.after}
    replay = replay_history(log, state, operations, [index for index, _ in digests.values()], log.after)
    if not log.complete:
        return [NotMade(name, because("log_incomplete")) for name in (WRITES, ANSWERS)], replay.positions

    results: list[Result] = [*map(check_of, replay.findings)]
    for name, count in ((WRITES, replay.earlier_writes), (ANSWERS, replay.earlier_answers)):
        if count:
            results.append(NotMade(name, because("before_first_entry", count=count, first=replay.first_index)))
    results.append(check_digests(digests, replay.digests, lambda: _explain_digests(evidence)))
    if any(isinstance(result, Check) and not result.passed for result in results) and _has_code_changed(evidence):
        return [NotMade(name, because("code_changed")) for name in (WRITES, ANSWERS, DIGESTS)], replay.positions
    last_write = max((operation.index or 0 for operation in operations if operation.op == "write"), default=0)
    if not any(index >= last_write for index, _ in digests.values()):
        results.append(NotMade(DIGESTS, because("no_digest_reported")))
    return results, replay.positions


def codes_of(cluster: LocalClusterFolder) -> set[bytes]:
    """Return the values for `Evidence.codes`, from the checks in the nodes' journals."""
    codes: set[bytes] = set()
    for folder in cluster.data_folders().values():
        with suppress(OSError, DiskError):  # a running node may rename a file
            for view in read_segments(ReadOnlyDisk(folder)):
                codes |= replay_checks.codes_in(data for batch in view.batches for data in batch.own)
    return codes - {replay_checks.NO_CODE}


def _has_code_changed(evidence: Evidence) -> bool:
    codes = evidence.codes()
    return bool(codes) and codes != {code_of(make_machine(evidence.machine))}


def _explain_digests(evidence: Evidence) -> str:
    if evidence.status is None or evidence.log.report.forks:
        return ""
    honest = [node for node in evidence.status.nodes.values() if not node.lies]
    statuses: list[Mapping[str, Any]] = [node.status.fields for node in honest if node.status is not None]
    replicas = [(status["applied_index"], status.get("attribute_digests", {})) for status in statuses]
    state = _first_state(evidence)
    return nondeterminism.explain(evidence.log, state, replicas) if evidence.log.prepare_replay(state.restore) else ""


def _lacks_commit(operation: Operation, evidence: Evidence) -> bool:
    """Return whether an operation's entry may be on the disks, although they do not show that it is committed. A node records a
    commit only after it has answered, and not every quorum is a majority of the folders."""
    audit = evidence.log.report
    if operation.index is None or operation.index <= audit.agreed_index:
        return False
    return plugins.is_plugin(evidence.protocol) or any(log.last_index >= operation.index for log in audit.nodes.values())


def _first_state(evidence: Evidence) -> NodeState:
    limits = evidence.limits
    settings = Settings(
        max_sessions=limits.max_sessions, max_result_bytes=limits.max_result_bytes, max_state_bytes=limits.max_state_bytes
    )
    first_limits = settings.first_limits(signed=abilities_of(evidence.protocol).byzantine)
    return NodeState(make_machine(evidence.machine), first_limits, evidence.first_state)


def _digests(evidence: Evidence) -> dict[str, tuple[int, bytes]]:
    """Return honest node -> (log index, digest of its state there), for the digests that the replay can reach."""
    found = {}
    agreed_index = evidence.log.report.agreed_index
    nodes = evidence.status.nodes if evidence.status else {}
    for name, node in nodes.items():
        if node.status is None or node.lies or node.status.witness:
            continue
        index, digest = node.status.fields.get("digest_index"), node.status.fields.get("digest")
        if isinstance(index, int) and isinstance(digest, str) and index <= agreed_index:
            found[name] = index, bytes.fromhex(digest)
    return found | {name: (index, digest) for name, (index, digest) in evidence.digests.items() if index <= agreed_index}


def _untested(operations: Sequence[Operation]) -> Iterator[NotMade]:
    """Name the checks that a reader of PASSED would assume, but for which the script has made no operation."""
    succeeded = [operation for operation in operations if operation.outcome == "ok"]
    if not any(operation.op == "write" for operation in succeeded):
        yield NotMade(WRITES, because("no_write"))
    if not any(operation.op == "query" for operation in succeeded):
        yield NotMade(ANSWERS, because("no_answer"))
    elif not any(operation.consistency == "linearizable" for operation in succeeded):
        yield NotMade("linearizable_reads", because("no_linearizable_read"))


def _check_against_model(evidence: Evidence, positions: linear.Positions) -> Iterator[Result]:
    """Compare the history with a model of a key-value store. The replay uses the nodes' own code, and would repeat its bugs."""
    recorded = {(operation.session, operation.seq) for operation in evidence.operations}
    if evidence.unrecorded or not evidence.log.complete or not recorded.issuperset(positions):
        yield NotMade(LINEARIZABLE, because("other_writers"))
        return
    try:
        ops = convert(evidence.operations)
    except ValueError as error:  # a malformed command has had no answer
        yield NotMade(LINEARIZABLE, because("quoted", text=str(error)))
        return
    if all(op.kind == WRITE for op in ops):
        return  # every order explains puts that nobody has read
    check = check_without_log(evidence.operations, SEARCH_SECONDS)
    if evidence.log.after and not check.passed:  # another client may have written before the replay begins
        yield NotMade(LINEARIZABLE, because("other_writers"))
        return
    yield check
    if check.passed and check.counted < len(ops):
        yield NotMade(LINEARIZABLE, because("search_unfinished", why=check.detail))
