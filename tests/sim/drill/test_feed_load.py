"""The load on the ranking model goes through one shared feed without options."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from virtual_drills import explained, failed, made, run

from node.io.client.feed import Feed
from sim.drill.load import uses_feed
from sim.scenario import scenario
from sim.workload import recorded_feed
from sim.workload.synthetic import synthetic

# n3 misses the last writes before the other two nodes lose power. With a cut alone, that would depend on the seed.
MAJORITY_DARK = """
seconds = 4.5
evaluate_last = 10
cluster = { nodes = 3, domains = 3 }
writes = { per_s = 20, batch = 1 }
rank = { per_s = 20, any = 1, bounded = 0, linearizable = 0 }
faults = [{ at_s = 1, for_s = 1.2, kind = "partition", pairs = ["n1>n3", "n2>n3"] }]
cuts = [
    { at_s = 2, dark_s = 1.2, domain = "A", after_recovery = false },
    { at_s = 2, dark_s = 1.2, domain = "B", after_recovery = false },
]

[require]
min_cuts = 2
leader_cut = false
cut_between_write_and_fsync = false
unsynced_bytes = false
max_outage_ms = 4000
min_writes_per_s = 0
rank_requests_may_fail = 0
"""


def majority_dark(folder: Path) -> dict[str, Any]:
    return run(made(folder, MAJORITY_DARK), folder / "run", stream=synthetic(seed=1, events=200))


@pytest.mark.medium
@pytest.mark.simulation
def test_the_feed_answers_without_a_majority(tmp_path: Path, without_trace: None) -> None:
    assert explained(majority_dark(tmp_path)) == []


@pytest.mark.medium
@pytest.mark.simulation
def test_a_feed_that_demands_its_last_write_fails_the_drill(
    tmp_path: Path, without_trace: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    # This has the effect of the mutant `feed-demands-its-last-write`.
    monkeypatch.setattr(recorded_feed, "Feed", lambda client: Feed(client, read_own_writes=True))

    assert failed(majority_dark(tmp_path)) == ["rank_requests_answered"]


@pytest.mark.parametrize("name", ["default", "quick", "blackout", "bft"])
def test_the_shipped_scenarios_use_the_feed(name: str) -> None:
    assert uses_feed(scenario.load(name))


@pytest.mark.parametrize("option", [{"patience_ms": 300}, {"popular": False}, {"retries": 1}, {"hedge_ms": 60}])
def test_a_scenario_that_sets_an_option_of_the_client_does_not_use_the_feed(option: dict[str, Any]) -> None:
    quick = scenario.load("quick")

    assert not uses_feed(replace(quick, rank=replace(quick.rank, **option)))


def test_a_scenario_that_limits_the_capacity_of_the_nodes_does_not_use_the_feed() -> None:
    quick = scenario.load("quick")

    assert not uses_feed(replace(quick, cluster=replace(quick.cluster, rank_per_s=30)))
