"""Tests of clusters whose nodes and clients are far apart, on virtual time."""

from __future__ import annotations

import pytest

from node.kv import get, put
from ridethrough import Consistency, VirtualCluster

pytestmark = [pytest.mark.simulation, pytest.mark.medium, pytest.mark.parametrize("protocol", ["raft", "bft"])]


def new_cluster(protocol: str, **timing: int) -> VirtualCluster:
    nodes = 3 if protocol == "raft" else 4
    return VirtualCluster(nodes=nodes, domains=nodes, protocol=protocol, machine="kv", seed=1, settings={"timing": timing})


def spread_out(cluster: VirtualCluster, round_trip_ms: int) -> None:
    cluster.delay(delay_ms=round_trip_ms / 2)
    cluster.delay(list(cluster.nodes), "outside", delay_ms=round_trip_ms / 2)
    cluster.sleep(10)  # long enough for advice


def assert_works(cluster: VirtualCluster, patience_ms: int) -> None:
    client = cluster.client()
    client.wait_connected()
    for node in cluster.nodes:
        written = client.submit(put(b"key", node.encode()))
        assert client.query(get(b"key"), Consistency.LINEARIZABLE, prefer=node, patience_ms=patience_ms).index >= written.index
        assert client.query(get(b"key"), prefer=node, patience_ms=patience_ms).tier == "fresh"
        assert cluster.status().alarms == {}


def test_the_defaults_suit_a_round_trip_of_100_ms(protocol):
    with new_cluster(protocol) as cluster:
        spread_out(cluster, 100)

        assert_works(cluster, patience_ms=500)


def test_at_300_ms_every_node_names_settings_with_which_the_cluster_works(protocol):
    with new_cluster(protocol) as cluster:
        spread_out(cluster, 300)
        status = cluster.status()
    advice = status.nodes["n1"].status.fields["timing_advice"]

    assert status.alarms["TimeoutsTooShort"] == list(status.nodes)
    with new_cluster(protocol, **advice) as cluster:
        spread_out(cluster, 300)
        assert_works(cluster, patience_ms=3500)
