"""Makes *busy* plans. A plan describes one simulated run: the cluster, its load and its faults.

Most of an ordinary random run is time in which nothing new can happen: one fault is active, or none, and the leader sends
heartbeats. A busy run leaves that out. It is short, has many requests, and its faults happen again and again. Nearly every bug
needs a new leader or a restart in addition to its own rare situation, so nearly every busy run has both.

All parts of a busy plan are taken from random plans, so it has only what the options of the campaign allow. The parts that were
used least so far come first. So a few dozen runs have tried every kind of fault and every kind of cluster."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from random import Random
from typing import Final

from sim.explore.guided.changes import CLIENTS, stays, with_faults
from sim.faults.fault import Fault
from sim.virtual.faults.members import MEMBERS
from sim.virtual.plan import Plan

LENGTHS: Final = (1_500_000, 2_500_000)
"""Lengths of busy plans, in microseconds (`Plan.duration`). Ordinary plans last 10 s."""
FIRST: Final = 300_000
"""Microseconds without faults at the beginning of a busy plan."""
EVERY: Final = (400_000, 800_000)
"""About how many microseconds pass from one fault to the next of the same kind. An election takes 0.1 to 0.3 s."""
PAUSES: Final = ((10_000, 80_000), (40_000, 200_000))
"""Pauses of the clients in a busy plan (`Load.pause`)."""
SNAPSHOT_BYTES: Final = (400, 1_500, 8 << 20)
"""Values of `Settings.snapshot_bytes`. With the small ones, even a short run has many snapshots."""
DIGEST: Final = 200_000
"""Microseconds between two comparisons of the replicas' states, so that a short run has several."""
BARE_MAJORITY: Final = 0.2
"""Share of the busy plans at whose end only a random majority is healthy, and must make progress (`Plan.quorum`). This
finds bugs that stop a cluster, but it takes a third of the time of such a run."""
OUSTING: Final = ("partition", "clog")
"""Kinds of faults that can cut a leader off while it keeps running. Only faults whose parameters name the leader are used."""
RESTARTING: Final = ("outage", "flap", "blackout", "kill", "trap")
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
            at = FIRST + rng.randrange(every)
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
            clients=min(base.clients, CLIENTS),
            load=replace(base.load, beat=0, pause=rng.choice(PAUSES), wander=0.3, sleep=0.0),
            settings={**base.settings, "snapshot_bytes": rng.choice(SNAPSHOT_BYTES), "digest": DIGEST},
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
    at = FIRST + rng.randrange(length // 2)
    return replace(fault, at=at, until=at + min(fault.until - fault.at, length // 3))
