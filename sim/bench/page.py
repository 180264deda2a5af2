"""Presents results: rows of tables, plots of throughput and latency, and the marked sections of a page."""

import re
from collections.abc import Mapping, Sequence
from math import isfinite
from pathlib import Path
from statistics import fmean
from textwrap import fill
from typing import Any, Final, cast

from sim.bench import batches
from sim.bench.ratios import COMPETITORS, LoadRatios, beside_competitors, ratio_text
from sim.bench.results import OUTAGE_GOES_ON, SHARES, BenchResult, Change, Figure, Group, Run, figures, name_of
from sim.bench.sections import Conditions
from sim.bench.statistics import Interval
from sim.report import plots

COLUMNS: Final = ("system", "load", "operations/s", "p50 ms", "p99 ms", "p99.9 ms", "gap ms", "failed", "client CPU", "nodes CPU")
SPARE: Final = ("nodes CPU", "gap ms", "p99.9 ms", "failed", "client CPU")
"""Columns that are omitted if the terminal is too narrow."""
FIGURES: Final = ("per_s", "p50_ms", "p99_ms", "p999_ms", "longest_gap_ms")
RATIO_COLUMNS: Final = ("system", "load", "divided by", "throughput", "median", "p99")
CHANGE_COLUMNS: Final = ("system", "load", "figure", "change", "95 % interval", "")
NOISE: Final = 0.1
"""The page contains a warning if other programs used more CPU cores than this."""
RATIOS: Final = ("per_s", "p50_ms", "p99_ms")
SPEED_SECTION: Final = "throughput and latency"
"""The name in the markers around the part of a page that has the speed of Raft and BFT."""


def shown(interval: Interval) -> str:
    """Returns a mean and half the width of its confidence interval, such as `52,100 ± 900`."""
    if interval.middle >= 1000:
        digits = 0
    elif interval.middle >= 100:
        digits = 1
    else:
        digits = 2
    text = f"{interval.middle:,.{digits}f}"
    half = interval.high - interval.middle
    return f"{text} ± {half:,.{digits}f}" if isfinite(half) else text


def _shown_if_telling(interval: Interval) -> str:
    """Like `shown`, but returns a dash if the repetitions differed so much that the interval of a positive figure includes 0."""
    return "-" if isfinite(interval.low) and interval.low <= 0 < interval.middle else shown(interval)


def rows(runs: Sequence[Run]) -> list[tuple[str, ...]]:
    """Returns one row of `COLUMNS` for each load of each system."""
    return [
        (
            figure.name,
            figure.runs[0].load,
            *(_shown_if_telling(figure.interval(name)) for name in FIGURES),
            str(sum(run.failed for run in figure.runs)),
            *(f"{figure.interval(name).middle:.0%}" for name in ("client_cores", "server_cores")),
        )
        for figure in figures(runs)
    ]


def warnings(runs: Sequence[Run]) -> list[str]:
    """Returns why the figures may be wrong: void runs (the load client was too slow), outages that outlast their load, an old
    competitor, and other programs on the same processors."""
    found = [f"void: {run.system}, {run.load}, repetition {run.repetition}: {run.void}" for run in runs if run.void]
    found += dict.fromkeys(f"{run.system}, {run.load}: {run.error}" for run in runs if run.error == OUTAGE_GOES_ON)
    found += dict.fromkeys(
        f"etcd {run.version} is past its end of life; put 3.5 or later on PATH (Debian 13 has it)"
        for run in runs
        if _outdated(run)
    )
    return found + noise([run.other_cores for run in runs])


def noise(other_cores: Sequence[float]) -> list[str]:
    """Returns a warning if other programs were busy. `other_cores`: the cores that they used during each run."""
    others = fmean(other_cores) if other_cores else 0.0
    if others > NOISE:
        return [f"other programs used {others:.1f} cores during the measurement, so do not trust the figures"]
    return []


def _outdated(run: Run) -> bool:
    return run.system == "etcd" and [int(part) for part in re.findall(r"\d+", run.version)[:2]] < [3, 5]


def group_json(group: Group) -> dict[str, Any]:
    """Returns the keys that say in JSON which system and load a figure is of."""
    return dict(zip(("system", "nodes", "value_bytes", "load"), group, strict=True))


def summary(runs: Sequence[Run]) -> list[dict[str, Any]]:
    """Returns the means of all loads with their confidence intervals, for JSON."""
    return [
        {
            **group_json(figure.runs[0].group),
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


def ratio_rows(runs: Sequence[Run]) -> list[tuple[str, ...]]:
    """Returns one row of `RATIO_COLUMNS` for each of our figures and each competitor."""
    return [
        (name_of(one.own), one.own[3], _other(one), *(ratio_text(getattr(one, name)) for name in RATIOS))
        for one in beside_competitors(runs)
    ]


def _other(one: LoadRatios) -> str:
    return batches.describe(one.other[0], one.batch_sizes) if one.batch_sizes else one.other[0]


def ratio_json(one: LoadRatios) -> dict[str, Any]:
    return {
        **group_json(one.own),
        "beside": one.other[0],
        "batch_sizes": list(one.batch_sizes),
        **{name: getattr(one, name).as_json() for name in RATIOS},
    }


def settings_text(settings: Mapping[str, object]) -> str:
    """Returns settings as text: names and values, separated by commas."""
    return ", ".join(f"{name.replace('_', ' ')} {value}" for name, value in settings.items())


def conditions_of(result: BenchResult, runs: Sequence[Run]) -> Conditions:
    """Returns how `runs`, which are all or some of the result's, were measured."""
    settings = result["settings"]
    competitors = {run.system.removesuffix(batches.BATCHED): run.version for run in runs if run.system in COMPETITORS}
    return Conditions(
        machine=result["environment"],
        repetitions=cast(int, settings["repetitions"]),
        length=f"{settings['seconds']:g} s",
        competitors=competitors,
    )


def caption(result: BenchResult, runs: Sequence[Run]) -> str:
    """Returns the text below a plot of `runs`: what is needed to cite it without the page."""
    return (
        f"{conditions_of(result, runs).caption()} The plot shows means with 95 % confidence intervals. Updates are durable on a "
        "majority. All connections are on loopback, and only ours use TLS."
    )


def has_section(path: Path, tool: str) -> bool:
    """Returns whether `tool` has written to the page at `path`. Raises like `with_section`."""
    return path.is_file() and _markers(tool)[0] in path.read_text(encoding="utf-8")


def _markers(tool: str) -> tuple[str, str]:
    return f"<!-- begin: {tool} -->", f"<!-- end: {tool} -->"


def with_section(path: Path, tool: str, section: str) -> str:
    """Returns the page at `path` with `section` between the markers of `tool`, so that tools and people can share a page. A page
    without these markers gets the section at its end. Raises OSError, and ValueError if the page is no text in UTF-8 or its
    markers are not one pair."""
    begin, end = _markers(tool)
    text = path.read_text(encoding="utf-8") if path.is_file() else ""
    if not text.strip():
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


def _colour(name: str, names: Sequence[str]) -> str:
    """Returns the colour of a system. A competitor has the same one with and without batches, because there are few colours."""
    plain = list(dict.fromkeys(one.replace(batches.BATCHED, "") for one in names))
    return plots.colour(plain.index(name.replace(batches.BATCHED, "")))


def _draw_throughput(axes: Any, shown: Sequence[Figure], names: Sequence[str]) -> None:
    """Draw a bar for each system, with its confidence interval."""
    for figure in shown:
        interval, place = figure.interval("per_s"), names.index(figure.name)
        plots.bar(axes, place, interval.middle, interval.high, height=0.7, color=_colour(figure.name, names))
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
        line = "--" if batches.BATCHED in figure.name else "-"
        axes.plot(places, values, color=_colour(figure.name, names), linestyle=line, marker="o", markersize=2)
    axes.set_yscale("log")
    axes.yaxis.set_major_formatter("{x:g}")
    axes.set_xticks(places, [f"{share * 100:g}" for share in _TAILS.values()], fontsize=6)
    axes.set_xlabel("percentile")
    axes.grid(axis="y")
