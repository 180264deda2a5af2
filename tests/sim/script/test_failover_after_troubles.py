"""A power cut costs a fraction of a second, whatever happened before it. With `-s`, the slow tests print the figures of the
benchmarks, and `RUNS` sets their number of runs."""

import os
from statistics import median

import pytest
from troubled_failover import SHAPES, outage_s, write_for

from ridethrough import VirtualCluster, kv

RUNS = int(os.environ.get("RUNS", "20"))


def limit_s(shape):
    return 2 if SHAPES[shape].get("protocol") == "bft" else 1


def measure(shape, kind, calm_s, troubles=None):
    outages_s = [outage_s(shape, seed, calm_s, troubles=troubles, kind=kind)[0] for seed in range(RUNS)]
    late = sum(seconds >= limit_s(shape) for seconds in outages_s)
    when = "healthy" if troubles == 0 else f"after {calm_s} s"
    print(f"\n{shape}, {when}: median {median(outages_s):.2f} s, longest {max(outages_s):.2f} s, {late} of {RUNS} too long")
    return late


@pytest.mark.medium
@pytest.mark.simulation
@pytest.mark.parametrize("shape", SHAPES)
@pytest.mark.parametrize("seed", [3, 5, 11])  # they have stopped the writes of release 0.7.0 for 7 to 16 s
def test_ten_seconds_after_its_troubles_a_cluster_fails_over_as_quickly_as_ever(shape, seed):
    seconds, story = outage_s(shape, seed, calm_s=10)

    assert seconds < limit_s(shape), story


@pytest.mark.slow
@pytest.mark.parametrize("shape", SHAPES)
def test_the_figures_on_virtual_time(shape):
    assert measure(shape, VirtualCluster, calm_s=1, troubles=0) <= RUNS // 100
    assert measure(shape, VirtualCluster, calm_s=10) <= RUNS // 100
    assert measure(shape, VirtualCluster, calm_s=3) <= RUNS // 100


@pytest.mark.slow
@pytest.mark.parametrize("share", [0.01, 0.05])
def test_links_that_lose_packets_cause_few_elections(share):
    elections = sum(elections_in_a_minute(seed, share) for seed in range(RUNS))

    print(f"\n{share:.0%} loss: {elections / RUNS:.1f} elections a minute")
    assert elections / RUNS <= 100 * share + 1


@pytest.mark.medium
@pytest.mark.simulation
def test_a_client_keeps_its_connections_when_its_links_are_slow_again():
    with VirtualCluster(nodes=3, machine="kv", seed=1, record=False) as cluster, cluster.client() as client:
        took_s = []
        for _ in range(2):
            delay = cluster.delay("clients", list(cluster.nodes), delay_ms=700)
            began = cluster.now()
            client.submit(kv.put(b"key", b"value"))
            took_s.append(cluster.now() - began)
            cluster.heal(delay)
            write_for(cluster, client, 4)

    # The first delay is a surprise, and costs new connections. The second costs only its round trip of 1.4 s.
    assert took_s[0] > 3
    assert took_s[1] < 1.5


def elections_in_a_minute(seed, share):
    with VirtualCluster(nodes=3, machine="kv", seed=seed, record=False) as cluster, cluster.client() as client:
        cluster.loss(share=share)
        write_for(cluster, client, 5)
        before = max(node.status.term for node in cluster.status().nodes.values())
        write_for(cluster, client, 60)
        return max(node.status.term for node in cluster.status().nodes.values()) - before
