"""Makes a plan (the description of one simulated run) from other plans: changes a plan a little, or mixes two."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from random import Random
from typing import Final

from sim.explore.swarm import CALM, Options
from sim.faults.fault import Fault
from sim.virtual.faults.catalogue import KINDS
from sim.virtual.faults.members import MEMBERS
from sim.virtual.plan import Plan

CLIENTS: Final = 3
"""Maximum number of clients in a busy plan."""
FEW: Final = 3
"""Number of nodes in most busy plans, if the user has not asked for another number than the usual one. Most bugs need no more,
and such a run takes half of the time."""
MOVE: Final = 400_000
"""The longest time by which a change moves a fault, in microseconds."""
CONDITIONS: Final = ("load", "weather", "settings", "timing")
"""Fields of a plan that are not faults and can be taken from another plan."""

Change = Callable[[Random, Plan, Plan], Plan]
"""(random stream, a plan, another plan for the same cluster) -> the first plan with a change. The other plan is the source of new
faults and conditions."""


def stays(fault: Fault) -> bool:
    """Whether a fault must not be added to other plans, because it can damage a node permanently, make it Byzantine, or change
    the members. In each plan, the damaged nodes are a minority of the members. An added fault could change that."""
    kind = KINDS[fault.kind]
    return kind.damages or kind.lies or fault.kind == MEMBERS


def _most_restricted(plans: Sequence[Plan]) -> Plan:
    """Returns the first plan with a fault that must not be added to other plans, or the first plan if there is none."""
    return next((plan for plan in plans if any(map(stays, plan.schedule))), plans[0])


def joined(plans: Sequence[Plan]) -> Plan:
    """Returns one of these plans with the faults of all.

    Each plan damages at most as many nodes as the protocol tolerates, but together the plans may damage more. So the faults for
    which `stays` is true are taken from one plan only."""
    base = _most_restricted(plans)
    others = [fault for plan in plans if plan is not base for fault in plan.schedule if not stays(fault)]
    return with_faults(base, [*base.schedule, *others])


def sizes(options: Options) -> tuple[int, ...]:
    """Returns the numbers of nodes that a plan may have. The first is what the user has asked for."""
    # A theme or the protocol of a plugin may need more nodes.
    usual = options.nodes == Options().nodes and options.protocol == Options().protocol and not options.themes
    return (options.nodes, FEW) if usual else (options.nodes,)


def with_faults(plan: Plan, faults: Sequence[Fault]) -> Plan:
    """Returns the plan with these faults instead of its own. They are sorted by time and numbered. Faults happen only
    until `Plan.duration`: later ones are removed, and those that would last longer are shortened."""
    kept = sorted((fault for fault in faults if fault.at < plan.duration), key=lambda fault: fault.at)
    numbered = [replace(fault, number=place, until=min(fault.until, plan.duration)) for place, fault in enumerate(kept)]
    return replace(plan, schedule=tuple(numbered))


def _moved(fault: Fault, at: int) -> Fault:
    at = max(at, CALM)
    return replace(fault, at=at, until=at + fault.until - fault.at)


def _with_one_changed(rng: Random, plan: Plan, changed: Callable[[Fault], Fault]) -> Plan:
    """Change the time of one fault. Those that must not be added to other plans stay as they are, because they need time: a node
    that has lost its disk, for example, must start again before the run ends."""
    faults = list(plan.schedule)
    movable = [place for place, fault in enumerate(faults) if not stays(fault)]
    if movable:
        place = rng.choice(movable)
        faults[place] = changed(faults[place])
    return with_faults(plan, faults)


def _shift(rng: Random, plan: Plan, other: Plan) -> Plan:
    """Let a fault begin earlier or later."""

    def moved(fault: Fault) -> Fault:
        return _moved(fault, min(fault.at + rng.randint(-MOVE, MOVE), plan.duration - 1))

    return _with_one_changed(rng, plan, moved)


def _stretch(rng: Random, plan: Plan, other: Plan) -> Plan:
    """Double or halve the duration of a fault."""

    def stretched(fault: Fault) -> Fault:
        lasts = fault.until - fault.at
        return replace(fault, until=fault.at + rng.choice((lasts // 2, lasts * 2)))

    return _with_one_changed(rng, plan, stretched)


def _remove(rng: Random, plan: Plan, other: Plan) -> Plan:
    """Remove a fault, unless it is the only one."""
    if len(plan.schedule) < 2:
        return plan
    return plan.without({rng.choice(plan.schedule).number})


def _repeat(rng: Random, plan: Plan, other: Plan) -> Plan:
    """Let a fault happen a second time, at another moment."""
    harmless = [fault for fault in plan.schedule if not stays(fault)]
    if not harmless:
        return plan
    return with_faults(plan, [*plan.schedule, _moved(rng.choice(harmless), rng.randrange(plan.duration))])


def _add(rng: Random, plan: Plan, other: Plan) -> Plan:
    """Add one or two faults of the other plan."""
    harmless = [fault for fault in other.schedule if not stays(fault)]
    return with_faults(plan, [*plan.schedule, *rng.sample(harmless, min(len(harmless), rng.randint(1, 2)))])


def _splice(rng: Random, plan: Plan, other: Plan) -> Plan:
    """Mix the faults of both plans, and leave out a third of them so that plans do not grow for ever."""
    both = joined([plan, other])
    return with_faults(both, rng.sample(both.schedule, len(both.schedule) - len(both.schedule) // 3))


def _other_conditions(rng: Random, plan: Plan, other: Plan) -> Plan:
    """Take the load, the network's delays and losses, the settings or the time limits from the other plan."""
    name = rng.choice(CONDITIONS)
    value = getattr(other, name)
    if name == "settings" and "max_sessions" in plan.settings:  # depends on the number of clients
        value = {**value, "max_sessions": plan.settings["max_sessions"]}
    if name == "timing":
        # How many power domains a write must reach depends on the nodes and faults of a plan, so it stays.
        own = {key: each for key, each in plan.timing.items() if key == "commit_domains"}
        value = {key: each for key, each in value.items() if key != "commit_domains"} | own
    return replace(plan, **{name: value})


CHANGES: Final[tuple[Change, ...]] = (_shift, _stretch, _remove, _repeat, _add, _splice, _other_conditions)
