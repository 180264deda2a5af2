"""Formats the mutation table as text, as Markdown for the docs, and as JSON. The table shows which mutants (copies of the source
with one safeguard removed) were caught by which checks."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from sim.explore.statistics import until_first
from sim.selfcheck.mutants.catalogue import CORE, HARNESS, LOCAL, focuses
from sim.selfcheck.mutants.findings import CRASHES, NOT_CAUGHT, TESTED, Control, Finding, Table
from sim.selfcheck.mutants.worker import HANGS


def line(what: Finding | Control) -> str:
    """Returns one line with the results of a mutant or of a control. A control is the unchanged source, run with one focus:
    settings that restrict which random runs are used."""
    if isinstance(what, Control):
        state = "green" if not what.red else f"RED: {what.red[0]}"
        return f"control, {what.focus or 'general'}: {what.seeds} {what.unit}, {state}"
    low, high = what.interval
    verdict = what.verdict.upper() if what.verdict == NOT_CAUGHT else what.verdict
    if what.mutant.family == LOCAL:
        return f"{what.mutant.name:34} {verdict:10} {what.mutant.probe}: {what.words or 'all is well'}"
    text = f"{what.mutant.name:34} {verdict:10} {what.detections:4} of {what.seeds:4} seeds"
    if what.mutant.family == HARNESS:
        return f"{text}  {what.words}{_remarks(what)}"
    text += f"  {what.per_1000:6.0f} per 1,000 [{low:.0f}, {high:.0f}]"
    if what.first_after is not None:
        mean, least, most = until_first(what.detections, what.seeds)
        text += f"  first after {what.first_after}, on average after {mean:.1f} [{least:.1f}, {most:.1f}]"
    return f"{text}  {_by(what)}{_remarks(what)}"


def _by(finding: Finding) -> str:
    return finding.test or ", ".join(f"{name} ({count})" for name, count in finding.by.most_common())


def _remarks(finding: Finding) -> str:
    words = []
    if finding.crashes:
        words.append(f"{finding.crashes} crashed only")
    if finding.hangs:
        words.append(f"{finding.hangs} did not end")
    if finding.stuck:
        words.append(f"{finding.stuck} stuck")
    words += [f"{count} {name}" for name, count in finding.odd.items()]
    late = "; its time was up" if finding.truncated and finding.mutant.family == CORE else ""
    return late + (f"  (not counted: {', '.join(words)})" if words else "")


def text(table: Table) -> list[str]:
    lines = [line(finding) for finding in table.findings]
    lines += [f"  replay: {finding.replay}" for finding in table.findings if finding.replay][:3]
    lines += [line(control) for control in table.controls]
    if table.protocol != LOCAL:
        lines.append("in brackets: 95 % confidence intervals (Wilson)")
    return lines + summary(table)


def summary(table: Table) -> list[str]:
    """Returns the summary lines at the end of the table."""
    caught = sum(finding.caught for finding in table.findings)
    unit = "attacks" if table.protocol == LOCAL else "seeds"
    seeds = sum(finding.seeds for finding in table.findings)
    red = sum(len(control.red) for control in table.controls)
    lines = [
        f"{caught} of {len(table.findings)} mutants caught on {seeds:,} {unit}; control: "
        f"{sum(control.seeds for control in table.controls):,} {unit}, {red or 'none'} red; {table.seconds:.0f} s"
    ]
    for verdict in (CRASHES, HANGS):
        names = [finding.mutant.name for finding in table.findings if finding.verdict == verdict]
        if names:
            lines.append(f"no check reports them, but a node {verdict}: {', '.join(names)}")
    tested = [finding.mutant.name for finding in table.findings if finding.verdict == TESTED]
    if tested:
        lines.append(f"no run shows them, but a unit test fails: {', '.join(tested)}")
    missed = [finding.mutant.name for finding in table.findings if not finding.found]
    if missed:
        lines.append(f"NOT CAUGHT: {', '.join(missed)}")
    return lines


def as_json(table: Table) -> dict[str, Any]:
    return {
        "mutants": [finding.as_json() for finding in table.findings],
        "control": [{"focus": control.focus, "seeds": control.seeds, "red": control.red} for control in table.controls],
        "oracles": objections(table),
        "seconds": round(table.seconds, 1),
        "all_caught": all(finding.caught for finding in table.findings),
        "green": table.green,
    }


def objections(table: Table) -> dict[str, int]:
    """Returns check -> number of mutants. A mutant counts for a check that was the first to report it in at least one seed.
    Mutants of the test harness, and those that run as real processes, do not count."""
    found: dict[str, int] = {}
    for finding in table.findings:
        if finding.mutant.family == CORE:
            for name in finding.by:
                found[name] = found.get(name, 0) + 1
    return dict(sorted(found.items(), key=lambda item: (-item[1], item[0])))


def markdown(table: Table) -> list[str]:
    """Returns the table for docs/reference/mutants.md."""
    if table.protocol == LOCAL:
        return [*_of_probes(table), "", *summary(table)]
    lines = [
        "| mutant | what is removed | stands for | caught by (first to report) | first seed | per 1,000 seeds [95 %] | focus |",
        "|---|---|---|---|---|---|---|",
    ]
    for finding in table.findings:
        mutant = finding.mutant
        if mutant.family != CORE:
            continue
        low, high = finding.interval
        by = _by(finding) + _remarks(finding) if finding.caught else f"**{finding.verdict}** {_by(finding)}".rstrip()
        first = "" if finding.first_after is None else str(finding.first_after)
        rate = f"{finding.per_1000:.0f} [{low:.0f}, {high:.0f}] of {finding.seeds}"
        lines.append(
            f"| `{mutant.name}` | {mutant.removes} | {mutant.bug} | {by} | {first} | {rate} | {mutant.focus or 'general'} |"
        )
    lines += ["", "| mutant of the harness | ability that it loses | which check fails |", "|---|---|---|"]
    for finding in table.findings:
        if finding.mutant.family == HARNESS:
            words = finding.words if finding.caught else f"**not caught**: {finding.words}"
            lines.append(f"| `{finding.mutant.name}` | {finding.mutant.removes} | {words} |")
    lines += ["", "| focus | what it is | control |", "|---|---|---|"]
    known = focuses(table.protocol)
    for control in sorted(table.controls, key=lambda item: item.focus):
        state = f"{control.seeds} seeds, {'green' if not control.red else f'{len(control.red)} red'}"
        title = known[control.focus]["title"] if control.focus else "the general campaign, as `explore` draws it"
        lines.append(f"| {control.focus or 'general'} | {title} | {state} |")
    lines += ["", "| oracle or checker | mutants that it was the first to detect |", "|---|---|"]
    lines += [f"| {name} | {count} |" for name, count in objections(table).items()]
    return [*lines, "", *summary(table)]


def _of_probes(table: Table) -> list[str]:
    lines = ["| mutant | what is removed | stands for | probe | what it says |", "|---|---|---|---|---|"]
    for finding in table.findings:
        mutant = finding.mutant
        words = finding.words if finding.caught else f"**not caught** {finding.words}".rstrip()
        lines.append(f"| `{mutant.name}` | {mutant.removes} | {mutant.bug} | `{mutant.probe}` | {words} |")
    return lines


@dataclass(slots=True, frozen=True)
class MutantRow:
    """The results of one mutant in the table that `mutants --out` writes. docs/reference/tables.md describes every column."""

    name: str
    protocol: str
    family: str
    removes: str
    verdict: str
    by: str
    seeds: int
    detections: int
    detected_share: float
    detected_low_share: float
    detected_high_share: float
    first_after: int | None
    until_caught: float | None
    until_caught_low: float
    until_caught_high: float | None
    crashes: int
    hangs: int
    stuck: int
    focus: str
    replay: str


def rows(table: Table) -> Iterator[MutantRow]:
    for finding in table.findings:
        mutant = finding.mutant
        low, high = finding.interval
        mean, least, most = until_first(finding.detections, finding.seeds)
        yield MutantRow(
            mutant.name, mutant.protocol, mutant.family, mutant.removes, finding.verdict, ";".join(finding.by),
            finding.seeds, finding.detections, finding.per_1000 / 1000, low / 1000, high / 1000,
            finding.first_after, mean, least, most, finding.crashes, finding.hangs, finding.stuck, mutant.focus, finding.replay,
        )  # fmt: skip
