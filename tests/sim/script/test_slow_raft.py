"""Raft clusters whose disks or links are all slow, as their users meet them, on virtual time."""

import pytest

from node.kv import get, put
from ridethrough import Consistency, VirtualCluster

pytestmark = [pytest.mark.simulation, pytest.mark.medium]


def new_cluster(**limits: int) -> VirtualCluster:
    return VirtualCluster(nodes=3, machine="kv", seed=1, record=False, settings={"limits": limits})


def term(cluster: VirtualCluster) -> int:
    return max(node.term for node in cluster.status().nodes.values())


def seconds_for_a_write(cluster, client) -> float:
    began = cluster.now()
    client.submit(put(b"key", b"value"))
    return cluster.now() - began


def test_syncs_that_suddenly_take_twice_the_limit_for_a_stalled_disk_cause_no_election():
    with new_cluster() as cluster, cluster.client() as client:
        client.submit(put(b"key", b"first"))
        before = term(cluster)

        cluster.slow_disk("all", delay_ms=1000)
        took = [seconds_for_a_write(cluster, client) for _ in range(3)]

        assert term(cluster) == before
        assert max(took) < 3.5  # a write may wait for the sync before its own


def test_a_command_that_needs_seconds_on_every_link_causes_no_election():
    with new_cluster(max_command_bytes=2 << 20) as cluster, cluster.client() as client:
        client.submit(put(b"key", b"first"))
        before = term(cluster)

        cluster.rate(kbytes_per_s=250)
        client.submit(put(b"key", bytes(1_000_000)))

        assert term(cluster) == before


def test_a_learner_of_a_slow_cluster_answers_linearizable_reads():
    with new_cluster() as cluster, cluster.client() as client:
        learner = cluster.add(learner=True).node
        cluster.slow_disk("all", delay_ms=600)
        cluster.delay(delay_ms=300)
        for _ in range(3):
            client.submit(put(b"key", b"value"))

        client.begin(put(b"key", b"value"))  # so that the read round waits for the disks
        answer = client.query(get(b"key"), Consistency.LINEARIZABLE, prefer=learner, hedge_ms=None, patience_ms=10_000)

        assert answer.node == learner


@pytest.mark.parametrize(("fault", "limit_s"), [("pause", 0.5), ("hang", 1.0)])
def test_a_failed_leader_is_replaced_as_soon_a_minute_after_a_slow_time_as_ever(fault, limit_s):
    with new_cluster() as cluster, cluster.client() as client:
        cluster.slow_disk("all", delay_ms=1000)
        cluster.delay(delay_ms=500)
        client.submit(put(b"key", b"slow"))
        cluster.heal()
        cluster.sleep(60)

        getattr(cluster, fault)(cluster.leader())

        assert seconds_for_a_write(cluster, client) < limit_s


@pytest.mark.parametrize(("narrow", "alarm"), [("all", "AllLinksSlow"), ("leader", "MemberSlow")])
def test_links_that_the_load_fills_are_named_as_the_cause(narrow, alarm):
    with new_cluster() as cluster, cluster.client() as client:
        cluster.rate(cluster.leader() if narrow == "leader" else None, kbytes_per_s=250)

        raised = set()
        for _ in range(16):
            for _ in range(10):
                client.begin(put(b"key", bytes(30_000)))
                cluster.sleep(0.1)
            raised.update(cluster.status().alarms)

        assert raised & {"AllLinksSlow", "MemberSlow"} == {alarm}
