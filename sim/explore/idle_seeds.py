"""Which BFT seeds switch to blocks and checkpoints on demand (`consensus.bft.demand`), and which of these have an idle cluster
(`sim.virtual.phases.idle_rounds`)."""

from dataclasses import replace
from typing import Final

from sim.explore.failover_seeds import MEASURING_US
from sim.virtual.determinism.streams import Streams
from sim.virtual.plan import Plan

ON_DEMAND_SHARE: Final = 0.4
"""Share of the other seeds that switch. Real clusters all do, but the members' reports make a run slower."""
EVERY: Final = 5
FIRST: Final = 2
"""One seed in `EVERY` is idle, beginning with `FIRST`. None of them is a seed of `sim.explore.failover_seeds`."""
RESTS_US: Final = (1_500_000, 20_000_000)
"""Real nodes have the longer one. With the shorter one, rests also come to their end within a run."""


def is_idle(seed: int) -> bool:
    """Whether a seed of a default campaign has an idle cluster."""
    return seed % EVERY == FIRST


def with_demand(plan: Plan) -> Plan:
    """Returns the plan, in a share of the seeds with the switch at its start or in its midst."""
    rng = Streams(plan.seed).fresh("on demand")
    if plan.readiness_rounds:
        return _resting(plan)
    if rng.random() >= ON_DEMAND_SHARE:
        return plan
    switch = {"on_demand_height": rng.choice((1, rng.randrange(2, 90))), "rest": rng.choice(RESTS_US)}
    return replace(plan, timing=plan.timing | switch)


def with_idle_cluster(plan: Plan) -> Plan:
    """Returns the plan with clients that mostly pause during its faults, and with an idle round afterwards."""
    return replace(_resting(plan), idle_rounds=1)


def _resting(plan: Plan) -> Plan:
    """Returns the plan with limits that let the chain rest soon after a write or a fault."""
    rng = Streams(plan.seed).fresh("resting")
    timing = {"probe": MEASURING_US, **plan.timing}
    timing |= {"on_demand_height": 1, "rest": rng.choice(RESTS_US), "mark_heights": 2, "exile": rng.choice((2, 8))}
    # In some runs, the members soon ask for a checkpoint because the log is idle.
    timing["idle_heights"] = rng.choice((40, 4096))
    return replace(plan, timing=timing)
