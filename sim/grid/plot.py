"""The plots of a grid: one for the whole load, and one for each cut and fault, and the single figures that the user asks for.

The first axis of the grid runs from left to right, and each combination of the others is a line."""

from collections.abc import Sequence
from pathlib import Path
from textwrap import fill
from typing import Any, Final

lazy from matplotlib.ticker import LogLocator, NullLocator, PercentFormatter

from sim.drill.run import LOCAL, VIRTUAL
from sim.grid.horizontal import title_among
from sim.grid.phases import DURING, LOAD, SHARES
from sim.grid.results import GridResult
from sim.grid.series import Series
from sim.grid.single_plot import TITLES, Panel, file_stem
from sim.report import plots, simulated

FORMATS: Final = ("svg", "pdf")
PANELS: Final = {
    "write_availability": "writes served",
    "read_availability": "reads served",
    "fresh_share": "fresh answers",
    "goodput_per_s": "goodput, writes/s",
    "write_p50_ms": "median latency, ms",
    "write_p99_ms": "p99 latency, ms",
    "write_outage_ms": "longest outage, ms",
}
"""The figures that are drawn, and printed on the terminal -> their titles."""
WIDTH_INCHES: Final = 6.5
COLUMN_INCHES: Final = (3.4, 2.4)
"""The size of a single figure: one column of a paper with two."""
PANEL_INCHES: Final = 1.5
"""What each further panel adds to its height."""
LABEL_LETTERS: Final = 21
"""How many letters fit beside one of several panels in one line. A single panel is taller."""
LETTERS_AN_INCH: Final = 12
"""How many letters of the ticks' labels fit below a panel, for each inch that it takes with its own labels."""
HIGH_SHARE: Final = 0.5
WIDE_RANGE: Final = 5
"""An axis is logarithmic if its highest value is more than this many times its lowest."""
WORLDS: Final = {
    VIRTUAL: "virtual time, in which computing (signatures, for example) takes no time",
    LOCAL: "real processes on one machine",
}


def draw_all(result: GridResult, to: Path) -> None:
    """Write `load.svg`, `cut-1.svg` and so on to a folder, and each also as PDF. Raises OSError."""
    for event in result.events:
        for kind in FORMATS:
            draw(result, event, to / f"{event.replace(' ', '-')}.{kind}")


def draw(result: GridResult, event: str, to: Path) -> None:
    """Draw a panel for each figure and each phase of an event."""
    phases = result.events[event]
    series = Series(result, [axis.name for axis in result.axes[1:]])
    panels = [[Panel(event, phase, figure) for phase in phases] for figure in PANELS]
    legend_columns = 2 if max(map(len, series.lines)) < 50 else 1
    height = 0.8 + 1.25 * len(PANELS) + 0.17 * len(series.lines) / legend_columns
    caption = f"{_subject(result)} {series.explanation([*row for row in panels])}"

    with plots.plotting(to, WIDTH_INCHES, height, caption, private=True) as canvas:
        grid = canvas.subplots(len(PANELS), len(phases), sharex=True, sharey="row", squeeze=False)
        for row, of_row in zip(grid, panels, strict=True):
            drawn = [*series.draw(axes, panel) for axes, panel in zip(row, of_row, strict=True)]
            # Only now, because a limit that is set ends the scaling of all panels of its row.
            for axes in row:
                _scale(axes, of_row[0].figure, drawn)
            row[0].set_ylabel(PANELS[of_row[0].figure])

        if event != LOAD:
            for axes, phase in zip(grid[0], phases, strict=True):
                axes.set_title(f"{phase} {event}")
        for axes in grid[-1]:
            series.horizontal.apply(axes, int(LETTERS_AN_INCH * WIDTH_INCHES / len(phases)))
            axes.set_xlabel(" +\n".join(result.axes[0].keys))

        title = simulated.titled(result.scenario, result.is_simulated)
        if len(result.axes) > 1:
            plots.legend(canvas, grid[0][0], legend_columns, title)
        else:
            canvas.suptitle(title)


def draw_single(result: GridResult, panels: Sequence[Panel], to: Path) -> None:
    """Write one plot for a paper to a folder, as SVG and as PDF. Its panels stand above each other. Raises OSError."""
    series = Series(result, [title_among(axis, result.axes) for axis in result.axes[1:]])
    horizontal, lines = series.horizontal, series.lines
    width, height = COLUMN_INCHES
    legend_columns = 2 if max(map(len, lines)) < 22 else 1
    height += 0.15 + PANEL_INCHES * (len(panels) - 1) + 0.17 * len(lines) / legend_columns * (len(lines) > 1)
    when = _when(result, panels[0])

    for kind in FORMATS:
        # A paper has its own caption. Only what the marks mean is said here.
        path = to / f"{file_stem(panels)}.{kind}"
        with plots.plotting(path, width, height, series.explanation(panels), private=True) as canvas:
            column = canvas.subplots(len(panels), sharex=True, squeeze=False)[:, 0]
            for axes, panel in zip(column, panels, strict=True):
                drawn = series.draw(axes, panel)
                # Over a linear axis, a logarithmic one would bend a straight line.
                _scale(axes, panel.figure, drawn if horizontal.is_log or not horizontal.joined else ())
                if panel.figure in SHARES and min(drawn, default=0) > HIGH_SHARE:
                    _zoom_in(axes, min(drawn))
                title = _title(result, panel.figure) + ", log scale" * (axes.get_yscale() == "log")
                axes.set_ylabel(fill(title, LABEL_LETTERS if len(panels) > 1 else LABEL_LETTERS + 7))

            column[0].set_title(f"{when}\nSimulated: computing takes no time" if result.is_simulated else when)
            horizontal.apply(column[-1], int(LETTERS_AN_INCH * width))
            column[-1].set_xlabel(_horizontal_title(result))
            canvas.align_ylabels()
            if len(lines) > 1:
                plots.legend(canvas, column[0], legend_columns)


def _when(result: GridResult, panel: Panel) -> str:
    """Returns the time that a panel shows, for a reader who does not know the scenario."""
    if panel.event == LOAD:
        return "Whole run"
    event = "the failure" if len(result.events) == 2 else panel.event  # beside the whole load

    during = (run.phase(panel.event, DURING) for run in result.runs)
    lengths_s = {round(phase.duration_s, 1) for phase in during if phase and phase.duration_s}
    length = f" ({min(lengths_s):g} s)" if len(lengths_s) == 1 else ""
    return f"{panel.phase.capitalize()} {event}{length}"


def _zoom_in(axes: Any, lowest: float) -> None:
    """Shares that are all high would be a single line on the whole scale."""
    room = max(1 - lowest, 0.05)
    axes.set_ylim(1 - 1.3 * room, 1 + 0.1 * room)
    axes.locator_params(axis="y", nbins=5, steps=[1, 2, 5, 10])


def _title(result: GridResult, figure: str) -> str:
    limits_ms = {run.write_limit_ms for run in result.runs if run.write_limit_ms}
    if figure == "write_availability" and len(limits_ms) == 1:
        return f"{TITLES[figure]} within {limits_ms.pop():,g} ms"
    return TITLES[figure]


def _horizontal_title(result: GridResult) -> str:
    title = title_among(result.axes[0], result.axes)
    return title.replace("Domain that", "Region that") if result.cells[0].cluster.regions else title


def _scale(axes: Any, figure: str, known: Sequence[float]) -> None:
    """Begin at 0. But if a fault multiplies a figure, only a logarithmic axis still shows the differences without the fault."""
    if figure in SHARES or figure.endswith("_share"):
        axes.set_ylim(-0.05, 1.05)
        axes.yaxis.set_major_formatter(PercentFormatter(1, decimals=0))
    elif known and max(known) > WIDE_RANGE * min(known) > 0:
        axes.set_yscale("log")
        axes.set_ylim(bottom=min(known) / 1.5)
        axes.yaxis.set_major_locator(LogLocator(subs=(1, 2, 5) if max(known) < 200 * min(known) else (1,)))
        axes.yaxis.set_minor_locator(NullLocator())
    else:
        axes.update_datalim([(1, 0)], updatex=False)  # so that the margin at the top is a share of the whole axis
        axes.autoscale_view()
        axes.set_ylim(bottom=0)


def _subject(result: GridResult) -> str:
    where = WORLDS.get(result.world, f"{result.world}, {WORLDS[LOCAL]}")
    return f"Service, and the goodput, latency and outages of writes, in the scenario {result.scenario}, on {where}."
