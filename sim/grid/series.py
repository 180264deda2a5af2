"""Draws the runs of a grid into a panel, so that a mean hides nothing: each run is a dot beside it, and the runs that a reader
must not take for ordinary ones look different."""

import math
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from sim.grid.axes import label_of
from sim.grid.cells import Cell
from sim.grid.horizontal import horizontal_of, name_of
from sim.grid.phases import DURING, LOAD
from sim.grid.results import GridResult, GridRun, Mean
from sim.grid.single_plot import Panel
from sim.report import plots
from sim.scenario.scenario import ClusterShape

MARKERS: Final = "osDvp"
"""Of the means. There is one fewer than there are colours, so that 30 lines look different."""
GIVEN_UP: Final = "^"
NOT_PASSED: Final = "x"


@dataclass(slots=True, frozen=True)
class _Dot:
    """A figure of one run."""

    value: float
    marker: str
    is_beyond: bool


class Series:
    """The first axis of a grid runs from left to right, and each combination of the others is a line."""

    def __init__(self, result: GridResult, names: Sequence[str]) -> None:
        """`names`: what the axes after the first are called."""
        shapes = [cell.cluster for cell in result.cells]
        regions = [shape.region_of for shape in shapes]
        region_of = regions[0] if all(other == regions[0] for other in regions) else {}
        self._result = result
        self._geographies = {_geography(shape) for shape in shapes}
        self.horizontal = horizontal_of(result.axes[0], region_of)
        self.lines = _lines(result, names, region_of)
        """The label of each line -> its cells."""
        # Of a cell with runs of both kinds, those within the promise give the mean.
        self._averaged = {cell.label: next(iter(result.kinds_of(cell)), []) for cell in result.cells}
        self._means = {label: result.means_of(runs) for label, runs in self._averaged.items()}

    def draw(self, axes: Any, panel: Panel) -> list[float]:
        """Draw all lines. Returns the values of the runs."""
        horizontal, count = self.horizontal, len(self.lines)
        # Side by side, so that equal values do not hide each other. On an axis of numbers, that must hardly move them.
        gap = min(0.03, 0.08 / count) if horizontal.joined else min(0.3, 0.8 / count) / horizontal.span
        values = []
        for number, (label, cells) in enumerate(self.lines.items()):
            colour, marker = plots.colour(number), MARKERS[number % len(MARKERS)]
            shift = (number - (count - 1) / 2 + (0 if horizontal.joined else 0.2)) * gap
            axes.plot([], [], color=colour, marker=marker, markersize=4, linestyle="", label=label)

            joined = [(horizontal.place(step, shift), self._mean(cells[step], panel)) for step in horizontal.joined]
            axes.plot([place for place, _ in joined], [mean.mean if mean else math.nan for _, mean in joined], color=colour)
            for step, cell in enumerate(cells):
                dots = list(_dots(self._result.runs_of(cell), panel))
                values += [dot.value for dot in dots]
                # To the left of the mean, which would hide them.
                places = [horizontal.place(step, shift - gap * (0.25 + 0.3 * order / len(dots))) for order in range(len(dots))]
                _draw_dots(axes, places, dots, colour)
                self._draw_mean(axes, horizontal.place(step, shift), cell, panel, colour, marker)

        axes.grid(axis="y")
        return values

    def _mean(self, cell: Cell, panel: Panel) -> Mean | None:
        mean = self._means[cell.label].get((*_period(cell, panel), panel.figure))
        return None if mean is None or mean.mean is None or mean.at_deadline else mean

    def _draw_mean(self, axes: Any, place: float, cell: Cell, panel: Panel, colour: str, marker: str) -> None:
        mean = self._mean(cell, panel)
        if mean is None:
            return
        if mean.high is not None:
            axes.vlines(place, mean.low, mean.high, color=colour, linewidth=0.8)
        face = "white" if self._averaged[cell.label][0].beyond_promise else colour
        axes.plot(place, mean.mean, marker=marker, markersize=3.2, color=colour, markerfacecolor=face, zorder=3)

    def explanation(self, panels: Sequence[Panel]) -> str:
        """Returns what the marks in these panels mean."""
        result = self._result
        seeds = str(result.seeds) if result.passed else f"up to {result.seeds}"
        sentences = [f"Dots are the runs of {seeds} seeds; large marks are their means, with 95 % t-intervals."]
        if result.seeds == 1:
            sentences = ["One seed, so no intervals."]

        if len(self._geographies) == 1:
            sentences += filter(None, self._geographies)
        if any(_period(cell, panel)[0] != panel.event for cell in result.cells for panel in panels):
            sentences.append("Runs without the failure show their whole load.")
        if beyond := sum(bool(run.beyond_promise) for run in result.runs):
            sentences.append(f"Hollow marks: runs without a healthy quorum ({beyond}), which share no mean with other runs.")
        if any(dot.marker == GIVEN_UP for panel in panels for dot in _dots(result.runs, panel)):
            sentences.append("Triangles: the latency is only the deadline at which requests were given up, so there is no mean.")
        if result.not_passed:
            sentences.append(f"Runs that did not pass ({len(result.not_passed)}) are in no mean; crosses show their figures.")
        if result.missing:
            sentences.append(f"Runs that were not made: {result.missing}.")
        return " ".join(sentences)


def _geography(shape: ClusterShape) -> str:
    if not shape.regions:
        return ""
    nodes = f"{shape.nodes} nodes in {len(set(shape.regions))} regions"
    return f"{nodes}; the clients are in {shape.region_of_clients}, and do not fail with it."


def _lines(result: GridResult, names: Sequence[str], region_of: Mapping[str, str]) -> dict[str, list[Cell]]:
    def words(place: int, cell: Cell) -> str:
        axis, step = result.axes[place], cell.steps[place]
        # With two cuts, "power cut" would not say which one.
        is_clear = len(step) == 1 and (len(cell.numbers["cuts"]) < 2 or not axis.name.startswith("cuts."))
        return (is_clear and name_of(axis.name, step[0], region_of)) or f"{names[place - 1]} = {label_of(step)}"

    lines: dict[tuple[str, ...], list[Cell]] = {}
    for cell in result.cells:
        lines.setdefault(tuple(map(label_of, cell.steps[1:])), []).append(cell)

    labels = [", ".join(words(place, cells[0]) for place in range(1, len(result.axes))) for cells in lines.values()]
    # A plugin is called by its class alone, unless two lines would then have the same label.
    short = [re.sub(r"[\w.]+:(?=[A-Z])", "", label) for label in labels]
    distinct = next((texts for texts in (short, labels) if len(set(texts)) == len(lines)), map(", ".join, lines))
    return dict(zip(distinct, lines.values(), strict=True))


def _period(cell: Cell, panel: Panel) -> tuple[str, str]:
    """Returns the event and the phase to draw. A cell that leaves the event out is the baseline, and shows its whole load."""
    kind, _, number = panel.event.partition(" ")
    is_left_out = panel.event != LOAD and int(number) not in cell.numbers[f"{kind}s"]
    return (LOAD, DURING) if is_left_out else (panel.event, panel.phase)


def _dots(runs: Sequence[GridRun], panel: Panel) -> Iterator[_Dot]:
    """A run may have failed just because it was slow. Without it, the plot would flatter the system."""
    for run in runs:
        phase = run.phase(*_period(run.cell, panel))
        if phase is None:
            continue
        value, marker = getattr(phase, panel.figure), "o"
        if panel.figure in phase.given_up_ms:
            value, marker = phase.given_up_ms[panel.figure], GIVEN_UP
        if value is not None:
            yield _Dot(value, marker if run.passed else NOT_PASSED, bool(run.beyond_promise))


def _draw_dots(axes: Any, places: Sequence[float], dots: Sequence[_Dot], colour: str) -> None:
    alike: dict[tuple[str, bool], list[tuple[float, float]]] = {}
    for place, dot in zip(places, dots, strict=True):
        alike.setdefault((dot.marker, dot.is_beyond), []).append((place, dot.value))

    for (marker, is_hollow), points in alike.items():
        size, opacity = (1.6 + is_hollow, 0.7) if marker == "o" else (4, 1)
        look = {"marker": marker, "markersize": size, "markerfacecolor": "none" if is_hollow else colour, "alpha": opacity}
        axes.plot(*zip(*points, strict=True), color=colour, linestyle="", markeredgewidth=0.6, **look)
