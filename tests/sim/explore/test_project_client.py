"""Tests of simulated runs in which the project's real client sends the requests, not a simulated one."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from node.io.client.client import Client
from node.protocol import Consistency
from sim.cli.partition import command, explore
from sim.cli.partition.single_run import load_plan
from sim.explore.campaign import COMPLETE_FROM, Campaign
from sim.explore.request import Request, play, prepare
from sim.explore.summary import Summary
from sim.explore.swarm import Options
from sim.faults.fault import Fault, ScheduleError
from sim.virtual import plan as plans
from sim.virtual.plan import LinkProperties, Plan
from sim.virtual.project_clients import UNSUITED
from sim.virtual.result import OK, VIOLATION

REQUEST = Request(project_client=True)


@pytest.fixture(autouse=True)
def _prepared() -> None:
    prepare(REQUEST)


@pytest.mark.medium
@pytest.mark.simulation
@pytest.mark.parametrize("protocol", ["raft", "bft"])
def test_a_seed_passes_with_enough_operations_and_gives_the_same_run_again(protocol: str) -> None:
    request = Request(Options(protocol=protocol, nodes=0), project_client=True)
    plan = request.plan(3)
    assert not {fault.kind for fault in plan.schedule} & {*UNSUITED}
    first, _ = play(request, plan)
    assert (first.outcome, first.text) == (OK, "")
    assert first.operations >= plan.operations
    again, _ = play(request, plan)
    assert again.trace_hash == first.trace_hash


def test_a_plan_file_gets_links_that_the_client_can_use_and_no_fault_that_it_cannot_have(tmp_path: Path) -> None:
    path = tmp_path / "plan.json"
    lossy = Plan(1, weather=LinkProperties(loss=0.01, ordered=False))
    path.write_text(plans.dumps(lossy))
    plan, _ = load_plan(str(path), REQUEST)
    assert (plan.weather.loss, plan.weather.ordered) == (0.0, True)
    path.write_text(plans.dumps(replace(lossy, schedule=(Fault(0, "loss", 1, 2, {"rate": 0.1}),))))
    with pytest.raises(ScheduleError, match="fault 0: loss is impossible with --project-client"):
        load_plan(str(path), REQUEST)


@pytest.mark.medium
def test_a_client_that_presents_stale_reads_as_linearizable_is_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    ask = Client.query

    async def careless(self: Client, query: bytes, consistency: Consistency, **how: Any) -> Any:
        return replace(await ask(self, query, Consistency.ANY, **how), consistency=consistency)

    monkeypatch.setattr(Client, "query", careless)
    results = (play(REQUEST, REQUEST.plan(seed))[0] for seed in range(20))
    assert any(result.outcome == VIOLATION and "read" in result.oracle for result in results)


def test_no_progress_is_demanded_after_the_loss_of_a_majority() -> None:
    gone = tuple(Fault(number, "gone", 400_000, 600_000, {"node": f"n{number}"}) for number in (2, 3))
    result, _ = play(REQUEST, Plan(5, nodes=3, clients=2, schedule=gone, duration=700_000, operations=0, over_budget=True))
    assert (result.outcome, result.notes["runs that reported their loss"]) == (OK, 1)


def test_faults_that_the_project_client_cannot_have_are_not_required() -> None:
    assert not {*UNSUITED, "members"} & {*Summary(request=REQUEST).without_effect()}


@pytest.mark.medium
@pytest.mark.process
def test_a_long_campaign_with_the_project_client_need_not_reach_everything(monkeypatch: pytest.MonkeyPatch) -> None:
    asked: list[Campaign] = []

    def run(campaign: Campaign, *_: Any) -> Summary:
        asked.append(campaign)
        return Summary(request=campaign.request)

    monkeypatch.setattr(explore.campaigns, "run", run)
    for more in ([], ["--project-client"]):
        CliRunner().invoke(command.main, ["explore", "--seeds", str(COMPLETE_FROM), "--jobs", "1", *more])
    assert [campaign.complete for campaign in asked] == [True, False]


def test_the_replay_command_says_that_the_project_client_is_used() -> None:
    assert "--project-client" in REQUEST.plan_options()
