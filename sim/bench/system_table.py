"""Drills each system with the same scenarios, and sums the verdicts up in one table."""

import statistics
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from node.admin.errors import ClusterError
from sim.bench import sections
from sim.bench.machine import HostDescription
from sim.check.catalogue import FAILED_OVER, LINEARIZABLE, UNFLUSHED, UNSYNCED
from sim.check.reasons import because
from sim.check.run.decision import decision_of
from sim.check.verdict import RunVerdict
from sim.drill.run import run_drill
from sim.drill.untested import made_in, never_tested, untested_in
from sim.local.network.links import LinksError
from sim.scenario.scenario import ScenarioError, name_of
from sim.systems import lookup
from sim.systems.system import SystemUnavailable

DURABILITY: Final = "durability"
ISOLATION: Final = "isolation"
LEADER_DARK: Final = "leader-dark"
"""The scenarios. A system with one node runs only the first."""
COLUMNS: Final = ("system", "version", "nodes", "acknowledged writes lost", "linearizable", "write outage", "recovery")
LEGEND: Final = (
    f"Lost writes are counted over three cuts of all power under load (the drill {DURABILITY}). Recovery is the median time from "
    "the return of the power to the first acknowledged write. Linearizability is checked across these cuts, and while the "
    f"leader and then a follower are isolated ({ISOLATION}). The write outage is the longest time without an acknowledged write "
    f"when the leader's domain goes dark ({LEADER_DARK}). A result marked (documented) is a trade-off that the system's "
    "documentation names, and no bug."
)
_LOSSES: Final = ("writes_kept", "overwrites_kept")
_PROMISES: Final = (*_LOSSES, LINEARIZABLE, "all_recovered", "refused_stay_out", "reads_were_written")
"""The checks of what a system promises. How soon it answers is measured, not judged."""


@dataclass(slots=True, kw_only=True)
class Row:
    """One system with one setting. A figure is None if it was not measured."""

    system: str
    not_run: str = ""
    """Why it was not run at all."""
    version: str = ""
    nodes: int | None = None
    settings: str = ""
    promise: str = ""
    promises_durability: bool | None = None
    promises_linearizability: bool | None = None
    no_loss: str = ""
    """Why the cuts dropped no unsynced data; empty if they did."""
    acknowledged: int | None = None
    lost: int | None = None
    linearizable: bool | None = None
    """Whether it was under a partition; with one node, across the cuts."""
    linearizable_across_cuts: bool | None = None
    write_outage_ms: float | None = None
    outage_ended: bool | None = None
    """False if writes had not resumed when the power returned."""
    recovery_ms: float | None = None
    problems: list[str] = field(default_factory=list)
    """Other checks that failed, and drills that were void or not possible."""
    broken: list[str] = field(default_factory=list)
    """What the drills have found that the system's documentation rules out, each with its report."""
    untested: list[str] = field(default_factory=list)
    """A sentence for each thing that none of its drills has tested."""
    conclusive: bool = False
    """Whether one of its drills has passed or failed."""
    interrupted: bool = False
    reports: dict[str, str] = field(default_factory=dict)
    """Scenario -> the path of its report."""

    @property
    def broke_promise(self) -> bool:
        """Whether something was found that the system's documentation rules out."""
        if self.broken:
            return True
        if self.lost:
            return bool(self.promises_durability)
        return self.linearizable is False and bool(self.promises_linearizability)


def measure(name: str, seed: int, folder: Path, say: Callable[[str], None]) -> Row:
    """Drill a system. The runs get folders in `folder`. `say` is called before each. After Ctrl-C, the row has the results
    of the drills that had ended."""
    try:
        system = lookup.find(name)
    except SystemUnavailable as error:
        return Row(system=name, not_run=str(error).removeprefix(f"system {name!r}").lstrip(": "))
    row = Row(system=name, nodes=system.nodes, settings=system.settings, promise=system.promise)
    row.promises_durability, row.promises_linearizability = system.durable, system.linearizable
    verdicts = {}
    for scenario in (DURABILITY, ISOLATION, LEADER_DARK) if system.nodes > 1 else (DURABILITY,):
        say(f"{name}: {scenario}")
        try:
            result = run_drill(scenario, system=name, seed=seed, out=folder / f"{name_of(name)}-{scenario}")
        except (ScenarioError, ClusterError, LinksError, OSError) as error:
            row.problems.append(f"{scenario}: {error}")
        except KeyboardInterrupt:
            row.interrupted = True
            row.problems.append(f"{scenario}: interrupted")
            break
        else:
            verdicts[scenario], row.reports[scenario] = result.verdict, str(result.report)
    fill(row, verdicts)
    return row


def fill(row: Row, verdicts: Mapping[str, RunVerdict]) -> None:
    """Enter the figures of each scenario's verdict into the row. From a void run, count failures and ignore passes."""
    for scenario, verdict in verdicts.items():
        row.version = verdict["system"]["version"]
        passed = {check["name"]: check["passed"] for check in verdict["checks"] if not (check["passed"] and verdict["void"])}
        row.conclusive |= not verdict["void"] or False in passed.values()
        row.broken += _broken_promises(row, scenario, verdict)
        if verdict["cuts"] and row.linearizable_across_cuts is not False:
            row.linearizable_across_cuts = passed.get(LINEARIZABLE, row.linearizable_across_cuts)
        shown = set()
        if scenario == (ISOLATION if row.nodes != 1 else DURABILITY):
            row.linearizable = passed.get(LINEARIZABLE)
            shown.add(LINEARIZABLE)
        if scenario == DURABILITY:
            row.no_loss, waits = verdict["system"]["no_loss"], verdict["recovery_ms"]
            if "writes_kept" in passed:
                row.acknowledged, row.lost = verdict["acked_updates"], verdict["acked_updates_lost"]
            if waits and None not in waits and not verdict["void"]:
                row.recovery_ms = round(statistics.median(wait or 0 for wait in waits), 1)
            shown |= {*_LOSSES, LINEARIZABLE} if row.lost else set()
        if scenario == LEADER_DARK and not verdict["void"]:
            outage, cut = verdict["write_outages"][0], verdict["cuts"][0]
            dark_us = cut["restored_at_us"] - cut["at_us"]
            row.write_outage_ms, row.outage_ended = round(min(outage["gap_us"], dark_us) / 1000, 1), outage["gap_us"] < dark_us
        if failed := [name for name, holds in passed.items() if not holds and name not in shown]:
            row.problems.append(f"{scenario}: failed {', '.join(failed)}")
        row.problems += [f"{scenario}: void, because {reason}" for reason in verdict["void_reasons"]]
    row.untested = _untested(row, verdicts)


def _broken_promises(row: Row, scenario: str, verdict: RunVerdict) -> list[str]:
    failed = {check["name"]: check["detail"] for check in verdict["checks"] if not check["passed"] and check["name"] in _PROMISES}
    if not row.promises_durability and (verdict["cuts"] or failed.keys() & _LOSSES):
        return []  # a loss that the documentation allows may explain all the rest
    if not row.promises_linearizability:
        failed.pop(LINEARIZABLE, None)
    report = f" ({row.reports[scenario]})" if scenario in row.reports else ""
    return [f"{scenario}: {'; '.join(failed.values())}{report}"] if failed else []


def _untested(row: Row, verdicts: Mapping[str, RunVerdict]) -> list[str]:
    runs = [untested_in(decision_of(verdict)) for verdict in verdicts.values()]
    made = {*made_in(decision_of(verdict)) for verdict in verdicts.values()}
    if any(verdict["cuts"] and not verdict["system"]["no_loss"] and not verdict["void"] for verdict in verdicts.values()):
        made.add(UNSYNCED)
    if row.nodes != 1:
        # Only a partition gives a replica the chance to be stale, whatever the drills with cuts have checked.
        if row.linearizable is None:
            made.discard(LINEARIZABLE)
        runs.append({LINEARIZABLE: because("no_result", scenario=ISOLATION)})
        if row.write_outage_ms is None:
            runs.append({FAILED_OVER: because("no_result", scenario=LEADER_DARK)})
    topics = (*_PROMISES, UNSYNCED, UNFLUSHED, FAILED_OVER)
    return never_tested(({name: run[name] for name in topics if name in run} for run in runs), made)


def is_void(rows: Sequence[Row]) -> bool:
    """Return whether the table proves nothing, because no drill has passed or failed."""
    return not any(row.conclusive for row in rows)


def cells(row: Row) -> tuple[str, ...]:
    """Return a row's text for each of `COLUMNS`."""
    if row.not_run:
        return (row.system, "not run", *["-"] * (len(COLUMNS) - 2))
    unknown = "not measured"
    lost = unknown if row.lost is None else f"{row.lost:,} of {row.acknowledged:,}"
    if row.lost and not row.promises_durability:
        lost += " (documented)"
    if row.lost is not None and row.no_loss:
        lost += ", only killed"
    cuts_broke_it = row.lost or row.linearizable_across_cuts is False
    if (cuts_broke_it and row.linearizable is not False) or (row.lost and row.nodes == 1):
        linearizable = "not across cuts"
    elif row.linearizable is False:
        linearizable = "no" if row.promises_linearizability else "no (documented)"
    elif row.linearizable:
        linearizable = "yes" if row.promises_linearizability else "yes, not promised"
    else:
        linearizable = unknown
    outage = "one node" if row.nodes == 1 else unknown
    if row.write_outage_ms is not None:
        outage = f"{row.write_outage_ms / 1000:.3g} s{'' if row.outage_ended else ' or more'}"
    recovery = unknown if row.recovery_ms is None else f"{row.recovery_ms / 1000:.3g} s"
    return (row.system, row.version, str(row.nodes), lost, linearizable, outage, recovery)


def notes(rows: Sequence[Row]) -> list[str]:
    """Return what the reader of the table must also know."""
    drilled = [row.system for row in rows if not row.not_run]
    lines = []
    for sentence in dict.fromkeys(sentence for row in rows for sentence in row.untested):
        systems = [row.system for row in rows if sentence in row.untested]
        holds_for_all = len(systems) > 1 and systems == drilled
        lines.append(sentence if holds_for_all else f"{', '.join(systems)}: {sentence}")
    lines += [f"{row.system} was not run: {row.not_run}" for row in rows if row.not_run]
    lines += [f"{row.system}, {problem}" for row in rows for problem in row.problems]
    return lines + [f"{row.system} has broken its promise in {finding}" for row in rows for finding in row.broken]


def render(rows: Sequence[Row], machine: HostDescription) -> str:
    """Return the section of a Markdown page."""
    conditions = sections.Conditions(machine=machine, repetitions=1)
    promises = [(row.system, row.settings, row.promise) for row in rows if not row.not_run]
    return sections.joined(
        "## Other systems under power cuts",
        "`ridethrough bench systems --page FILE` [runs the drills](../how-to/drill-another-system.md) and writes this section. "
        f"{conditions.paragraph()}",
        f"{LEGEND} {conditions.legend()}",
        sections.table(COLUMNS, [cells(row) for row in rows if not row.not_run]),
        sections.bullets(*notes(rows)),
        sections.table(("system", "settings", "what its documentation promises"), promises),
    )
