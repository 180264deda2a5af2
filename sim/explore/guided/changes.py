"""Makes plans from other plans: changes one a little, mixes two, or makes a *busy* one.

Most of an ordinary random run is time in which nothing new can happen: one fault is active, or none, and the leader sends
heartbeats. A busy run leaves that out. It is short, has many requests, and its faults happen again and again. Nearly every bug
needs a new leader or a restart in addition to its own rare situation, so nearly every busy run has both.

All parts of a busy plan are taken from random plans, so it has only what the options of the campaign allow. The parts that were
used least so far come first. So a few dozen runs have tried every kind of fault and every kind of cluster.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import replace
from random import Random
from typing import Final

from sim.explore.swarm import CALM_US, Options
from sim.faults.catalogue import plan_kinds
from sim.faults.fault import Fault
from sim.virtual.faults.catalogue import KINDS
from sim.virtual.faults.members import MEMBERS
from sim.virtual.plan import Plan

CLIENTS: Final = 3
"""Maximum number of clients in a busy plan."""
FEW: Final = 3
"""Number of nodes in most busy plans, if the user has not asked for another number than the usual one. Most bugs need no more,
and such a run takes half of the time."""
MOVE_US: Final = 400_000
"""The longest time by which a change moves a fault, in microseconds."""
CONDITIONS: Final = ("load", "weather", "settings", "timing")
"""Fields of a plan that are not faults and can be taken from another plan."""

type Change = Callable[[Random, Plan, Plan], Plan]
"""(random stream, a plan, another plan for the same cluster) -> the first plan with a change. The other plan is the source of new
faults and conditions."""


def stays(fault: Fault) -> bool:
    """Whether a fault must not be added to other plans, because it can damage a node permanently, make it Byzantine, or change
    the members. In each plan, the damaged nodes are a minority of the members. An added fault could change that."""
    kind = KINDS[fault.kind]
    return kind.damages or kind.lies or fault.kind == MEMBERS or bool(fault.params.get("twins"))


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
    at = max(at, CALM_US)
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
        return _moved(fault, min(fault.at + rng.randint(-MOVE_US, MOVE_US), plan.duration - 1))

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


# ------------------------------------------------------------------------------------------------------------------- busy plans

LENGTHS: Final = (1_500_000, 2_500_000)
"""Lengths of busy plans, in microseconds (`Plan.duration`). Ordinary plans last 10 s."""
FIRST_US: Final = 300_000
"""Microseconds without faults at the beginning of a busy plan."""
EVERY: Final = (400_000, 800_000)
"""About how many microseconds pass from one fault to the next of the same kind. An election takes 0.1 to 0.3 s."""
PAUSES: Final = ((10_000, 80_000), (40_000, 200_000))
"""Pauses of the clients in a busy plan (`Load.pause`)."""
SNAPSHOT_BYTES: Final = (400, 1_500, 8 << 20)
"""Values of `Settings.snapshot_bytes`. With the small ones, even a short run has many snapshots."""
DIGEST_US: Final = 200_000
"""Microseconds between two comparisons of the replicas' states, so that a short run has several."""
BARE_MAJORITY: Final = 0.2
"""Share of the busy plans at whose end only a random majority is healthy, and must make progress (`Plan.quorum`). This
finds bugs that stop a cluster, but it takes a third of the time of such a run."""
OUSTING: Final = plan_kinds("ousts leader")
"""Kinds of faults that can cut a leader off while it keeps running. Only faults whose parameters name the leader are used."""
RESTARTING: Final = plan_kinds("restarts nodes")
"""Kinds of faults after which nodes must recover from their disks."""
USUALLY: Final = 0.75
"""Share of the busy plans with an `OUSTING` fault, and with a `RESTARTING` one."""
OTHERS: Final = 2
"""Number of further kinds of faults in a busy plan."""


def traits(plan: Plan) -> list[str]:
    """Returns what is special about the cluster of a plan, and the faults that cannot be taken to another plan (`stays`)."""
    special = {"witnesses": plan.witnesses, "votes": plan.votes > 1, "domains": "commit_domains" in plan.timing}
    return [*(name for name, given in special.items() if given), *{f.kind: None for f in plan.schedule if stays(f)}] or ["plain"]


def _ousts(fault: Fault) -> bool:
    return fault.kind in OUSTING and any(str(value).split(":")[0] == "leader" for value in fault.params.values())


class BusyPlans:
    """Makes the busy plans of a campaign."""

    def __init__(self) -> None:
        self._used: Counter[str] = Counter()
        """Kind of fault, or one of `traits` -> number of plans with it."""

    def make(self, rng: Random, sources: Sequence[Plan]) -> Plan:
        """Returns a busy plan. `sources`: random plans with the same number of nodes. The cluster is that of one of them."""
        base = max(sources, key=self._novelty)
        self._used.update(traits(base))
        length = rng.choice(LENGTHS)
        # Faults that can damage a node for good are not repeated. They come early, so that there is time for their consequences.
        faults = [fault if fault.kind == MEMBERS else _early(rng, fault, length) for fault in base.schedule if stays(fault)]
        for choices in self._repeated(rng, [fault for plan in sources for fault in plan.schedule if not stays(fault)]):
            every = rng.choice(EVERY)
            at = FIRST_US + rng.randrange(every)
            while at < length:
                fault = rng.choice(choices)
                lasts = min(fault.until - fault.at, rng.randint(every // 3, every))
                faults.append(replace(fault, at=at, until=at + lasts))
                at += every // 2 + rng.randrange(every)
        lasting = rng.random() < BARE_MAJORITY
        short = replace(
            base,
            duration=length,
            operations=0,
            quorum=base.quorum if lasting else 0,
            rounds=min(base.rounds, 1) if lasting else 0,
            sick_rounds=(),
            clients=min(base.clients, CLIENTS),
            load=replace(base.load, beat=0, pause=rng.choice(PAUSES), wander=0.3, sleep=0.0),
            settings={**base.settings, "snapshot_bytes": rng.choice(SNAPSHOT_BYTES), "digest": DIGEST_US},
        )
        return with_faults(short, faults)

    def _novelty(self, plan: Plan) -> float:
        """Returns a number that is high if the plan has traits that were seldom used. Clusters without any, and those whose
        members change, count more: they reach the most code."""
        return max((3 if trait in (MEMBERS, "plain") else 1) / (1 + self._used[trait]) for trait in traits(plan))

    def _repeated(self, rng: Random, faults: Sequence[Fault]) -> list[list[Fault]]:
        """Choose the faults that happen again and again. Returns groups; each repetition is one of the faults of its group."""
        by_kind: dict[str, list[Fault]] = {}
        for fault in faults:
            by_kind.setdefault(fault.kind, []).append(fault)
        usual = [[fault for fault in faults if _ousts(fault)], [fault for fault in faults if fault.kind in RESTARTING]]
        others = sorted(rng.sample(sorted(by_kind), len(by_kind)), key=self._used.__getitem__)[:OTHERS]
        self._used.update(others)
        return [*(group for group in usual if group and rng.random() < USUALLY), *map(by_kind.__getitem__, others)]


def _early(rng: Random, fault: Fault, length: int) -> Fault:
    at = FIRST_US + rng.randrange(length // 2)
    return replace(fault, at=at, until=at + min(fault.until - fault.at, length // 3))
