"""Rounds with slow nodes, their oracle, and how campaigns draw Raft's rule for slow leaders."""

import json
from dataclasses import replace
from random import Random

import pytest

from consensus.raft.extensions.slow_leader.detector import SlownessDetector
from node.io.config.plugins import PluginError
from sim.explore.shrink import plainer, shorter
from sim.explore.swarm import draw
from sim.faults.fault import Fault, ScheduleError
from sim.virtual.faults.sickness import LATE, Sickness
from sim.virtual.phases.sick_rounds import JUDGED, SKIPPED
from sim.virtual.plan import SICK_ROUNDS, LinkProperties, Plan, dumps, loads
from sim.virtual.records.result import OK
from sim.virtual.world import observed

pytestmark = pytest.mark.simulation

PLAN = Plan(1, clients=2, duration=500_000, quorum=0, operations=0, timing={"pulse": 50_000, "settle": 300_000})


@pytest.mark.medium
@pytest.mark.parametrize("name", SICK_ROUNDS)
def test_a_round_is_judged_and_passes(name):
    result = observed(replace(PLAN, sick_rounds=(name,))).run()

    assert (result.outcome, result.text) == (OK, "")
    assert result.notes[f"{JUDGED}: {name}"] == 1


@pytest.mark.medium
@pytest.mark.parametrize("seed", [1799080015265, 1799080015759])
def test_jitter_on_the_links_of_the_others_does_not_clear_a_node_whose_sickness_pauses(seed):
    result = observed(draw(seed)).run()

    assert (result.outcome, result.text) == (OK, "")
    assert result.notes[f"{JUDGED}: on and off"] == 1


@pytest.mark.medium
def test_stragglers_on_the_link_to_a_voter_with_several_votes_make_nobody_look_slow():
    """With n3 late, each quick quorum of the other nodes includes n1, whereas n1 can take the quickest of three links."""
    world = observed(replace(PLAN, votes=3, weather=LinkProperties(low=60, spread=4_000), duration=100_000_000))
    world.begin()
    world.timeline.run(1_000_000)
    Sickness(world, Random(1)).infect(LATE, ["n3"])

    reported = set()
    for second in range(2, 100):
        world.timeline.run(second * 1_000_000)
        reported.update(world.core("n1").slow_members(0))

    assert reported == {"n3"}


def test_the_oracle_finds_a_sick_leader_that_stays(monkeypatch):
    monkeypatch.setattr(SlownessDetector, "_offer", lambda *arguments: None)

    result = observed(replace(PLAN, sick_rounds=("priority",))).run()

    assert result.oracle == "slow leaders"


def test_a_round_is_skipped_if_every_write_needs_the_sick_domain():
    plan = replace(PLAN, timing={**PLAN.timing, "commit_domains": 3}, sick_rounds=("domain",))

    result = observed(plan).run()

    assert (result.outcome, result.notes[SKIPPED]) == (OK, 1)
    assert JUDGED not in result.notes


def test_an_operator_moves_the_leadership_again_and_again():
    moves = Fault(0, "move leader", 500_000, 2_000_000, {"pace": 200_000})

    result = observed(replace(PLAN, schedule=(moves,), duration=2_000_000)).run()

    assert result.outcome == OK
    assert result.notes["leaders"] > 4  # a run without faults has two


def test_pulses_only_add_to_what_a_seed_draws():
    for seed in range(20):
        plain, pulsed = draw(seed, pulses_share=0.0), draw(seed, pulses_share=1.0)

        assert all(fault in pulsed.schedule for fault in plain.schedule)
        assert plain.timing.items() <= pulsed.timing.items()  # a plan with an older disk has pulses in any case
        assert pulsed.timing["pulse"]
        assert replace(pulsed, schedule=plain.schedule, timing=plain.timing, sick_rounds=()) == plain


def test_a_world_refuses_rounds_without_pulses():
    with pytest.raises(PluginError, match="pulse"):
        observed(Plan(1, sick_rounds=("leader",)))


def test_a_plan_stays_valid_while_it_shrinks():
    plan = replace(PLAN, sick_rounds=("domain", "battery"))

    smaller = [loads(dumps(one)) for _, one in (*shorter(plan), *plainer(plan))]

    assert {("domain",), ("battery",)} < {one.sick_rounds for one in smaller}


@pytest.mark.parametrize("values", [{"sick_rounds": ["flu"]}, {"timing": {}}, {"timing": 5}, {"protocol": "bft"}])
def test_impossible_rounds_are_refused(values):
    plan = {"format": 1, "seed": 1, "sick_rounds": ["leader"], "timing": {"pulse": 50_000}, **values}

    with pytest.raises(ScheduleError, match=r"sick_rounds|timing"):
        loads(json.dumps(plan))
