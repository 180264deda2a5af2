"""The figures of `bench serve`, and their tables, plot and section of a page."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from statistics import fmean, median
from typing import Any, Final

from sim.bench import page, sections
from sim.bench.sections import Conditions
from sim.bench.statistics import Interval, mean_interval, paired_ratio
from sim.report import plots

OWN: Final = "ridethrough"
SINGLE: Final = "ridethrough, one node"
DARK: Final = "ridethrough, one domain dark"
SAME: Final = "uvicorn, same scoring"
NUMPY: Final = "uvicorn, numpy"
LIMIT: Final = "scoring loop alone"

CLOSED_COLUMNS: Final = (
    "items", "system", "answers/s, 16 connections", "three nodes / this", "one node / this", "p99 ms", "not counted",
    "generator CPU", "p50 ms, 1 connection",
)  # fmt: skip
OPEN_COLUMNS: Final = (
    "items", "system", "offered/s", "answers/s", "p50 ms", "p99 ms", "not counted", "learned/s", "servers' CPU", "generator CPU",
)  # fmt: skip
SECTION_COLUMNS: Final = (
    "model", "system", "answers a second, 16 connections", "our three nodes divided by this", "median ms, one connection",
)  # fmt: skip
LEGEND: Final = (
    "Only fresh answers from the model count, also for latency. Not counted: popular items, stale answers, errors, no answer.",
    "A closed loop asks one server: the leader of three nodes, a node without followers, or one uvicorn. An open loop asks all: "
    "three nodes (two while dark), or three uvicorns. CPU is in cores.",
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Run:
    """One load on one system: a closed loop with `connections`, or an open loop with `offered_per_s`. The other one is 0."""

    system: str
    items: int
    connections: int
    offered_per_s: float
    answers_per_s: float
    p50_ms: float | None
    p99_ms: float | None
    counted: int
    """Requests of the measured time that got a fresh answer from the model."""
    degraded: int
    errors: dict[str, int]
    learned_per_s: int | None
    """Interactions that the cluster has acknowledged meanwhile. None for a baseline."""
    server_cores: float
    generator_cores: float
    void: str
    """Why the generator was the bottleneck; empty if it was not."""


@dataclass(frozen=True, slots=True)
class Limit:
    """How many rankings a second `RankingMachine.rank_each` computes on one core."""

    items: int
    per_s: float


@dataclass(slots=True)
class ServingResults:
    runs: list[Run] = field(default_factory=list)
    limits: list[Limit] = field(default_factory=list)
    missing: list[str] = field(default_factory=list)

    @classmethod
    def read(cls, table: Mapping[str, Any]) -> ServingResults:
        """Returns the figures in the JSON result. Raises KeyError and TypeError if it is another."""
        return cls([Run(**run) for run in table["runs"]], [Limit(**limit) for limit in table["limits"]], list(table["missing"]))

    def of(self, items: int, system: str, connections: int) -> list[Run]:
        """Returns the runs with this many connections; with 0, those of the open loops."""
        return [run for run in self.runs if (run.items, run.system, run.connections) == (items, system, connections)]

    def problems(self) -> list[str]:
        """Returns the systems that did not do the job. A single load may get no answer that counts: that is overload."""
        found = []
        for items, system in dict.fromkeys((run.items, run.system) for run in self.runs):
            runs = [run for run in self.runs if (run.items, run.system) == (items, system)]
            if not any(run.counted for run in runs):
                found.append(f"{items:,} items, {system}: no fresh answer from the model; errors: {runs[0].errors or 'none'}")
            if all(run.learned_per_s == 0 for run in runs):
                found.append(f"{items:,} items, {system}: no write was acknowledged, so the model did not learn")
        return found

    def notes(self) -> list[str]:
        void = (f"{run.items:,} items, {run.system}: {run.void}" for run in self.runs if run.void)
        return [*self.missing, *dict.fromkeys(void), *self.problems()]

    def closed_rows(self) -> list[tuple[str, ...]]:
        rows: list[tuple[str, ...]] = []
        for limit in self.limits:
            size = f"{limit.items:,}"
            ours = [[run.answers_per_s for run in self.of(limit.items, system, 16)] for system in (OWN, SINGLE)]
            for system in (OWN, SINGLE, SAME, NUMPY):
                many, one = self.of(limit.items, system, 16), self.of(limit.items, system, 1)
                rates = [run.answers_per_s for run in many]
                if not rates:
                    rows.append((size, system, "not run", *[""] * 6))
                    continue
                ratios = ["" if system in (OWN, SINGLE) else _ratio(own, rates) for own in ours]
                rows.append((
                    size, system, page.shown(mean_interval(rates)), *ratios,
                    _ms([run.p99_ms for run in many]), _not_counted(many), f"{fmean(run.generator_cores for run in many):.2f}",
                    _ms([run.p50_ms for run in one]),
                ))  # fmt: skip
            shares = [f"{fmean(own) / limit.per_s:.2f}" if own else "-" for own in ours]
            rows.append((size, LIMIT, f"{limit.per_s:,.0f}", *shares, "", "", "", f"{1000 / limit.per_s:.3f}"))
        return rows

    def open_rows(self) -> list[tuple[str, ...]]:
        return [
            (
                f"{run.items:,}", system, f"{run.offered_per_s:,.0f}", f"{run.answers_per_s:,.0f}", _ms([run.p50_ms]),
                _ms([run.p99_ms]), _not_counted([run]), "" if run.learned_per_s is None else f"{run.learned_per_s:,}",
                f"{run.server_cores:.2f}", f"{run.generator_cores:.2f}",
            )
            for limit in self.limits
            for system in (OWN, DARK, SAME)
            for run in self.of(limit.items, system, 0)
        ]  # fmt: skip


def _ms(values: Sequence[float | None]) -> str:
    known = [value for value in values if value is not None]
    return f"{median(known):,.3f}" if known else "-"


def _not_counted(runs: Sequence[Run]) -> str:
    others = sum(run.degraded + sum(run.errors.values()) for run in runs)
    return f"{others / (others + sum(run.counted for run in runs)):.1%}" if others else "0"


def _paired(above: Sequence[float], below: Sequence[float]) -> Interval | None:
    """Returns None if a system was not run, or gave no answer that counts in one of its runs."""
    return paired_ratio(above, below) if above and below and all([*above, *below]) else None


def _ratio(above: Sequence[float], below: Sequence[float]) -> str:
    found = _paired(above, below)
    if found is None:
        return "-"
    return f"{found.middle:.2f}" + (f" ({found.low:.2f} to {found.high:.2f})" if found.repetitions > 1 else "")


def plot(serving: ServingResults, path: Path, caption: str) -> None:
    """Draw latency and counted answers against the offered load, in a column for each size of the model. Raises OSError."""
    with plots.plotting(path, max(5.5, 3.2 * len(serving.limits)), 4.4, caption) as canvas:
        columns = canvas.subplots(2, len(serving.limits), sharex="col", squeeze=False).T
        for (latency, answers), limit in zip(columns, serving.limits, strict=True):
            for number, system in enumerate((OWN, DARK, SAME)):
                if runs := sorted(serving.of(limit.items, system, 0), key=lambda run: run.offered_per_s):
                    offered, style = [run.offered_per_s for run in runs], {"color": plots.colour(number), "markersize": 3}
                    latency.plot(offered, [run.p50_ms for run in runs], "o-", **style)
                    latency.plot(offered, [run.p99_ms for run in runs], "o--", **style)
                    answers.plot(offered, [run.answers_per_s for run in runs], "o-", label=system, **style)
            answers.axhline(limit.per_s, color="grey", linestyle=":", label=f"{LIMIT}, one core")
            latency.set(title=f"{limit.items:,} items", ylabel="latency, ms\np50, and p99 (dashed)", yscale="log")
            answers.set(xlabel="offered requests a second", ylabel="answers from the\nmodel a second", ylim=(0, None))
            answers.locator_params(axis="x", nbins=4)
        plots.legend(canvas, answers, 2)


def _section_rows(serving: ServingResults, limit: Limit) -> list[tuple[str, ...]]:
    """Returns the rows of `SECTION_COLUMNS` for one size of the model."""

    def mean(values: Sequence[float]) -> str:
        return sections.mean(mean_interval(values) if values else None)

    model, rows = f"{limit.items:,} items", []
    ours = [run.answers_per_s for run in serving.of(limit.items, OWN, 16)]
    for system in (OWN, SINGLE, SAME, NUMPY):
        rates = [run.answers_per_s for run in serving.of(limit.items, system, 16)]
        medians = [run.p50_ms for run in serving.of(limit.items, system, 1) if run.p50_ms is not None]
        ratio = sections.BASELINE if system == OWN else sections.ratio(_paired(ours, rates))
        rows.append((model, system, mean(rates), ratio, mean(medians)))
    return [*rows, (model, LIMIT, mean([limit.per_s]), sections.NOT_MEASURED, mean([1000 / limit.per_s]))]


def render(serving: ServingResults, conditions: Conditions, image: str) -> str:
    """Returns the section of a Markdown page. `image`: the link to the plot."""
    rows = [*_section_rows(serving, limit) for limit in serving.limits]
    counting = "Only fresh answers from the model count, also for latency."
    lost = _not_counted([run for run in serving.runs if run.system == OWN and run.connections])
    if lost != "0":
        counting += f" That leaves out {lost} of the requests to our three nodes."
    return sections.joined(
        "## Ranking over HTTP while the model learns",
        "`ridethrough bench serve --page FILE` [measures this](bench-command.md#serve) and writes this section. "
        f"{conditions.paragraph()}",
        "In the table, each connection waits for its answer before it asks again, and all ask one server: the leader of three "
        f"nodes, a node without followers, or one uvicorn. {counting} {conditions.legend()}",
        sections.figure_table(SECTION_COLUMNS, rows, labels=2),
        "In the plot, requests arrive at a fixed rate and go to all servers: three nodes (two while a domain is dark), or three "
        "uvicorns. Each point is of a single run, and so has no interval.",
        f"![Latency and answers from the model against the offered load]({image})",
        sections.bullets(*serving.notes()),
    )
