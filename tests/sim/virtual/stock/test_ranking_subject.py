"""Tests that replicas of the ranking machine agree under faults, across the switch to model 2 and with all its commands."""

from random import Random

import pytest

from node.ranking import RankingMachine
from node.ranking.commands import Kind, decode_result
from sim.explore.campaign import run_campaign
from sim.virtual.stock.ranking import RankingWorkload


def test_the_workload_switches_the_model_and_then_succeeds_with_the_commands_of_model_2() -> None:
    workload = RankingWorkload("c1", Random(1))
    commands = [workload.command(1, seq) for seq in range(1, 500)]
    results = map(decode_result, RankingMachine().apply(commands))
    succeeded = {command[1] for command, result in zip(commands, results, strict=True) if result.ok}
    assert succeeded >= {kind for kind in Kind if Kind.CONFIGURE <= kind <= Kind.RESET} - {Kind.IMPORT_SIGNED}


@pytest.mark.medium
@pytest.mark.simulation
@pytest.mark.parametrize("protocol", ["raft", "bft"])
def test_a_campaign_finds_no_violation(protocol: str) -> None:
    result = run_campaign(3, machine="sim.virtual.stock.ranking:SWITCHING", protocol=protocol, clients=2, jobs=1)

    assert result.failures == ()
    assert result.passed
