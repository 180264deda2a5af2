"""Measures how much processor time random or guided exploration needs to catch a mutant (the code without one safeguard). Runs in
the worker process of the mutant (`sim.selfcheck.mutants.worker`).

Exploration simulates one plan after another. A plan describes a run: the cluster, its load and its faults. Guided exploration
prefers changed copies of plans that reached rarely taken branches of the code.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from sim.explore.guided import starters
from sim.explore.guided.corpus import load
from sim.explore.guided.search import Guide
from sim.explore.request import Request
from sim.explore.swarm import Options, usual_nodes
from sim.explore.time_limit import Hung, limited
from sim.virtual import plan as plans
from sim.virtual.world import observed

Row = dict[str, Any]


def searches(
    protocol: str,
    is_caught: Callable[[Row], bool],
    guided: bool,
    first: int,
    stop: int,
    budget: float,
    patience: int,
    corpus: str = "",
) -> Iterator[Row]:
    """Run one search after another; each ends when it catches the mutant. The last one ends when the mutant was caught `stop`
    times (0: no such limit), or after `budget` seconds of processor time in total. Each search uses new run numbers, and nothing
    that earlier searches learned. Like a campaign, each guided one begins with the same plans (`sim.explore.guided.starters`).

    `is_caught`: whether the result of a run shows that the safeguard is missing. `first`: number of the first run. `patience`:
    limit on the processor time of each run, in seconds; a run that reaches it ends all searches. `corpus`: a folder of plans that
    guided searches run first; may be empty.

    Yields a row for each search that was not ended by `patience`: `cpu_s`, its processor time in seconds; `runs`, the number of
    its runs; `oracle`, the check that caught the mutant, empty if the time was up before; `plan`, the plan of that run as JSON
    text."""
    request = Request(Options(protocol, nodes=usual_nodes(protocol)), on_crash="go_on")
    known = load(Path(corpus), request) if corpus else []
    number, caught = first, 0
    began = time.process_time()
    while True:
        start, begun = number, time.process_time()
        guide = Guide(request, start, known, starters=starters.load(request) if guided else ())
        while True:
            plan = guide.plans(range(number, number + 1))[0] if guided else request.plan(number)
            number += 1
            world = observed(plan, on_crash=request.on_crash)
            try:
                with limited(patience):
                    result = world.run()
            except Hung:
                return  # the run cannot be continued, and neither can a search that depends on its result
            now = time.process_time()
            row = {"cpu_s": now - begun, "runs": number - start, "oracle": "", "plan": ""}
            if is_caught({"outcome": result.outcome, "crash": world.core_error}):
                yield {**row, "oracle": result.oracle, "plan": plans.dumps(plan)}
                caught += 1
                break
            if now - began >= budget:
                yield row
                return
            if guided:
                guide.add(result)
        if now - began >= budget or caught == stop:
            return
