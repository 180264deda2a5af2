"""Shrinks a failing plan to a smaller one that fails in the same way, and compares it with a similar plan that passes.

A smaller plan (a candidate) is kept if the same oracle reports the same kind of failure. Removing a part also changes the timing
of everything after it, so a rare race may disappear by chance. For this reason larger reductions are also tried with other seeds.
"""

import dataclasses
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any, Final

from consensus.quorum import max_witnesses
from sim.explore import worker
from sim.explore.failure_kinds import signature
from sim.explore.request import HARNESS, Request, play
from sim.explore.time_limit import Hung, limited
from sim.explore.walks.shrinking import WalkShrinker
from sim.faults.aimed import attacks
from sim.faults.aimed.drawing import until_leader
from sim.faults.fault import Fault
from sim.report.divergence import Divergence, divergence
from sim.virtual import subjects
from sim.virtual.determinism.timeline import Timeline
from sim.virtual.faults.catalogue import KINDS, fitted
from sim.virtual.plan import Plan, unusual
from sim.virtual.records.result import CRASH, OK, RunResult
from sim.virtual.records.trace import Trace

OTHER_SEEDS: Final = (4, 25, 150)
"""How many other seeds are tried with each larger reduction. Shrinking begins with the first number. It goes on to the next if no
reduction succeeds any more and the plan is still large."""
SMALL: Final = (2, 2_000_000)
"""A plan with at most this many faults and microseconds is small enough for a person to read."""
SLACK_US: Final = 500_000
"""A candidate may fail up to this many microseconds later than the plan that it simplifies."""
WALK_BUDGET_S: Final = 600
"""No walk takes this long to shrink, unless a candidate has met an endless loop."""
NEIGHBOURS: Final = 60
"""The most candidates that are tried to find the nearest passing run."""


class NotFailing(ValueError):
    """The plan passes, so there is nothing to shrink."""


class HarnessFailed(Exception):
    """The run produced no verdict, because the test harness failed or the run took too long. The text says which."""


@dataclass(slots=True)
class Reduction:
    """A reduction that was kept. `tried`: how many candidates had been run by then."""

    description: str
    plan: Plan
    tried: int


@dataclass(slots=True)
class Neighbour:
    """A passing plan that differs from the shrunk plan in one respect."""

    description: str
    plan: Plan
    divergence: Divergence


@dataclass(slots=True)
class Shrunk:
    """The result of shrinking."""

    original: RunResult
    result: RunResult
    steps: list[Reduction] = field(default_factory=list)
    tried: int = 0
    exhausted: bool = False
    """Whether the time ran out before all candidates were tried. A larger budget may then find a smaller plan."""
    neighbour: Neighbour | None = None


class Shrinker:
    """Shrinks plans. `request`: the options with which they are run. `budget_s`: limit in seconds of real time. `watch` is called
    after every reduction that was kept."""

    def __init__(self, request: Request, budget_s: float, watch: Callable[[Reduction], None] = lambda step: None) -> None:
        self._request = request
        self._budget = budget_s
        self._deadline = 0.0
        self._watch = watch
        self._known: dict[str, bool] = {}
        """Plan as text -> whether it fails in the same way as the original plan."""
        self._other_seeds = OTHER_SEEDS[0]

    def shrink(self, plan: Plan) -> Shrunk:
        """Shrink a plan. Raises NotFailing if it passes, HarnessFailed if the run ends without a verdict, and PluginError or
        FaultError if it cannot be run."""
        self._deadline = time.perf_counter() + self._budget
        timeline = Timeline()
        try:
            with worker.limited_run(plan, timeline):
                result, _ = play(self._request, plan, None, timeline)
        except Hung as limit:
            raise HarnessFailed(f"the run was stopped after {limit}") from None
        if result.outcome == OK:
            raise NotFailing(f"seed {plan.seed} passes every check ({result.operations} operations); there is nothing to shrink")
        if result.outcome == CRASH and result.oracle == HARNESS:
            raise HarnessFailed(f"the test harness raised an exception: {result.text}")
        self._wanted = signature(result)
        self._found = Shrunk(result, result, tried=1)
        if plan.walk is not None:
            return self._shrink_walk()
        try:
            self._cut_end(SLACK_US)
            for other_seeds in OTHER_SEEDS:
                self._other_seeds = other_seeds
                while self._round():
                    self._cut_end(SLACK_US)
                if len(self._plan.schedule) <= SMALL[0] and self._found.result.at <= SMALL[1]:
                    break
        except _BudgetSpent:
            self._found.exhausted = True
        self._deadline = float("inf")  # for one final run
        self._cut_end(1)
        return self._found

    def _shrink_walk(self) -> Shrunk:
        found, shrinker = self._found, WalkShrinker(self._found.result)
        with suppress(Hung), limited(min(self._budget, WALK_BUDGET_S) + worker.LIMIT_S):
            for found.result in shrinker.shrink(lambda: time.perf_counter() >= self._deadline):
                found.steps.append(Reduction(f"{found.result.turns} steps", found.result.plan, shrinker.tried))
                self._watch(found.steps[-1])
        found.tried += shrinker.tried
        found.exhausted = time.perf_counter() >= self._deadline
        return found

    @property
    def _plan(self) -> Plan:
        return self._found.result.plan

    def _cut_end(self, slack: int) -> None:
        """If the run failed while faults were injected, remove everything later than `slack` microseconds after the failure."""
        at = self._found.result.at
        if at < self._plan.duration:
            plan = ended(self._plan, at + slack)
            if plan != self._plan:
                self._reduce(f"nothing after {plan.duration / 1e6:.3f} s", plan, 0)

    def _round(self) -> bool:
        """Try one kind of reduction after another, each until it no longer succeeds. Returns whether the plan has changed."""
        before = self._plan
        self._repeat(tails, max(self._other_seeds, OTHER_SEEDS[1]))
        self._fewer_faults()
        self._repeat(fewer_attacks, self._other_seeds)
        if [fault.kind for fault in self._plan.schedule] == [attacks.KIND]:
            self._repeat(simpler_faults, OTHER_SEEDS[0])  # here the parameters are the schedule, so these reductions are large
        self._repeat(shorter, self._other_seeds)
        self._repeat(fewer, self._other_seeds)
        self._repeat(plainer, 1)
        self._repeat(briefer, 0)
        self._repeat(simpler_faults, 0)
        return self._plan != before

    def _fewer_faults(self) -> None:
        """Delta debugging over the schedule: try to remove all faults, then halves, then ever smaller parts."""
        parts = 1
        while self._plan.schedule:
            count = len(self._plan.schedule)
            parts = min(parts, count)
            if any(self._reduce(description, plan, self._other_seeds) for description, plan in without_chunks(self._plan, parts)):
                parts = max(parts - 1, 1)
            elif parts >= count:
                return
            else:
                parts = 2 * parts

    def _repeat(self, candidates: Callable[[Plan], Iterator[tuple[str, Plan]]], other_seeds: int) -> None:
        """Keep the first candidate that still fails, and start again from it, until none fails. `other_seeds`: how many other
        seeds are tried with each candidate."""
        while any(self._reduce(description, plan, other_seeds) for description, plan in candidates(self._plan)):
            pass

    def _reduce(self, description: str, plan: Plan, other_seeds: int) -> bool:
        """Run a candidate with its own seed, then with `other_seeds` others. Keep the first that fails in the same way as the
        original plan. Returns whether one was kept. `description`: describes the reduction."""
        seeds = [plan.seed, *(seed for seed in range(other_seeds + 1) if seed != plan.seed)][: other_seeds + 1]
        for seed in seeds:
            result = self._try(replace(plan, seed=seed))
            if result is not None:
                if seed != plan.seed:
                    description = f"{description}, with the random numbers of seed {seed}"
                self._found.result = result
                step = Reduction(description, result.plan, self._found.tried)
                self._found.steps.append(step)
                self._watch(step)
                return True
        return False

    def _try(self, plan: Plan) -> RunResult | None:
        """Run a candidate. Returns its result if it fails in the same way as the original plan, else None."""
        key = repr(plan)
        if self._known.get(key) is False:
            return None
        if time.perf_counter() >= self._deadline:
            raise _BudgetSpent
        self._found.tried += 1
        result = _run(self._request, plan)
        same = result is not None and signature(result) == self._wanted
        self._known[key] = same
        return result if same else None


class _BudgetSpent(Exception):
    """The time for shrinking is over."""


def _run(request: Request, plan: Plan, trace: Trace | None = None) -> RunResult | None:
    """Run a plan. Returns its result, or None if the plan cannot be run or does not end in time."""
    timeline = Timeline()
    try:
        with worker.limited_run(plan, timeline):
            return play(request, plan, trace, timeline)[0]
    except ValueError, Hung:
        return None


def nearest_passing(request: Request, failing: RunResult) -> Neighbour | None:
    """Try plans that differ from the failing plan in one respect. Returns the passing plan whose run is equal to the failing run
    for the longest time, or None if none of these plans passes."""
    trace = Trace()
    plan = failing.plan
    if plan.walk is not None:
        return None  # a shrunk walk passes without any one of its steps, so none is nearer than another
    if _run(request, plan, trace) is None:
        return None
    best: Neighbour | None = None
    for description, other in _neighbours(plan):
        theirs = Trace()
        result = _run(request, other, theirs)
        if result is None or result.outcome != OK:
            continue
        found = divergence(trace, theirs)
        if found is not None and (best is None or found.common > best.divergence.common):
            best = Neighbour(description, other, found)
    return best


def _neighbours(plan: Plan) -> list[tuple[str, Plan]]:
    """Returns at most `NEIGHBOURS` plans that differ from `plan` in one respect, with a description of the difference. They also
    last at least a second. The shrunk plan ends right after its failure, so a plan of the same length might pass merely because
    it ends before it would fail."""
    roomy = replace(plan, duration=max(plan.duration, 1_000_000))
    found: dict[str, tuple[str, Plan]] = {}
    for candidates in (
        without_chunks(roomy, max(len(plan.schedule), 1)),
        simpler_faults(roomy),
        briefer(roomy),
        fewer(roomy),
        plainer(roomy),
    ):
        for description, other in candidates:
            found.setdefault(repr(other), (description, other))
    return list(found.values())[:NEIGHBOURS]


# --------------------------------------------------------------------------------------------------- simpler variants of a plan
# Nothing is run here. Most functions yield pairs (description of the change, changed plan).

SIMPLEST: Final = {
    "weather": {"loss": 0.0, "tail": 0.0, "spread": 0, "low": 150},
    "load": {"hang_ups": 0.0, "wander": 0.0, "queries": 0.0},
}
"""Values that are even simpler than the defaults, for the network (`weather`) and the clients (`load`)."""
SOON_US: Final = 300_000
"""Microseconds after which a cluster has had time to elect a leader."""
SHORTEST_US: Final = 10_000
"""The shortest duration, in microseconds, that is tried for the fault phase or for a single fault."""


def without_chunks(plan: Plan, parts: int) -> Iterator[tuple[str, Plan]]:
    """Divides the schedule into `parts` pieces. For each piece, yields the plan without it. These plans are the complements of
    delta debugging (Zeller and Hildebrandt, 2002)."""
    count = len(plan.schedule)
    for part in range(parts):
        low, high = count * part // parts, count * (part + 1) // parts
        if low < high:
            gone = plan.schedule[low:high]
            description = f"without {', '.join(f'#{fault.number} {fault.kind}' for fault in gone)}"
            yield description, replace(plan, schedule=plan.schedule[:low] + plan.schedule[high:])


def tails(plan: Plan) -> Iterator[tuple[str, Plan]]:
    """Yields plans with only the last one, two... faults, moved to the beginning. Such runs are short, so many can be tried."""
    schedule = sorted(plan.schedule, key=lambda fault: fault.at)
    for count in range(1, len(schedule) + 1):
        last = schedule[-count:]
        ahead = max(last[0].at - SOON_US, 0)
        if count < len(schedule) or ahead >= SHORTEST_US:
            yield (f"the last {count}, {ahead / 1e6:.3f} s earlier", _earlier(replace(plan, schedule=tuple(last)), ahead))


def fewer_attacks(plan: Plan) -> Iterator[tuple[str, Plan]]:
    """Yields plans in which the fault `aimed` has only one of its attacks. Often the earlier ones have merely made it the turn of
    the right leader, so a step that waits for a leader is tried in their place."""
    for place, fault in enumerate(plan.schedule):
        if fault.kind != attacks.KIND or len(fault.params["attacks"]) < 2:
            continue
        waits: list[list[Any]] = [
            [],
            *([until_leader(plan.node_names, fault.params.get("twins", []), name)] for name in plan.node_names),
        ]
        for wait in waits:
            for number, attack in enumerate(fault.params["attacks"], 1):
                alone = replace(fault, params={**fault.params, "attacks": [{**attack, "steps": [*wait, *attack["steps"]]}]})
                yield f"#{fault.number} with only attack {number}", _with_fault(plan, place, alone)


def _earlier(plan: Plan, ahead: int) -> Plan:
    moved = [replace(fault, at=fault.at - ahead, until=fault.until - ahead) for fault in plan.schedule]
    return replace(plan, schedule=tuple(moved), duration=max(plan.duration - ahead, SHORTEST_US))


def cut_to(plan: Plan, end: int) -> Plan:
    """Returns the plan with its fault phase ended at `end`. Later faults are removed, and longer ones end there."""
    kept = [replace(fault, until=min(fault.until, end)) for fault in plan.schedule if fault.at < end]
    return replace(plan, duration=end, schedule=tuple(kept))


def ended(plan: Plan, end: int) -> Plan:
    """Returns the plan with its fault phase ended at `end`. Then everything is repaired, and clients need not start a minimum
    number of operations. A plan that fails before `end` still fails at the same moment."""
    return replace(cut_to(plan, min(end, plan.duration)), quorum=0, rounds=0, sick_rounds=(), operations=0)


def shorter(plan: Plan) -> Iterator[tuple[str, Plan]]:
    """Yields plans with a shorter fault phase, or with less to do after it."""
    if plan.quorum:
        yield "no phase with only a majority healthy", replace(plan, quorum=0)
    for rounds in range(min(plan.rounds, 4)):
        yield f"{rounds} rounds with lasting faults", replace(plan, rounds=rounds)
    for failovers in range(min(plan.failovers, 4)):
        yield f"{failovers} rounds with a failover", replace(plan, failovers=failovers)
    for rounds in range(min(plan.readiness_rounds, 4)):
        yield f"{rounds} rounds that judge the readiness", replace(plan, readiness_rounds=rounds)
    for rounds in range(min(plan.idle_rounds, 4)):
        yield f"{rounds} rounds with an idle cluster", replace(plan, idle_rounds=rounds)
    for place, name in enumerate(plan.sick_rounds):
        yield f"no sick round {name!r}", replace(plan, sick_rounds=plan.sick_rounds[:place] + plan.sick_rounds[place + 1 :])
    if plan.operations:
        yield "no minimum number of operations", replace(plan, operations=0)
    for share in (4, 2):
        end = plan.duration // share
        if end >= SHORTEST_US:
            yield f"{end / 1e6:.3f} s", cut_to(plan, end)
    end = plan.duration * 7 // 8
    if end >= SHORTEST_US:
        yield f"{end / 1e6:.3f} s", cut_to(plan, end)
    first = min((fault.at for fault in plan.schedule), default=0)
    for share in (1, 2, 4):
        ahead = first // share
        if ahead >= SHORTEST_US:
            yield f"everything {ahead / 1e6:.3f} s earlier", _earlier(plan, ahead)


def fewer(plan: Plan) -> Iterator[tuple[str, Plan]]:
    """Yields plans with fewer clients or fewer nodes. Leaves out clusters that are too small to tolerate the plan's
    damage."""
    for clients in dict.fromkeys((1, plan.clients // 2, plan.clients - 1)):
        if 0 < clients < plan.clients:
            yield f"{clients} clients", replace(plan, clients=clients)
    for nodes in dict.fromkeys((3, plan.nodes - 2)):
        if 3 <= nodes < plan.nodes:
            smaller = replace(plan, nodes=nodes, founders=min(plan.founders, nodes), schedule=fitted(plan.schedule, nodes))
            if plan.over_budget or _tolerable(smaller):
                yield f"{nodes} nodes", replace(smaller, witnesses=min(plan.witnesses, max_witnesses(nodes)))


def _tolerable(plan: Plan) -> bool:
    """Whether the protocol tolerates as many damaged and as many Byzantine nodes as the faults name."""
    subject = subjects.protocol(plan.protocol)
    byzantine, damaged = set[str](), set[str]()
    for fault in plan.schedule:
        kind = KINDS[fault.kind]
        named = set(plan.node_names).intersection(map(str, fault.params.values()))
        byzantine |= named if kind.lies else set(fault.params.get("twins", ()))
        damaged |= named if kind.lies or kind.damages else set()
    return len(damaged) <= subject.budget(plan.nodes) and len(byzantine) <= subject.liars(plan.nodes)


def plainer(plan: Plan) -> Iterator[tuple[str, Plan]]:
    """Yields plans in which one setting has its default, or one property of network or load its simplest value."""
    usual = Plan(plan.seed)
    changed: dict[str, Any]
    for name in ("coded", "drift", "witnesses", "votes", "priorities"):
        if getattr(plan, name) != getattr(usual, name):
            yield f"{name} as usual", replace(plan, **{name: getattr(usual, name)})
    for name in ("timing", "settings"):
        values: dict[str, int] = getattr(plan, name)
        for key in values:
            if key == "pulse" and plan.sick_rounds:
                continue  # these rounds cannot run without it
            changed = {name: {other: value for other, value in values.items() if other != key}}
            yield f"{key} as usual", replace(plan, **changed)
    for name in ("weather", "load"):
        mine, default = getattr(plan, name), getattr(usual, name)
        for item in dataclasses.fields(mine):
            value, plain = getattr(mine, item.name), getattr(default, item.name)
            for wanted in dict.fromkeys((SIMPLEST[name].get(item.name, plain), plain)):
                if value == wanted:
                    break
                yield (f"{name}: {item.name} {wanted}", replace(plan, **{name: replace(mine, **{item.name: wanted})}))


def briefer(plan: Plan) -> Iterator[tuple[str, Plan]]:
    """Yields plans in which one fault is shorter: it ends earlier or begins later."""
    for place, fault in enumerate(plan.schedule):
        lasts = fault.until - fault.at
        for share in (8, 2):
            if lasts // share >= SHORTEST_US:
                yield (f"#{fault.number} ends sooner", _with_fault(plan, place, replace(fault, until=fault.at + lasts // share)))
        if lasts // 2 >= SHORTEST_US:
            yield (f"#{fault.number} begins later", _with_fault(plan, place, replace(fault, at=fault.at + lasts // 2)))


def simpler_faults(plan: Plan) -> Iterator[tuple[str, Plan]]:
    """Yields plans in which one parameter of a fault is missing or simpler."""
    for place, fault in enumerate(plan.schedule):
        for description, params in simpler_params(fault.params):
            yield f"#{fault.number} {description}", _with_fault(plan, place, replace(fault, params=params))


def simpler_params(params: Mapping[str, Any]) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yields a fault's parameters with one of them simplified. Some kinds of faults need all of their parameters. A plan in which
    one is missing cannot be run, and is ignored."""
    for key, value in params.items():
        yield f"without {key}", {other: one for other, one in params.items() if other != key}
        if isinstance(value, list) and value and all(isinstance(one, dict) for one in value):
            for description, tables in _simpler_tables(key, value):
                yield description, {**params, key: tables}
            continue
        for simple in _simpler(value):
            yield f"{key} {simple}", {**params, key: simple}


def _simpler_tables(key: str, tables: list[dict[str, Any]]) -> Iterator[tuple[str, list[dict[str, Any]]]]:
    for place in reversed(range(len(tables))):
        yield f"without {key}[{place}]", [*tables[:place], *tables[place + 1 :]]
    for place, table in enumerate(tables):
        for description, simple in simpler_params(table):
            yield f"{key}[{place}] {description}", [*tables[:place], simple, *tables[place + 1 :]]


def _simpler(value: Any) -> Iterator[Any]:
    if value is True:
        yield False
    elif isinstance(value, float):
        if value != 1.0:
            yield 1.0
        rounded = round(value, 1)
        if rounded not in (0.0, value):
            yield rounded
    elif isinstance(value, int) and value is not False:
        yield from dict.fromkeys(one for one in (0, value // 10, value // 2) if abs(one) < abs(value))
    elif isinstance(value, str) and ":" in value:
        yield value.partition(":")[0]
    elif isinstance(value, list):
        if len(value) > 1 and all(isinstance(one, str) for one in value):  # numbers belong to nodes by their positions
            yield from ([*value[:place], *value[place + 1 :]] for place in range(len(value)))
        for place, one in enumerate(value):
            if one:
                yield [*value[:place], type(one)(), *value[place + 1 :]]


def _with_fault(plan: Plan, place: int, fault: Fault) -> Plan:
    return replace(plan, schedule=(*plan.schedule[:place], fault, *plan.schedule[place + 1 :]))


def size(plan: Plan) -> tuple[int, int, int, int]:
    """Returns the size of a plan: faults, nodes and clients, microseconds with faults, and settings that differ from the
    defaults."""
    odd = len(plan.timing) + len(plan.settings) + bool(plan.drift) + bool(plan.coded) + bool(plan.witnesses) + (plan.votes != 1)
    odd += bool(plan.priorities) + plan.rounds + len(plan.sick_rounds)
    odd += len(unusual(plan.weather)) + len(unusual(plan.load))
    return len(plan.schedule), plan.nodes + plan.clients, plan.duration + plan.quorum, odd
