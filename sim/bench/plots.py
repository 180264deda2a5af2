"""Plots for papers: throughput with confidence intervals, and latency percentiles. SVG or PDF, by the file's name."""

from __future__ import annotations

from collections.abc import Sequence
from math import isfinite
from pathlib import Path
from textwrap import fill
from typing import Any, Final

from sim.bench.results import SHARES, Figure, Run, figures

COLOURS: Final = ("#0072b2", "#d55e00", "#009e73", "#cc79a7", "#56b4e9", "#e69f00")
"""Okabe and Ito's colours. People with any kind of colour vision can tell them apart."""
STYLE: Final[Any] = {
    "font.size": 8,
    "svg.fonttype": "none",  # store text as text, not as outlines
    "pdf.fonttype": 42,
    "svg.hashsalt": "bench",  # so that the same figures give the same file
    "axes.spines.top": False,
    "axes.spines.right": False,
}
_LETTERS_AN_INCH: Final = 23
"""How many letters of a caption fit into an inch."""
_TAILS: Final = {name: share for name, share in SHARES.items() if share < 1}
"""The percentiles that are drawn: all except the maximum."""


def plot(runs: Sequence[Run], path: Path, caption: str) -> None:
    """Draw one column for each load. The upper chart shows the throughput of each system, the lower one its latency percentiles.
    Raises OSError, and ValueError if there are no valid runs or the file's type is unknown."""
    found = figures(runs)
    if not found:
        raise ValueError("there are no valid runs to draw")
    import matplotlib
    from matplotlib.figure import Figure as Canvas

    loads = list(dict.fromkeys(figure.runs[0].load for figure in found))
    names = list(dict.fromkeys(figure.name for figure in found))
    with matplotlib.rc_context(rc=STYLE):
        canvas = Canvas(figsize=(1.6 * len(loads) + 1.2, 3.0 + 0.2 * len(names)), layout="constrained")
        ratios = (0.2 * len(names) + 0.2, 2.0)
        axes = canvas.subplots(2, len(loads), sharey="row", squeeze=False, height_ratios=ratios)
        for column, load in enumerate(loads):
            shown = [figure for figure in found if figure.runs[0].load == load]
            _draw_throughput(axes[0][column], shown, names)
            _draw_latency(axes[1][column], shown, names)
            axes[0][column].set_title(fill(load, 24), fontsize=8)
        axes[1][0].set_ylabel("latency, ms")
        save(canvas, path, caption)


def save(canvas: Any, path: Path, caption: str) -> None:
    """Write a plot to a file, with a caption in small print below it. An SVG file gets no date, so that the same figures give the
    same file."""
    canvas.supxlabel(fill(caption, int(_LETTERS_AN_INCH * canvas.get_figwidth())), fontsize=5)
    canvas.savefig(path, metadata={"Date": None} if path.suffix == ".svg" else None)


def _colour(name: str, names: Sequence[str]) -> str:
    """Returns the colour of a system, the same in all parts of a plot."""
    return COLOURS[names.index(name) % len(COLOURS)]


def _draw_throughput(axes: Any, shown: Sequence[Figure], names: Sequence[str]) -> None:
    """Draw a bar for each system, with its confidence interval."""
    for figure in shown:
        interval = figure.interval("per_s")
        half = interval.high - interval.middle
        axes.barh(
            names.index(figure.name), interval.middle, height=0.7, color=_colour(figure.name, names),
            xerr=half if isfinite(half) else None, error_kw={"linewidth": 0.8, "capsize": 2},
        )  # fmt: skip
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
        axes.plot(places, values, color=_colour(figure.name, names), marker="o", markersize=2, linewidth=1)
    axes.set_yscale("log")
    axes.yaxis.set_major_formatter("{x:g}")
    axes.set_xticks(places, [f"{share * 100:g}" for share in _TAILS.values()], fontsize=6)
    axes.set_xlabel("percentile")
    axes.grid(axis="y", linewidth=0.3)
