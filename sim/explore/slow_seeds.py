"""Which seeds of a campaign are *slow worlds*, and their plans. In a slow world, all disks, links or CPUs are slow, the nodes
have the settings of real ones, and the project's own client keeps writing at a steady rate, also during an outage. The oracle is
`sim.virtual.oracles.slow_progress`, and its bounds decide how long each part of the run lasts."""

from dataclasses import replace
from math import ceil
from pathlib import Path
from random import Random
from typing import Final

from sim.explore.machines import allows
from sim.explore.swarm import Options
from sim.faults.fault import Fault, Topology
from sim.faults.slowdown import SLOWDOWN, Slowness
from sim.scenario.scenario import from_values
from sim.virtual import subjects
from sim.virtual.determinism.streams import Streams
from sim.virtual.determinism.timeline import MILLION
from sim.virtual.drills.scenario_plan import NodeTables, plan_with
from sim.virtual.faults.catalogue import KINDS
from sim.virtual.oracles.slow_progress import STEPS, Bounds
from sim.virtual.plan import Load, Plan

EVERY: Final = 100
FIRST: Final = 71
"""One seed in `EVERY` is a slow world, because it takes ten to twenty times as long as others. None of them is a seed of
`sim.explore.client_seeds`."""
QUICK_US: Final = 2_000_000
"""The cluster is quick for this long at first, so that it has a leader, and knows how quick it can be."""
BLACKOUTS_US: Final = (2_000_000, 10_000_000)
PAUSE_US: Final = 200_000
SMALL_BYTES: Final = 1_000
"""The mean time between two writes and their size, unless the links are narrow."""
NARROW_BYTES: Final = (10_000, 60_000, 60_000)
FULLNESS: Final = 0.2
"""On narrow links, writes have one of these sizes, and are so frequent that they fill this share of a link. The larger size takes
longer than an election time-out."""
READS_SHARE: Final = 0.2


def is_slow_world(seed: int) -> bool:
    """Whether a seed of a default campaign is a slow world."""
    return seed % EVERY == FIRST


def suits_slow_worlds(options: Options) -> bool:
    """Whether slow worlds are possible with these options. Protocols of plugins need not adapt."""
    changes_plans = options.members or options.themes or options.over_budget
    return options.protocol in STEPS and allows(options.machine, "kv") and not changes_plans


def draw_slow_world(seed: int, options: Options) -> Plan:
    """Returns the plan of a slow world. It has one client, and mostly three nodes in place of Raft's usual five."""
    rng = Streams(seed).fresh("slow world")
    subject = subjects.protocol(options.protocol)
    nodes = options.nodes or subject.nodes(Streams(seed).fresh("nodes"))
    if options.protocol == "raft" and nodes == Options().nodes:
        nodes = rng.choice((3, 3, 3, nodes))  # five nodes take twice as long
    scenario = from_values({"cluster": {"nodes": nodes, "domains": 1, "protocol": options.protocol}}, Path("slow-world"))
    plan = plan_with(NodeTables(), scenario, seed, clients=1)
    params = KINDS[SLOWDOWN].draw(rng, Topology(plan.node_names, (), ()))
    slowness = Slowness(**params)
    # There are so many domains that the cluster can spare any of them. All nodes of a domain are in one rack.
    domains = ceil(nodes / max(subject.budget(nodes), 1))
    plan = replace(
        plan,
        machine="kv",
        domains=tuple(f"site/D{number}/1" for number in range(1, domains + 1)),
        load=_draw_load(rng, slowness, nodes),
        project_client=True,
        operations=0,
        oracles=options.oracles,
    )
    bounds = Bounds(plan, slowness)
    outages, slow_until = _draw_outages(rng, bounds)
    duration = slow_until if outages else slow_until + bounds.shrinking_us
    return replace(plan, schedule=(Fault(0, SLOWDOWN, QUICK_US, slow_until, params), *outages), duration=duration)


def _draw_load(rng: Random, slowness: Slowness, nodes: int) -> Load:
    size, pause_us = SMALL_BYTES, PAUSE_US
    if slowness.bytes_per_s:
        copies = max(nodes - 1, 1) if slowness.uplink else 1
        size = rng.choice(NARROW_BYTES)
        pause_us = int(copies * size * MILLION / (FULLNESS * slowness.bytes_per_s))
    return Load(pause=(pause_us // 2, pause_us * 3 // 2), queries=READS_SHARE, steady_bytes=size)


def _draw_outages(rng: Random, bounds: Bounds) -> tuple[list[Fault], int]:
    """Returns at most one outage, and when the slowness ends. Half of the outages begin together with the slowness, so that the
    cluster has had no time to adapt."""
    adapted_at = QUICK_US + bounds.stretch_us(0)
    place = rng.choice(("leader", "leader", "site", "site", None))
    if place is None:
        return [], adapted_at
    at = rng.choice((QUICK_US, adapted_at))
    lasts_us = bounds.stretch_us(0) if place == "leader" else rng.choice(BLACKOUTS_US)
    return [Fault(1, "outage", at, at + lasts_us, {"place": place})], at + lasts_us + bounds.stretch_us(lasts_us)
