"""Generates simpler variants of a plan for shrinking. Nothing is run here.

A plan describes one run in the simulator: the cluster, its load and the schedule of faults. The faults happen in the first phase
of the run; later the cluster must recover. Most functions yield pairs (description of the change, changed plan).
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any, Final

from consensus.quorum import most_witnesses
from sim.faults.fault import Fault
from sim.virtual import subjects
from sim.virtual.faults.catalogue import KINDS, fitted
from sim.virtual.plan import Plan

SIMPLEST: Final = {
    "weather": {"loss": 0.0, "tail": 0.0, "spread": 0, "low": 150},
    "load": {"hang_ups": 0.0, "wander": 0.0, "queries": 0.0},
}
"""Values that are even simpler than the defaults, for the network (`weather`) and the clients (`load`)."""
SOON: Final = 300_000
"""Microseconds after which a cluster has had time to elect a leader."""
SHORTEST: Final = 10_000
"""The shortest duration, in microseconds, that is tried for the fault phase or for a single fault."""


def without_chunks(plan: Plan, parts: int) -> Iterator[tuple[str, Plan]]:
    """Divides the schedule into `parts` pieces. For each piece, yields the plan without it. These plans are the complements of
    delta debugging (Zeller and Hildebrandt, 2002)."""
    count = len(plan.schedule)
    for part in range(parts):
        low, high = count * part // parts, count * (part + 1) // parts
        if low < high:
            gone = plan.schedule[low:high]
            words = f"without {', '.join(f'#{fault.number} {fault.kind}' for fault in gone)}"
            yield words, replace(plan, schedule=plan.schedule[:low] + plan.schedule[high:])


def tails(plan: Plan) -> Iterator[tuple[str, Plan]]:
    """Yields plans with only the last one, two... faults, moved to the beginning. Such runs are short, so many can be tried."""
    schedule = sorted(plan.schedule, key=lambda fault: fault.at)
    for count in range(1, len(schedule) + 1):
        last = schedule[-count:]
        ahead = max(last[0].at - SOON, 0)
        if count < len(schedule) or ahead >= SHORTEST:
            yield (f"the last {count}, {ahead / 1e6:.3f} s earlier", _earlier(replace(plan, schedule=tuple(last)), ahead))


def _earlier(plan: Plan, ahead: int) -> Plan:
    moved = [replace(fault, at=fault.at - ahead, until=fault.until - ahead) for fault in plan.schedule]
    return replace(plan, schedule=tuple(moved), duration=max(plan.duration - ahead, SHORTEST))


def cut_to(plan: Plan, end: int) -> Plan:
    """Returns the plan with its fault phase ended at `end`. Later faults are removed, and longer ones end there."""
    kept = [replace(fault, until=min(fault.until, end)) for fault in plan.schedule if fault.at < end]
    return replace(plan, duration=end, schedule=tuple(kept))


def ended(plan: Plan, end: int) -> Plan:
    """Returns the plan with its fault phase ended at `end`. Then everything is repaired, and clients need not start a minimum
    number of operations. A plan that fails before `end` still fails at the same moment."""
    return replace(cut_to(plan, min(end, plan.duration)), quorum=0, rounds=0, operations=0)


def shorter(plan: Plan) -> Iterator[tuple[str, Plan]]:
    """Yields plans with a shorter fault phase, or with less to do after it."""
    if plan.quorum:
        yield "no phase with only a majority healthy", replace(plan, quorum=0)
    for rounds in range(min(plan.rounds, 4)):
        yield f"{rounds} rounds with lasting faults", replace(plan, rounds=rounds)
    if plan.operations:
        yield "no minimum number of operations", replace(plan, operations=0)
    for share in (4, 2):
        end = plan.duration // share
        if end >= SHORTEST:
            yield f"{end / 1e6:.3f} s", cut_to(plan, end)
    end = plan.duration * 7 // 8
    if end >= SHORTEST:
        yield f"{end / 1e6:.3f} s", cut_to(plan, end)
    first = min((fault.at for fault in plan.schedule), default=0)
    for share in (1, 2, 4):
        ahead = first // share
        if ahead >= SHORTEST:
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
                yield f"{nodes} nodes", replace(smaller, witnesses=min(plan.witnesses, most_witnesses(nodes)))


def _tolerable(plan: Plan) -> bool:
    """Whether the protocol tolerates as many damaged and as many Byzantine nodes as the faults name."""
    subject = subjects.protocol(plan.protocol)
    liars, damaged = set[str](), set[str]()
    for fault in plan.schedule:
        kind = KINDS[fault.kind]
        named = {f"n{number}" for number in range(1, plan.nodes + 1)}.intersection(map(str, fault.params.values()))
        liars |= named if kind.lies else set()
        damaged |= named if kind.lies or kind.damages else set()
    return len(damaged) <= subject.budget(plan.nodes) and len(liars) <= subject.liars(plan.nodes)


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
            if lasts // share >= SHORTEST:
                yield (f"#{fault.number} ends sooner", _with_fault(plan, place, replace(fault, until=fault.at + lasts // share)))
        if lasts // 2 >= SHORTEST:
            yield (f"#{fault.number} begins later", _with_fault(plan, place, replace(fault, at=fault.at + lasts // 2)))


def simpler_faults(plan: Plan) -> Iterator[tuple[str, Plan]]:
    """Yields plans in which one parameter of a fault is missing or simpler."""
    for place, fault in enumerate(plan.schedule):
        for words, params in simpler_params(fault.params):
            yield f"#{fault.number} {words}", _with_fault(plan, place, replace(fault, params=params))


def simpler_params(params: Mapping[str, Any]) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yields a fault's parameters with one of them simplified. Some kinds of faults need all of their parameters. A plan in which
    one is missing cannot be run, and is ignored."""
    for key, value in params.items():
        yield f"without {key}", {other: one for other, one in params.items() if other != key}
        for simple in _simpler(value):
            yield f"{key} {simple}", {**params, key: simple}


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
        for place, one in enumerate(value):
            if one:
                yield [*value[:place], type(one)(), *value[place + 1 :]]


def _with_fault(plan: Plan, place: int, fault: Fault) -> Plan:
    return replace(plan, schedule=(*plan.schedule[:place], fault, *plan.schedule[place + 1 :]))


def size(plan: Plan) -> tuple[int, int, int, int]:
    """Returns the size of a plan: faults, nodes and clients, microseconds with faults, and settings that differ from the
    defaults."""
    usual = Plan(plan.seed)
    odd = len(plan.timing) + len(plan.settings) + bool(plan.drift) + bool(plan.coded) + bool(plan.witnesses) + (plan.votes != 1)
    odd += bool(plan.priorities) + plan.rounds
    for name in ("weather", "load"):
        mine, default = getattr(plan, name), getattr(usual, name)
        odd += sum(getattr(mine, item.name) != getattr(default, item.name) for item in dataclasses.fields(mine))
    return len(plan.schedule), plan.nodes + plan.clients, plan.duration + plan.quorum, odd
