"""The rounds in which a member of an idle BFT cluster fails."""

from dataclasses import replace

import pytest

from consensus.bft.demand.requests import CheckpointRequests
from consensus.bft.demand.rest import Rest
from sim.explore.request import Request
from sim.explore.swarm import Options
from sim.virtual.phases.idle_rounds import CHECKPOINTS, JUDGED, NAME
from sim.virtual.plan import Plan
from sim.virtual.records.result import OK
from sim.virtual.world import observed

TIMING = {"on_demand_height": 1, "rest": 2_000_000, "switch_height": 1, "mark_heights": 2, "exile": 8, "probe": 150_000}
IDLE = Plan(1, protocol="bft", nodes=4, duration=500_000, quorum=0, operations=0, idle_rounds=1, timing=TIMING)
IDLE = replace(IDLE, weather=replace(IDLE.weather, loss=0.0))


@pytest.mark.medium
@pytest.mark.simulation
def test_the_members_keep_their_promises():
    result = observed(IDLE).run()

    assert (result.outcome, result.text) == (OK, "")
    assert (result.notes[JUDGED], result.notes[CHECKPOINTS]) == (1, 1)


@pytest.mark.medium
@pytest.mark.simulation
@pytest.mark.parametrize(
    ("part", "method", "instead"),
    [(Rest, "idle_wait", lambda rest, usual: usual), (CheckpointRequests, "for_child", lambda requests, parent: ())],
    ids=["no rest", "no checkpoint"],
)
def test_a_broken_promise_fails_the_check(part, method, instead, monkeypatch):
    monkeypatch.setattr(part, method, instead)

    assert observed(IDLE).run().oracle == NAME


def test_one_bft_seed_in_five_has_a_round():
    plans = [Request(Options(protocol="bft", nodes=4)).plan(seed) for seed in range(15)]

    assert [plan.seed for plan in plans if plan.idle_rounds] == [2, 7, 12]
