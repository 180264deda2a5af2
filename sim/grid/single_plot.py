"""What `--plot` asks for: some figures of one phase, to be drawn in a plot of their own."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from node.io.schema import shown, suggest
from sim.grid.axes import TOGETHER
from sim.grid.cells import Cell
from sim.grid.phases import DURING, LOAD, PHASES
from sim.scenario.scenario import ScenarioError

TITLES: Final = {
    "write_availability": "Share of time with writes served",
    "read_availability": "Share of time with reads served",
    "fresh_share": "Share of fresh answers",
    "goodput_per_s": "Goodput (writes/s)",
    "writes_acknowledged_share": "Share of writes acknowledged",
    "write_p50_ms": "Median write latency (ms)",
    "write_p99_ms": "p99 write latency (ms)",
    "write_outage_ms": "Longest write outage (ms)",
    "reads_in_time_share": "Share of reads answered in time",
    "read_p50_ms": "Median read latency (ms)",
    "read_p99_ms": "p99 read latency (ms)",
}
"""Each of `phases.FIGURES` -> the label of its axis."""


@dataclass(slots=True, frozen=True)
class Panel:
    """A figure in a phase of an event."""

    event: str
    phase: str
    figure: str


def file_stem(panels: Sequence[Panel]) -> str:
    """Returns the name of the plot with these panels, which have the same event and phase."""
    figures, first = TOGETHER.join(panel.figure for panel in panels), panels[0]
    return f"{figures}-{LOAD}" if first.event == LOAD else f"{figures}-{first.event.replace(' ', '-')}-{first.phase}"


def panels_of(text: str, cells: Sequence[Cell]) -> list[Panel]:
    """Read `FIGURE[+FIGURE...][:EVENT[:PHASE]]`. Raises ScenarioError."""
    joined, *rest = text.split(":")
    if len(rest) > 2:
        raise ScenarioError(f"--plot {shown(text)}: write FIGURE, FIGURE:EVENT or FIGURE:EVENT:PHASE")

    figures = list(dict.fromkeys(joined.split(TOGETHER)))
    planned = [f"{table[:-1]}-{number}" for table in ("cuts", "faults") for cell in cells for number in cell.numbers[table]]
    events = [*dict.fromkeys(planned), LOAD]
    event = rest[0].replace(" ", "-") if rest else _usual_event(figures[0], events, cells)
    phase = rest[1] if len(rest) > 1 else DURING
    phases = [DURING] if event == LOAD else PHASES

    named = [*(("figure", figure, list(TITLES)) for figure in figures), ("event", event, events), ("phase", phase, phases)]
    for kind, name, known in named:
        if name not in known:
            raise ScenarioError(f"--plot {shown(text)}: there is no {kind} {shown(name)}; {suggest(name, known)}")
    return [Panel(event.replace("-", " "), phase, figure) for figure in figures]


def _usual_event(figure: str, events: Sequence[str], cells: Sequence[Cell]) -> str:
    """Returns the cut or fault that the grid varies, or else the first one."""
    if figure == "write_outage_ms":
        return LOAD  # an outage may outlast its cut, and a phase has only its own part
    varied = (key.replace("s.", "-", 1).partition(".")[0] for key in cells[0].values)
    return next((event for event in varied if event in events), events[0])
