"""Checks a placement study with simulated clusters. The study (`sim.incidents.power.placement`) says which parts of the power
supply stop writes or reads if they fail together. This module cuts the power of the affected nodes, and looks whether writes or
reads really stop."""

import dataclasses
import functools
import json
import tempfile
import tomllib
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Final

from sim.check.history import read_history
from sim.drill import run as drills
from sim.engine import processes
from sim.incidents.power.grid import Grid
from sim.incidents.power.placement import CutSet, Study
from sim.scenario import scenario
from sim.scenario.scenario import PowerCut, Scenario, deal

CUT_S: Final = 1.0
"""When the power fails, in seconds after the load began."""
DARK_S: Final = 3.0
"""How long the power is off, in seconds."""
ELECTED_S: Final = 1.0
"""Seconds that the remaining nodes get to elect a leader. Only requests after that are counted."""
_SEED: Final = 1
_PLAN: Final = """
name = "placement"
seconds = 6

[workload]
machine = "kv"
per_s = 40
clients = 4
linearizable = 0
bounded = 0
any = 1
deadline_s = 0.3

[require]
min_cuts = 0
leader_cut = false
cut_between_write_and_fsync = false
unsynced_bytes = false
min_writes_per_s = 0
rank_requests_may_fail = 1000000
"""


@dataclasses.dataclass(slots=True, frozen=True)
class Trial:
    """Which requests were served while some nodes had no power."""

    writes: bool
    """At least one write was acknowledged."""
    reads: bool
    """At least one read was answered. Only reads with the consistency `any` count: every node may answer them from its own
    state."""


def try_out(nodes: int, dark: Iterable[int]) -> Trial:
    """Simulate a cluster, and cut the power of some of its nodes. `nodes`: how many nodes it has. `dark`: numbers of the nodes
    that lose their power, counted from 0. Returns which requests were served during the cut."""
    plan = _plan(nodes)
    domains = list(dict.fromkeys(deal(nodes, nodes).values()))
    cuts = tuple(PowerCut(CUT_S, DARK_S, domains[place], after_recovery=False) for place in sorted(dark))
    with tempfile.TemporaryDirectory() as folder:
        drills.run(dataclasses.replace(plan, cuts=cuts), _SEED, Path(folder), world=drills.VIRTUAL)
        operations = read_history(Path(folder) / "history.jsonl")
        begin = json.loads((Path(folder) / "run.json").read_text(encoding="utf-8"))["load_begin_us"]
    since, until = begin + (CUT_S + ELECTED_S) * 1e6, begin + (CUT_S + DARK_S) * 1e6
    served = [o for o in operations if o.outcome == "ok" and since < o.invoke and (o.returned or 0) < until]
    return Trial(any(o.op == "write" for o in served), any(o.op == "query" and o.consistency == "any" for o in served))


def _plan(nodes: int) -> Scenario:
    plan = scenario.load(tomllib.loads(_PLAN))
    return dataclasses.replace(plan, cluster=dataclasses.replace(plan.cluster, nodes=nodes, domains=nodes))


def _try(task: tuple[int, frozenset[int]]) -> Trial:
    return try_out(*task)


def refuted(
    grid: Grid, nodes: Mapping[str, str], found: Study, jobs: int, on_trial: Callable[[int, int], None] = lambda done, of: None
) -> list[str]:
    """Returns a text for each claim of a study (`found`) that the simulation refutes. The text says what happened instead. The
    study contains sets of parts. It claims that a service (writes or reads) stops if all parts of a set fail, but continues if
    any one of them keeps working. `grid`: the power supply. `nodes`: node -> its power domain (the nodes with a common power
    supply). `jobs`: number of processes. `on_trial(done, all)` is called after each trial, with the number of finished trials and
    of all trials."""
    places = {node: place for place, node in enumerate(nodes)}
    claims: list[tuple[str, CutSet, tuple[str, ...], bool]] = []
    without = functools.cache(grid.without)
    for what, sets in (("writes", found.stops_writes), ("reads", found.stops_ranking)):
        for one in sets:
            claims.append((what, one, one.dark, False))
            for left_out in one.parts:
                gone = without(tuple(part for part in one.parts if part != left_out))
                claims.append((what, one, tuple(node for node in nodes if node in gone), True))
    wanted = list(dict.fromkeys(frozenset(places[node] for node in dark) for _, _, dark, _ in claims))
    trials: dict[frozenset[int], Trial] = {}
    with processes(jobs, method="spawn") as engine:
        tasks = [(len(nodes), places_dark) for places_dark in wanted]
        for (_, places_dark), trial in zip(tasks, engine.executor.map(_try, tasks), strict=True):
            trials[places_dark] = trial
            on_trial(len(trials), len(wanted))
    wrong = []
    for what, one, dark, goes_on in claims:
        if getattr(trials[frozenset(places[node] for node in dark)], what) is not goes_on:
            wrong.append(
                f"{' and '.join(one.parts)}: without power for {', '.join(dark) or 'no node'}, "
                f"{what} {'stop' if goes_on else 'continue'}"
            )
    return wrong
