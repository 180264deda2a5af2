"""Tables and messages that the commands of `ridethrough cluster` print."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

from rich import box
from rich.console import Console, Group
from rich.table import Table
from rich.text import Text

from node.io.monitoring.alarms import Watch

WIDTH: Final = 130
"""Minimum width of tables in characters if the output is not a terminal."""


@dataclass(slots=True)
class Grid:
    """The contents of a table, before its layout is fitted to the terminal."""

    title: str
    columns: Sequence[str]
    rows: Sequence[Sequence[str]]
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
        Console(file=console.file, width=max(console.width, WIDTH)).print(_table(grid, grid.framed))


def fitted(grid: Grid, console: Console) -> Group:
    """Return a table that fits into the width of a terminal.

    If the terminal is too narrow, first the frame is removed, then one `spare` column after the other. A last line names the
    missing columns. Cells never wrap, because that is hard to read.
    """
    # First try without the frame. Then leave out one more column in each round.
    left_out = 0
    table = framed = _table(grid, grid.framed)
    while _width(console, table) > console.width and (table is framed or left_out < len(grid.spare)):
        left_out += table is not framed
        table = _table(grid, framed=False, without=grid.spare[:left_out])
    if not left_out:
        return Group(table)
    names = ", ".join(grid.spare[:left_out])
    return Group(table, Text(f"(columns left out: {names}; a wider window or --json shows them)", style="dim"))


def _width(console: Console, table: Table) -> int:
    return console.measure(table, options=console.options.update(width=10_000)).maximum


def _table(grid: Grid, framed: bool, without: Sequence[str] = ()) -> Table:
    table = Table(
        title=grid.title or None, title_justify="left", box=box.HEAVY_HEAD if framed else None,
        padding=(0, 1) if framed else (0, 1, 0, 0), pad_edge=framed,
    )  # fmt: skip
    shown = [place for place, name in enumerate(grid.columns) if name not in without]
    for place in shown:
        name = grid.columns[place]
        table.add_column(name, justify="right" if name in grid.right else "left", no_wrap=True)
    for number, row in enumerate(grid.rows):
        table.add_row(*(Text(row[place]) for place in shown), style="dim" if number in grid.dim else None)
    return table


def up_table(result: dict[str, Any]) -> Grid:
    """Return a table of the addresses of a cluster's nodes."""
    rows = [
        (node["node"], node["domain"], "not running" if node["node"] in result["ended"] else node["http"])
        for node in result["nodes"]
    ]
    return Grid(f"cluster {result['cluster']} is up", ("node", "domain", "http"), rows)


def link_table(links: list[dict[str, Any]]) -> Grid:
    """Return a table of the counts of each link, such as forwarded and dropped bytes."""
    names = [name for name in (links[0] if links else {}) if name not in ("source", "target")]
    rows = [[("silent" if link[name] else "open") if name == "silent" else str(link[name]) for name in names] for link in links]
    counts = [name for name in names if name not in ("link", "silent", "dropped")]
    return Grid("links", names, rows, right=frozenset(names) - {"link"}, spare=counts[::-1])


def alarms(result: dict[str, Any]) -> list[str]:
    """Return one line for each alarm that follows from the nodes' current status."""
    watch = Watch()
    for name, node in result["nodes"].items():
        # An alarm is raised only after its condition has lasted for a while. Instead of waiting, repeat with a much later time.
        for now in (0, 1 << 60):
            watch.look(name, node["status"], now)
    found: dict[str, list[str]] = {}
    for (name, alarm), _ in watch.raised.items():
        found.setdefault(alarm, []).append(name)
    texts = {alarm.name: f"{alarm.means} {alarm.todo}" for alarm in watch.raised.values()}
    return [f"alarm {alarm} ({', '.join(names)}): {texts[alarm]}" for alarm, names in found.items()]


def status_table(result: dict[str, Any]) -> Grid:
    """Return a table with the power, role and progress of each node."""
    lying = any(node["lies"] for node in result["nodes"].values())
    names = (
        "node", *(("lies",) if lying else ()), "domain", "power", "pid", "role", "term", "commit", "applied", "lag", "digest",
        "tier", "age",
    )  # fmt: skip
    rows: list[list[str]] = []
    dim: set[int] = set()
    for name, node in result["nodes"].items():
        power = "dark" if node["power"] == "dark" else "lit"
        if result["domains"][node["domain"]]["silenced"]:
            power += ", silenced"
        status = node["status"]
        row = [name, node["domain"], power, str(node["pid"] or "-")]
        if lying:
            row.insert(1, _lies(node))
        if status is None:
            row += [node["phase"] if node["pid"] is None else "no answer", *["-"] * 7]
            dim.add(len(rows))
        else:
            row += [
                ("witness" if status.get("witness") else str(status["role"])) + (" QUARANTINED" if status["quarantined"] else ""),
                str(status["term"]),
                str(status["commit_index"]),
                str(status["applied_index"]),
                str(node["lag"]),
                _digest(status),
                str(status["tier"]),
                "-" if status["age_us"] is None else f"{status['age_us'] / 1000:.0f} ms",
            ]
        rows.append(row)
    return Grid(
        f"cluster {result['cluster']}", names, rows, right=frozenset(("pid", "term", "commit", "applied", "lag", "age")),
        spare=("pid", "commit", "digest", "tier", "term"), dim=frozenset(dim),
    )  # fmt: skip


def unanswered(result: dict[str, Any]) -> list[str]:
    """Return one line for each reason why running nodes did not answer, with the names of those nodes."""
    found: dict[str, list[str]] = {}
    for name, node in result["nodes"].items():
        if node["error"]:
            found.setdefault(node["error"].removeprefix(f"{name} "), []).append(name)
    return [f"{', '.join(names)}: {reason}" for reason, names in found.items()]


def certificate_table(found: list[dict[str, Any]]) -> Grid:
    """Return a table of the certificates and when they expire."""
    rows = [
        (
            entry["name"],
            str(entry["days_left"]),
            entry["not_after"][:10],
            "revoked" if entry["revoked"] else "expired" if entry["days_left"] < 0 else "",
        )
        for entry in found
    ]
    return Grid("certificates", ("name", "days left", "ends", ""), rows, right=frozenset({"days left"}))


def _digest(status: dict[str, Any]) -> str:
    """Return the digest (hash) of the node's state and its log index. Returns "-" if the node has not computed one or its
    protocol does not compare digests."""
    digest, index = status["digest"], status["digest_index"]
    if digest is None or index is None:
        return "-"
    return f"{(digest.hex() if isinstance(digest, bytes) else str(digest))[:8] or '-'}@{index}"


def _lies(node: dict[str, Any]) -> str:
    return f"{node['lies']}: {sum(node['lies_told'].values()):,}" if node["lies"] else ""


def evidence(result: dict[str, Any]) -> list[str]:
    """Return one line for each node that other nodes can prove to be Byzantine: they have two conflicting messages with its
    signature."""
    by_node: dict[str, dict[str, list[str]]] = {}
    for name, node in result["nodes"].items():
        for piece in ((node["status"] or {}).get("facts") or {}).get("evidence", ()):
            words = f"two {piece['kind']}s in round {piece['round']}"
            by_node.setdefault(piece["node"], {}).setdefault(words, []).append(name)
    lines = []
    for blamed, pieces in sorted(by_node.items()):
        words, holders = next(iter(pieces.items()))
        more = f", and {len(pieces) - 1} more such pairs" if len(pieces) > 1 else ""
        lines.append(f"evidence against {blamed}: {words}, both signed (held by {', '.join(holders)}){more}")
    return lines
