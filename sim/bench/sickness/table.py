"""Measures the cases, and sums their runs up in one table."""

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from node.admin.errors import ClusterError
from node.io.config.config import BFT, RAFT
from sim.bench import sections
from sim.bench.sickness import figures
from sim.bench.sickness.cases import DEAD, ETCD, SICKNESSES, WRITES_PER_S, Case
from sim.bench.sickness.drills import observe
from sim.bench.sickness.figures import Latency, Throughput, Writes
from sim.local.network.links import LinksError
from sim.scenario.tables import ScenarioError

COLUMNS: Final = {
    RAFT: ("in time", "median", "broken for", "alarms name"),
    ETCD: ("in time", "median", "broken for"),
    BFT: ("writes a second", "relative to dead", "alarms name"),
}
_TARGETS: Final = (
    f"Raft and etcd get {WRITES_PER_S} writes a second. The target is that 99 % are in time (0.5 s), and that the median is at "
    "most twice that beside a dead domain, or 20 ms more. Both count from five seconds after the target was first broken. BFT "
    "gets one write after the other, and its target is 70 % of the writes a second beside a dead domain. etcd is "
    "only there for comparison. The harness cannot delay etcd's packets."
)


@dataclass(slots=True, frozen=True, kw_only=True)
class Run:
    """The result of one case with one seed. See `Observation` for the last four fields."""

    case: Case
    seed: int
    problem: str = ""
    """Why it has no figures."""
    latency: Latency | None = None
    throughput: Throughput | None = None
    sick: list[str] = field(default_factory=list)
    alarms: dict[str, list[str]] = field(default_factory=dict)
    links: str = ""
    command: str = ""

    @property
    def misses_target(self) -> bool:
        """etcd is only there for comparison, and has no target to miss."""
        result = self.latency or self.throughput
        return self.case.system != ETCD and result is not None and not result.meets_target


def cases_of(systems: Sequence[str], sicknesses: Sequence[str], sizes: Sequence[int], seconds: float) -> list[Case]:
    """Return the possible cases in the order of the table. A dead domain always comes first, because it sets the target."""
    cases = [
        Case(system=system, sickness=sickness, domain_size=size, seconds=seconds)
        for size in dict.fromkeys(sizes)
        for sickness in dict.fromkeys((DEAD, *sicknesses))
        for system in dict.fromkeys(systems)
    ]
    return [case for case in cases if not (case.system == ETCD and case.is_delay)]


def measure(cases: Sequence[Case], world: str, seed: int, folder: Path) -> Iterator[Run]:
    """Run the cases from `cases_of`, one after the other."""
    dead: dict[tuple[str, int], Writes] = {}
    for case in cases:
        cluster = case.system, case.domain_size
        if case.sickness != DEAD and cluster not in dead:
            yield Run(case=case, seed=seed, problem="there is no run with a dead domain to compare it with")
            continue
        try:
            seen = observe(case, world, seed, folder)
        except (ScenarioError, ClusterError, LinksError, OSError) as error:
            yield Run(case=case, seed=seed, problem=str(error))
            continue
        baseline = dead.setdefault(cluster, seen.writes)
        yield Run(
            case=case,
            seed=seed,
            latency=None if case.system == BFT else figures.latency(seen.writes, baseline),
            throughput=figures.throughput(seen.writes, baseline, case.onset_s) if case.system == BFT else None,
            sick=seen.sick,
            alarms=seen.alarms,
            links=seen.links,
            command=seen.command,
        )


def cells(system: str, runs: Sequence[Run]) -> list[str]:
    """Return the system's `COLUMNS` for the runs of one case."""
    runs = [run for run in runs if not run.problem]
    if not runs:
        return [sections.NOT_MEASURED] * len(COLUMNS[system])
    if system == BFT:
        worst = min((run.throughput for run in runs if run.throughput), key=lambda one: one.share_of_dead)
        return [f"{worst.writes_per_s:.0f}", _percent(worst.share_of_dead), _named(runs)]
    latencies = [run.latency for run in runs if run.latency]
    texts = [
        _percent(min(one.in_time for one in latencies)),
        _longest([one.median_ms for one in latencies], "ms", unknown="over 2 s"),
        _longest([one.broken_for_s for one in latencies], "s", unknown="to the end"),
    ]
    return texts if system == ETCD else [*texts, _named(runs)]


def _percent(share: float) -> str:
    """Rounds down, so that a share which misses its target does not seem to meet it."""
    return f"{math.floor(round(100 * share, 6))} %"


def _longest(values: Sequence[float | None], unit: str, unknown: str) -> str:
    if None in values:
        return unknown
    longest = max(value or 0 for value in values)
    return f"{longest:.1f} {unit}" if longest < 100 else f"{longest:,.0f} {unit}"


def _named(runs: Sequence[Run]) -> str:
    if any(node not in run.sick for run in runs for node in run.alarms):
        return "a healthy node"
    if not all(run.alarms for run in runs):
        return "nobody"
    return "the sick" if all(len(run.alarms) == len(run.sick) for run in runs) else "one of the sick"


def table(runs: Sequence[Run], narrow: bool = False) -> tuple[list[str], list[list[str]]]:
    """Return the columns and the rows. `narrow`: only a system's first column has its name, so that a terminal has room."""
    systems = [system for system in COLUMNS if any(run.case.system == system for run in runs)]
    rows = []
    for size, sickness in dict.fromkeys((run.case.domain_size, run.case.sickness) for run in runs):
        of_row = [run for run in runs if (run.case.domain_size, run.case.sickness) == (size, sickness)]
        row = [SICKNESSES[sickness], str(size)]
        for system in systems:
            row += cells(system, [run for run in of_row if run.case.system == system])
        rows.append([*row, _missed_by(of_row)])
    titles = []
    for system in systems:
        named = [f"{sections.proper_name(system)}: {column}" for column in COLUMNS[system]]
        titles += [named[0], *COLUMNS[system][1:]] if narrow else named
    return ["the leader's domain", "its nodes", *titles, "target missed by"], rows


def _missed_by(runs: Sequence[Run]) -> str:
    """Return the systems that missed their target in the runs of one row, and with several seeds how often."""
    names = []
    for case in dict.fromkeys(run.case for run in runs if run.misses_target):
        missed = [run.misses_target for run in runs if run.case == case and not run.problem]
        name = sections.proper_name(case.system)
        names.append(f"{name} in {sum(missed)} of {len(missed)} runs" if len(missed) > 1 else name)
    return sections.series(names) or "nobody"


def legend(runs: Sequence[Run]) -> str:
    """Return the sentences that explain the table."""
    seeds = len({run.seed for run in runs})
    source = "of a single run" if seeds == 1 else f"the worst of {seeds} runs"
    return f"{_TARGETS} Each figure is {source}, and so has no confidence interval."


def notes(runs: Sequence[Run]) -> list[str]:
    """Return a sentence for each run without figures."""
    return [f"{title(run.case)}, seed {run.seed}: not measured: {run.problem}" for run in runs if run.problem]


def title(case: Case) -> str:
    return f"{case.system}, domain of {case.domain_size}, {SICKNESSES[case.sickness]}"


def render(runs: Sequence[Run], conditions: str) -> str:
    """Return the section of a Markdown page. `conditions`: Markdown that says how it was measured."""
    return sections.joined(
        "## A sick domain beside a dead one",
        "`ridethrough bench sickness --page FILE` [measures this](bench-command.md#sickness) and writes this section. "
        f"{conditions}",
        legend(runs),
        sections.table(*table(runs)),
        sections.bullets(*notes(runs)),
    )
