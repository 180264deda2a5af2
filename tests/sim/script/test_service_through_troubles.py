"""With the default settings, writes go on through troubles that come and go, about as well as with the best time-out for just
that trouble. With `-s`, the slow tests print the figures of the benchmarks, and `RUNS` sets their number of seeds."""

import os
from statistics import mean

import pytest
from recurring_troubles import LATE_LINKS, SILENT_LINKS, TROUBLES, Trouble, Writer, highest_term, measure, protocol_of
from troubled_failover import SHAPES

from ridethrough import LocalCluster, VirtualCluster

SEEDS = range(1, 1 + int(os.environ.get("RUNS", "1")))
POINTS_BEHIND = 2
"""The default may be this far behind the best fixed time-out, in percent of all writes."""


@pytest.mark.medium
@pytest.mark.simulation
@pytest.mark.parametrize(("shape", "delay_ms"), [("three nodes", 300), ("five nodes", 800), ("two nodes and a witness", 800)])
def test_late_links_cost_no_election_and_no_write_more_than_a_round_trip_and_a_second(shape, delay_ms):
    service = measure(shape, Trouble(LATE_LINKS, 3, 9, size=delay_ms), seed=1)

    assert service.elections == 0
    assert max(service.troubled_s) < 1 + 2 * delay_ms / 1000
    assert max(service.after_cut_s) < 2 + 2 * delay_ms / 1000


@pytest.mark.medium
@pytest.mark.simulation
def test_writes_go_on_as_soon_as_silent_links_work_again():
    service = measure("three nodes", Trouble(SILENT_LINKS, 0.4, 3), seed=1)

    assert max(service.troubled_s + service.after_cut_s) < 0.7


@pytest.mark.medium
@pytest.mark.simulation
def test_links_and_disks_that_become_slow_together_cost_no_election():
    with VirtualCluster(nodes=3, machine="kv", seed=1, record=False) as cluster, cluster.client() as client:
        writer = Writer(cluster, client)
        writer.write_for(2)
        term = highest_term(cluster)

        cluster.delay(delay_ms=300)
        cluster.slow_disk("all", delay_ms=600)
        writer.write_for(5)

        assert highest_term(cluster) == term


def percent_in_time(services):
    return mean(service.percent_in_time for service in services)


def best_fixed(shape, trouble):
    """Returns the percent of writes in time with the best of the fixed time-outs, and that time-out."""
    best = (-1, 0)
    for timeout_ms in protocol_of(shape).timeouts_ms:
        percent = percent_in_time(measure(shape, trouble, seed, timeout_ms=timeout_ms) for seed in SEEDS)
        if percent > best[0]:
            best = (percent, timeout_ms)
        if percent == 100:
            break
    return best


@pytest.mark.slow
@pytest.mark.parametrize("trouble", TROUBLES, ids=str)
@pytest.mark.parametrize("shape", SHAPES)
def test_the_default_is_about_as_good_as_the_best_fixed_time_out(shape, trouble):
    services = [measure(shape, trouble, seed) for seed in SEEDS]
    fixed_percent, timeout_ms = best_fixed(shape, trouble)

    percent = percent_in_time(services)
    longest_s = max(max(service.troubled_s) for service in services)
    after_cut_s = max(max(service.after_cut_s) for service in services)
    print(f"\n{shape} | {trouble} | {percent:.1f} % | {fixed_percent:.1f} % with {timeout_ms} ms", end="")
    print(f" | longest write {longest_s:.2f} s, after the cut {after_cut_s:.2f} s")
    assert percent >= fixed_percent - POINTS_BEHIND


@pytest.mark.slow
@pytest.mark.process
def test_real_nodes_keep_their_leader_and_their_connections_when_links_are_late():
    services = [measure("three nodes", TROUBLES[0], seed, kind=LocalCluster) for seed in SEEDS]

    longest_s = max(max(service.troubled_s) for service in services)
    print(f"\n{TROUBLES[0]}: {percent_in_time(services):.1f} % in time, longest write {longest_s:.2f} s")
    assert percent_in_time(services) >= 100 - POINTS_BEHIND
