"""Rounds in which the nodes must say whether writes succeed, and which seeds of a campaign have one."""

from dataclasses import replace

import pytest

from node.replica.readiness import Readiness
from sim.explore.request import Request
from sim.explore.shrink import shorter
from sim.explore.swarm import Options
from sim.faults.fault import ScheduleError
from sim.virtual.phases.readiness_rounds import JUDGED
from sim.virtual.plan import Plan, dumps, loads
from sim.virtual.records.result import OK
from sim.virtual.world import observed

pytestmark = pytest.mark.simulation

RAFT = Plan(1, nodes=3, domains=("site/A/1", "site/B/1", "site/C/1"), clients=2, duration=500_000, quorum=0, operations=0)
RAFT = replace(RAFT, timing={"pulse": 150_000}, readiness_rounds=4)
PLANS = [
    pytest.param(RAFT, id="raft"),
    pytest.param(replace(RAFT, timing={**RAFT.timing, "commit_domains": 3}), id="commit_domains"),
    pytest.param(replace(RAFT, protocol="bft", nodes=4, timing={"probe": 150_000}), id="bft"),
]


@pytest.mark.medium
@pytest.mark.parametrize("plan", PLANS)
def test_the_nodes_keep_their_word(plan):
    result = observed(plan).run()

    assert (result.outcome, result.text) == (OK, "")
    assert result.notes[JUDGED] > 0


@pytest.mark.parametrize("answer", ["", "a pessimist"])
def test_a_node_that_always_gives_the_same_answer_fails_the_check(answer, monkeypatch):
    monkeypatch.setattr(Readiness, "obstacle", lambda readiness, view, now: answer)

    assert observed(RAFT).run().oracle == "readiness"


def test_one_seed_in_25_has_a_round():
    plans = [Request(Options()).plan(seed) for seed in range(50)]

    assert [plan.seed for plan in plans if plan.readiness_rounds] == [4, 29]


@pytest.mark.parametrize("unsuited", [{"protocol": "sim.examples.paxos:Paxos"}, {"project_client": True}])
def test_some_plans_cannot_have_them(unsuited):
    with pytest.raises(ScheduleError, match="readiness_rounds"):
        loads(dumps(Plan(1, readiness_rounds=1, **unsuited)))


def test_shrinking_tries_fewer_of_them():
    assert {plan.readiness_rounds for _, plan in shorter(replace(RAFT, readiness_rounds=2))} == {0, 1, 2}
