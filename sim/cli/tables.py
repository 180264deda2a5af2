"""Prints tables so that they fit into the terminal."""

from collections.abc import Sequence
from dataclasses import KW_ONLY, dataclass
from typing import Final

from rich import box
from rich.console import Group
from rich.table import Table
from rich.text import Text

from node import escape
from node.admin.console import Console

WIDTH: Final = 130
"""Minimum width of tables in characters if the output is not a terminal."""


@dataclass(slots=True)
class Grid:
    """The contents of a table, before its layout is fitted to the terminal."""

    title: str
    columns: Sequence[str]
    rows: Sequence[Sequence[str]]
    _: KW_ONLY
    right: frozenset[str] = frozenset()
    """Columns with numbers, aligned to the right."""
    spare: Sequence[str] = ()
    """Columns that may be left out in a narrow terminal, in this order."""
    dim: frozenset[int] = frozenset()
    """Indexes of less important rows."""
    framed: bool = True


def show(grid: Grid, console: Console | None = None) -> None:
    """Print a table, fitted to the terminal. Output that is not a terminal always gets the full table."""
    console = console or Console()
    if console.is_terminal:
        console.print(fitted(grid, console))
    else:
        wide = Console(file=console.file, width=max(console.width, WIDTH))
        wide.print(_table(grid, framed=True) if grid.framed else _unframed(grid, wide))


def fitted(grid: Grid, console: Console) -> Group:
    """Return a table that fits into the width of a terminal.

    If the terminal is too narrow, first the frame is removed, then one `spare` column after the other. A last line names the
    missing columns. Cells never wrap, because that is hard to read.
    """
    if grid.framed and _fits(console, framed := _table(grid, framed=True)):
        return Group(framed)
    for left_out in range(len(grid.spare) + 1):
        table = _unframed(grid, console, without=grid.spare[:left_out])
        if _fits(console, table):
            break
    if not left_out:
        return Group(table)
    names = ", ".join(grid.spare[:left_out])
    return Group(table, Text(f"(columns left out: {names}; a wider window or --json shows them)", style="dim"))


def _fits(console: Console, table: Table) -> bool:
    return console.measure(table, options=console.options.update(width=10_000)).maximum <= console.width


def _unframed(grid: Grid, console: Console, without: Sequence[str] = ()) -> Table:
    """Cells such as `3.3 ± 0.5` have spaces of their own, so the columns stand two spaces apart if there is room for that."""
    roomy = _table(grid, framed=False, without=without, gap=2)
    return roomy if _fits(console, roomy) else _table(grid, framed=False, without=without, gap=1)


def _table(grid: Grid, framed: bool, without: Sequence[str] = (), gap: int = 1) -> Table:
    table = Table(
        title=grid.title or None, title_justify="left", box=box.HEAVY_HEAD if framed else None,
        padding=(0, 1) if framed else (0, gap, 0, 0), pad_edge=framed,
    )  # fmt: skip
    shown = [place for place, name in enumerate(grid.columns) if name not in without]
    for place in shown:
        name = grid.columns[place]
        table.add_column(name, justify="right" if name in grid.right else "left", no_wrap=True)
    for number, row in enumerate(grid.rows):
        table.add_row(*(Text(escape.one_line(row[place])) for place in shown), style="dim" if number in grid.dim else None)
    return table
