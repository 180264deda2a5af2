"""Terminal output of a drill: its progress, and how runs differ."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final, Literal

from rich.console import Group
from rich.progress_bar import ProgressBar
from rich.table import Table
from rich.text import Text

from sim.drill.live import Live
from sim.report import simulated
from sim.report.difference import Row, RunComparison

CHANCE: Final = (
    "Single runs cannot tell whether a figure differs by more than chance. To find out, use `ridethrough drill grid`, which "
    "repeats a scenario with several seeds."
)


def panel(live: Live) -> Group:
    """Return the lines that show the current state. They are redrawn during the run."""
    head = Text(f"{live.seconds:6.1f} s  {live.phase}", style="bold")
    if live.leader:
        head.append(f"   leader {live.leader}", style="")
    for domain, nodes in live.dark.items():
        head.append(f"   {domain} dark ({nodes})", style="bold red")
    for message in live.faults.values():
        head.append(f"   {message}", style="bold yellow")
    lines: list[Any] = [head]
    if live.load is not None:
        lines.append(Text(f"          {live.load.progress_text()}   cuts {live.cuts}"))
    if live.load_s:
        lines.append(ProgressBar(total=live.load_s + 8, completed=live.seconds, width=60))
    return Group(*lines)


def figures_table(runs: Sequence[str], figures: Sequence[Row], rated: bool = True) -> Table:
    """Return a table with a row per figure and a column per run. `runs`: the headings of these columns. With `rated`, a
    row is marked if it shows that the second of two runs is worse."""
    table = _table("figure", runs, justify="right")
    for row in figures:
        cells = ["-" if value is None else f"{value:,.6g}" for value in row.values]
        table.add_row(row.name, *cells, Text("worse" if rated and row.is_worse else "", style="red"))
    return table


def comparison(found: RunComparison) -> Group:
    """Return the result of comparing runs: whether they can be compared, and tables of what differs."""
    names = [Path(run).name for run in found.runs]
    runs = names if len(set(names)) == len(names) else found.runs
    parts: list[Any] = [Text(f"{run}: {result}") for run, result in zip(runs, found.results, strict=True)]
    if found.obstacles:
        parts.append(Text("The figures of these runs cannot be compared:", style="bold yellow"))
        parts += [Text(f"- {reason}") for reason in found.obstacles]
    for title, rows in (("setting", found.settings), ("check", found.checks)):
        table = _table(title, runs)
        for row in rows:
            table.add_row(*map(Text, (row.name, *row.values)))
        if rows or not found.obstacles:
            parts.append(table if rows else Text(f"No {title} differs."))
    parts.append(figures_table(runs, found.figures, rated=not found.obstacles))
    if virtual := [name for name, run in zip(runs, found.runs, strict=True) if run in found.simulated]:
        parts.append(Text(f"{', '.join(virtual)}: {simulated.NOTE}"))
    if not found.obstacles and any(len(set(row.values)) > 1 for row in found.figures):
        parts.append(Text(CHANCE))
    return Group(*parts)


def _table(first: str, runs: Sequence[str], justify: Literal["left", "right"] = "left") -> Table:
    table = Table(box=None, padding=(0, 1))
    table.add_column(first)
    for name in runs:
        table.add_column(name, justify=justify, overflow="fold")
    table.add_column("")
    return table
