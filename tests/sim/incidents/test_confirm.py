"""Tests that the claims of a placement study are checked by cutting power in the simulator."""

import dataclasses

import pytest

from sim.incidents.confirm import Trial, refuted, try_out
from sim.incidents.power.grid import Grid, Part
from sim.incidents.power.placement import CutSet, study

NODES = {"n1": "A", "n2": "B", "n3": "C"}
GRID = Grid([Part("board 1"), Part("board 2"), Part("n1", ("board 1",)), Part("n2", ("board 1",)), Part("n3", ("board 2",))])


@pytest.mark.medium
@pytest.mark.simulation
def test_a_majority_writes_and_a_single_node_only_answers() -> None:
    assert try_out(3, {0}) == Trial(writes=True, reads=True)
    assert try_out(3, {0, 1}) == Trial(writes=False, reads=True)
    assert try_out(3, {0, 1, 2}) == Trial(writes=False, reads=False)


@pytest.mark.slow
def test_the_claims_of_a_true_study_hold_and_a_false_one_is_named() -> None:
    found = dataclasses.replace(study(GRID, NODES), stops_ranking=[])
    assert found.stops_writes[0].parts == ("board 1",)
    false = CutSet(("board 2",), ("n3",))
    claims = dataclasses.replace(found, stops_writes=[*found.stops_writes, false])
    assert refuted(GRID, NODES, claims, jobs=1) == ["board 2: without power for n3, writes continue"]
