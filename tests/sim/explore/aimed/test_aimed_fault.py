"""The fault `aimed`: its steps, its lies, its plans, and how a fork is reported."""

from collections import Counter
from dataclasses import replace
from pathlib import Path

import pytest

from consensus.seat import ForkError
from sim.examples import simplex
from sim.examples.paxos import Paxos
from sim.examples.simplex import Simplex
from sim.explore import dangers
from sim.explore.lockstep.simulated_twins import SimulatedPlayer, aimed_numbers, aimed_plan
from sim.explore.lockstep.twins import Shape
from sim.explore.request import Request, play
from sim.explore.swarm import Options, draw
from sim.faults.aimed import attacks
from sim.faults.fault import FaultError
from sim.virtual import plan as plans
from sim.virtual.records.result import NEAR_FORK
from sim.virtual.records.trace import Trace
from sim.virtual.world import observed

pytestmark = pytest.mark.simulation

SIMPLEX = "sim.examples.simplex:Simplex"
SHAPE = Shape(protocol=SIMPLEX, aimed=True, rounds=1)
AGREEMENT = "agreement and validity"
DECIDE = {"partition": "n1 n2 n3 | n1' n4", "heard": ["n3"], "until": "n2 commits"}
GO_ON = {"partition": "n1 n2 | n1' n3 n4", "heard": ["n3"], "until": "n4 commits"}
MINORITY = {"partition": "n1 n2 n3 | n1' n4", "until": "n4 commits"}


def plan_with(*steps, twins=("n1",), protocol=SIMPLEX, **attack):
    plan = aimed_plan(replace(SHAPE, protocol=protocol), attack.get("seed", 0))
    params = {"twins": list(twins), "attacks": [{"steps": list(steps), **attack}]}
    return replace(plan, schedule=(replace(plan.schedule[0], params=params),))


def story_of(plan):
    world = observed(plan)
    assert world.run()
    return [line.partition(" s: ")[2] for line in world.steps]


def failures(*steps, **attack):
    results = (play(Request(), plan_with(*steps, seed=seed, **attack))[0] for seed in range(12))
    return (result for result in results if not result)


@pytest.mark.parametrize("protocol", [SIMPLEX, "bft"])
def test_a_member_loses_power_right_after_its_signature(protocol):
    story = story_of(plan_with(DECIDE | {"until": "n3 signs"}, GO_ON | {"restart": ["n3"]}, protocol=protocol))

    change = next(place for place, line in enumerate(story) if GO_ON["partition"] in line)
    assert story[change - 1].startswith("n3 signs")
    assert next(line for line in story[change:] if line.startswith("n3 ") and "commits" not in line).startswith("n3 loses power")


def test_a_restart_really_cuts_the_power():
    result = observed(plan_with(DECIDE, GO_ON | {"restart": ["n3"]})).run()

    assert result.details["aimed: nodes without power"] == 1


def test_a_step_ends_even_if_its_event_never_comes():
    result = observed(plan_with({"partition": "n1 | n2 | n3 | n4 | n1'", "until": "n2 commits", "times": 9}, GO_ON)).run()

    assert result.details["aimed: steps"] == 2
    assert result.at < 10_000_000


def test_only_a_run_in_which_a_quorum_goes_on_without_the_decision_is_near_a_fork():
    assert NEAR_FORK in observed(plan_with(DECIDE | {"times": 2}, GO_ON, censor=True)).run().notes
    assert NEAR_FORK not in observed(plan_with(MINORITY)).run().notes


def test_a_pass_has_a_warning_only_if_few_runs_were_near_a_fork():
    assert dangers.warning(Counter({NEAR_FORK: dangers.FEW_NEAR_FORKS - 1}))
    assert not dangers.warning(Counter({NEAR_FORK: dangers.FEW_NEAR_FORKS}))


@pytest.mark.medium
@pytest.mark.parametrize("lie", attacks.LIES)
def test_simplex_survives_each_lie_and_a_saved_plan_repeats_the_run(lie):
    plan = plan_with(DECIDE, GO_ON | {"starve": True}, lies=[lie])

    result = observed(plan).run()
    observed(replace(plan, seed=5)).run()  # runs share their keys, so this one must leave nothing behind
    again = observed(plans.loads(plans.dumps(plan)), Trace()).run()

    assert result
    assert again.trace_hash == result.trace_hash


def verified(core, votes):
    statement = simplex.statement(votes.kind, votes.round, votes.digest)
    return all(map(core.seat.verify, votes.signers, [statement] * len(votes.signers), votes.signatures, strict=True))


@pytest.mark.medium
@pytest.mark.parametrize(
    ("lie", "is_certificate"),
    [
        (attacks.TOO_FEW_SIGNERS, lambda core, votes: len(votes.signers) > 1 and verified(core, votes)),
        (attacks.REPEATED_SIGNERS, lambda core, votes: len(votes.signers) >= 3 and verified(core, votes)),
        (attacks.INVENTED_SIGNERS, lambda core, votes: len(set(votes.signers)) >= 3),
        (attacks.OTHER_NAMES, lambda core, votes: len(set(votes.signers)) >= 3),
    ],
)
def test_a_lax_check_of_certificates_fails_only_under_the_lie_that_exploits_it(monkeypatch, lie, is_certificate):
    plain = Simplex._on_votes

    def lax(self, votes, now, out):
        if is_certificate(self, votes) and votes.round > self.final_round and (votes.kind, votes.round) not in self.certificates:
            self._on_certificate(votes, now, out)
        plain(self, votes, now, out)

    monkeypatch.setattr(Simplex, "_on_votes", lax)

    assert observed(plan_with(MINORITY)).run()
    assert any(result.oracle == AGREEMENT for result in failures(MINORITY, lies=[lie]))


@pytest.mark.medium
@pytest.mark.parametrize("error", [ForkError, AssertionError])
def test_a_fork_is_a_fork_also_if_every_member_refuses_the_second_block(monkeypatch, error):
    monkeypatch.setattr(Simplex, "_extends_notarized_chain", lambda self, one: self._is_notarized(one.parent_round, one.parent))
    monkeypatch.setattr(simplex, "ForkError", error)
    together = {"partition": "n1 | n1' n2 n3 n4", "until": "n2 commits", "times": 6}

    result = next(failures(together, lies=[attacks.CHANGED_PROPOSAL, attacks.ANY_VOTE]))

    assert (result.outcome, result.oracle) == ("violation", AGREEMENT)
    assert error.__name__ in result.text


def test_an_exception_without_a_fork_stays_a_crash(monkeypatch):
    plain = Simplex._enter
    monkeypatch.setattr(Simplex, "_enter", lambda self, round, now: plain(self, round, now) if round < 5 else 1 / 0)

    assert next(failures(DECIDE, GO_ON)).outcome == "crash"


@pytest.mark.medium
def test_aiming_finds_a_leader_of_paxos_that_picks_the_lowest_ballot(monkeypatch):
    plan = draw(0, Options(protocol="sim.examples.paxos:Paxos", kinds=("aimed",)))
    assert observed(plan).run()

    monkeypatch.setattr(Paxos, "_pick", lambda self, reported: min(reported).entry)
    assert observed(plan).run().outcome == "violation"


@pytest.mark.parametrize("protocol", ["raft", "bft", SIMPLEX])
def test_default_campaigns_have_aimed_runs(protocol):
    kinds = {fault.kind for seed in range(80) for fault in draw(seed, Options(protocol=protocol)).schedule}

    assert attacks.KIND in kinds


def test_the_numbers_of_timed_scenarios_keep_their_meaning():
    shape = Shape(protocol=SIMPLEX, nodes=5, deaf=False)

    assert SimulatedPlayer(shape).plan(395655581).schedule[0].params["partitions"][0] == "n1 n2 n4 | n3 n5 n1'"
    assert aimed_numbers(shape)[0] >= shape.space().total


def test_more_twins_than_the_committee_tolerates_have_no_effect():
    result = observed(plan_with(DECIDE, twins=("n1", "n4"))).run()

    assert list(result.details) == ["aimed: no effect: no more nodes may be Byzantine"]


@pytest.mark.parametrize(
    ("step", "attack", "problem"),
    [
        ({"until": "n2 votes"}, {}, r"steps\[0\].*signs"),
        ({"until": "n9 signs"}, {}, "n9"),
        ({"partition": "n1 | n2'"}, {}, "n2'"),
        ({"restart": "n2"}, {}, "restart"),
        ({"untill": "n2 signs"}, {}, "untill"),
        ({}, {"lies": ["too few signer"]}, "too few signers"),
        ({}, {"twins": ["n1", "n1"]}, "twins"),
    ],
)
def test_a_mistake_in_an_attack_is_named(step, attack, problem):
    with pytest.raises(FaultError, match=problem):
        observed(plan_with(DECIDE | step, **attack))


def test_the_manual_has_every_lie_and_key():
    page = (Path(__file__).parents[4] / "docs/reference/aimed-attacks.md").read_text(encoding="utf-8")

    for name in (*attacks.LIES, *attacks.EVENTS, *attacks.Attack.__slots__, *attacks.Step.__slots__):
        assert f"`{name}`" in page
