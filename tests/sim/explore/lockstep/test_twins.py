"""Tests of Twins, which runs some BFT nodes twice with the same key: the project's core passes all scenarios that are tried, and
cores with planted bugs fail."""

from typing import Any

import pytest

from consensus.bft import rules
from consensus.bft.block import Block
from consensus.bft.committee import CommitteeError
from consensus.bft.messages import Vote
from sim.explore.lockstep import campaign
from sim.explore.lockstep.campaign import TwinsTask
from sim.explore.lockstep.forced import LedCore, build_of
from sim.explore.lockstep.lockstep import CRASH, TERMINATION
from sim.explore.lockstep.scenarios import Order, RoundPlan
from sim.explore.lockstep.twins import Player, Shape

pytestmark = pytest.mark.simulation

USUAL = Shape()
PLAIN = Shape(deaf=False)
"""All instances receive the votes of their side of the network."""


def sample(player: Player, count: int) -> list[int]:
    order = Order(player.space.total, 0)
    return [order[place] for place in range(count)]


@pytest.mark.medium
@pytest.mark.parametrize("shape", [USUAL, PLAIN, Shape(nodes=6, stop=2, lie=1), Shape(nodes=7, stop=2, lie=2, twins=1)])
def test_no_sampled_scenario_makes_honest_nodes_disagree_or_blame_each_other_or_stop_committing(shape: Shape) -> None:
    player = Player(shape)
    for number in sample(player, 30):
        played = player.play(number)
        assert not played.oracle, (number, played.oracle, played.text)


@pytest.mark.medium
def test_twins_contradict_each_other_in_the_sample_and_honest_nodes_hold_evidence_of_it() -> None:
    tally = campaign.play_batch(TwinsTask(USUAL, 1), range(40))
    assert tally.void(byzantine=True) == []
    assert tally.lied > 20
    assert 10 < tally.blamed <= tally.lied
    assert tally.early > 0
    assert tally.found == {}


def test_the_leader_of_each_round_is_the_one_that_the_scenario_names() -> None:
    player = Player(Shape(rounds=4))
    everybody = RoundPlan((0,) * 5, (True,) * 5, 0)
    plans = tuple(RoundPlan(everybody.sides, everybody.hears, leader) for leader in (3, 2, 2, 1))
    said: list[str] = []
    assert not player.run(0, plans, said.append).oracle
    led = {}
    for line in said:
        if ": block " in line:
            words = line.split()
            led[int(words[words.index("round") + 1])] = words[0]
    assert [led[round] for round in (1, 2, 3, 4)] == ["n4", "n3", "n3", "n2"]


def test_a_scenario_always_gives_the_same_run() -> None:
    number = sample(Player(USUAL), 3)[2]
    first: list[str] = []
    again: list[str] = []
    assert Player(USUAL).play(number, first.append) == Player(USUAL).play(number, again.append)
    assert first == again
    assert len(first) > 100


def test_both_copies_of_a_leader_propose_and_their_blocks_differ() -> None:
    player = Player(Shape(rounds=2))
    split = RoundPlan((0, 0, 1, 1, 1), (True,) * 5, 0)
    said: list[str] = []
    played = player.run(0, (split, split), said.append)
    first = {line.split()[4] for line in said if line.startswith("    n1 ->") and "of round 1 on" in line}
    second = {line.split()[4] for line in said if line.startswith("    n1' ->") and "of round 1 on" in line}
    assert played.lied
    assert len(first) == len(second) == 1
    assert first != second
    # Without the split, the honest nodes get both blocks.
    whole = RoundPlan((0,) * 5, (True,) * 5, 0)
    assert player.run(0, (whole, whole)).evidence > 0


def test_more_twins_than_may_be_byzantine_make_honest_nodes_commit_different_entries() -> None:
    player = Player(Shape(twins=2, deaf=False))
    # n1 and n2 run twice. The copies form a quorum on each side, round after round.
    apart = [RoundPlan((0, 0, 0, 1, 1, 1), (True,) * 6, leader) for leader in (0, 1, 0, 1, 0, 1)]
    played = player.run(0, tuple(apart))
    assert played.oracle == "agreement"
    assert "n3" in played.text
    assert "n4" in played.text


@pytest.mark.medium
def test_a_quorum_that_is_too_small_is_found() -> None:
    player = Player(PLAIN)
    object.__setattr__(player.committee, "quorum", 2)
    found = {player.play(number).oracle for number in sample(player, 60)}
    assert "agreement" in found


def test_a_vote_in_a_round_that_was_given_up_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    honest = rules.why_no_vote

    def forgetful(safety: rules.Safety, *rest: Any) -> str:
        return honest(rules.Safety(safety.voted_round, safety.preferred_round, 0, safety.proposed_round), *rest)

    monkeypatch.setattr(rules, "why_no_vote", forgetful)
    player = Player(USUAL)
    found = {player.play(number).oracle for number in sample(player, 20)}
    assert "promises" in found


def test_a_commit_rule_that_does_not_require_consecutive_rounds_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rules, "commits", lambda parent_round, child_round: True)
    # Only one in thousands of scenarios reveals the bug. A search found this one: (sides, who gets votes, leader) of each round.
    rounds = [
        ("00001", "01000", 2), ("00000", "10001", 3), ("01101", "11011", 1),
        ("01111", "10010", 3), ("00010", "00101", 2), ("00111", "10111", 3),
    ]  # fmt: skip
    plans = [RoundPlan(tuple(map(int, sides)), tuple(bit == "1" for bit in hears), leader) for sides, hears, leader in rounds]
    assert Player(USUAL).run(0, tuple(plans)).oracle in ("agreement", TERMINATION, CRASH)


class Crashes(LedCore):
    """Raises an exception in round 3."""

    def leader(self, parent: Block, round: int) -> str:
        if round == 3:
            raise KeyError("nobody leads")
        return super().leader(parent, round)


class Inventor(LedCore):
    """Reports evidence against n1, which runs twice, for a round that never took place."""

    def receive(self, sender: str, message: Any, now: int, out: Any) -> None:
        if type(message) is Vote:
            self.evidence.add("n1", 999, "vote", b"", b"")
        super().receive(sender, message, now, out)


class Slanderer(LedCore):
    """Reports evidence of double votes that never happened."""

    def receive(self, sender: str, message: Any, now: int, out: Any) -> None:
        if type(message) is Vote:
            self.evidence.add(sender, message.round, "vote", b"", b"")
        super().receive(sender, message, now, out)


@pytest.mark.parametrize(("kind", "oracle"), [(Crashes, CRASH), (Slanderer, "blame"), (Inventor, "blame")])
def test_a_core_that_crashes_or_reports_false_evidence_is_found(kind: type[LedCore], oracle: str) -> None:
    player = Player(USUAL, build_of(kind))
    assert {player.play(number).oracle for number in sample(player, 5)} == {oracle}


def test_a_hybrid_committee_is_played_with_its_own_quorum() -> None:
    assert Player(Shape(nodes=6, stop=2, lie=1)).committee.quorum == 4
    with pytest.raises(CommitteeError):
        Player(Shape(nodes=6, stop=2, lie=2))
