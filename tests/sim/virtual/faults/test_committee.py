"""Simulated runs in which a BFT committee changes. Mutants show that their oracles catch bugs."""

from dataclasses import replace

import pytest

from sim.explore.swarm import Options, draw
from sim.faults.fault import Fault, FaultError
from sim.virtual.oracles.bft_epochs import CHANGES
from sim.virtual.plan import Plan, dumps, loads
from sim.virtual.world import observed


def plan_with(mishap: str, duration_us: int) -> Plan:
    params = {"pace": 20_000, "mishaps": [mishap], "keeps": False, "dismissals": 0.0}
    fault = Fault(0, "committee", 100_000, duration_us, params)
    return Plan(1, "bft", nodes=5, founders=4, clients=2, schedule=(fault,), duration=duration_us, quorum=0, operations=0)


@pytest.mark.medium
def test_the_committee_changes_again_and_again_although_power_is_cut() -> None:
    result = observed(plan_with("power cut", 2_500_000)).run()

    assert result.outcome == "ok", result.text
    assert result.notes[CHANGES] > 2
    assert any(effect.startswith("committee: power cut") for effect in result.details)


@pytest.mark.medium
def test_a_usurper_has_an_effect_but_stops_no_change() -> None:
    plan = plan_with("none", 2_500_000)
    usurper = Fault(1, "usurper", 100_000, plan.duration, {"node": "n4"})

    result = observed(replace(plan, schedule=(*plan.schedule, usurper))).run()

    assert result.outcome == "ok", result.text
    assert result.notes[CHANGES] > 1
    assert any(effect.startswith("usurper") for effect in result.details)


def test_a_minority_of_operators_changes_nothing() -> None:
    result = observed(plan_with("minority", 700_000)).run()

    assert result.outcome == "ok", result.text
    assert result.notes[CHANGES] == 1  # the one after the faults, for which all operators ask


def test_the_fault_needs_a_plan_with_founders() -> None:
    with pytest.raises(FaultError, match="founders"):
        observed(replace(plan_with("none", 700_000), founders=0)).run()


def test_some_seeds_change_the_committee_and_all_others_keep_their_plans() -> None:
    options = Options(protocol="bft", nodes=0)
    plans = [draw(seed, options) for seed in range(100)]

    assert 3 < sum(plan.changes_committee for plan in plans) < 20
    for plan in plans:
        assert plan.changes_committee or plan == draw(plan.seed, options, committee_share=0.0)


def test_with_the_option_members_every_plan_changes_the_committee_and_can_be_saved() -> None:
    for seed in range(20):
        plan = draw(seed, Options(protocol="bft", nodes=0, members=True))

        assert 0 < plan.founders < plan.nodes
        assert loads(dumps(plan)) == plan
