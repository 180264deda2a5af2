"""Chooses the next plan of a guided campaign. A plan describes one simulated run: the cluster, its load and its faults.

The coverage marks of a run (`consensus.marks`) say which rarely taken branches of the code it reached. Plans that were the first
to reach a mark are kept. Later plans are either new, or changed copies of these. The rarer the marks of a kept plan, the more
often it is chosen.
"""

from collections import Counter, deque
from collections.abc import Sequence
from dataclasses import dataclass, replace
from random import Random
from typing import Final

from sim.explore.guided.changes import CHANGES, BusyPlans, sizes
from sim.explore.request import Request
from sim.virtual.determinism.streams import Streams
from sim.virtual.plan import Plan
from sim.virtual.records.result import RunResult

ORDINARY: Final = 0.1
"""Share of the plans that are ordinary random ones. Some bugs show only in long runs with few faults at a time."""
BUSY: Final = 0.7
"""Share of the plans that are busy: short ones with many requests, in which the same faults happen again and again. Plans that
are neither ordinary nor busy are copies of kept plans."""
SOURCES: Final = 16
"""The parts of a busy plan are taken from this many random plans."""
SMALL: Final = 0.75
"""Share of the busy plans that have the smallest number of nodes of `sizes`."""
CHANGED: Final = (0, 1, 1, 2, 3)
"""A copy gets one of these numbers of changes. Without a change, only its seed is new."""
SEED_BITS: Final = 48
"""Length of the seeds of plans. Two campaigns that share their plans must not use the same seeds by chance."""
FIXED_COST: Final = 500
"""The cost of starting and checking a run, in turns (`RunResult.turns`)."""


@dataclass(slots=True)
class CorpusEntry:
    """A plan that was the first to reach a mark. `marks`: all marks of its run. `cost`: the cost of this run, in turns.
    `copies`: how often the plan was copied."""

    plan: Plan
    marks: tuple[str, ...]
    cost: int
    copies: int = 0


class Guide:
    """Chooses the plans of a campaign whose runs have the numbers `first`, `first` + 1 and so on. Campaigns with other numbers
    get other plans."""

    def __init__(
        self, request: Request, first: int = 0, corpus: Sequence[Plan] = (), lag: int = 0, starters: Sequence[Plan] = ()
    ) -> None:
        """`request`: the options from which new plans are drawn. `corpus`: plans of earlier campaigns; they are run first, in
        random order. `lag`: a plan depends on the results of all earlier runs except the latest `lag` ones, so that many runs can
        go on in parallel. `starters`: plans that are run before all others, in this order (`sim.explore.guided.starters`)."""
        self._request, self._first, self._lag = request, first, lag
        others = [plan for plan in corpus if plan not in starters]
        self._corpus = [*starters, *Streams(first).fresh("corpus").sample(others, len(others))]
        # With a larger corpus, a campaign makes new plans, even if its runs have the same numbers as before.
        self._stream = f"guide {len(corpus)}"
        self._results: deque[RunResult] = deque()
        """Results that no plan may depend on yet."""
        self._learned = 0
        """Number of results that plans depend on."""
        self._reached: Counter[str] = Counter()
        """Mark -> number of runs that reached it."""
        self._kept: list[CorpusEntry] = []
        self._busy_plans = BusyPlans()

    def add(self, result: RunResult) -> None:
        """Add the result of the next run, in the order of the runs."""
        self._results.append(result)

    def plans(self, numbers: range) -> list[Plan]:
        """Returns the plans of the next runs. Returns an empty list if they depend on results that were not added yet."""
        needed = numbers.start - self._first - self._lag
        if self._learned + len(self._results) < needed:
            return []
        while self._learned < needed:
            self._learn(self._results.popleft())
        return [self._plan(number) for number in numbers]

    def _learn(self, result: RunResult) -> None:
        """Keep the plan of a run if it reached a mark for the first time."""
        self._learned += 1
        if any(not self._reached[mark] for mark in result.marks):
            self._kept.append(CorpusEntry(result.plan, tuple(sorted(result.marks)), FIXED_COST + result.turns))
        self._reached.update(result.marks.keys())

    def finish(self) -> list[Plan]:
        """Take all remaining results into account. Returns the plans that were the first to reach a mark."""
        while self._results:
            self._learn(self._results.popleft())
        return [kept.plan for kept in self._kept]

    def _plan(self, number: int) -> Plan:
        if number - self._first < len(self._corpus):
            return self._corpus[number - self._first]
        rng = Streams(number).fresh(self._stream)
        draw = rng.random()
        if draw < ORDINARY:
            return self._request.uniform_plan(rng.getrandbits(SEED_BITS))
        plan = self._copy(rng) if self._kept and draw >= ORDINARY + BUSY else self._busy(rng)
        return replace(plan, seed=rng.getrandbits(SEED_BITS))

    def _busy(self, rng: Random, nodes: int = 0) -> Plan:
        """Returns a busy plan. `nodes`: number of nodes. If it is 0, the number is drawn, or the request determines it."""
        options = self._request.options
        if not nodes:
            nodes = sizes(options)[-1 if rng.random() < SMALL else 0]
        # Faults refer to nodes by name, so all plans must have the same number of nodes.
        asked = nodes or self._request.uniform_plan(rng.getrandbits(SEED_BITS)).nodes
        request = replace(self._request, options=replace(options, nodes=asked))
        return self._busy_plans.make(rng, [request.uniform_plan(rng.getrandbits(SEED_BITS)) for _ in range(SOURCES)])

    def _copy(self, rng: Random) -> Plan:
        """Returns a changed copy of a kept plan."""
        (chosen,) = rng.choices(self._kept, [self._worth(kept) for kept in self._kept])
        chosen.copies += 1
        plan = chosen.plan
        for _ in range(rng.choice(CHANGED)):
            similar = [kept.plan for kept in self._kept if kept.plan.nodes == plan.nodes]
            other = rng.choice(similar) if rng.random() < 0.5 else self._busy(rng, plan.nodes)
            plan = rng.choice(CHANGES)(rng, plan, other)
        return plan

    def _worth(self, kept: CorpusEntry) -> float:
        """Returns a weight: high for plans that reach many rare marks in a short run and were seldom copied so far."""
        rarity = sum(1 / self._reached[mark] for mark in kept.marks)
        return float(rarity / kept.cost / (1 + kept.copies) ** 0.5)
