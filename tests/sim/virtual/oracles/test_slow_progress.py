"""Tests of the oracle for slow worlds, and of the plans that campaigns draw for it."""

from dataclasses import replace

import pytest

from node.io.config.plugins import PluginError
from sim.explore.request import Request
from sim.explore.swarm import Options
from sim.faults.fault import Fault
from sim.faults.slowdown import SLOWDOWN, Slowness
from sim.virtual import plan as plans
from sim.virtual.oracles.slow_progress import FULLEST, OPERATIONS_JUDGED, STRETCHES_JUDGED, Bounds
from sim.virtual.plan import Load, Plan
from sim.virtual.records.result import RunResult
from sim.virtual.world import observed

LOAD = Load(pause=(200_000, 400_000), queries=0.2, steady_bytes=100)
BY_HAND = {"election": 1_000_000, "stall": 4_000_000, "longest": 0}
"""Fixed time-outs that suit syncs of 300 ms."""


def slow_world(seed: int, protocol: str = "raft") -> Plan:
    return Request(Options(protocol=protocol, nodes=5 if protocol == "raft" else 0, kinds=(SLOWDOWN,))).plan(seed)


def slow_disks(timing: dict[str, int]) -> Plan:
    """Returns a plan in which every sync takes 300 ms, for just long enough to be judged."""
    plan = Plan(1, nodes=3, clients=1, timing={"pulse": 150_000, **timing}, load=LOAD, project_client=True, operations=0)
    until = 3_000_000 + Bounds(plan, Slowness(sync=300_000)).stretch_us(0)
    return replace(plan, duration=until, schedule=(Fault(0, SLOWDOWN, 3_000_000, until, {"sync": 300_000}),))


def run_with(plan: Plan, fault: Fault, at: int) -> RunResult:
    """Run a plan with a fault of which the oracle knows nothing."""
    world = observed(plan)
    world.timeline.at(at, world.inject, fault)
    return world.run()


@pytest.mark.simulation
def test_a_slow_cluster_with_suitable_time_outs_passes_and_the_oracle_says_what_it_has_judged() -> None:
    result = observed(slow_disks(BY_HAND)).run()

    assert result.outcome == "ok", result.text
    assert result.notes[STRETCHES_JUDGED] == 1
    assert result.notes[OPERATIONS_JUDGED] >= 5


@pytest.mark.simulation
@pytest.mark.parametrize(
    ("fault", "finding"),
    [
        (Fault(9, "clog", 0, 0, {"links": "clients"}), "backlog has not drained: a write"),
        (Fault(9, "partition", 0, 0, {"shape": "leader"}), "backlog has not drained: n"),
        (Fault(9, "move leader", 0, 0, {"pace": 500_000}), "elections"),
    ],
    ids=["writes wait", "a node lags", "leaders change"],
)
def test_each_kind_of_missing_progress_is_found(fault: Fault, finding: str) -> None:
    timing = {"election": 700_000, "stall": 4_000_000, "longest": 0}

    result = run_with(slow_disks(timing), fault, at=4_000_000)

    assert result.oracle == "slow progress"
    assert finding in result.text


@pytest.mark.medium
@pytest.mark.simulation
def test_fixed_time_outs_fail_on_late_links() -> None:
    plan = slow_disks({"longest": 0})
    until = 3_000_000 + Bounds(plan, Slowness(delay=400_000)).stretch_us(0)
    plan = replace(plan, duration=until, schedule=(Fault(0, SLOWDOWN, 3_000_000, until, {"delay": 400_000}),))

    assert observed(plan).run().oracle == "slow progress"


def test_a_steady_load_needs_the_real_client() -> None:
    with pytest.raises(PluginError, match="project_client"):
        observed(Plan(1, load=LOAD))


@pytest.mark.parametrize("protocol", ["raft", "bft"])
def test_drawn_worlds_have_every_slowness_alone_and_a_load_that_they_can_carry(protocol: str) -> None:
    drawn = [slow_world(seed, protocol) for seed in range(60)]

    causes = [sorted(plan.schedule[0].params.keys() - {"uplink", "clients"}) for plan in drawn]
    for alone in ("sync", "turn", "delay", "bytes_per_s"):
        assert [alone] in causes
    assert {fault.params["place"] for plan in drawn for fault in plan.schedule[1:]} == {"leader", "site"}
    for plan in drawn:
        assert Bounds(plan, Slowness(**plan.schedule[0].params)).fullness < FULLEST


@pytest.mark.parametrize("protocol", ["raft", "bft"])
def test_a_default_campaign_has_one_slow_world_in_a_hundred_seeds(protocol: str) -> None:
    request = Request(Options(protocol=protocol, machine="mixed"))

    slow = [seed for seed in range(100) if request.plan(seed).load.steady_bytes]

    assert len(slow) == 1


def test_a_slow_world_can_be_saved() -> None:
    plan = slow_world(1)

    assert plans.loads(plans.dumps(plan)) == plan


def test_the_protocol_of_a_plugin_gets_no_slow_world() -> None:
    request = Request(Options(protocol="tests.support.no_such_module:Core", kinds=(SLOWDOWN,)))

    assert not request.has_only_slow_worlds


@pytest.mark.slow
@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(7, id="the answers of its node wait behind a long batch every few seconds"),
        pytest.param(21, id="a slow outcome arrives while a command is being timed"),
    ],
)
def test_a_bft_client_that_seldom_writes_does_not_forget_that_the_cluster_is_slow(seed: int) -> None:
    result = observed(Request(Options(protocol="bft", nodes=0, kinds=(SLOWDOWN,))).plan(seed)).run()

    assert result.passed, result.text
