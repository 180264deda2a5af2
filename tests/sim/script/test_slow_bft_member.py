"""What a client of a BFT cluster gets beside a slow member, and over long distances. On virtual time."""

import pytest

from node import kv
from ridethrough import Consistency, VirtualCluster

SICKNESSES = {
    "late": lambda cluster, sick, others: cluster.delay(sick, others, delay_ms=50),
    "narrow": lambda cluster, sick, others: cluster.rate(sick, others, kbytes_per_s=20),
    "lossy": lambda cluster, sick, others: cluster.loss(sick, others, share=0.05),
    "disk": lambda cluster, sick, others: cluster.slow_disk(sick, delay_ms=30),
    "cpu": lambda cluster, sick, others: cluster.throttle(sick, share=0.8),
}


def new_cluster(**timing):
    return VirtualCluster(nodes=4, domains=4, protocol="bft", machine="kv", seed=1, settings={"timing": timing})


def count_writes(cluster, client, seconds):
    end, count = cluster.now() + seconds, 0
    while cluster.now() < end:
        client.submit(kv.put(b"key", b"value"))
        count += 1
    return count


@pytest.mark.medium
def test_a_client_leaves_a_member_that_stands_aside():
    with new_cluster() as cluster, cluster.client() as client:
        count_writes(cluster, client, 0.01)
        sick = client.leader

        cluster.slow_disk(sick, delay_ms=30)
        cluster.sleep(4)

        assert client.leader != sick
        assert [client.status(node)["slow"] for node in cluster.nodes] == [[sick]] * 4


@pytest.mark.slow
@pytest.mark.parametrize("sickness", SICKNESSES)
def test_a_sick_member_costs_little_more_than_a_dead_one(sickness):
    with new_cluster() as cluster, cluster.client() as client:
        count_writes(cluster, client, 0.1)
        sick = client.leader

        SICKNESSES[sickness](cluster, sick, [node for node in cluster.nodes if node != sick])
        count_writes(cluster, client, 5)
        beside_sick = count_writes(cluster, client, 1)
        cluster.kill(sick)
        count_writes(cluster, client, 1)

        assert beside_sick >= 0.7 * count_writes(cluster, client, 1)


@pytest.mark.slow
@pytest.mark.parametrize(("round_trip_ms", "timing"), [(100, {}), (300, {"round_ms": 1000, "fresh_ms": 3000})])
def test_distance_is_no_fault(round_trip_ms, timing):
    with new_cluster(**timing) as cluster, cluster.client() as client:
        for place, node in enumerate(cluster.nodes[:-1]):
            cluster.delay(node, cluster.nodes[place + 1 :], delay_ms=round_trip_ms / 2)

        for node in cluster.nodes * 8:
            client.submit(kv.put(b"key", b"value"))
            client.query(kv.get(b"key"), Consistency.LINEARIZABLE, prefer=node, hedge_ms=None, patience_ms=5 * round_trip_ms)

            status = cluster.status()
            assert not status.alarms
            assert {one.status.tier for one in status.nodes.values()} == {"fresh"}
            assert client.status(node)["facts"]["view_changes"] == 0
