"""Runs all checks of one run in one call. Drills, which are rehearsals of outages, do this at their end. The checks can be
repeated later from the run's folder.

An answer to a query states its *age*: how old the node's state was."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from sim.check.audit.audit import ArchivedLog, AuditReport
from sim.check.audit.folders import Source
from sim.check.history import Operation
from sim.check.run.acknowledged_writes import Replay, ReplayState, replay_history
from sim.check.run.claims import check_ages_true, check_bounded, check_sessions, check_tiers
from sim.check.run.linear import Finding, Positions, check_chains_agree, check_real_time, check_unique_places


@dataclass(slots=True)
class Checked:
    """Results of all checks; input for `sim.check.verdict.assemble`."""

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
) -> Checked:
    """Audit the nodes' folders, replay the log that they agree on, and check the clients' history against it. The nodes must be
    stopped.

    `state`: the initial state, created as the nodes created theirs. `fresh_limit_us`: highest age of an answer that nodes call
    fresh. `age_slack_us`: tolerated error of the ages that nodes report. `digests_at`: log indexes at which nodes reported a hash
    of their state. `members`: size of the cluster; None: the number of folders. `source`: reads one folder; None: reads Raft's
    journal. Raises OSError.
    """
    archived = ArchivedLog(folders, source, members)
    replay = replay_history(archived, state, operations, digests_at)
    findings = check_answers(operations, replay.positions, fresh_limit_us, age_slack_us)
    return Checked(archived.report, archived, replay, findings)
