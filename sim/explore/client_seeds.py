"""Which seeds of a campaign run the project's own client (`sim.virtual.phases.project_clients`), and the plans of such runs."""

from dataclasses import replace
from random import Random
from typing import Final

from sim.explore.swarm import CALM_US, SPAN_US, Options, draw
from sim.faults import twins
from sim.faults.byzantine.epochs import USURPER
from sim.faults.byzantine.general import LiesToClients
from sim.faults.catalogue import COMMITTEE, REACHES
from sim.faults.fault import Fault, Params
from sim.virtual.determinism.streams import Streams
from sim.virtual.faults.catalogue import KINDS
from sim.virtual.faults.out_of_reach import OUT_OF_REACH
from sim.virtual.plan import UNSUITED, Plan, with_project_client

EVERY: Final = 50
"""One seed in this many has the project's client. They are evenly spaced, so that no campaign of this length lacks one."""
DEAF_US: Final = (500_000, 2_500_000, 4_500_000)
"""How long a client receives nothing. These times outlast a connection, a short session, and the deadline of a write."""
OUT_OF_REACH_SHARE: Final = 0.5
"""Share of such runs of Raft in which the clients cannot reach the leader for a while."""
COMMITTEE_SHARE: Final = 0.4
"""Share of such runs of the BFT log in which the committee changes."""


def has_project_client(seed: int) -> bool:
    """Whether a seed of a default campaign runs the project's client."""
    return seed % EVERY == EVERY - 1


def draw_for_project_client(seed: int, options: Options) -> Plan:
    """Returns the plan for a seed with the project's client. Unless the options choose the faults, some are added that aim at
    the client, because random ones seldom do. The errors are those of `sim.explore.swarm.draw`."""
    is_usual = not (options.kinds or options.without or options.themes or options.nodes or options.over_budget)
    if options.protocol == "bft" and is_usual and Streams(seed).fresh(COMMITTEE).random() < COMMITTEE_SHARE:
        options = replace(options, members=True)
    plan = with_project_client(draw(seed, replace(options, without=(*options.without, *UNSUITED))))
    if options.kinds or options.without or options.themes:
        return plan
    rng = Streams(seed).fresh("project client")
    for client in range(plan.clients):
        lasts_us = rng.choice(DEAF_US)
        at = rng.randrange(CALM_US, plan.duration - lasts_us)
        plan = _with_fault(plan, "deaf client", at, lasts_us, {"client": client})
    if options.protocol == "bft":
        # The lies begin at once, so that they also meet the requests for sessions and for the first roster.
        if any(fault.kind == USURPER for fault in plan.schedule):
            schedule = [replace(fault, at=0) if fault.kind == USURPER else fault for fault in plan.schedule]
            return replace(plan, schedule=tuple(sorted(schedule, key=lambda fault: fault.at)))
        if any(fault.kind == twins.KIND for fault in plan.schedule):
            return plan  # a node that lies to clients would leave no room for the twins
        plan = _with_fault(plan, "byzantine", 0, SPAN_US, {"node": _liar(plan, rng), "variant": LiesToClients.name})
    if options.protocol == "raft" and rng.random() < OUT_OF_REACH_SHARE:
        at = rng.randrange(CALM_US, plan.duration - SPAN_US)
        plan = _with_fault(plan, OUT_OF_REACH, at, SPAN_US, {"variant": rng.choice(REACHES)})
    return plan


def _liar(plan: Plan, rng: Random) -> str:
    """Returns a node that may lie. Byzantine and damaged nodes share one budget, so it is one of those, if there are any."""
    faults = [fault for fault in plan.schedule if KINDS[fault.kind].lies]
    faults += [fault for fault in plan.schedule if KINDS[fault.kind].damages]
    faulty = [fault.params["node"] for fault in faults if fault.params.get("node") in plan.node_names]
    return str(faulty[0]) if faulty else rng.choice(plan.node_names)


def _with_fault(plan: Plan, kind: str, at: int, lasts_us: int, params: Params) -> Plan:
    number = max((fault.number for fault in plan.schedule), default=-1) + 1
    faults = (*plan.schedule, Fault(number, kind, at, at + lasts_us, params))
    return replace(plan, schedule=tuple(sorted(faults, key=lambda fault: fault.at)))
