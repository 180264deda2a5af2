"""Which seeds of a campaign cut a domain's power soon after other faults (`sim.virtual.phases.failover_rounds`), and
which of these also judge `/readyz/write` (`sim.virtual.phases.readiness_rounds`)."""

from dataclasses import replace
from typing import Final

from sim.virtual.plan import Plan

EVERY: Final = 5
"""One seed in this many has such a cut. These include all seeds of `sim.explore.client_seeds`."""
READINESS_EVERY: Final = 25
"""One seed in this many also has a readiness round."""
MEASURING_US: Final = 150_000
"""Real nodes measure their links this often."""


def has_failover(seed: int) -> bool:
    """Whether a seed of a default campaign has such a cut."""
    return seed % EVERY == EVERY - 1


def with_failover(plan: Plan) -> Plan:
    """Returns the plan with one such cut, and with time-outs that follow the cluster, as those of real nodes do."""
    key = "pulse" if plan.protocol == "raft" else "probe"
    timing = {key: MEASURING_US, **plan.timing}
    timing.pop("served_bytes", None)  # with the tiny limit of some plans, a BFT member needs many seconds to catch up
    judges_readiness = plan.seed % READINESS_EVERY == EVERY - 1 and not plan.project_client
    return replace(plan, failovers=1, readiness_rounds=int(judges_readiness), timing=timing)
