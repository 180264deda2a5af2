"""The plans with which a guided campaign begins.

Of hundreds of runs, a few dozen reach nearly all coverage marks (`consensus.marks`) that the others reach, and are short. They
were chosen once, by their marks alone, and are stored in this folder. They were not chosen for finding any particular bug. After
larger changes of the code they still work, but may reach less. Choose them again then, which takes two minutes:

    python -m sim.explore.guided.starters
"""

import json
import sys
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from functools import cache
from math import log1p, sqrt
from pathlib import Path
from typing import Final

from sim.engine import processes
from sim.explore.guided.search import Guide
from sim.explore.machines import allows
from sim.explore.request import Request, play
from sim.explore.swarm import Options
from sim.virtual import plan as plans
from sim.virtual.plan import Plan
from sim.virtual.records.result import OK, RunResult

FILE: Final = Path(__file__).with_name("starters.jsonl")
"""One plan in each line."""
COUNT: Final = 60
CAMPAIGNS: Final = (1_000_000, 2_000_000)
RUNS: Final = 500
"""`COUNT` plans are chosen from guided campaigns with these first run numbers, each of `RUNS` runs."""
ENOUGH: Final = 8
"""A mark counts at most this often for one run."""


def load(request: Request) -> list[Plan]:
    """Returns the plans for a campaign. There are none unless it has the usual options, for which they were chosen."""
    options = request.drawn_from
    if request.project_client or not allows(options.machine, "kv") or replace(options, machine="kv", oracles=()) != Options():
        return []
    return [replace(plan, oracles=options.oracles) for plan in _stored()]


@cache
def _stored() -> list[Plan]:
    return [plans.loads(line, str(FILE)) for line in FILE.read_text(encoding="utf-8").splitlines()]


def best_first(results: Sequence[RunResult], count: int) -> list[Plan]:
    """Returns the plans of `count` runs. Each is the one that adds the most to the marks of those before it, for the time that it
    takes. Reaching a mark again has some value, too, because a bug seldom shows at the first visit of its branch."""
    reached: Counter[str] = Counter()

    def value(times: int) -> float:
        return sqrt(log1p(times))

    def gain(result: RunResult) -> float:
        added = sum(value(reached[mark] + min(times, ENOUGH)) - value(reached[mark]) for mark, times in result.marks.items())
        return added / result.real_s

    left, chosen = list(results), list[Plan]()
    while left and len(chosen) < count:
        best = left.pop(max(range(len(left)), key=lambda place: gain(left[place])))
        reached.update({mark: min(times, ENOUGH) for mark, times in best.marks.items()})
        chosen.append(best.plan)
    return chosen


def _campaign(first: int) -> list[RunResult]:
    request, results = Request(), []
    guide = Guide(request, first)
    for number in range(first, first + RUNS):
        (plan,) = guide.plans(range(number, number + 1))
        results.append(play(request, plan)[0])
        guide.add(results[-1])
        if len(results) % 100 == 0:
            print(f"campaign {first}: {len(results)} of {RUNS} runs", file=sys.stderr)
    return results


def main() -> None:
    """Choose the plans again and store them. Stores nothing if a run fails."""
    with processes(len(CAMPAIGNS)) as engine:
        results = [*found for found in engine.executor.map(_campaign, CAMPAIGNS)]
    for result in results:
        if result.outcome != OK:
            sys.exit(f"a run failed: {result.oracle}: {result.text}\nIts plan:\n{plans.dumps(result.plan)}")
    lines = [json.dumps(json.loads(plans.dumps(plan)), separators=(",", ":")) for plan in best_first(results, COUNT)]
    FILE.write_text("\n".join([*lines, ""]), encoding="utf-8")
    print(f"{len(lines)} plans are in {FILE}")


if __name__ == "__main__":
    main()
