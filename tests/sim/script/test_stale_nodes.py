"""Tests of what clients and alarms make of a node that lags behind the others, on virtual time."""

import pytest

from node.kv import get
from ridethrough import Consistency, VirtualCluster

pytestmark = [pytest.mark.simulation, pytest.mark.medium]

KEY = get(b"key")


@pytest.fixture
def cluster():
    with VirtualCluster(nodes=3, machine="kv", seed=1) as running:
        running.sleep(1)
        yield running


def a_follower(cluster) -> str:
    return next(node for node in cluster.nodes if node != cluster.leader())


def answered(cluster) -> int:
    return sum(node.status.fields["queries_answered"] for node in cluster.status().nodes.values())


@pytest.mark.parametrize(("protocol", "nodes"), [("raft", 3), ("bft", 4)])
def test_no_answer_is_stale_beside_fresh_nodes_and_a_node_that_has_recovered_is_used_again(protocol, nodes):
    with VirtualCluster(nodes=nodes, domains=nodes, protocol=protocol, machine="kv", seed=1) as cluster:
        client, alone = cluster.client(), a_follower(cluster)
        cluster.partition(alone)
        cluster.sleep(2)

        assert {client.query(KEY, Consistency.ANY).tier for _ in range(12)} == {"fresh"}
        assert client.status(alone)["queries_answered"] == 1

        cluster.heal()
        cluster.sleep(2)
        for _ in range(12):
            client.query(KEY, Consistency.ANY)

        assert client.status(alone)["queries_answered"] > 3


def test_if_all_nodes_are_stale_only_the_first_query_asks_them_all(cluster):
    client = cluster.client()
    cluster.partition("n1", "n2", "n3")
    cluster.sleep(2)

    assert {client.query(KEY, Consistency.ANY).tier for _ in range(20)} == {"stale"}
    assert answered(cluster) == 3 + 19


def test_a_stale_answer_is_returned_in_time_if_the_other_nodes_have_just_stopped(cluster):
    client, alone = cluster.client(), a_follower(cluster)
    cluster.partition(alone)
    cluster.sleep(2)
    cluster.pause([node for node in cluster.nodes if node != alone])

    for _ in range(3):  # nodes take turns, so one of these queries begins with the stale node
        began = cluster.now()
        assert client.query(KEY, Consistency.ANY, patience_ms=40, hedge_ms=5).node == alone
        assert cluster.now() - began < 0.04


def test_a_preferred_node_answers_although_it_is_stale(cluster):
    client, alone = cluster.client(), a_follower(cluster)
    cluster.partition(alone)
    cluster.sleep(2)

    assert {client.query(KEY, Consistency.ANY, prefer=alone).node for _ in range(3)} == {alone}


def test_only_one_linearizable_query_waits_for_a_node_that_is_slow_to_reach_a_quorum(cluster):
    client = cluster.client()
    cluster.delay(a_follower(cluster), delay_ms=50)

    assert sum(client.query(KEY, Consistency.LINEARIZABLE).hedged for _ in range(20)) == 1


def test_alarms_name_only_the_slow_node_although_clients_cannot_reach_it(cluster):
    cluster.client()
    sick = cluster.leader()
    cluster.delay(sick, delay_ms=80)  # far enough for advice about time-outs, if it were mistaken for distance
    cluster.disconnect(sick, "outside")
    cluster.sleep(9)

    status = cluster.status()

    assert status.alarms == {"MemberSlow": [sick], "ClientsMissMember": [sick]}
    assert [node.status.fields["slow"] for node in status.nodes.values()] == [[sick]] * 3
