"""One table and one plot with a column for each protocol: throughput and failover of real clusters, and the latency of simulated
ones that span regions."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from math import ceil
from pathlib import Path
from statistics import fmean
from textwrap import fill
from typing import Final

from node import escape
from node.io.config.config import RAFT
from sim.bench import sections
from sim.bench.loads import Load
from sim.bench.page import shown
from sim.bench.ratios import ratio_of
from sim.bench.results import Run
from sim.bench.sections import Conditions
from sim.bench.statistics import Interval, mean_interval
from sim.bench.wan.results import WanRun
from sim.report import plots

ONE: Final = Load(1)
FULL: Final = Load(1000)
FAILOVER: Final = Load(rate=200, failover=True)
_CHARTS_IN_A_LINE: Final = 3


@dataclass(frozen=True, slots=True)
class Row:
    """A figure of all protocols. `values`: protocol -> mean of its repetitions; missing if it has no valid run."""

    title: str
    values: Mapping[str, Interval]
    load: Load | None = None
    """The load on real nodes; None for simulated ones."""


def labels(protocols: Sequence[str]) -> dict[str, str]:
    """Returns protocol -> the title of its column: the name of a user's class, with its module only if two have that name."""
    short = [protocol.rpartition(":")[2] for protocol in protocols]
    return {protocol: name if short.count(name) == 1 else protocol for protocol, name in zip(protocols, short, strict=True)}


def rows(protocols: Sequence[str], runs: Sequence[Run], wan: Sequence[WanRun]) -> list[Row]:
    def row(title: str, samples: Callable[[str], list[float]], load: Load | None = None) -> Row:
        return Row(title, {protocol: mean_interval(found) for protocol in protocols if (found := samples(protocol))}, load)

    def real(title: str, load: Load, value: Callable[[Run], float]) -> Row:
        valid = [run for run in runs if run.load == str(load) and not run.void]
        return row(title, lambda protocol: [value(run) for run in valid if run.system == protocol], load)

    def simulated(title: str, chosen: Sequence[WanRun]) -> Row:
        def samples(protocol: str) -> list[float]:
            own = [run for run in chosen if run.protocol == protocol]
            return [fmean(run.p50_ms for run in own if run.seed == seed) for seed in {run.seed for run in own}]

        return row(title, samples)

    return [
        real("updates/s, 1,000 in flight", FULL, lambda run: run.per_s),
        real("CPU µs of all nodes for an update, 1,000 in flight", FULL, lambda run: run.server_cores * 1e6 / run.per_s),
        real("median ms, one update in flight", ONE, lambda run: run.p50_ms),
        real("failover: longest gap, ms", FAILOVER, lambda run: run.longest_gap_ms),
        simulated("WAN: median ms, client in the first region", [run for run in wan if run.client == run.regions.split(";")[0]]),
        simulated("WAN: median ms, mean of all regions", wan),
    ]


def ratio_rows(protocols: Sequence[str], runs: Sequence[Run]) -> list[list[str]]:
    """Returns rows for a page, which relate the speed of the protocols to Raft's."""
    groups = {(run.system, run.load): run.group for run in runs}

    def cell(protocol: str, load: Load, field: str) -> str:
        own, raft = groups.get((protocol, str(load))), groups.get((RAFT, str(load)))
        if own is None or raft is None:
            return sections.NOT_MEASURED
        if protocol == RAFT:
            return sections.BASELINE
        return sections.ratio(ratio_of(runs, field, own, raft))

    return [
        [f"throughput with {FULL}, divided by Raft's", *(cell(protocol, FULL, "per_s") for protocol in protocols)],
        [f"median latency with {ONE}, divided by Raft's", *(cell(protocol, ONE, "p50_ms") for protocol in protocols)],
    ]


def render(
    protocols: Sequence[str], found: Sequence[Row], ratios: Sequence[Sequence[str]], conditions: Conditions, method: str
) -> str:
    """Returns the section of a Markdown page, without its plot. `ratios`: see `ratio_rows`. `method`: what was measured."""
    columns = ["figure", *map(sections.proper_name, labels(protocols).values())]
    means = [[row.title, *(sections.mean(row.values.get(protocol)) for protocol in protocols)] for row in found]
    return sections.joined(
        "## Protocols",
        f"`ridethrough bench protocols --protocol {','.join(protocols)} --page FILE` measures this and writes this section. "
        f"{conditions.paragraph()}",
        f"{escape.markdown(method)} {conditions.legend()}",
        sections.figure_table(columns, [*ratios, *means], labels=1),
    )


def table(protocols: Sequence[str], found: Sequence[Row]) -> tuple[list[str], list[list[str]]]:
    """Returns the titles of the columns, and the rows."""
    body = [[row.title, *(shown(row.values[one]) if one in row.values else "-" for one in protocols)] for row in found]
    return ["figure", *labels(protocols).values()], body


def plot(protocols: Sequence[str], found: Sequence[Row], path: Path, caption: str) -> None:
    """Draw a chart for each row, with a bar for each protocol. Raises OSError."""
    lines = ceil(len(found) / _CHARTS_IN_A_LINE)
    with plots.plotting(path, 7.0, 0.8 + lines * (0.7 + 0.225 * len(protocols)), caption) as canvas:
        charts = canvas.subplots(lines, _CHARTS_IN_A_LINE, sharey=True).flat
        for axes, row in zip(charts, found, strict=False):
            for place, protocol in enumerate(protocols):
                if (value := row.values.get(protocol)) is not None:
                    plots.bar(axes, place, value.middle, value.high, height=0.7, color=plots.colour(place))
                else:
                    axes.text(0, place, " not measured", va="center")
            axes.set_title(fill(row.title, 34))
            axes.set_yticks(range(len(protocols)), list(labels(protocols).values()))
            axes.set_ylim(len(protocols) - 0.5, -0.5)
            axes.set_xlim(left=0)
            axes.locator_params(axis="x", nbins=4)
            axes.xaxis.set_major_formatter("{x:,.12g}")
