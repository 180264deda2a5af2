"""Tests of the plans drawn from seeds. A plan describes one simulated run: the cluster, its load and its faults. Each plan
depends only on its seed and damages no more nodes than the protocol tolerates, and the plans vary."""

import subprocess
import sys
from collections import Counter
from functools import cache

import pytest

from sim.examples.fixed_leader import FixedLeader
from sim.explore.swarm import Options, budget, draw
from sim.faults import shapes
from sim.faults.catalogue import COMMITTEE
from sim.faults.fault import FaultError, label
from sim.faults.slowdown import SLOWDOWN
from sim.virtual.faults.catalogue import KINDS
from sim.virtual.plan import Plan, dumps, loads

NOT_IN_RAFT_PLANS = (COMMITTEE, SLOWDOWN)
"""A slowdown has plans of its own."""


@cache
def many() -> tuple[Plan, ...]:
    """Returns plans for Raft."""
    return tuple(draw(seed) for seed in range(2000))


@pytest.mark.process
def test_the_same_seed_gives_the_same_plan_whatever_the_hash_seed() -> None:
    assert [draw(seed) for seed in range(50)] == list(many()[:50])
    program = "from sim.explore.swarm import draw; from sim.virtual.plan import dumps; print(dumps(draw(77)))"
    for hash_seed in ("1", "2"):
        said = subprocess.run(
            [sys.executable, "-c", program], env={"PYTHONHASHSEED": hash_seed}, capture_output=True, check=True, text=True
        ).stdout
        assert said.strip() == dumps(many()[77])


@pytest.mark.medium
def test_every_plan_survives_being_written_down() -> None:
    for plan in many()[:200]:
        assert loads(dumps(plan)) == plan


@pytest.mark.medium
@pytest.mark.parametrize("nodes", [1, 2, 3, 4, 5, 7])
def test_no_more_nodes_are_damaged_than_the_protocol_survives(nodes: int) -> None:
    most = 0
    for seed in range(400):
        plan = draw(seed, Options(nodes=nodes))
        damaged = {
            # The leader at that time may be a different node for each fault.
            f"leader at {fault.at}" if fault.params["node"] == "leader" else str(fault.params["node"])
            for fault in plan.schedule
            if KINDS[fault.kind].damages
        }
        named = {name for name in damaged if not name.startswith("leader")}
        assert named <= {f"n{number}" for number in range(1, nodes + 1)}
        most = max(most, len(damaged))
    assert most <= budget(nodes)
    assert most == budget(nodes) or nodes > 5


@pytest.mark.medium
def test_all_features_of_raft_occur_together_and_every_plan_demands_progress() -> None:
    def features(plan: Plan) -> tuple[bool, ...]:
        learners = any("learners" in fault.params for fault in plan.schedule)
        return learners, plan.witnesses > 0, plan.votes > 1, "commit_domains" in plan.timing, bool(plan.priorities)

    assert len({features(plan) for plan in many() if plan.rounds}) == 2**5
    assert all(plan.quorum for plan in many())


def test_members_can_change_although_most_nodes_are_damaged() -> None:
    for seed in range(200):
        plan = draw(seed, Options(over_budget=True, members=True))
        assert 1 <= plan.founders <= plan.nodes


def test_with_the_option_over_budget_some_plans_damage_more_nodes() -> None:
    plans = [draw(seed, Options(over_budget=True)) for seed in range(400)]
    damaged = [{fault.params["node"] for fault in plan.schedule if KINDS[fault.kind].damages} for plan in plans]
    assert max(map(len, damaged)) > budget(5)
    assert all(plan.over_budget for plan in plans)


@pytest.mark.medium
@pytest.mark.parametrize("over_budget", [False, True])
def test_nodes_that_a_protocol_needs_are_not_damaged(over_budget: bool) -> None:
    options = Options(protocol="sim.examples.fixed_leader:FixedLeader", over_budget=over_budget)
    for seed in range(300):
        for fault in draw(seed, options).schedule:
            assert not KINDS[fault.kind].damages or fault.params["node"] != "n1"


def test_every_kind_shape_direction_and_variant_is_drawn() -> None:
    labels = Counter(label(fault) for plan in many() for fault in plan.schedule)
    usual = {name: kind for name, kind in KINDS.items() if not kind.lies and name not in NOT_IN_RAFT_PLANS}
    wanted = [name for name, kind in usual.items() if not kind.variants]
    wanted += [f"{name} {variant}" for name, kind in usual.items() for variant in kind.variants]
    wanted += [f"partition {name}:{way}" for name in shapes.common() if name != "grudge" for way in ("out", "in")]
    assert not [name for name in wanted if not labels[name]]


def bft_plans() -> tuple[Plan, ...]:
    """Returns plans for the BFT protocol, in which nodes may be Byzantine."""
    return tuple(draw(seed, Options(protocol="bft", nodes=0)) for seed in range(1500))


@pytest.mark.medium
def test_every_byzantine_strategy_is_drawn_and_byzantine_nodes_count_as_damaged() -> None:
    told: Counter[str] = Counter()
    sizes: Counter[int] = Counter()
    for plan in bft_plans():
        members = plan.founders or plan.nodes
        sizes[members] += 1
        lying = {fault.params["node"] for fault in plan.schedule if KINDS[fault.kind].lies}
        lost = {
            str(fault.params["node"])
            for fault in plan.schedule
            if (KINDS[fault.kind].damages and fault.params["node"] != "leader") or KINDS[fault.kind].lies
            if not fault.params.get("rejoin")  # such a fault waits until the cluster can spare the member
        }
        assert len(lying) <= (members - 1) // 3
        assert len(lost) <= {4: 1, 6: 2, 7: 2}[members]
        told.update(fault.params["variant"] for fault in plan.schedule if fault.kind == "byzantine")
    assert set(told) == set(KINDS["byzantine"].variants)
    assert sizes[4] > 3 * min(sizes[6], sizes[7]) > 0


def test_no_node_is_byzantine_in_a_plan_for_raft() -> None:
    assert not [fault for plan in many() for fault in plan.schedule if KINDS[fault.kind].lies]


def test_there_are_enough_sessions_for_all_clients() -> None:
    for clients in (1, 5, 6, 12, 64):
        drawn = {draw(seed, Options(clients=clients)).settings["max_sessions"] for seed in range(50)}
        assert drawn == {max(6, clients + 1), 4096}


def test_each_plan_has_a_few_kinds_of_faults_and_nearly_every_pair_of_kinds_occurs_together() -> None:
    used = [{fault.kind for fault in plan.schedule} for plan in many()]
    assert all(1 <= len(kinds) <= 11 for kinds in used)
    assert len({frozenset(kinds) for kinds in used}) > 1500
    together = Counter(pair for kinds in used for pair in ((a, b) for a in kinds for b in kinds if a < b))
    possible = sum(not kind.lies for kind in KINDS.values() if kind.name not in NOT_IN_RAFT_PLANS)  # Raft has no Byzantine nodes
    assert len(together) > 0.95 * possible * (possible - 1) / 2


def test_faults_are_sorted_and_numbered_and_lie_within_the_run() -> None:
    for plan in many()[:300]:
        assert [fault.at for fault in plan.schedule] == sorted(fault.at for fault in plan.schedule)
        assert len({fault.number for fault in plan.schedule}) == len(plan.schedule)
        for fault in plan.schedule:
            assert 500_000 <= fault.at < fault.until <= plan.duration


def test_kinds_of_faults_can_be_chosen_and_excluded_by_name() -> None:
    for seed in range(60):
        assert {fault.kind for fault in draw(seed, Options(kinds=("kill", "loss"))).schedule} <= {"kill", "loss"}
        assert "kill" not in {fault.kind for fault in draw(seed, Options(without=("kill",))).schedule}
    assert draw(1, Options(without=tuple(KINDS))).schedule == ()
    with pytest.raises(FaultError, match=r"no fault 'earthquake'; known: partition"):
        draw(1, Options(kinds=("earthquake",)))


@pytest.mark.medium
def test_prepared_combinations_of_byzantine_faults_are_drawn_and_have_one_byzantine_node() -> None:
    # Only plans with such a prepared combination (`sim.faults.bft_themes`) have these pauses.
    themed = [plan for plan in bft_plans() if plan.load.pause in ((130_000, 400_000), (90_000, 300_000))]
    lying = [{fault.params["node"] for fault in plan.schedule if fault.kind == "byzantine"} for plan in themed]
    assert sum(map(bool, lying)) > 10
    assert max(map(len, lying)) == 1
    for plan in themed:
        assert loads(dumps(plan)) == plan


class Chain(FixedLeader):
    """A protocol that tolerates no damaged node."""

    vital = 0
    quorum = staticmethod(lambda nodes: nodes)
    budget = staticmethod(lambda nodes: 0)


@pytest.mark.medium
def test_plans_can_be_drawn_for_a_protocol_that_tolerates_no_damaged_node(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "brought", sys.modules[__name__])
    for seed in range(300):
        plan = draw(seed, Options(protocol="brought:Chain"))
        assert not any(KINDS[fault.kind].damages for fault in plan.schedule)
