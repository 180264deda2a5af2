"""Examines where the nodes of a cluster get their power from: which failures stop the cluster, and which parts of the power
supply are shared by several power domains (groups of nodes that are to lose power together). Looks for a better placement of the
nodes. Start with `study`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import combinations, islice
from typing import Final

from consensus.quorum import majority
from sim.incidents.power.grid import Grid, Part

MAX_AT_ONCE: Final = 3
"""Largest number of simultaneous failures that is examined."""
MAX_PLACEMENTS: Final = 2_000
"""Largest number of other placements that are compared with the current one."""
MAX_SHOWN: Final = 10
"""Largest number of sets of failures that are printed."""


@dataclass(slots=True, frozen=True)
class CutSet:
    """A minimal set of parts whose joint failure stops a service."""

    parts: tuple[str, ...]
    dark: tuple[str, ...]
    """The nodes that lose power when all these parts fail."""


@dataclass(slots=True, frozen=True)
class Study:
    """The result of studying a placement."""

    stops_writes: list[CutSet]
    """The minimal sets of failures after which no majority has power. Writes need a majority."""
    stops_ranking: list[CutSet]
    """The minimal sets of failures after which no node has power. Any single node can answer rank requests."""
    shared: dict[str, tuple[str, ...]]
    """Part -> the power domains that all lose power if this part alone fails, although they count as separate."""
    survives: int
    """After any combination of this many failures, a majority of the nodes still has power."""
    widest: tuple[str, tuple[str, ...]]
    """The single part whose failure leaves the most nodes without power, and those nodes."""


def study(grid: Grid, nodes: Mapping[str, str]) -> Study:
    """Examine the current placement. `nodes`: node -> name of its power domain. Each node must be a part of the grid."""
    quorum = majority(tuple(nodes))
    stops_writes = cut_sets(grid, list(nodes), lambda dark: len(nodes) - len(dark) < quorum)
    stops_ranking = cut_sets(grid, list(nodes), lambda dark: len(dark) == len(nodes))
    least = min((len(found.parts) for found in stops_writes), default=MAX_AT_ONCE + 1)
    single = ((name, _dark(grid, list(nodes), [name])) for name in grid.parts)
    widest = max(single, key=lambda found: len(found[1]))
    return Study(stops_writes, stops_ranking, _shared(grid, nodes), least - 1, widest)


def cut_sets(grid: Grid, nodes: Sequence[str], down: Callable[[tuple[str, ...]], bool]) -> list[CutSet]:
    """Returns the minimal sets of at most `MAX_AT_ONCE` parts whose joint failure stops a service, smallest sets first. `down`
    tells whether the service stops when these nodes have no power."""
    # In a chain of parts that each feed only the next one, a failure of any part has the same effect at the end of the chain. So
    # only the first part of the chain is examined.
    uses = Counter(feed for part in grid.parts.values() for feed in part.feeds)
    # If a generator backs a part, the failure of that part has another effect than the failure of the next one.
    uses.update(part.backs for part in grid.parts.values() if part.backs)
    candidates = [name for name, part in grid.parts.items() if len(part.feeds) != 1 or uses[part.feeds[0]] > 1]
    found: list[CutSet] = []
    for size in range(1, MAX_AT_ONCE + 1):
        for parts in combinations(candidates, size):
            if any(set(smaller.parts) <= set(parts) for smaller in found):
                continue
            dark = _dark(grid, nodes, parts)
            if down(dark):
                found.append(CutSet(parts, dark))
    return found


def _dark(grid: Grid, nodes: Sequence[str], parts: Sequence[str]) -> tuple[str, ...]:
    gone = grid.without(parts)
    return tuple(node for node in nodes if node in gone)


def _shared(grid: Grid, nodes: Mapping[str, str]) -> dict[str, tuple[str, ...]]:
    found: dict[str, tuple[str, ...]] = {}
    for name in grid.parts:
        if name in nodes:
            continue
        hit = _dark(grid, list(nodes), [name])
        # A domain depends on a part if all of its nodes do.
        domains = dict.fromkeys(nodes.values())
        whole = tuple(d for d in domains if all(node in hit for node, at in nodes.items() if at == d))
        if len(whole) > 1:
            found[name] = whole
    return found


def better(grid: Grid, nodes: Mapping[str, str], racks: Sequence[str]) -> tuple[dict[str, str], Study] | None:
    """Returns the best placement of the nodes on these racks and its study, or None if no placement is better than the current
    one. Single failures count most (`_badness`). Nodes are identical, so only the number of nodes in each rack matters."""
    best: tuple[dict[str, str], Study] | None = None
    badness = _badness(study(grid, nodes))
    others = [part for name, part in grid.parts.items() if name not in nodes]
    for counts in islice(_shares(len(nodes), len(racks)), MAX_PLACEMENTS):
        names = iter(nodes)
        where = {next(names): rack for rack, count in zip(racks, counts, strict=True) for _ in range(count)}
        moved = Grid([*others, *(Part(node, (rack,)) for node, rack in where.items())])
        found = study(moved, where)
        if _badness(found) < badness:
            best, badness = (where, found), _badness(found)
    return best


def advice(grid: Grid, nodes: Mapping[str, str], found: Study) -> list[str]:
    """Returns the results of a study, and a better placement if there is one, as lines of text."""
    lines = []
    for part, domains in found.shared.items():
        lines.append(f"{', '.join(domains)} are separate power domains, but all depend on {part}")
    for what, sets in (("writes", found.stops_writes), ("rankings", found.stops_ranking)):
        lines.append(f"{what} stop if these fail:" if sets else f"{what} survive any {MAX_AT_ONCE} failures at the same time")
        lines += [f"  {' and '.join(one.parts)} (no power for {', '.join(one.dark)})" for one in sets[:MAX_SHOWN]]
        if len(sets) > MAX_SHOWN:
            lines.append(f"  and {len(sets) - MAX_SHOWN} more sets")
    lines.append(
        "acknowledged writes are lost only if a majority of the machines never comes back; such failures also stop writes"
    )
    racks = list(dict.fromkeys(feed for node in nodes for feed in grid.parts[node].feeds))
    instead = better(grid, nodes, racks)
    if instead is not None:
        where = ", ".join(f"{node} on {rack}" for node, rack in instead[0].items())
        lines.append(f"better: {where}; then the worst single failure takes the power of {len(instead[1].widest[1])} nodes")
    else:
        lines.append("no other placement on these feeds is better")
    return lines


def _badness(found: Study) -> list[int]:
    """Returns numbers by which placements are compared, the most important first. Lower is better: how many single failures stop
    writes, how many nodes lose power in the worst single failure, how many pairs of failures stop writes, and so on."""
    sizes = Counter(len(one.parts) for one in found.stops_writes)
    return [sizes[1], len(found.widest[1]), *(sizes[size] for size in range(2, MAX_AT_ONCE + 1))]


def _shares(nodes: int, racks: int) -> Iterator[tuple[int, ...]]:
    """Yields all ways to distribute nodes over racks, as the number of nodes in each rack."""
    if racks == 1:
        yield (nodes,)
        return
    for first in range(nodes + 1):
        for rest in _shares(nodes - first, racks - 1):
            yield (first, *rest)
