"""Reads the description of a site from a TOML file: its power grid and the nodes of a cluster in it."""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final

from sim.incidents.power.grid import Grid, GridError, Part
from sim.typed_table import ScenarioError, read_table, read_toml

MOST_PARTS: Final = 60
"""Maximum number of parts of a site. With more, the search for the failures that stop the cluster would take minutes."""


def read_parts(values: dict[str, Any], where: str) -> list[Part]:
    """Read the tables [[parts]] of a file, and remove them from `values`. Raises ScenarioError."""
    tables = values.pop("parts", [])
    if not isinstance(tables, list):
        raise ScenarioError(f"{where}: parts must be tables written as [[parts]]")
    bounds = {"battery_min": (0.0, 1e6), "start_min": (0.0, 1e6)}
    return [read_table(Part, table, f"{where}: [[parts]] number {place}", bounds) for place, table in enumerate(tables, 1)]


def load(path: Path) -> tuple[Grid, dict[str, str]]:
    """Load a site. Returns its grid, and for each node the name of its power domain (the nodes with a common power supply).
    Raises ScenarioError."""
    values = read_toml(path)
    parts = read_parts(values, str(path))
    nodes = values.pop("nodes", {})
    if not isinstance(nodes, dict) or not nodes or not all(isinstance(label, str) for label in nodes.values()):
        raise ScenarioError(f'{path}: [nodes] must name the power domain of each node, as in n1 = "zone A"')
    if values:
        raise ScenarioError(f"{path}: unknown key {next(iter(values))!r}; known: parts, nodes")
    if len(parts) > MOST_PARTS:
        raise ScenarioError(f"{path}: {len(parts)} parts; at most {MOST_PARTS} can be studied")
    try:
        grid = Grid(parts)
    except GridError as error:
        raise ScenarioError(f"{path}: {error}") from None
    for node in nodes:
        if node not in grid.parts or not grid.parts[node].feeds:
            raise ScenarioError(f"{path}: node {node!r} needs a table [[parts]] of that name with `feeds` (what supplies it)")
    return grid, nodes
