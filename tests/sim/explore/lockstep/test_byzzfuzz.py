"""Tests of ByzzFuzz: in a few rounds, one node sends changed messages to some receivers, with its own signature."""

from typing import Any

import pytest

from consensus.bft import chain, rules
from consensus.bft.certificates import QuorumCertificate, TimeoutCertificate
from sim.explore.lockstep import campaign
from sim.explore.lockstep.byzzfuzz import ANY, SCOPES, Player, Shape
from sim.explore.lockstep.campaign import FuzzTask
from sim.explore.lockstep.lockstep import CRASH
from sim.explore.lockstep.scenarios import ScenarioError

pytestmark = pytest.mark.simulation


@pytest.mark.medium
@pytest.mark.parametrize("scope", SCOPES)
def test_no_seed_makes_honest_nodes_disagree_or_blame_each_other_or_crash(scope: str) -> None:
    tally = campaign.play_batch(FuzzTask(Shape(scope=scope)), range(60))
    assert [(found.number, found.oracle, found.text) for found in tally.findings] == []
    assert tally.void(byzantine=True) == []
    assert tally.lied > 50
    assert tally.blamed > 5


def test_a_seed_always_gives_the_same_case_and_the_same_run() -> None:
    shape = Shape(scope=ANY)
    assert shape.case(7) == shape.case(7) != shape.case(8)
    first: list[str] = []
    again: list[str] = []
    assert Player(shape).play(7, first.append) == Player(shape).play(7, again.append)
    assert first == again


def test_a_case_has_one_to_three_lies_each_to_other_nodes_in_one_of_the_rounds() -> None:
    for seed in range(20):
        case = Shape().case(seed)
        assert 1 <= len(case.lies) <= 3
        for lie in case.lies:
            assert case.byzantine not in lie.receivers
            assert lie.receivers
            assert 1 <= lie.round <= 8


def test_a_core_that_does_not_check_blocks_against_their_parents_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(chain, "why_invalid", lambda *block: "")
    found = {Player(Shape(scope=ANY)).play(seed).oracle for seed in range(30)}
    assert "agreement" in found


def test_a_vote_for_a_parent_older_than_the_timeout_certificate_allows_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    honest = rules.why_no_vote

    def careless(safety: rules.Safety, round: int, parent_round: int, tc: TimeoutCertificate | None) -> str:
        if tc is not None and round == tc.round + 1:
            parent_round = max(parent_round, tc.high_round)
        return honest(safety, round, parent_round, tc)

    player = Player(Shape())
    # About one in 430 seeds reveals the bug. These seeds do, and they pass with the rule in force.
    seeds = (751, 978, 1489)
    assert {player.play(seed).oracle for seed in seeds} == {""}
    monkeypatch.setattr(rules, "why_no_vote", careless)
    assert "agreement" in {player.play(seed).oracle for seed in seeds}


@pytest.mark.medium
def test_a_core_that_does_not_verify_certificates_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    def believe(certificate: QuorumCertificate, *rest: Any) -> None:
        return

    monkeypatch.setattr(QuorumCertificate, "verify", believe)
    player = Player(Shape(scope=ANY))
    # It also counts if a core stops itself because it has received something impossible.
    # About one seed in thirty finds it.
    assert any(player.play(seed).oracle in ("agreement", CRASH) for seed in range(300))


@pytest.mark.parametrize("shape", [Shape(nodes=1, stop=0, lie=0), Shape(rounds=0), Shape(scope="huge")])
def test_impossible_parameters_are_refused(shape: Shape) -> None:
    with pytest.raises(ScenarioError):
        shape.case(0)
