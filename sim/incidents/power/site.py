"""Reads the description of a site from a TOML file: its power grid and the nodes of a cluster in it."""

from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from sim.incidents.power.grid import Grid, GridError, Part
from sim.scenario.scenario import ScenarioError, read_as, read_file

MAX_PARTS: Final = 60
"""Maximum number of parts of a site. With more, the search for the failures that stop the cluster would take minutes."""
EXAMPLE: Final = """\
A site names the power domain of each node, and lists each node and each supply as a part, with the parts that supply it:
  nodes = { n1 = "zone A" }
  parts = [
    { name = "utility" },
    { name = "rack A", feeds = ["utility"] },
    { name = "n1", feeds = ["rack A"] },
  ]"""


@dataclass(slots=True, frozen=True)
class Site:
    """The content of a site's file."""

    parts: tuple[Part, ...] = ()
    nodes: dict[str, str] = field(default_factory=dict)
    """Node -> its power domain."""


def load(path: Path) -> tuple[Grid, dict[str, str]]:
    """Load a site. Returns its grid, and for each node the name of its power domain. Raises ScenarioError."""
    values = read_file(path)
    try:
        site = read_as(Site, values, path)
    except ScenarioError as error:
        raise ScenarioError(f"{error}\n{EXAMPLE}") from None

    parts, nodes = site.parts, site.nodes
    if not nodes:
        raise ScenarioError(f"{path}: `nodes` must name the power domain of each node\n{EXAMPLE}")
    if len(parts) > MAX_PARTS:
        raise ScenarioError(f"{path}: {len(parts)} parts; at most {MAX_PARTS} can be studied")
    try:
        grid = Grid(parts)
    except GridError as error:
        raise ScenarioError(f"{path}: {error}") from None

    for node in nodes:
        if node not in grid.parts or not grid.parts[node].feeds:
            raise ScenarioError(f"{path}: {_why_unfed(grid, node)}\n{EXAMPLE}")
    return grid, nodes


def _why_unfed(grid: Grid, node: str) -> str:
    for part in grid.parts.values():
        if node in part.feeds:
            return f"part {part.name!r} has the node {node!r} in its `feeds`, but that key lists what supplies a part"
    return f"node {node!r} needs a table [[parts]] of that name with `feeds` (what supplies it)"
