"""Rounds with lasting faults, and the rule by which the harness decides whether a quorum is possible."""

import json
import subprocess
import sys
from dataclasses import replace

import pytest

from sim.explore.swarm import draw
from sim.faults.fault import Fault, ScheduleError
from sim.virtual.faults.members import is_sound
from sim.virtual.oracles.raft_quorums import can_work, voters_of
from sim.virtual.plan import Plan, loads
from sim.virtual.records.result import OK
from sim.virtual.world import observed

pytestmark = pytest.mark.simulation

FIVE = ["n1", "n2", "n3", "n4", "n5"]


@pytest.mark.parametrize(
    ("members", "plan", "nodes", "works"),
    [
        (FIVE, Plan(0), "n1 n2 n3", True),
        (FIVE, Plan(0, timing={"commit_domains": 3}), "n1 n2 n3 n4", False),
        (FIVE[:4], Plan(0, timing={"commit_domains": 3}), "n1 n2 n3", True),
        (["n1 voter*3", *FIVE[1:]], Plan(0), "n2 n3 n4", False),
        (["n1", "n2", "n3 learner"], Plan(0), "n1 n3", False),
        (["n1 learner", *FIVE[2:]], Plan(0, witnesses=2), "n1 n4 n5", False),
    ],
)
def test_nodes_can_write_only_with_enough_votes_and_domains_and_one_that_may_lead(members, plan, nodes, works) -> None:
    assert can_work(voters_of(members), nodes.split(), plan) is works


def test_the_operator_makes_at_most_half_of_the_voters_witnesses() -> None:
    assert is_sound(["n1", "n5"], [], Plan(0, witnesses=2))
    assert not is_sound(["n1", "n4", "n5"], [], Plan(0, witnesses=2))


def test_a_cluster_with_all_features_keeps_learners_and_passes_its_rounds() -> None:
    changes = Fault(0, "members", 500_000, 2_000_000, {"pace": 150_000, "damaged": [], "learners": 1.0})
    plan = Plan(
        1, clients=2, schedule=(changes,), duration=2_000_000, operations=0, timing={"commit_domains": 2}, founders=3,
        witnesses=1, votes=2, priorities=(1, 3), rounds=3,
    )  # fmt: skip
    wanted, seen = {("faults", "learner"), ("quorum", "learner")}, set()
    for seed in range(20):
        world = observed(replace(plan, seed=seed))
        world.observers.changed.append(
            lambda host, view: seen.update((host.world.phase, text.partition(" ")[2]) for text in view.membership)
        )
        result = world.run()
        assert (result.outcome, result.text) == (OK, "")
        if wanted <= seen:
            break
    assert wanted <= seen
    assert [host.settings.priority for host in world.hosts.values()] == [1, 3, 1, 1, 1]


@pytest.mark.medium
@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(1799073142629, id="the leader can commit only with a node whose disk is slow"),
        pytest.param(1799080004521, id="the only node with the whole log yields to a rival that is cut off"),
        pytest.param(1799080004205, id="a stall that has just ended stretches the time-outs of a bare quorum"),
        pytest.param(1799080004026, id="a leader on battery power has just made a survey"),
    ],
)
def test_time_outs_that_have_grown_shrink_soon_enough_for_the_usual_limit(seed: int) -> None:
    result = observed(draw(seed)).run()

    assert (result.outcome, result.text) == (OK, "")


@pytest.mark.parametrize("values", [{"priorities": [0]}, {"priorities": 2}, {"rounds": -1}, {"rounds": 1, "protocol": "bft"}])
def test_impossible_priorities_and_rounds_are_refused(values) -> None:
    with pytest.raises(ScheduleError, match=next(iter(values))):
        loads(json.dumps({"format": 1, "seed": 1, **values}))


FIND = """
import sys
from sim.selfcheck.mutants.import_hook import activate

activate(sys.argv[1])
from sim.explore.swarm import draw
from sim.virtual.world import observed

results = (observed(plan).run() for plan in map(draw, range(2000)) if plan.rounds)
print(next(result.text for result in results if result.text))
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("mutant", "said"),
    [
        ("leader-without-domains-stays", "no progress"),
        ("handover-without-survey", "reached no quorum"),
        ("backoff-ends-with-the-term", "the elections have not come to an end"),
        ("transfer-starts-again", "has not caught up"),
    ],
)
def test_the_usual_campaign_finds_a_cluster_that_stands_still(mutant: str, said: str) -> None:
    assert said in subprocess.run([sys.executable, "-c", FIND, mutant], capture_output=True, text=True, check=True).stdout
