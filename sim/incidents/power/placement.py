"""Examines where the nodes of a cluster get their power from: which failures stop the cluster, and which parts of the power
supply are shared by several power domains (groups of nodes that are to lose power together). Looks for a better placement of the
nodes. Start with `study`."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import combinations, product
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from consensus.quorum import majority
from sim.incidents.power.grid import Grid

MAX_AT_ONCE: Final = 3
"""Largest number of simultaneous failures that is examined."""
MAX_PLACEMENTS: Final = 5_000
"""The search for a better placement ends after about this many. Seven nodes in seven racks have fewer."""
MAX_SHOWN: Final = 10
"""Largest number of sets of two or more failures that are printed. Single failures are all printed."""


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


class Dangers(NamedTuple):
    """How many single parts, and how many pairs of parts, stop a service by failing. Placements are compared in this order."""

    parts_stop_writes: int
    parts_stop_rankings: int
    pairs_stop_writes: int
    pairs_stop_rankings: int


@dataclass(slots=True, frozen=True)
class Search:
    """The result of looking for a better placement."""

    moves: dict[str, str]
    """Node -> the rack to which it should move. Empty if no better placement was found."""
    before: Dangers
    after: Dangers
    complete: bool
    """Whether all placements were compared."""


class _Rating(NamedTuple):
    dangers: Dangers
    moves: int
    excess: int
    """By how many nodes the single failures exceed what writes survive, in all. It shows progress while the dangers stay."""


class _Failures:
    """Every set of up to `at_once` parts, smallest first. A placement is tried against all of them in one pass over the grid."""

    def __init__(self, grid: Grid, at_once: int) -> None:
        self.sets = [*combinations(grid.parts, size) for size in range(1, at_once + 1)]
        self._fails = {name: np.array([name in parts for parts in self.sets]) for name in grid.parts}

    def dark(self, grid: Grid, nodes: Sequence[str]) -> NDArray[np.bool_]:
        """Returns a row for each node and a column for each set: whether the node has no power once the batteries are empty."""
        dark: dict[str, NDArray[np.bool_]] = {}
        for name in grid.order:
            part = grid.parts[name]
            dark[name] = self._fails[name]
            if part.backs:
                dark[name] = dark[name] | ~dark[part.backs]
            elif part.feeds:
                dark[name] = dark[name] | np.all([dark[feed] for feed in part.feeds], axis=0)
        return np.array([dark[node] for node in nodes])


def study(grid: Grid, nodes: Mapping[str, str]) -> Study:
    """Examine the current placement. `nodes`: node -> name of its power domain. Each node must be a part of the grid."""
    failures = _Failures(grid, MAX_AT_ONCE)
    columns = failures.dark(grid, list(nodes)).T.tolist()
    effects = {
        parts: tuple(node for node, is_dark in zip(nodes, column, strict=True) if is_dark)
        for parts, column in zip(failures.sets, columns, strict=True)
    }

    stops_writes = _cut_sets(effects, _too_many(nodes))
    least = min((len(found.parts) for found in stops_writes), default=MAX_AT_ONCE + 1)
    single = {name: effects[name,] for name in grid.parts}
    widest = max(single.items(), key=lambda found: len(found[1]))
    return Study(stops_writes, _cut_sets(effects, len(nodes)), _shared(single, nodes), least - 1, widest)


def _too_many(nodes: Mapping[str, str]) -> int:
    """Returns how many nodes must be dark for writes to stop."""
    return len(nodes) - majority(tuple(nodes)) + 1


def _cut_sets(effects: Mapping[tuple[str, ...], tuple[str, ...]], too_many: int) -> list[CutSet]:
    """Returns the minimal sets of parts that darken `too_many` nodes. `effects`: a set -> the nodes that it darkens."""
    return [
        CutSet(parts, dark)
        for parts, dark in effects.items()
        if len(dark) >= too_many
        and all(len(effects[smaller]) < too_many for size in range(1, len(parts)) for smaller in combinations(parts, size))
    ]


def _shared(single: Mapping[str, tuple[str, ...]], nodes: Mapping[str, str]) -> dict[str, tuple[str, ...]]:
    found: dict[str, tuple[str, ...]] = {}
    for name, dark in single.items():
        # A domain depends on a part if all of its nodes do.
        spared = {domain for node, domain in nodes.items() if node not in dark}
        whole = tuple(domain for domain in dict.fromkeys(nodes.values()) if domain not in spared)
        if len(whole) > 1 and name not in nodes:
            found[name] = whole
    return found


def search(grid: Grid, nodes: Mapping[str, str]) -> Search:
    """Look for the placement with the fewest dangers, and among those for the one with the fewest moves.

    A rack is a part that feeds a node today. Only nodes with one feed are moved, because a node with two has its own wiring.
    The search always moves one node of the best placement that it has not yet varied, so it is useful even if it ends early."""
    feeding = {feed for part in grid.parts.values() for feed in (*part.feeds, part.backs)}
    now = {node: grid.parts[node].feeds[0] for node in nodes if len(grid.parts[node].feeds) == 1 and node not in feeding}
    racks = list(dict.fromkeys(feed for node in nodes for feed in grid.parts[node].feeds))
    failures = _Failures(grid, 2)

    # Nodes are alike, so a placement is the sorted list of their racks.
    current = tuple(sorted(now.values()))
    ratings = {current: _rate(failures, grid, nodes, {})}
    unvaried = [current]
    while unvaried and len(ratings) < MAX_PLACEMENTS:
        filled = min(unvaried, key=lambda one: (ratings[one].excess, ratings[one]))
        unvaried.remove(filled)
        for other in _one_move_away(filled, racks):
            if other not in ratings:
                ratings[other] = _rate(failures, grid, nodes, _moves(now, other))
                unvaried.append(other)

    best = min(ratings, key=ratings.__getitem__)
    return Search(_moves(now, best), ratings[current].dangers, ratings[best].dangers, complete=not unvaried)


def _one_move_away(filled: tuple[str, ...], racks: Sequence[str]) -> Iterator[tuple[str, ...]]:
    for place, rack in product(range(len(filled)), racks):
        yield tuple(sorted((*filled[:place], rack, *filled[place + 1 :])))


def _moves(now: Mapping[str, str], filled: Sequence[str]) -> dict[str, str]:
    """Returns the fewest moves after which the nodes stand in these racks."""
    free = Counter(filled)
    leaving = []
    for node, rack in now.items():
        if free[rack]:
            free[rack] -= 1
        else:
            leaving.append(node)
    return dict(zip(leaving, free.elements(), strict=True))


def _rate(failures: _Failures, grid: Grid, nodes: Mapping[str, str], moves: Mapping[str, str]) -> _Rating:
    moved = Grid(replace(part, feeds=(moves[name],)) if name in moves else part for name, part in grid.parts.items())
    dark = failures.dark(moved, list(nodes)).sum(axis=0)
    by_part, by_pair = dark[: len(grid.parts)], dark[len(grid.parts) :]

    too_many = _too_many(nodes)
    counts = (int((darkened >= limit).sum()) for darkened in (by_part, by_pair) for limit in (too_many, len(nodes)))
    return _Rating(Dangers(*counts), len(moves), excess=int((by_part - too_many + 1).clip(0).sum()))


def advice(found: Study, searched: Search) -> list[str]:
    """Returns the results of a study and of the search for a better placement, as lines of text."""
    lines = []
    for part, domains in found.shared.items():
        lines.append(f"{', '.join(domains)} are separate power domains, but all depend on {part}")
    for what, sets in (("writes", found.stops_writes), ("rankings", found.stops_ranking)):
        lines.append(f"{what} stop if these fail:" if sets else f"{what} survive any {MAX_AT_ONCE} failures at the same time")
        shown = MAX_SHOWN + sum(len(one.parts) == 1 for one in sets)
        lines += [f"  {' and '.join(one.parts)} (no power for {', '.join(one.dark)})" for one in sets[:shown]]
        if len(sets) > shown:
            lines.append(f"  and {len(sets) - shown} more sets, which --json lists")
    lines.append(
        "acknowledged writes are lost only if a majority of the machines never comes back; such failures also stop writes"
    )

    compared = "in these racks" if searched.complete else f"among the {MAX_PLACEMENTS:,} that were compared"
    if searched.after.parts_stop_writes:
        lines.append(f"no placement {compared} survives every single failure; add an independent supply, or second feeds")
    if not searched.moves:
        return [*lines, f"no placement {compared} is better than this one"]

    lines.append(f"better: {', '.join(f'{node} on {rack}' for node, rack in searched.moves.items())}; then")
    subjects = product(("single parts", "pairs of parts"), ("writes", "rankings"))
    for (failing, service), before, after in zip(subjects, searched.before, searched.after, strict=True):
        if before != after:
            lines.append(f"  {failing} whose failure stops {service}: {after} instead of {before}")
    return lines
