"""Which state machine a seed runs. The choice has a random stream of its own, so it changes nothing else in a plan."""

import contextlib
import functools
import sys
from dataclasses import replace
from typing import Final

from sim.virtual import subjects
from sim.virtual.determinism.streams import Streams
from sim.virtual.plan import Plan

MIXED: Final = "mixed"
"""As the machine of a campaign: `RANKING_SHARE` of the seeds run the ranking machine, and the others the key-value store."""
RANKING_SHARE: Final = 1 / 3
RANKING_WEIGHTS: Final = {
    "ranking/narrow": 3,
    "ranking/churn": 3,
    "ranking/wide": 2,
    "ranking/from-model-1": 2,
    "ranking/from-model-2": 2,
}
"""The variants of the ranking machine (`sim.virtual.stock.shop`), and how often each is drawn."""
LEAST_STATE_BYTES: Final = 40_000
"""`ranking/churn` never reaches this limit. Its oracle does not count bytes, so it could not say which ids expire for them."""
OVERLOAD_SHARE: Final = 0.25
"""Share of Raft's ranking seeds in which a query takes so long that nodes give cheaper answers."""
OVERLOADED_QUERY_US: Final = 30_000
"""How long a query takes in these seeds. A node then answers about 30 a second, so the queries of a few clients queue up."""
RANKING_BATCH: Final = 3
"""The largest `Load.batch` of ranking seeds. They have fewer commands than others, because each costs much more."""
QUICK_DIGESTS_SHARE: Final = 0.15
"""Share of the ranking seeds in which a digest entry closely follows each write, so that the next writes overtake it."""
QUICK_DIGEST_US: Final = 50_000
"""The interval between digests in these seeds. By default it is a second."""


def usual_machine(protocol: str, has_own_code: bool) -> str:
    """Returns the machine of a campaign that names none. A user's own code may rely on the key-value store."""
    return MIXED if protocol in ("raft", "bft") and not has_own_code else "kv"


def family(machine: str) -> str:
    """Returns the machine of a plan without its variant."""
    return "ranking" if machine in RANKING_WEIGHTS else machine


def allows(asked: str, machine: str) -> bool:
    """Whether a campaign with the machine `asked` may run a plan with `machine`."""
    if asked == MIXED:
        return family(machine) in ("kv", "ranking")
    return asked in (machine, family(machine))


@functools.cache
def preload(asked: str) -> None:
    """Load the model's loops if a campaign needs them. The first time on a computer, this compiles them and says so."""
    if asked in (MIXED, "ranking"):
        subjects.machine("ranking")
    elif "node.ranking.machine" in sys.modules:  # another machine may be built on the model
        with contextlib.suppress(Exception):  # its runs report that
            subjects.machine(asked).make()


def with_machine(plan: Plan) -> Plan:
    """Replace the machines `mixed` and `ranking` by one that is drawn, with settings that suit it."""
    rng = Streams(plan.seed).fresh("machine")
    is_ranking = rng.random() < RANKING_SHARE
    if plan.machine == MIXED and not is_ranking:
        return replace(plan, machine="kv")
    if plan.machine == "ranking/churn" and plan.settings.get("max_state_bytes", LEAST_STATE_BYTES) < LEAST_STATE_BYTES:
        return replace(plan, settings={**plan.settings, "max_state_bytes": LEAST_STATE_BYTES})
    if plan.machine not in (MIXED, "ranking"):
        return plan
    (machine,) = rng.choices(list(RANKING_WEIGHTS), list(RANKING_WEIGHTS.values()))
    settings = dict(plan.settings)
    # The small limit of the key-value store would hold hardly any rows.
    settings["max_state_bytes"] = rng.choice((LEAST_STATE_BYTES, 1 << 30, 1 << 30, 1 << 30))
    settings["digest_parts"] = rng.choice((1, 2, 8))
    if rng.random() < QUICK_DIGESTS_SHARE:
        settings["digest"] = QUICK_DIGEST_US
    # A BFT client needs equal answers from several nodes, so it has no use for cheaper ones.
    if rng.random() < OVERLOAD_SHARE and not subjects.protocol(plan.protocol).byzantine:
        settings["model"] = OVERLOADED_QUERY_US
    load = replace(plan.load, batch=min(plan.load.batch, RANKING_BATCH))
    return replace(plan, machine=machine, settings=settings, load=load)
