"""Rounds in which a domain loses power soon after other troubles, and which seeds of a campaign have one."""

from dataclasses import replace

import pytest

from consensus.patience import Patience
from node.replica.lag import LagWatch
from sim.explore.request import Request
from sim.explore.shrink import shorter
from sim.explore.swarm import Options, usual_nodes
from sim.faults.fault import ScheduleError
from sim.virtual.phases.failover_rounds import BY_STATUS, SKIPPED
from sim.virtual.plan import Plan, dumps, loads
from sim.virtual.records.result import OK
from sim.virtual.world import observed

pytestmark = pytest.mark.simulation

RAFT = Plan(1, nodes=3, domains=("site/A/1", "site/B/1", "site/C/1"), clients=2, duration=500_000, quorum=0, operations=0)
RAFT = replace(RAFT, timing={"pulse": 150_000}, failovers=8)
BFT = replace(RAFT, protocol="bft", nodes=4, timing={"probe": 150_000}, failovers=5)
PLANS = [
    pytest.param(RAFT, id="raft"),
    pytest.param(replace(RAFT, witnesses=1), id="witness"),
    pytest.param(replace(RAFT, project_client=True), id="project's client"),
    pytest.param(BFT, id="bft"),
]


@pytest.mark.medium
@pytest.mark.parametrize("plan", PLANS)
def test_each_cut_is_measured_or_skipped_and_stops_writes_for_at_least_half_a_time_out(plan):
    result = observed(plan).run()

    assert (result.outcome, result.text) == (OK, "")
    assert len(result.failovers_us) + result.notes.get(SKIPPED, 0) + result.notes.get(BY_STATUS, 0) == plan.failovers
    assert len(result.failovers_us) >= plan.failovers // 2
    assert min(result.failovers_us) > 60_000


@pytest.mark.medium
@pytest.mark.parametrize("plan", PLANS)
def test_time_outs_that_never_shrink_fail_the_check(plan, monkeypatch):
    monkeypatch.setattr(Patience, "measured", lambda patience, duration, now, **_: patience.needed(duration, now))
    monkeypatch.setattr(Patience, "_faded_peak", lambda patience, age: patience._peak)

    assert observed(plan).run().oracle == "failover"


@pytest.mark.medium
def test_a_status_that_counts_a_member_that_is_far_behind_fails_the_check(monkeypatch):
    monkeypatch.setattr(LagWatch, "look", lambda watch, view, now: {})

    result = observed(replace(RAFT, failovers=40)).run()

    assert result.oracle == "failover"
    assert result.notes[BY_STATUS] > 0


@pytest.mark.medium
def test_no_cut_is_made_if_every_write_needs_all_domains():
    result = observed(replace(RAFT, timing={**RAFT.timing, "commit_domains": 3}, failovers=2)).run()

    assert (result.outcome, result.text) == (OK, "")
    assert result.notes[SKIPPED] == 2


@pytest.mark.medium
@pytest.mark.parametrize(
    ("protocol", "seed"),
    [
        pytest.param("bft", 439, id="a read barrier with a short limit waits behind one with a long limit"),
        pytest.param("bft", 444, id="a request for blocks keeps the wait that it got during a trouble"),
        pytest.param("raft", 824, id="a member counts as spare although every commit needs its domain"),
        pytest.param("raft", 2029, id="a session expires late because every commit needs a narrow link"),
        pytest.param("raft", 700544, id="a follower that has been cut off offers to replace a slow leader"),
    ],
)
def test_a_seed_that_once_failed_passes(protocol, seed):
    result = observed(Request(Options(protocol=protocol, nodes=usual_nodes(protocol))).plan(seed)).run()

    assert (result.outcome, result.text) == (OK, "")


@pytest.mark.parametrize(("protocol", "key"), [("raft", "pulse"), ("bft", "probe")])
def test_a_fifth_of_the_seeds_have_a_failover_with_time_outs_that_adapt(protocol, key):
    plans = [Request(Options(protocol=protocol)).plan(seed) for seed in range(50)]

    chosen = [plan for plan in plans if plan.failovers]

    assert len(chosen) == 10
    assert all(plan.timing[key] for plan in chosen)
    assert any(plan.project_client for plan in chosen)


def test_a_campaign_with_chosen_faults_has_none():
    assert not any(Request(Options(kinds=("kill",))).plan(seed).failovers for seed in range(10))


def test_a_plan_of_a_plugin_cannot_have_them():
    with pytest.raises(ScheduleError, match="failovers"):
        loads(dumps(Plan(1, protocol="sim.examples.paxos:Paxos", failovers=1)))


def test_shrinking_tries_fewer_of_them():
    assert {plan.failovers for _, plan in shorter(replace(RAFT, failovers=2))} == {0, 1, 2}
