"""Tests of simulated runs in which the project's real client sends the requests, not a simulated one."""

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
from sim.explore.client_seeds import EVERY
from sim.explore.guided.search import Guide
from sim.explore.request import Request, play, prepare
from sim.explore.summary import Summary
from sim.explore.swarm import Options, draw
from sim.explore.time_limit import Hung
from sim.faults.fault import Fault, FaultError, ScheduleError
from sim.selfcheck.mutants.worker import Order, is_caught, run_order
from sim.virtual import plan as plans
from sim.virtual.determinism.timeline import Timeline
from sim.virtual.plan import UNSUITED, LinkProperties, Plan
from sim.virtual.records.result import OK, VIOLATION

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


@pytest.mark.parametrize("protocol", ["raft", "bft"])
def test_a_default_campaign_gives_the_client_a_few_seeds_and_leaves_the_others_alone(protocol: str) -> None:
    options = Options(protocol=protocol)

    drawn = [Request(options).plan(seed) for seed in range(EVERY)]

    assert sum(plan.project_client for plan in drawn) == 1
    others = [plan for plan in drawn if not (plan.project_client or plan.failovers or plan.timing.get("on_demand_height"))]
    assert others
    assert all(plan == draw(plan.seed, options) for plan in others)
    assert plans.loads(plans.dumps(drawn[-1])).project_client


@pytest.mark.parametrize("options", [Options(kinds=("loss",)), Options(oracles=("mine:Oracle",)), Options(members=True)])
def test_chosen_faults_and_own_code_keep_the_simulated_client(options: Options) -> None:
    assert not Request(options).plan(EVERY - 1).project_client


@pytest.mark.medium
def test_a_guided_campaign_keeps_the_simulated_client_because_it_mixes_plans() -> None:
    assert not any(plan.project_client for plan in Guide(Request(), 0).plans(range(2 * EVERY)))


@pytest.mark.parametrize(
    "change", [{"weather": LinkProperties(loss=0.1)}, {"schedule": (Fault(0, "loss", 1, 2, {"rate": 0.1}),)}]
)
def test_a_plan_that_asks_for_the_client_and_loses_messages_is_refused(change: dict[str, Any]) -> None:
    with pytest.raises(FaultError, match="project_client"):
        play(Request(), Plan(1, project_client=True, **change))


@pytest.mark.parametrize("place", [(Timeline, "run_until"), (Client, "begin")])
@pytest.mark.parametrize("kind", [Hung, KeyboardInterrupt])
def test_an_interruption_reaches_the_caller_unwrapped(
    place: tuple[type, str], kind: type[BaseException], monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupt(*_: Any, **__: Any) -> None:
        raise kind

    monkeypatch.setattr(*place, interrupt)

    with pytest.raises(kind):
        play(REQUEST, Plan(1, nodes=3, clients=1))


@pytest.mark.process
@pytest.mark.parametrize(("protocol", "mutant"), [("raft", "client-renumbers-retries"), ("bft", "client-counts-a-member-twice")])
def test_the_seeds_of_a_default_campaign_catch_a_mutant_of_the_client(protocol: str, mutant: str) -> None:
    order = Order(protocol=protocol, mutants=[mutant], runs={"": range(EVERY - 1, 1000, EVERY)}, stop=1)

    *_, last = run_order(order)

    assert is_caught(last, "safety")


def test_a_connection_whose_greeting_a_fault_has_dropped_is_replaced() -> None:
    # These links drop a message that closely follows another, as the greeting follows the handshake.
    narrow = Fault(0, "capacity", 0, 200_000, {"links": "clients", "low": 12_000, "high": 5_000})

    result, _ = play(REQUEST, Plan(1, nodes=3, clients=1, schedule=(narrow,), duration=300_000, operations=0))

    assert (result.outcome, result.text) == (OK, "")
