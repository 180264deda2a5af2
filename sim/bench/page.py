"""Presents results: rows of tables, plots of throughput and latency, and a section of docs/reference/benchmarks.md."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from math import isfinite
from pathlib import Path
from statistics import fmean
from textwrap import fill
from typing import Any, Final
from urllib.parse import quote

from node import escape
from sim.bench.loads import LATENCY
from sim.bench.machine import Environment
from sim.bench.results import SHARES, BenchResult, Change, Figure, Run, figures
from sim.bench.statistics import Interval
from sim.bench.targets import TARGETS
from sim.report import plots

COLUMNS: Final = ("system", "load", "operations/s", "p50 ms", "p99 ms", "p99.9 ms", "gap ms", "failed")
SPARE: Final = ("gap ms", "p99.9 ms", "failed")
"""Columns that are omitted if the terminal is too narrow."""
FIGURES: Final = ("per_s", "p50_ms", "p99_ms", "p999_ms", "longest_gap_ms")
TARGET_COLUMNS: Final = ("target", "measured", "wanted", "result")
CHANGE_COLUMNS: Final = ("system", "load", "figure", "change", "95 % interval", "")
NOISE: Final = 0.1
"""The page contains a warning if other programs used more CPU cores than this."""


def shown(interval: Interval) -> str:
    """Returns a mean and half the width of its confidence interval, such as `52,100 ± 900`."""
    digits = 0 if interval.middle >= 1000 else 1 if interval.middle >= 100 else 2
    text = f"{interval.middle:,.{digits}f}"
    half = interval.high - interval.middle
    return f"{text} ± {half:,.{digits}f}" if isfinite(half) else text


def rows(runs: Sequence[Run]) -> list[tuple[str, ...]]:
    """Returns one row of `COLUMNS` for each load of each system."""
    return [
        (
            figure.name,
            figure.runs[0].load,
            *(shown(figure.interval(name)) for name in FIGURES),
            str(sum(run.failed for run in figure.runs)),
        )
        for figure in figures(runs)
    ]


def warnings(runs: Sequence[Run]) -> list[str]:
    """Returns why the figures may be wrong: void runs (the load client was too slow), and other programs on the same
    processors."""
    found = [f"void: {run.system}, {run.load}, repetition {run.repetition}: {run.void}" for run in runs if run.void]
    others = fmean(run.other_cores for run in runs) if runs else 0.0
    if others > NOISE:
        found.append(f"other programs used {others:.1f} cores during the measurement, so do not trust the figures")
    return found


def summary(runs: Sequence[Run]) -> list[dict[str, Any]]:
    """Returns the means of all loads with their confidence intervals, for JSON."""
    return [
        {
            **dict(zip(("system", "nodes", "value_bytes", "load"), figure.runs[0].group, strict=True)),
            "repetitions": len(figure.runs),
            **{name: figure.interval(name).as_json() for name in FIGURES},
        }
        for figure in figures(runs)
    ]


def change_rows(changes: Sequence[Change]) -> list[tuple[str, ...]]:
    """Returns one row of `CHANGE_COLUMNS` for each change."""
    return [
        (
            change.system, change.load, change.figure,
            f"{change.ratio.middle - 1:+.1%}",
            f"{change.ratio.low - 1:+.1%} to {change.ratio.high - 1:+.1%}" if isfinite(change.ratio.high) else "one repetition",
            "SLOWER" if change.slower else "",
        )
        for change in changes
    ]  # fmt: skip


def limits(runs: Sequence[Run], machine: Environment) -> list[str]:
    """Returns one line for each missed target: what limits the figure. `machine`: see `sim.bench.machine.describe_machine`."""
    cores, verify_us = machine["cores"], machine.get("verify_us", 0.0)
    return [f"{target.text}: {limit}" for target in TARGETS if (limit := target.limit(runs, cores, verify_us))]


def target_rows(runs: Sequence[Run]) -> list[tuple[str, ...]]:
    """Returns one row of `TARGET_COLUMNS` for each target."""
    return [(target.text, *target.verdict(runs)) for target in TARGETS]


def settings_text(settings: Mapping[str, object]) -> str:
    """Returns settings as text: names and values, separated by commas."""
    return ", ".join(f"{name.replace('_', ' ')} {value}" for name, value in settings.items())


def caption(result: BenchResult, runs: Sequence[Run]) -> str:
    """Returns the text below a plot of `runs`: what is needed to cite it without the page."""
    return (
        f"Means; error bars are 95 % confidence intervals. Systems: {_versions(runs)}. "
        f"Settings: {settings_text(result['settings'])}. Machine: {settings_text(result['environment'])}."
    )


def _versions(runs: Sequence[Run]) -> str:
    return ", ".join(dict.fromkeys(f"{run.system} {run.version}" for run in runs))


def bullets(*items: str) -> str:
    """Returns a list in Markdown."""
    return "\n".join(f"- {escape.markdown(item)}" for item in items)


def table(columns: Sequence[str], body: Sequence[Sequence[str]]) -> str:
    """Returns a table in Markdown."""
    lines = [columns, *body]
    head, *rest = (f"| {' | '.join(map(escape.markdown, line))} |" for line in lines)
    return "\n".join([head, "|" + " --- |" * len(columns), *rest])


def render(result: BenchResult, runs: Sequence[Run], images: Sequence[str]) -> str:
    """Returns the section of `targets`. `images`: paths of the plots, relative to the page."""
    missed = limits(runs, result["environment"])
    notes = [*result["missing"].values(), *result["problems"], *warnings(runs)]
    parts = [
        "## Throughput and latency",
        "`make bench` measures these figures and writes this section, with `ridethrough bench targets --page FILE`.",
        bullets(
            f"Machine: {settings_text(result['environment'])}",
            f"Systems: {_versions(runs)}",
            f"Settings: {settings_text(result['settings'])}",
        ),
        f"{LATENCY} A figure is the mean of all repetitions, ± half of its 95 % confidence interval. "
        "`gap ms` is the longest time without an acknowledgement.",
        "### Targets",
        table(TARGET_COLUMNS, target_rows(runs)),
        *(["What limits the missed targets:", bullets(*missed)] if missed else []),
        "### Figures",
        table(COLUMNS, rows(runs)),
        *(f"![Throughput and latency percentiles of each load]({quote(image)})" for image in images),
    ]
    if notes:
        parts += ["### Notes", bullets(*notes)]
    return "\n\n".join(parts) + "\n"


_WHOLE_PAGE: Final = "# Benchmarks\n\n`make bench` measures these figures and writes this page."
"""The beginning of a page that an earlier release wrote, without markers. It contains nothing else, so it is replaced."""


def with_section(path: Path, tool: str, section: str) -> str:
    """Returns the page at `path` with `section` between the markers of `tool`, so that tools and people can share a page. A page
    without these markers gets the section at its end. Raises OSError, and ValueError if the page is no text in UTF-8 or its
    markers are not one pair."""
    begin, end = f"<!-- begin: {tool} -->", f"<!-- end: {tool} -->"
    text = path.read_text(encoding="utf-8") if path.is_file() else ""
    if not text.strip() or text.startswith(_WHOLE_PAGE):
        text = "# Benchmarks"
    if begin not in text and end not in text:
        text = f"{text.rstrip()}\n\n{begin}\n{end}\n"
    if text.count(begin) != 1 or text.count(end) != 1 or text.index(end) < text.index(begin):
        raise ValueError(f"it must have `{begin}` and then `{end}`, once each, or neither")
    return f"{text.partition(begin)[0]}{begin}\n\n{section.strip()}\n\n{end}{text.partition(end)[2]}"


_TAILS: Final = {name: share for name, share in SHARES.items() if share < 1}
"""The percentiles that are drawn: all except the maximum."""


def plot(runs: Sequence[Run], path: Path, caption: str) -> None:
    """Draw one column for each load. The upper chart shows the throughput of each system, the lower one its latency percentiles.
    Raises OSError, and ValueError if there are no valid runs or the file's type is unknown."""
    found = figures(runs)
    if not found:
        raise ValueError("there are no valid runs to draw")
    loads = list(dict.fromkeys(figure.runs[0].load for figure in found))
    names = list(dict.fromkeys(figure.name for figure in found))
    with plots.plotting(path, 1.6 * len(loads) + 1.2, 3.0 + 0.2 * len(names), caption) as canvas:
        ratios = (0.2 * len(names) + 0.2, 2.0)
        axes = canvas.subplots(2, len(loads), sharey="row", squeeze=False, height_ratios=ratios)
        for column, load in enumerate(loads):
            shown = [figure for figure in found if figure.runs[0].load == load]
            _draw_throughput(axes[0][column], shown, names)
            _draw_latency(axes[1][column], shown, names)
            axes[0][column].set_title(fill(load, 24))
        axes[1][0].set_ylabel("latency, ms")


def _draw_throughput(axes: Any, shown: Sequence[Figure], names: Sequence[str]) -> None:
    """Draw a bar for each system, with its confidence interval."""
    for figure in shown:
        interval, place = figure.interval("per_s"), names.index(figure.name)
        plots.bar(axes, place, interval.middle, interval.high, height=0.7, color=plots.colour(place))
    axes.set_yticks(range(len(names)), names)
    axes.set_ylim(len(names) - 0.5, -0.5)
    axes.set_xlim(left=0)
    axes.locator_params(axis="x", nbins=3)
    axes.xaxis.set_major_formatter("{x:,.0f}")
    axes.set_xlabel("operations/s")


def _draw_latency(axes: Any, shown: Sequence[Figure], names: Sequence[str]) -> None:
    """Draw the percentiles of each system. The axis is stretched towards 100 %, where the tails are."""
    places = range(len(_TAILS))
    for figure in shown:
        values = [figure.interval(name).middle for name in _TAILS]
        axes.plot(places, values, color=plots.colour(names.index(figure.name)), marker="o", markersize=2)
    axes.set_yscale("log")
    axes.yaxis.set_major_formatter("{x:g}")
    axes.set_xticks(places, [f"{share * 100:g}" for share in _TAILS.values()], fontsize=6)
    axes.set_xlabel("percentile")
    axes.grid(axis="y")
