"""Domains in regions: the links take as long as their distance, and that is no fault."""

import pytest

from ridethrough import run_drill
from sim.scenario.regions import ROUND_TRIPS_MS
from sim.scenario.scenario import ScenarioError, load

THREE = ["us-east-1", "us-east-1", "eu-west-1"]


def calm(**cluster):
    return {
        "seconds": 4,
        "cluster": {"nodes": 3, "timing": {"election_ms": 1000}, **cluster},
        "workload": {"machine": "kv", "clients": 2, "per_s": 4, "read": 0},
        "require": {"min_cuts": 0},
    }


@pytest.mark.medium
@pytest.mark.parametrize(
    "world", [pytest.param("virtual", marks=pytest.mark.simulation), pytest.param("local", marks=pytest.mark.slow)]
)
def test_a_write_takes_the_round_trips_of_its_way_and_the_run_has_no_fault(world, tmp_path):
    regions = ["eu-west-1"] * 3
    result = run_drill(calm(regions=regions, client_region="us-west-1"), seed=1, world=world, out=tmp_path / "run")

    verdict = result.verdict
    way_ms = ROUND_TRIPS_MS["us-west-1"]["eu-west-1"] + ROUND_TRIPS_MS["eu-west-1"]["eu-west-1"]
    assert result.passed
    assert verdict["writes"]["latency_us"]["p50"] / 1000 >= way_ms
    assert world == "local" or verdict["writes"]["latency_us"]["p50"] / 1000 < way_ms + 8
    assert not verdict["faults"]
    assert "beyond_promise" not in verdict
    assert "distance" not in (tmp_path / "run" / "metrics.jsonl").read_text()


def test_links_that_cannot_be_delayed_are_refused_before_the_run(tmp_path):
    with pytest.raises(ScenarioError, match="regions is not possible with --links namespaces"):
        run_drill(calm(regions=THREE), links="namespaces", out=tmp_path / "run")


def test_the_clients_stand_in_the_first_region_and_the_regions_give_the_number_of_domains():
    shape = load(calm(nodes=4, regions=[*THREE, "sa-east-1"])).cluster
    assert shape.domains == 4
    assert shape.distances_ms["outside", "n1"] == shape.distances_ms["n1", "n2"] == 5.5 / 2
    assert shape.distances_ms["n3", "outside"] == 69.7 / 2


def test_the_default_limits_on_pauses_allow_for_the_distance():
    near, far = load(calm()).require, load(calm(regions=THREE)).require
    assert far.max_outage_ms - near.max_outage_ms == far.max_progress_ms - near.max_progress_ms == 2091

    distant = {"cluster": {"regions": ["us-east-1", "sa-east-1", "eu-west-1"]}, "require": {"min_cuts": 0}}
    assert load(distant).require.rank_requests_may_fail > 1_000_000
    assert load({**distant, "require": {"min_cuts": 0, "rank_requests_may_fail": 0}}).require.rank_requests_may_fail == 0


@pytest.mark.parametrize(
    ("cluster", "words"),
    [
        ({"regions": ["us-east-1", "Frankfurt", "eu-west-1"]}, "no region 'Frankfurt'; there are us-west-1, "),
        ({"regions": THREE, "client_region": "mars"}, "no region 'mars'"),
        ({"regions": THREE[:2], "domains": 3}, "names 2, but there are 3 domains"),
        ({"client_region": "us-east-1"}, "client_region needs `regions`"),
    ],
)
def test_regions_that_do_not_fit_are_refused(cluster, words):
    with pytest.raises(ScenarioError, match=words):
        load(calm(**cluster))
