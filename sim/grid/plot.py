"""The plots of a grid: one for the whole load, and one for each cut and fault.

The first axis of the grid runs from left to right, and each combination of the others is a line."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from sim.drill.run import LOCAL, VIRTUAL
from sim.grid.axes import label_of
from sim.grid.cells import Cell
from sim.grid.phases import LOAD
from sim.grid.results import PASSED, GridResult, Mean
from sim.report import plots

FORMATS: Final = ("svg", "pdf")
PANELS: Final = {
    "goodput_per_s": "goodput, writes/s",
    "write_p50_ms": "median latency, ms",
    "write_p99_ms": "p99 latency, ms",
    "write_outage_ms": "longest outage, ms",
}
"""The figures that are drawn, and printed on the terminal -> their titles."""
MARKERS: Final = "os^Dv"
"""One fewer than there are colours, so that 30 lines look different."""
WIDTH_INCHES: Final = 6.5
WIDE_RANGE: Final = 5
"""An axis is logarithmic if its highest mean is more than this many times its lowest."""
WORLDS: Final = {
    VIRTUAL: "virtual time, in which computing (signatures, for example) takes no time",
    LOCAL: "real processes on one machine",
}

Means = Mapping[str, Mapping[tuple[str, str, str], Mean]]
"""The label of a cell -> its `GridResult.means`."""


def draw_all(result: GridResult, to: Path) -> None:
    """Write `load.svg`, `cut-1.svg` and so on to a folder, and each also as PDF. Raises OSError."""
    means = {cell.label: result.means(cell) for cell in result.cells}
    for event in result.events:
        for kind in FORMATS:
            draw(result, means, event, to / f"{event.replace(' ', '-')}.{kind}")


def draw(result: GridResult, means: Means, event: str, to: Path) -> None:
    """Draw a panel for each figure and each phase of an event."""
    phases, lines = result.events[event], _lines(result)
    panels = [(figure, phase) for figure in PANELS for phase in phases]
    rows, columns = (2, 2) if event == LOAD else (len(PANELS), len(phases))
    legend_columns = 2 if max(map(len, lines)) < 50 else 1
    height = 0.8 + 1.25 * rows + 0.17 * len(lines) / legend_columns
    with plots.plotting(to, WIDTH_INCHES, height, _caption(result)) as canvas:
        grid = canvas.subplots(rows, columns, sharex=True, sharey=False if event == LOAD else "row")
        for axes, (figure, phase) in zip(grid.flat, panels, strict=True):
            for number, (label, cells) in enumerate(lines.items()):
                # Side by side, so that equal values do not hide each other.
                shift = (number - (len(lines) - 1) / 2) * min(0.08, 0.5 / len(lines))
                places = [place + shift for place in range(len(cells))]
                _draw_line(axes, result, places, [means[cell.label].get((event, phase, figure)) for cell in cells], number, label)
                for place, cell in zip(places, cells, strict=True):
                    _draw_left_out(axes, result, place, cell, (event, phase, figure), number)
            if phase == phases[0]:
                axes.set_ylabel(PANELS[figure])
            axes.grid(axis="y")
        # Only now, because a limit that is set ends the scaling of all panels of its row.
        for axes, (figure, _) in zip(grid.flat, panels, strict=True):
            _scale(
                axes, [one.mean for cell in means.values() for one in cell.values() if (one.event, one.figure) == (event, figure)]
            )
        if event != LOAD:
            for axes, phase in zip(grid[0], phases, strict=True):
                axes.set_title(f"{phase} {event}")
        for axes in grid[-1]:
            _name_steps(axes, result)
        if len(result.axes) > 1:
            plots.legend(canvas, grid[0][0], legend_columns)


def _lines(result: GridResult) -> dict[str, list[Cell]]:
    lines: dict[str, list[Cell]] = {}
    for cell in result.cells:
        others = zip(result.axes[1:], cell.steps[1:], strict=True)
        lines.setdefault(", ".join(f"{axis.name} = {label_of(step)}" for axis, step in others), []).append(cell)
    return lines


def _draw_line(
    axes: Any, result: GridResult, places: Sequence[float], means: Sequence[Mean | None], number: int, label: str
) -> None:
    values = [float("nan") if mean is None or mean.mean is None else mean.mean for mean in means]
    # Between names there is nothing, so only numbers are joined.
    joined = all(type(step[0]) in (int, float) for step in result.axes[0].steps)
    colour, marker = plots.colour(number), MARKERS[number % len(MARKERS)]
    axes.plot(places, values, color=colour, marker=marker, markersize=3, linestyle="-" if joined else "", label=label)
    for place, mean in zip(places, means, strict=True):
        if mean is not None and mean.high is not None:
            axes.vlines(place, mean.low, mean.high, color=colour, linewidth=0.8)


def _draw_left_out(axes: Any, result: GridResult, place: float, cell: Cell, panel: tuple[str, str, str], number: int) -> None:
    """A run may have failed just because it was slow. Without it, the plot would flatter the system."""
    event, phase, figure = panel
    phases = [one for run in result.runs_of(cell) if run.verdict != PASSED for one in run.phases]
    for one in phases:
        if (one.event, one.phase) == (event, phase) and getattr(one, figure) is not None:
            axes.plot(place, getattr(one, figure), color=plots.colour(number), marker="x", markersize=4)


def _scale(axes: Any, means: Sequence[float | None]) -> None:
    """Begin at 0. But if a fault multiplies a figure, only a logarithmic axis still shows the differences without the fault."""
    from matplotlib.ticker import LogLocator, NullLocator

    known = [mean for mean in means if mean is not None]
    if known and max(known) > WIDE_RANGE * min(known) > 0:
        axes.set_yscale("log")
        axes.set_ylim(bottom=min(known) / 1.5)
        axes.yaxis.set_major_locator(LogLocator(subs=(1, 2, 5) if max(known) < 200 * min(known) else (1,)))
        axes.yaxis.set_minor_locator(NullLocator())
    else:
        axes.set_ylim(bottom=0)


def _name_steps(axes: Any, result: GridResult) -> None:
    axis = result.axes[0]
    labels = [label_of(step) for step in axis.steps]
    crowded = sum(map(len, labels)) + len(labels) > 28
    axes.set_xticks(range(len(labels)), labels, rotation=40 if crowded else 0, ha="right" if crowded else "center")
    axes.set(xlabel=" +\n".join(axis.keys), xlim=(-0.4, len(labels) - 0.6))


def _caption(result: GridResult) -> str:
    where = WORLDS.get(result.world, f"{result.world}, {WORLDS[LOCAL]}")
    caption = f"Writes in the scenario {result.scenario}, on {where}. "
    seeds = str(result.seeds) if result.passed else f"up to {result.seeds}"
    caption += f"Means of {seeds} seeds with 95 % intervals." if result.seeds > 1 else "One seed, so no intervals."
    if result.not_passed:
        caption += f" {len(result.not_passed)} runs did not pass and are in no mean; crosses show their figures."
    if result.missing:
        caption += f" {result.missing} runs were not made."
    return caption
