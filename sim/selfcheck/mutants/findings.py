"""The mutation table: one `Finding` per mutant, and the results of the control, which is the unchanged source. It can be written
as text, Markdown, JSON and rows of a file."""

import re
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, Final

from node import escape
from sim import invocation
from sim.explore.statistics import until_first, wilson
from sim.selfcheck.mutants.catalogue import CORE, HARNESS, Mutant, focus_of, focuses
from sim.selfcheck.mutants.worker import ERROR, HANGS, Row, is_caught

CAUGHT: Final = "caught"
CRASHES: Final = "crashes"
TESTED: Final = "only by a test"
NOT_CAUGHT: Final = "not caught"
NEVER_RAN: Final = "never ran"
NOT_TESTED: Final = "not tested"


@dataclass(slots=True, frozen=True)
class Terms:
    """Limits on the runs of each mutant. `first`: the first seed. `seeds`: the largest number of seeds per mutant. `stop`: stop a
    mutant after this many detections (0: never)."""

    first: int = 0
    seeds: int = 200
    stop: int = 10
    budget: float = 120.0
    """Seconds per mutant."""

    def most(self, mutant: Mutant) -> int:
        """Returns the largest number of seeds for a mutant. Its focus may multiply `seeds`."""
        return self.seeds * seed_factor(focus_of(mutant.protocol, mutant.focus))


def seed_factor(focus: dict[str, Any]) -> int:
    """Returns the factor by which a focus multiplies the number of seeds: its key `times`, 1 by default."""
    return int(focus.get("times", 1))


@dataclass(slots=True, kw_only=True)
class Finding:
    """The results of one mutant: a row of the mutation table."""

    mutant: Mutant
    caught: bool = False
    by: Counter[str] = field(default_factory=Counter)
    """Oracle or final check -> how often it was the first to report a violation."""
    seeds: int = 0
    """How many seeds were run."""
    detections: int = 0
    """How many of these seeds caught the mutant."""
    first: int | None = None
    """The first seed that caught the mutant."""
    first_after: int | None = None
    """How many seeds had been run by then, including this one."""
    example: str = ""
    """The error that was reported by the run of seed `first`, or by the search of `scope`."""
    crashes: int = 0
    """Seeds in which a node raised an exception, but no check reported a violation."""
    hangs: int = 0
    """Seeds that did not end in time."""
    stuck: int = 0
    """Seeds in which the cluster made no progress, if the removed safeguard is for safety. If it is for liveness, such seeds
    count in `detections` instead."""
    odd: Counter[str] = field(default_factory=Counter)
    """Reason -> number of seeds that the test harness itself could not finish."""
    truncated: bool = False
    """Whether the time ran out before all seeds were run."""
    tests_truncated: bool = False
    """Whether the time ran out before the unit tests ended."""
    ran: bool | None = None
    """Whether a seed or a scope has reached the changed code. None until one has ended."""
    judged: bool = False
    """Whether a run has ended with a verdict that could have caught the mutant."""
    scope: str = ""
    """If no seed caught the mutant: the scope in which `ridethrough partition exhaust` found a violation."""
    test: str = ""
    """The unit test that fails because of the mutant, if no run shows anything."""
    message: str = ""
    """Mutants of the test harness: on how many seeds the expected effect showed, without and with the mutant."""

    @property
    def replay(self) -> str:
        """The command that repeats the first detection. Empty if no seed or scope caught the mutant."""
        if self.scope:
            return invocation.line("partition", "exhaust", self.scope, "--mutant", self.mutant.name)
        if self.first is None:
            return ""
        witness = ("--mutant", self.mutant.witness) if self.mutant.witness else ()
        return invocation.line("partition", "replay", self.first, "--mutant", self.mutant.name, *witness)

    @property
    def verdict(self) -> str:
        """`caught` if some seed or scope caught the mutant. Otherwise `crashes` or `hangs` if that happened in some seed, `only
        by a test` if a unit test fails, and else `not caught`. But a mutant that no check could have caught is `not tested` if
        no run came to a verdict, and `never ran` if no run reached its code."""
        if self.caught:
            return CAUGHT
        if self.crashes:
            return CRASHES
        if self.hangs:
            return HANGS
        if self.test:
            return TESTED
        if not self.judged:
            return NOT_TESTED
        return NEVER_RAN if self.ran is False else NOT_CAUGHT

    @property
    def found(self) -> bool:
        """Whether anything shows that the safeguard is missing: a check, a crash, a run that does not end, or a unit test."""
        return self.verdict not in (NOT_CAUGHT, NEVER_RAN, NOT_TESTED)

    @property
    def per_1000(self) -> float:
        """Detections per 1,000 seeds."""
        return 1000 * self.detections / self.seeds if self.seeds else 0.0

    @property
    def interval(self) -> tuple[float, float]:
        """The 95 % confidence interval of `per_1000` (Wilson)."""
        low, high = wilson(self.detections, self.seeds)
        return 1000 * low, 1000 * high

    def as_json(self) -> Row:
        """Returns the results for JSON output. `seeds`: seeds until the first detection. `seeds_run`: all seeds; `per_1000` and
        `until_caught` are estimated from these. `until_caught`: the expected number of seeds until the first detection, with its
        confidence interval."""
        low, high = self.interval
        return {
            "name": self.mutant.name,
            "family": self.mutant.family,
            "removes": self.mutant.removes,
            "caught": self.caught,
            "verdict": self.verdict,
            "by": self.by.most_common(1)[0][0] if self.by else "",
            "objections": dict(self.by.most_common()),
            "seeds": self.first_after,
            "seeds_run": self.seeds,
            "detections": self.detections,
            "per_1000": round(self.per_1000, 1),
            "interval": [round(low, 1), round(high, 1)],
            "until_caught": until_first(self.detections, self.seeds),
            "ran": self.ran,
            "truncated": self.truncated,
            "tests_truncated": self.tests_truncated,
            "crashes": self.crashes,
            "hangs": self.hangs,
            "stuck": self.stuck,
            "odd": dict(self.odd),
            "focus": self.mutant.focus,
            "words": self.message,
            "test": self.test,
            "example": self.example,
            "replay": self.replay,
        }

    def note_reach(self, row: Row) -> None:
        """Note whether a seed or the search of a scope has reached the changed code."""
        self.ran = self.ran or row["ran"]

    def take(self, row: Row) -> None:
        """Add the result of a seed."""
        self.seeds += 1
        outcome = row["outcome"]
        self.note_reach(row)
        self.judged |= outcome != ERROR
        if is_caught(row, self.mutant.purpose):
            self.caught = True
            self.detections += 1
            self.by[row["oracle"]] += 1
            if self.first is None:
                self.first, self.first_after, self.example = row["seed"], self.seeds, row["text"]
        elif row["crash"]:
            self.crashes += 1
        elif outcome == HANGS:
            self.hangs += 1
        elif outcome == "liveness":
            self.stuck += 1
        elif outcome != "ok":
            self.odd[row["oracle"] or outcome] += 1


@dataclass(slots=True)
class Control:
    """The results of the unmutated source for one focus."""

    focus: str
    seeds: int = 0
    red: list[str] = field(default_factory=list)
    """Seeds that did not pass, with the reported error."""
    details: Counter[str] = field(default_factory=Counter)
    """Effect of a fault or other event -> how often it happened in all seeds."""


@dataclass(slots=True)
class Table:
    """The results of all mutants of a protocol, or of those that were asked for: the mutation table."""

    terms: Terms
    findings: list[Finding]
    controls: list[Control]
    seconds: float
    protocol: str = "raft"
    interrupted: bool = False
    error: str = ""
    """What has interrupted the campaign, unless it was Ctrl-C."""
    unfinished: list[str] = field(default_factory=list)
    """The mutants that have no result because of the interruption."""

    @property
    def failed(self) -> bool:
        """Whether the checks have missed a mutant that they could have caught, or the control has failed."""
        return any(finding.verdict == NOT_CAUGHT for finding in self.findings) or any(control.red for control in self.controls)

    @property
    def green(self) -> bool:
        """Whether every mutant was found and the control passed."""
        return all(finding.found for finding in self.findings) and not (self.failed or self.interrupted)


# ---------------------------------------------------------------------------------------------------------------------- formats


def line(what: Finding | Control) -> str:
    """Returns one line with the results of a mutant or of a control."""
    if isinstance(what, Control):
        state = "passed" if not what.red else f"FAILED: {what.red[0]}"
        return f"control, {what.focus or 'general'}: {what.seeds} seeds, {state}"
    low, high = what.interval
    verdict = what.verdict.upper() if what.verdict == NOT_CAUGHT else what.verdict
    text = f"{what.mutant.name:34} {verdict:10} {what.detections:4} of {what.seeds:4} seeds"
    if what.mutant.family == HARNESS:
        return f"{text}  {what.message}{_remarks(what)}"
    if what.verdict in (NEVER_RAN, NOT_TESTED):  # a rate of detections would mean nothing
        return text + _remarks(what)
    text += f"  {what.per_1000:6.0f} per 1,000 [{low:.0f}, {high:.0f}]"
    if what.first_after is not None:
        mean, least, most = until_first(what.detections, what.seeds)
        text += f"  first after {what.first_after}, on average after {mean:.1f} [{least:.1f}, {most:.1f}]"
    return f"{text}  {_by(what)}{_remarks(what)}"


def _by(finding: Finding) -> str:
    return finding.test or ", ".join(f"{name} ({count})" for name, count in finding.by.most_common())


def _remarks(finding: Finding) -> str:
    remarks = []
    if finding.crashes:
        remarks.append(f"{finding.crashes} crashed only")
    if finding.hangs:
        remarks.append(f"{finding.hangs} did not end")
    if finding.stuck:
        remarks.append(f"{finding.stuck} stuck")
    remarks += [f"{count} {name}" for name, count in finding.odd.items()]
    late = "; its time was up" if finding.truncated and finding.mutant.family == CORE else ""
    late += "; the unit tests did not end in time" if finding.tests_truncated else ""
    return late + (f"  (not counted: {', '.join(remarks)})" if remarks else "")


def text(table: Table) -> list[str]:
    lines = [line(finding) for finding in table.findings]
    lines += [f"  replay: {finding.replay}" for finding in table.findings if finding.replay][:3]
    lines += [line(control) for control in table.controls]
    lines.append("in brackets: 95 % confidence intervals (Wilson)")
    return lines + summary(table)


def summary(table: Table) -> list[str]:
    """Returns the summary lines at the end of the table."""
    caught = sum(finding.caught for finding in table.findings)
    seeds = sum(finding.seeds for finding in table.findings)
    red = sum(len(control.red) for control in table.controls)
    lines = [
        f"{caught} of {len(table.findings)} mutants caught on {seeds:,} seeds; control: "
        f"{sum(control.seeds for control in table.controls):,} seeds, {red or 'none'} failed; {table.seconds:.0f} s"
    ]
    for verdict, message in (
        (CRASHES, "no check reports them, but a node crashes"),
        (HANGS, "no check reports them, but a node hangs"),
        (TESTED, "no run shows them, but a unit test fails"),
        (NEVER_RAN, "their changed code never ran in the simulator, so no check could catch them (try more --seeds, or a focus)"),
        (NOT_TESTED, "not tested, because too few runs came to a verdict"),
        (NOT_CAUGHT, "NOT CAUGHT"),
    ):
        if names := [finding.mutant.name for finding in table.findings if finding.verdict == verdict]:
            lines.append(f"{message}: {', '.join(names)}")
    lines += [f"the control failed, {control.focus or 'general'}: {error}" for control in table.controls for error in control.red]
    if table.interrupted:
        left = f", and {len(table.unfinished)} of the mutants have no result" if table.unfinished else ""
        lines.append(f"Interrupted: the control has not confirmed that the unchanged source passes these runs{left}.")
    return lines


def as_json(table: Table) -> dict[str, Any]:
    return {
        "mutants": [finding.as_json() for finding in table.findings],
        "control": [{"focus": control.focus, "seeds": control.seeds, "red": control.red} for control in table.controls],
        "oracles": objections(table),
        "seconds": round(table.seconds, 1),
        "all_caught": all(finding.caught for finding in table.findings) and not table.unfinished,
        "interrupted": table.interrupted,
        "unfinished": table.unfinished,
        "green": table.green,
    }


def objections(table: Table) -> dict[str, int]:
    """Returns check -> number of mutants. A mutant counts for a check that was the first to report it in at least one seed.
    Mutants of the test harness do not count."""
    found = Counter(name for finding in table.findings if finding.mutant.family == CORE for name in finding.by)
    return dict(sorted(found.items(), key=lambda item: (-item[1], item[0])))


def markdown(table: Table) -> list[str]:
    """Returns the results as tables in Markdown."""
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
        lines.append(_row(mutant, _prose(mutant.bug), by, first, rate, mutant.focus or "general"))
    lines += ["", "| mutant of the harness | ability that it loses | which check fails |", "|---|---|---|"]
    for finding in table.findings:
        if finding.mutant.family == HARNESS:
            message = ("" if finding.caught else f"**{finding.verdict}**: ") + _prose(finding.message)
            lines.append(_row(finding.mutant, message))
    lines += ["", "| focus | what it is | control |", "|---|---|---|"]
    known = focuses(table.protocol)
    for control in sorted(table.controls, key=lambda item: item.focus):
        state = f"{control.seeds} seeds, {'green' if not control.red else f'{len(control.red)} red'}"
        title = known[control.focus]["title"] if control.focus else "the general campaign, as `explore --machine kv` draws it"
        lines.append(f"| {control.focus or 'general'} | {title} | {state} |")
    lines += ["", "| oracle or checker | mutants that it was the first to detect |", "|---|---|"]
    lines += [f"| {name} | {count} |" for name, count in objections(table).items()]
    return [*lines, "", *summary(table)]


def _row(mutant: Mutant, *cells: str) -> str:
    """Returns a row of a table in Markdown that begins with a mutant and what it removes."""
    return f"| {' | '.join([_code(mutant.name), _prose(mutant.removes), *cells])} |"


def _code(text: str) -> str:
    return escape.markdown_code(text).replace("|", "\\|")


def _prose(text: str) -> str:
    """Returns a cell for a description, in which backquotes enclose code."""
    parts = re.split(r"( ?)`([^`]+)`( ?)", text)
    return "".join((escape.markdown, str, _code, str)[place % 4](part) for place, part in enumerate(parts))


@dataclass(slots=True, frozen=True, kw_only=True)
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
            name=mutant.name,
            protocol=mutant.protocol,
            family=mutant.family,
            removes=mutant.removes,
            verdict=finding.verdict,
            by=";".join(finding.by),
            seeds=finding.seeds,
            detections=finding.detections,
            detected_share=finding.per_1000 / 1000,
            detected_low_share=low / 1000,
            detected_high_share=high / 1000,
            first_after=finding.first_after,
            until_caught=mean,
            until_caught_low=least,
            until_caught_high=most,
            crashes=finding.crashes,
            hangs=finding.hangs,
            stuck=finding.stuck,
            focus=mutant.focus,
            replay=finding.replay,
        )
